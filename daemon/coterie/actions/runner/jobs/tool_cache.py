"""Makes the machine's tool cache available to a job.

A tool cache holds installations as TOOL/VERSION/ARCH, each with a marker file ARCH.complete. The job's own tool cache
gets a symlink to each installation, so the job can add tools and versions without affecting other jobs. The sandbox
mounts the installations copy-on-write or read-only. Source: actions/toolkit, packages/tool-cache.
"""

import os
from collections.abc import Iterable, Mapping
from pathlib import Path

from coterie.sandbox.hosted_paths import HOSTED_TOOL_CACHE, SHADOWED_TOOL_CACHE
from coterie.sandbox.workspace import Workspace


def list_tool_caches(configured: Path | None, data_dir: Path, environ: Mapping[str, str]) -> tuple[Path, ...]:
    """Return the machine's tool caches in order of precedence. They need not exist."""
    inherited = environ.get("RUNNER_TOOL_CACHE") or environ.get("AGENT_TOOLSDIRECTORY")
    directories = (configured or inherited or data_dir / "tools", HOSTED_TOOL_CACHE)
    return tuple(dict.fromkeys(Path(os.path.realpath(directory)) for directory in directories))


def link_tool_caches(workspace: Workspace, caches: Iterable[Path]) -> list[Path]:
    """Link the complete installations of `caches` into the job's tool cache, and return their paths on the host.

    Call this before any step runs.
    """
    linked: list[Path] = []
    for cache in caches:
        is_shadowed = workspace.has_fixed_paths and str(cache) == HOSTED_TOOL_CACHE
        for marker in cache.glob("*/*/*.complete"):
            installation = marker.relative_to(cache).with_suffix("")
            link = workspace.tools / installation
            if not link.is_symlink() and (cache / installation).is_dir():
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(Path(SHADOWED_TOOL_CACHE if is_shadowed else cache, installation))
                link.with_name(marker.name).touch()
                linked.append(cache / installation)
    return linked
