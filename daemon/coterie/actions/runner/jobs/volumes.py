"""The lasting directories that a machine's owner gives to certain jobs. See docs/guides/volumes.md."""

import os
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from coterie.actions.runner.jobs.job_request import JobRequest
from coterie.sandbox.isolation.isolation import Confinement
from coterie.sandbox.isolation.runtime_paths import list_runtime_paths
from coterie.system.locations import (
    CONFIG_VARIABLE,
    SYSTEM_DATA_DIR,
    get_home_dir,
    get_user_data_dir,
    list_default_config_files,
)
from coterie_protocols.errors import UserError
from coterie_protocols.names import VOLUME_LABEL_PREFIX, RunId
from coterie_protocols.policy import DeniedByPolicy
from coterie_protocols.workflow.authority.job_authority import get_planned_authority

FindUnlisted = Callable[[RunId, Sequence[str]], str]
"""Returns the repository or the machine behind a run that a list lacks, or "" if the list covers the run."""


@dataclass(frozen=True, slots=True)
class Volume:
    """`path` has no symbolic links."""

    name: str
    path: Path
    readers: tuple[str, ...]
    writers: tuple[str, ...]

    @property
    def label(self) -> str:
        return VOLUME_LABEL_PREFIX + self.name

    @property
    def variable(self) -> str:
        return f"COTERIE_VOLUME_{self.name.upper().replace('-', '_')}"

    def find_problem(self) -> str:
        """Return why no job can have the volume now, or "". This call blocks."""
        if not os.path.isdir(self.path) or os.path.realpath(self.path) != str(self.path):
            return f"{self.path} is not a directory"
        if not os.access(self.path, os.R_OK | os.X_OK):
            return f"{self.path} is not readable"
        if self.writers and not os.access(self.path, os.W_OK):
            return f"{self.path} is not writable"
        return ""


@dataclass(frozen=True, slots=True)
class Mount:
    volume: Volume
    is_writable: bool

    def __str__(self) -> str:
        return f"Volume {self.volume.name}: {self.volume.path}, {'writable' if self.is_writable else 'read-only'}"


def check_volumes(volumes: Sequence[Volume], data_dir: Path, private: Iterable[Path]) -> None:
    """Raise UserError if a volume would give jobs the keys, the settings or the code of a daemon, or another volume."""
    if not volumes:
        return
    data_dirs = [path.resolve() for path in (data_dir, get_user_data_dir(), SYSTEM_DATA_DIR)]
    others = (
        *private,
        get_home_dir(),
        *list_default_config_files(),
        os.environ.get(CONFIG_VARIABLE),
        "/tmp",
        "/var/tmp",
    )
    protected = [Path(os.path.realpath(path)) for path in (*others, *list_runtime_paths()) if path]
    for volume in volumes:
        separate = [*data_dirs, *(other.path for other in volumes if other is not volume)]
        overlaps = [path for path in (*separate, *protected) if path.is_relative_to(volume.path)]
        overlaps += (path for path in separate if volume.path.is_relative_to(path))
        if overlaps:
            raise UserError(
                f"the volume {volume.name} overlaps with {overlaps[0]}, which its jobs must not have",
                f"give it a directory of its own in the `volumes` setting, such as /srv/{volume.name}",
            )


def find_unlisted_locally(run: RunId, users: Sequence[str]) -> str:
    """A local run is the owner's own, so it may do whatever anyone may."""
    return "" if users else "anyone"


def grant_volumes(request: JobRequest, volumes: Iterable[Volume], find_unlisted: FindUnlisted) -> list[Mount]:
    """Return the volumes that a job's labels name. Raise DeniedByPolicy if it may not have one."""
    mounts: list[Mount] = []
    run = request.config.task.run
    for volume in volumes:
        if volume.label not in request.job.labels:
            continue
        if not get_planned_authority(request.config.submission).gets_credentials:
            raise DeniedByPolicy("jobs that get no secrets, such as untrusted and shadow jobs, get no volumes either")
        if unlisted := find_unlisted(run, (*volume.readers, *volume.writers)):
            raise DeniedByPolicy(f"its `volumes` setting does not list {unlisted} for the volume {volume.name}")
        request.config.trace.block("it uses a volume")
        mounts.append(Mount(volume, is_writable=not find_unlisted(run, volume.writers)))
    return mounts


def add_mounts(confinement: Confinement, mounts: Sequence[Mount]) -> Confinement:
    """Return a sandbox that shows these volumes. Raise UserError if one is gone. This call blocks."""
    for mount in mounts:
        if problem := mount.volume.find_problem():
            raise UserError(f"the volume {mount.volume.name} is unavailable: {problem}")
    paths = {str(mount.volume.path): mount.is_writable for mount in mounts}
    hidden = tuple(path for path in confinement.hidden if path not in paths)
    return replace(confinement, hidden=hidden, volumes=tuple(paths.items()))
