"""Runs the jobs of a root daemon as root of a user namespace, whose IDs no user of the machine has.

Containers need a /proc that no mount covers. The kernel lets any process with the machine's UID 0 write to /proc/sys,
which is enough to leave a sandbox, so a job can have only one of the two. Idmapped mounts give the job the same view of
the files as before: root's files belong to it, and the files that it creates belong to root. See mount_setattr(2).

This module may only import the standard library; see supervisor.py.
"""

import os
import stat

from coterie.sandbox.processes.overlayfs import list_mount_points
from coterie.sandbox.processes.system_calls import (
    CLONE_NEWUSER,
    attach_tree,
    clone_tree,
    enter_namespace,
    make_root,
    map_owners,
    set_file_system_ids,
)
from coterie.sandbox.processes.users import SubordinateIds, create_user_namespace

_KERNEL_DIRS = ("/proc", "/sys", "/dev")


class ShiftedRoot:
    """The user namespace of one job."""

    def __init__(self, subordinate: SubordinateIds) -> None:
        first_user, first_group, count = subordinate
        self._namespace = create_user_namespace([f"0 {first_user} {count}"], [f"0 {first_group} {count}"])
        self._root_ids = first_user, first_group

    def shift_files(self) -> None:
        """Give root's files to the job. Call this in a private mount namespace, before making any mount for the job."""
        self._replace_mounts()
        set_file_system_ids(*self._root_ids)

    def enter(self) -> None:
        """Become root of the namespace, and lose all privileges outside it."""
        enter_namespace(self._namespace, CLONE_NEWUSER)
        os.close(self._namespace)
        os.setgroups([])
        os.setresgid(0, 0, 0)
        os.setresuid(0, 0, 0)

    def _replace_mounts(self) -> None:
        """Replace every mount by an idmapped one. Raise OSError if the root file system does not support that."""
        below_kernel_dirs = tuple(f"{path}/" for path in _KERNEL_DIRS)
        paths = [path for path in list_mount_points() if path != "/" and not path.startswith(below_kernel_dirs)]
        trees = [(path, tree) for path in paths if (tree := self._clone(path)) is not None]
        root = clone_tree("/", recursive=False)
        map_owners(root, self._namespace)
        make_root(root)
        for path, tree in trees:
            if os.path.exists(path):  # the host may have removed the mount point meanwhile
                attach_tree(tree, path)
            os.close(tree)

    def _clone(self, path: str) -> int | None:
        try:
            tree = clone_tree(path, recursive=path in _KERNEL_DIRS)
        except (FileNotFoundError, NotADirectoryError, PermissionError):
            return None  # another mount covers it, or it is inside another user's FUSE mount
        if path not in _KERNEL_DIRS:
            try:
                map_owners(tree, self._namespace)
            except OSError:
                return tree  # NFS, for example: the job can read only what every user can
        return tree


def copy_device(path: str, original: os.stat_result) -> bool:
    """Create a device node that belongs to the job's root. Return False if this process may not create devices.

    Device file systems cannot be idmapped, and steps expect commands such as `chmod 666 /dev/kvm` to work.
    """
    os.makedirs(os.path.dirname(path), exist_ok=True)
    try:
        os.mknod(path, original.st_mode, original.st_rdev)
    except (PermissionError, FileExistsError):
        return False
    os.chmod(path, stat.S_IMODE(original.st_mode))
    attach_tree(tree := clone_tree(path), path)  # it stays writable when /dev becomes read-only
    os.close(tree)
    return True
