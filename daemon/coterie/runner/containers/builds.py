"""Prepares the build of an action's image, which the engine performs outside the job's sandbox."""

import json
import os
import stat
from pathlib import Path
from typing import Final

from coterie.runner.steps.step_use import JobStepFailed
from coterie.sandbox.untrusted_files import read_guarded
from coterie.system.locations import get_home_dir

BUILD_FILE_BYTES_MAX: Final = 1024**2
_IGNORE_SUFFIXES: Final = (".dockerignore", ".containerignore")
_PREPROCESSED_SUFFIX: Final = ".in"
"""Podman passes a Dockerfile with this suffix through `cpp`, whose `#include` reads any file."""
_SYSTEM_POLICY: Final = Path("/etc/containers/policy.json")


def prepare_context(dockerfile: Path, root: Path, dest: Path) -> Path:
    """Copy the directory of a Dockerfile to `dest`, and return the file to build. Raise JobStepFailed on failure.

    The engine follows symlinks to the files that control the build, so those become copies of what the job can read.
    """
    _copy_context(dockerfile.parent, root, dest)
    name = dockerfile.name + (".dockerfile" if dockerfile.name.endswith(_PREPROCESSED_SUFFIX) else "")
    for suffix in _IGNORE_SUFFIXES:
        for ignore_file in filter(os.path.lexists, (dest / suffix, dest / f"{name}{suffix}")):
            _copy_build_file(dockerfile.with_name(ignore_file.name), root, ignore_file)
    _copy_build_file(dockerfile, root, dest / name)
    return dest / name


def _copy_build_file(source: Path, root: Path, dest: Path) -> None:
    content = read_guarded(source, root, BUILD_FILE_BYTES_MAX)
    if content is None or len(content) > BUILD_FILE_BYTES_MAX or (dest.is_dir() and not dest.is_symlink()):
        raise JobStepFailed(
            f"cannot read the action's {source.name}: it must be a file of at most 1 MiB inside the job's directories"
        )
    dest.unlink(missing_ok=True)
    dest.write_bytes(content)


def write_image_policy(dest: Path, image_store: str) -> None:
    """Write Podman's signature policy, limited to registries and its own store. Raise JobStepFailed on failure.

    Other sources, such as `tarball:`, read the machine's files.
    """
    own = get_home_dir() / ".config/containers/policy.json"
    source = own if own.exists() else _SYSTEM_POLICY
    try:
        policy = json.loads(source.read_bytes())
        registries = {"": policy["default"], **policy.get("transports", {}).get("docker", {})}
    except (OSError, ValueError, KeyError) as error:
        raise JobStepFailed(
            f"cannot read Podman's signature policy {source}: {error}; see containers-policy.json(5)"
        ) from None
    transports = {
        "docker": registries,
        "containers-storage": {f"[{image_store}]": [{"type": "insecureAcceptAnything"}]},
    }
    dest.write_text(json.dumps({"default": [{"type": "reject"}], "transports": transports}), encoding="utf-8")


def _copy_context(source: Path, root: Path, dest: Path) -> None:
    """Copy a build context to `dest`, where steps cannot replace its files.

    The engine reads the context with the daemon's privileges, so no symlink may lead it to files that the job cannot
    see. Raise JobStepFailed if `source` is outside `root`, which must be a resolved path.
    """
    try:
        source_fd = os.open(source, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError as error:
        raise JobStepFailed(f"{source}: {error.strerror}") from None
    try:
        if not Path(os.readlink(f"/proc/self/fd/{source_fd}")).is_relative_to(root):
            raise JobStepFailed(f"{source} is outside the job's directories")
        dest.mkdir(mode=0o700, parents=True)
        for path, directories, files, dir_fd in os.fwalk(".", dir_fd=source_fd):
            for name in directories + files:
                _link_entry(dir_fd, name, dest / path / name)
    finally:
        os.close(source_fd)


def _link_entry(dir_fd: int, name: str, dest: Path) -> None:
    """Hard-link a regular file, or recreate a directory or symlink, at `dest`. Skip other file types."""
    mode = os.stat(name, dir_fd=dir_fd, follow_symlinks=False).st_mode
    if stat.S_ISDIR(mode):
        dest.mkdir(mode=stat.S_IMODE(mode) | 0o700)
    elif stat.S_ISLNK(mode):
        dest.symlink_to(os.readlink(name, dir_fd=dir_fd))
    elif stat.S_ISREG(mode):
        os.link(name, dest, src_dir_fd=dir_fd, follow_symlinks=False)
