"""Makes a directory writable for an unprivileged job although it contains mount points.

The kernel refuses an unprivileged overlay on such a directory, because that would reveal what the mounts cover. Each
subdirectory therefore gets an overlay of its own, and their parents are replaced by copies that belong to the job.

This module may only import the standard library; see supervisor.py.
"""

import os
import stat

from coterie.sandbox.processes.host_files import copy_file, list_directory
from coterie.sandbox.processes.overlayfs import create_overlay, list_mount_points
from coterie.sandbox.processes.system_calls import attach_tree, clone_tree, detach_mount, make_read_only

COPIED_BYTES_MAX = 4 * 2**20
"""The size of the files that are copied from one parent, smallest first. The others are mounted read-only."""


def create_split_overlays(
    paths: list[str], omitted: list[str], hidden: list[str], scratch_prefix: str, skeleton_dir: str
) -> dict[str, int]:
    """Return the writable trees to mount on `paths` and their subdirectories, with parents first.

    The `omitted` directories count as mount points, and stay read-only. `hidden` ones are never copied.

    Container engines add and remove mounts in /var/lib at any time, so call this only inside the job's private mount
    namespace, where no new mounts can appear.
    """
    mount_points = {*list_mount_points(), *omitted}
    submounts = tuple(f"{point}/" for point in mount_points if point.startswith(tuple(f"{path}/" for path in paths)))
    pending, parents, leaves = list(paths), set[str](), set[str]()
    while pending:
        if (directory := pending.pop()) in omitted:
            continue
        if not any(point.startswith(f"{directory}/") for point in mount_points):
            leaves.add(directory)
        elif directory not in hidden and (entries := list_directory(directory)) is not None:
            parents.add(directory)
            pending += [entry.path for entry in entries if entry.is_dir(follow_symlinks=False)]
    trees: dict[str, int] = {}
    for number, path in enumerate(sorted(leaves)):
        try:
            trees[path] = create_overlay(path, f"{scratch_prefix}-{number}", skeleton_dir)
        except OSError:
            # The host may have removed the directory. Some file systems cannot be a layer, and stay read-only.
            if os.path.exists(path) and not f"{path}/".startswith(submounts):
                raise
    for number, path in enumerate(sorted(parents, reverse=True)):
        trees[path] = _copy_parent(path, f"{scratch_prefix}-parent-{number}", skeleton_dir, trees, mount_points)
    return dict(sorted(trees.items()))


def _copy_parent(path: str, copy: str, skeleton_dir: str, trees: dict[str, int], mount_points: set[str]) -> int:
    """Return a writable tree with the entries of `path`. Those in `trees` are empty directories to mount on."""
    os.mkdir(copy)
    os.chmod(copy, os.stat(path).st_mode | stat.S_IRWXU)
    attach_tree(staging := clone_tree(copy), copy)
    os.close(staging)
    remaining = COPIED_BYTES_MAX
    for entry in sorted(list_directory(path) or (), key=_get_size):
        target, size = f"{copy}/{entry.name}", _get_size(entry)
        # The skeleton and the directory entry may describe a file that a mount has covered since.
        is_mounted = entry.path in mount_points
        has_copy = not is_mounted and os.path.isfile(skeleton_dir + entry.path)
        source = skeleton_dir + entry.path if has_copy else entry.path
        is_plain_file = entry.is_file(follow_symlinks=False) and (not is_mounted or size > 0)
        try:
            if entry.is_symlink():
                os.symlink(os.readlink(entry.path), target)
            elif entry.path in trees:
                os.mkdir(target)
            elif is_plain_file and size <= remaining and copy_file(source, target):
                remaining -= size
            else:
                _mount_read_only(entry, target)
        except FileNotFoundError:
            continue  # the host has removed the entry
    tree = clone_tree(copy)
    detach_mount(copy)
    return tree


def _get_size(entry: os.DirEntry[str]) -> int:
    try:
        return entry.stat(follow_symlinks=False).st_size if entry.is_file(follow_symlinks=False) else 0
    except OSError:
        return 0


def _mount_read_only(entry: os.DirEntry[str], target: str) -> None:
    try:
        tree = clone_tree(entry.path)
    except OSError:
        return  # the job could not open it either: it was removed, or is a broken network mount
    if entry.is_dir(follow_symlinks=False):
        os.mkdir(target)
    else:
        os.close(os.open(target, os.O_CREAT | os.O_CLOEXEC, 0o444))
    make_read_only(tree)
    attach_tree(tree, target)
    os.close(tree)
