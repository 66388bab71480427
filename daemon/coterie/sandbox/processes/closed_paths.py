"""Closes the parts of a finished sandbox in which a command's results would vanish with its job.

This module may only import the standard library; see supervisor.py.
"""

import errno
import os
import stat

from coterie.sandbox.processes.host_files import list_directory
from coterie.sandbox.processes.system_calls import attach_tree, clone_tree, make_read_only

INSTALLATION_DIRS = ("/", "/home", "/opt", "/var")
"""Users put their data into new entries of these, but installers and packages add entries too."""
_UNPACKAGED_DIRS = ("/", "/home")
"""Those to which hardly any package adds an entry."""
_SERVER_DIRS = ("/run", "/var/lib", "/var/log", "/var/cache", "/var/spool")
"""Most packages with a server add an entry to these, so they stay open for root."""
ClosedPaths = tuple[tuple[str, ...], tuple[str, ...], bool]
"""The submitter's paths, the machine's directories with data, and whether the job has a set-up."""


def close_paths(closed: ClosedPaths, job_paths: list[str]) -> None:
    """Make writes fail. The `job_paths`, which include the volumes, stay as they are.

    An ordinary user's job loses the permission to add entries to the system's directories, which `sudo` does not need.
    Root ignores permissions, so it gets read-only mounts. Nothing lifts those, so see `list_open_dirs`.
    """
    submitted, data_dirs, _ = closed
    is_root = os.geteuid() == 0
    closed_dirs = [path for path in INSTALLATION_DIRS if path not in list_open_dirs(closed)]
    if not is_root:
        closed_dirs += _SERVER_DIRS
    inside_job = tuple(f"{os.path.realpath(path)}/" for path in job_paths)
    paths = sorted({os.path.realpath(path) for path in (*submitted, *data_dirs)})
    paths = [path for path in paths if not f"{path}/".startswith(inside_job)]
    for path in paths:
        if _find_existing_ancestor(path) not in (*closed_dirs, *data_dirs):
            _create_directory(path)  # or else the job could create it, as in /tmp
    for path in filter(_is_on_writable_mount, paths):
        _bind(path)
        make_read_only(path, recursive=False)  # volumes and toolchains may be mounted inside
    for directory in filter(_is_on_writable_mount, reversed(closed_dirs)):
        if is_root:
            _freeze_entries(directory)
        else:
            _deny_new_entries(directory)


def list_open_dirs(closed: ClosedPaths) -> list[str]:
    """Return the INSTALLATION_DIRS to which a job may have to add entries, and in which it must check them itself."""
    if os.geteuid() != 0:
        return []
    _, _, has_set_up = closed
    return [path for path in INSTALLATION_DIRS if has_set_up or path not in _UNPACKAGED_DIRS]


def _find_existing_ancestor(path: str) -> str:
    while not os.path.lexists(path):
        path = os.path.dirname(path)
    return path


def _create_directory(path: str) -> None:
    try:
        os.makedirs(path, 0o111, exist_ok=True)
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):  # any other error stops the job from creating it too
            raise


def _is_on_writable_mount(directory: str) -> bool:
    return os.path.isdir(directory) and not os.statvfs(directory).f_flag & os.ST_RDONLY


def _bind(path: str) -> None:
    attach_tree(tree := clone_tree(path), path)
    os.close(tree)


def _deny_new_entries(directory: str) -> None:
    """Only the job's own copy of a system directory belongs to its user."""
    status = os.stat(directory)
    if status.st_uid == os.geteuid():
        os.chmod(directory, stat.S_IMODE(status.st_mode) & ~0o222)


def _freeze_entries(directory: str) -> None:
    """Make a directory read-only, but not its subdirectories."""
    if directory != "/" and not os.path.ismount(directory):
        _bind(directory)
    for entry in list_directory(directory) or ():
        if entry.is_dir(follow_symlinks=False) and not os.path.ismount(entry.path):
            _bind(entry.path)
    make_read_only(directory, recursive=False)
