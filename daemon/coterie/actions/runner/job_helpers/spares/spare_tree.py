"""Checks out a source tree that has no Git history from a spare copy of the same archive."""

import os
import shutil
from pathlib import Path
from typing import Any, Final

from coterie.actions.runner.job_helpers import log_line
from coterie.actions.runner.job_helpers.spares.spare_files import SpareFiles, Unsuitable
from coterie.source.attributes import restore_attributes

TREE_DIR: Final = "tree"


def run(spare: dict[str, Any], directory: str, attributes: str = "") -> dict[str, bool]:
    """Move the files into an empty `directory`. If it has not `used_spare`, an extraction overwrites what was moved."""
    files = SpareFiles(**spare)
    dest = Path(directory)
    tree = files.directory / TREE_DIR
    try:
        names = files.read_manifest()["names"]
        if dest.is_symlink() or (dest.exists() and os.listdir(dest)):
            raise Unsuitable(f"{dest} is not an empty directory")
        dest.mkdir(parents=True, exist_ok=True)
        files.move({tree / name: dest / name for name in os.listdir(tree)})
        if not attributes:  # tools such as make must find the files newer than whatever an earlier job built
            for name in names:
                os.utime(f"{dest}/{name}", follow_symlinks=False)
    except (Unsuitable, OSError) as error:
        log_line(f"The spare copy of the files is not used: {error}")
        return {"used_spare": False}
    restore_attributes(dest, attributes)
    shutil.rmtree(files.directory)
    log_line("Using a spare copy of the files. The submitted source has no Git history.")
    return {"used_spare": True}
