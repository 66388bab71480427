"""Restores a cache from a spare copy."""

import os
from pathlib import Path
from typing import Any, Final

from coterie.actions.runner.job_helpers import log_line
from coterie.actions.runner.job_helpers.files.cache import locate_members
from coterie.actions.runner.job_helpers.spares.spare_files import SpareFiles, Unsuitable
from coterie_protocols.errors import UserError

WORKSPACE_DIR: Final = "workspace"
"""The directory of a spare to which the names of an archive's members are relative."""


def run(spare: dict[str, Any], patterns: str, in_container: bool) -> dict[str, bool]:
    """Move a cache into place. If it has not `used_spare`, an extraction overwrites whatever was moved."""
    files = SpareFiles(**spare)
    try:
        manifest = files.read_manifest()
        if "TAR_OPTIONS" in os.environ:
            raise Unsuitable("TAR_OPTIONS is set")
        if in_container and os.geteuid() == 0 and not manifest["suits_container_root"]:
            raise Unsuitable("root would restore other owners or modes")
        sources = (Path(os.path.normpath(files.directory / WORKSPACE_DIR / name)) for name in manifest["roots"])
        paths = [Path(path) for path in locate_members(manifest["roots"], patterns)]
        if not {parent for path in paths for parent in path.parents}.isdisjoint(paths):
            raise Unsuitable("the cache's paths overlap")
        files.move(dict(zip(sources, paths, strict=True)))
    except (Unsuitable, UserError, OSError, RecursionError) as error:
        log_line(f"The spare copy of the cache is not used: {error}")
        return {"used_spare": False}
    log_line("Using a spare copy of the cache.")
    return {"used_spare": True}
