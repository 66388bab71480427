"""Lets an executor mount file systems inside its sandbox. The programs that it starts gain no privileges.

The executor enters a nested user namespace in which every ID stays the same. Each lane's thread then has its own mount
namespace, which the lane's processes inherit. See user_namespaces(7) and mount_namespaces(7).
"""

import os
from pathlib import Path
from typing import Final

from coterie.sandbox.processes.system_calls import (
    CLONE_NEWNS,
    CLONE_NEWUSER,
    LIBC,
    attach_tree,
    check_result,
    clone_tree,
    enter_namespace,
    unshare,
)
from coterie.sandbox.processes.users import ROOT_NAMESPACE_FILE, create_user_namespace, enter_namespaces

_PR_CAPBSET_READ: Final = 23
_PR_CAPBSET_DROP: Final = 24
_CAPABILITIES: Final = 64


def gain_mounts() -> None:
    """The process must have only one thread. Raise OSError if the machine does not allow it.

    Entering a user namespace cannot be undone, so a child tries everything first.
    """
    child = os.fork()
    if child == 0:
        try:
            _enter_namespaces()
            bind(Path.cwd(), Path.cwd())
            os._exit(0)
        finally:
            os._exit(1)
    if os.waitpid(child, 0)[1]:
        raise OSError("the sandbox allows no mounts")
    _enter_namespaces()


def _enter_namespaces() -> None:
    if os.geteuid() == 0:
        _nest_as_root()
    elif os.path.exists(ROOT_NAMESPACE_FILE):
        _nest_with_sudo()
    else:
        enter_namespaces(CLONE_NEWNS, ())


def _nest_as_root() -> None:
    """A new namespace would give root's programs every capability, so those that they lacked are dropped again."""
    denied = [number for number in range(_CAPABILITIES) if LIBC.prctl(_PR_CAPBSET_READ, number, 0, 0, 0) == 0]
    _nest([[f"{inner} {inner} {count}" for inner, _, count in ranges] for ranges in _read_id_maps()])
    for number in denied:
        check_result(LIBC.prctl(_PR_CAPBSET_DROP, number, 0, 0, 0), "prctl(PR_CAPBSET_DROP)")


def _nest_with_sudo() -> None:
    """`sudo` can enter only a descendant of its caller's namespace, so it needs a new one below the nested one.

    Only root can map all IDs. The way therefore leads through the namespace of `sudo`, and inverts its map.
    """
    _enter(os.open(ROOT_NAMESPACE_FILE, os.O_RDONLY | os.O_CLOEXEC))
    maps = _read_id_maps()
    _nest([[f"{outer} {inner} {count}" for inner, outer, count in ranges] for ranges in maps])
    root = create_user_namespace(*([" ".join(line) for line in ranges] for ranges in maps))
    bind(Path(f"/proc/self/fd/{root}"), Path(ROOT_NAMESPACE_FILE))
    os.close(root)


def _read_id_maps() -> list[list[list[str]]]:
    """Return the ranges of users, and those of groups."""
    return [list(map(str.split, Path("/proc/self", name).read_text().splitlines())) for name in ("uid_map", "gid_map")]


def _nest(maps: list[list[str]]) -> None:
    _enter(create_user_namespace(*maps))
    unshare(CLONE_NEWNS)


def _enter(namespace: int) -> None:
    enter_namespace(namespace, CLONE_NEWUSER)
    os.close(namespace)


def bind(source: Path, target: Path) -> None:
    tree = clone_tree(str(source))
    try:
        attach_tree(tree, str(target))
    finally:
        os.close(tree)
