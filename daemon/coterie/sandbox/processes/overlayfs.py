"""Per-job overlay mounts on host directories. A job's changes are private and are discarded when it ends.

Since Linux 5.11, unprivileged users can mount overlays on directories that they own. See
docs.kernel.org/filesystems/overlayfs.html. This module may only import the standard library; see supervisor.py.
"""

import os

from coterie.sandbox.processes.system_calls import attach_tree, clone_tree, make_read_only, syscall

_FSOPEN, _FSCONFIG, _FSMOUNT = 430, 431, 432
_CLOEXEC = 1
_SET_FLAG, _SET_STRING, _CREATE = 0, 1, 6
_NODEV = 4
_MOUNTINFO = "/proc/self/mountinfo"


def create_overlay(path: str, scratch_prefix: str, skeleton_dir: str = "") -> int:
    """Return a descriptor for a writable overlay to mount on `path`. Changes are stored at `scratch_prefix`.

    If `skeleton_dir` contains a copy of `path`, that copy is layered over `path`. The current user owns the copy, so
    the overlay is writable even if another user owns `path`. Raise OSError on failure, for example if that storage is
    itself on an overlay file system.
    """
    lower_dirs = [path] if not skeleton_dir or not os.path.isdir(skeleton_dir + path) else [skeleton_dir + path, path]
    options = {"lowerdir": ":".join(lower_dir.replace("\\", "\\\\").replace(":", "\\:") for lower_dir in lower_dirs)}
    for option, name in (("upperdir", "changes"), ("workdir", "work")):
        os.mkdir(directory := f"{scratch_prefix}-{name}")
        options[option] = directory
    status = os.stat(path)
    os.chmod(options["upperdir"], status.st_mode)  # the overlay's root takes its mode and owner from upperdir
    if os.geteuid() == 0:
        os.chown(options["upperdir"], status.st_uid, status.st_gid)
    context = syscall(_FSOPEN, "overlay", b"overlay", _CLOEXEC)
    try:
        for option, value in options.items():
            syscall(_FSCONFIG, path, context, _SET_STRING, option.encode(), os.fsencode(value), 0)
        # The changes need not survive a crash, so `volatile` skips syncing to disk.
        for flag in ("volatile", *(() if os.geteuid() == 0 else ("userxattr",))):
            syscall(_FSCONFIG, path, context, _SET_FLAG, flag.encode(), None, 0)
        syscall(_FSCONFIG, path, context, _CREATE, None, None, 0)
        return syscall(_FSMOUNT, path, context, _CLOEXEC, _NODEV)
    finally:
        os.close(context)


def attach_overlay(overlay: int, path: str, submounts: dict[str, int]) -> None:
    """Mount an overlay on `path`, then restore the submounts, which an overlay would otherwise hide."""
    attach_tree(overlay, path)
    os.close(overlay)
    for mount_point, tree in submounts.items():
        if mount_point.startswith(f"{path}/") and os.path.exists(mount_point):
            make_read_only(tree)
            attach_tree(tree, mount_point)


def create_empty_tree(directory: str) -> int:
    """Create a directory, and return a descriptor with which to mount it elsewhere."""
    os.makedirs(directory)
    return clone_tree(directory)


def enter_private_root(root: int) -> None:
    """Bind-mount every top-level entry into the empty tree `root`, and chroot to it.

    This lets packages such as libc6-i386 create directories and symlinks next to /usr. An overlay on the root would
    hide all submounts.
    """
    names = os.listdir("/")
    links = {name: os.readlink(f"/{name}") for name in names if os.path.islink(f"/{name}")}
    trees = {name: clone_tree(f"/{name}") for name in names if name not in links}
    attach_tree(root, "/")
    os.fchdir(root)
    for name, target in links.items():
        os.symlink(target, name)
    for name, tree in trees.items():
        if os.path.isdir(f"/{name}"):
            os.mkdir(name)
        else:
            os.close(os.open(name, os.O_CREAT | os.O_CLOEXEC, 0o444))
        attach_tree(tree, name)
        os.close(tree)
    os.chroot(".")
    os.close(root)


def clone_submounts(paths: list[str]) -> dict[str, int]:
    """Clone the mounts under `paths` recursively, and return their descriptors by mount point."""
    submounts: dict[str, int] = {}
    for mount_point in list_mount_points():
        if _is_below(mount_point, paths) and not _is_below(mount_point, list(submounts)):
            try:
                submounts[mount_point] = clone_tree(mount_point)
            except FileNotFoundError:
                continue  # the host has removed the mount point, which also detaches the mount here
    return submounts


def list_mount_points() -> list[str]:
    """Return the mount points of this process, with parents first."""
    with open(_MOUNTINFO, errors="surrogateescape", newline="\n") as file:
        return sorted({_unescape(line.split(" ")[4]) for line in file})


def _unescape(path: str) -> str:
    first, *escaped = path.split("\\")
    return first + "".join(chr(int(part[:3], 8)) + part[3:] for part in escaped)


def _is_below(path: str, directories: list[str]) -> bool:
    return path.startswith(tuple(f"{directory}/" for directory in directories))
