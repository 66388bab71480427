"""User namespaces for the jobs of an unprivileged user. With subordinate IDs, a job can also act as other users.

Steps run as the unprivileged user. Packages that create their own users, such as servers, need more IDs, so the job's
namespace also maps the user's subordinate IDs. In a nested namespace, the user is root and the subordinate IDs
represent all other users. `sudo` enters the nested namespace through ROOT_NAMESPACE_FILE. Neither namespace grants
privileges outside the job.

See subuid(5) and user_namespaces(7). This module may only import the standard library; see supervisor.py.
"""

import errno
import os
import pwd

from coterie.sandbox.processes.system_calls import (
    CLONE_NEWUSER,
    attach_tree,
    clone_tree,
    enter_namespace,
    unshare,
)

ROOT_NAMESPACE_FILE = "/dev/coterie-root"
"""A file in the job's /dev. The runner's `as_root.py` uses the same path."""
CAP_DAC_READ_SEARCH = 2
"""The capability that lets the supervisor measure files written by the job's other users. See capabilities(7)."""
SubordinateIds = tuple[int, ...]
"""The first UID, the first GID, and the number of each. Empty if there are no subordinate IDs."""
ROOT_IDS = (0x7800_0000, 0x7800_0000, 0x400_0000)
"""The subordinate IDs of root; see shifted_root.py. They are above the ranges that shadow, systemd and SSSD assign."""

_SUBID_FILES = ("/etc/subuid", "/etc/subgid")
_COUNT_MIN = 1000
"""The minimum number of subordinate IDs. System users have IDs below this value."""


def enter_namespaces(flags: int, subordinate: SubordinateIds) -> None:
    """Enter a new user namespace, and the other namespaces in `flags`. The user's UID and GID stay the same."""
    user, group = os.geteuid(), os.getegid()
    if not subordinate:
        unshare(flags | CLONE_NEWUSER)
        for file, text in (("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1")):
            _write(f"/proc/self/{file}", text)
        return
    first_user, first_group, count = subordinate
    wait_reader, wait_writer = os.pipe()
    if (helper := os.fork()) == 0:  # only a process outside the namespace can map subordinate IDs
        os.close(wait_writer)
        if not os.read(wait_reader, 1):
            os._exit(1)  # there is no namespace, and newuidmap would complain on the user's terminal
        users = "newuidmap", _build_id_map(user, user, first_user, count, first_user + user - 1)
        groups = "newgidmap", _build_id_map(group, group, first_group, count, first_group + group - 1)
        commands = [(program, str(os.getppid()), *" ".join(ranges).split()) for program, ranges in (users, groups)]
        os._exit(any(os.spawnvp(os.P_WAIT, command[0], command) for command in commands))
    os.close(wait_reader)
    try:
        unshare(flags | CLONE_NEWUSER)
        os.write(wait_writer, b".")
    finally:
        os.close(wait_writer)
        status = os.waitpid(helper, 0)[1]
    if status:
        raise OSError(errno.EPERM, "cannot map this user's subordinate IDs", "newuidmap")


def create_root_namespace(subordinate: SubordinateIds) -> None:
    """Create the nested namespace in which the user is root, and mount it on the empty file ROOT_NAMESPACE_FILE."""
    namespace = _create_nested_namespace(subordinate)
    attach_tree(tree := clone_tree(f"/proc/self/fd/{namespace}"), ROOT_NAMESPACE_FILE)
    os.close(tree)
    os.close(namespace)


def _create_nested_namespace(subordinate: SubordinateIds) -> int:
    count = subordinate[2]
    users, groups = (_build_id_map(own_id, 0, 1, count, count + 1) for own_id in (os.geteuid(), os.getegid()))
    return create_user_namespace(users, groups)


def enter_root_namespace(subordinate: SubordinateIds) -> None:
    """Become root, with the IDs that `sudo` has in a job, so that files get the owners that the job expects."""
    if (user := os.geteuid()) == 0:
        return
    group = os.getegid()
    enter_namespaces(0, subordinate)
    _enter(
        _create_nested_namespace(subordinate)
        if subordinate
        else create_user_namespace([f"0 {user} 1"], [f"0 {group} 1"])
    )


def enter_engine_namespace(*, is_in_job: bool) -> None:
    """Enter a user namespace for containers, as root with every capability. Its IDs have no gap."""
    user, group, subordinate = os.geteuid(), os.getegid(), read_subordinate_ids()
    if user != 0 and is_in_job:
        _enter(os.open(ROOT_NAMESPACE_FILE, os.O_RDONLY | os.O_CLOEXEC))
    elif user != 0:
        enter_namespaces(0, subordinate)
        _enter(_create_nested_namespace(subordinate))
    _enter(create_user_namespace(_fill_gap(user, subordinate[2]), _fill_gap(group, subordinate[2])))


def _enter(namespace: int) -> None:
    enter_namespace(namespace, CLONE_NEWUSER)
    os.close(namespace)


def _fill_gap(own_id: int, count: int) -> list[str]:
    """Return an ID map for a child of the nested namespace, in which the spare ID takes the place of `own_id`."""
    if not 0 < own_id <= count:
        return _format_id_map([(0, 0, 1), (1, 1, count if own_id else count - 1)])
    above = own_id + 1
    return _format_id_map([(0, 0, 1), (1, 1, own_id - 1), (own_id, count + 1, 1), (above, above, count - own_id)])


def _format_id_map(lines: list[tuple[int, int, int]]) -> list[str]:
    return [" ".join(map(str, line)) for line in lines if line[2] > 0]


def create_user_namespace(users: list[str], groups: list[str]) -> int:
    """Return a descriptor for a new user namespace with these ID maps. Raise OSError on failure."""
    wait_reader, wait_writer = os.pipe()
    ready_reader, ready_writer = os.pipe()
    if (holder := os.fork()) == 0:
        try:
            os.close(wait_writer)
            unshare(CLONE_NEWUSER)
            os.write(ready_writer, b".")
            os.read(wait_reader, 1)
        finally:
            os._exit(0)
    os.close(ready_writer)
    try:
        if not os.read(ready_reader, 1):
            raise OSError(errno.EPERM, "cannot create a user namespace", "unshare")
        for file, lines in (("uid_map", users), ("gid_map", groups)):
            _write(f"/proc/{holder}/{file}", "\n".join(lines))
        return os.open(f"/proc/{holder}/ns/user", os.O_RDONLY | os.O_CLOEXEC)
    finally:
        for descriptor in (ready_reader, wait_reader, wait_writer):
            os.close(descriptor)
        os.waitpid(holder, 0)


def _build_id_map(own_id: int, mapped_id: int, first: int, count: int, spare: int) -> list[str]:
    """Return the lines of an ID map in which `own_id` appears as `mapped_id`.

    The other IDs from 1 to `count` map to the range that starts at `first`. That leaves one ID over if `own_id` is
    among them, and `count` + 1 then maps to that `spare`.
    """
    lower_count = min(own_id - 1, count)
    lines = [(mapped_id, own_id, 1), (1, first, lower_count), (own_id + 1, first + own_id, count - own_id)]
    return _format_id_map([*lines, (count + 1, spare, int(0 < own_id <= count))])


def read_subordinate_ids() -> SubordinateIds:
    """Return the current user's subordinate IDs."""
    if (user := os.geteuid()) == 0:
        return ROOT_IDS
    try:
        names = (pwd.getpwuid(user).pw_name, str(user))
        ranges = [_find_largest_range(file, names) for file in _SUBID_FILES]
    except (KeyError, OSError, ValueError):
        return ()
    count = min(count for _, count in ranges)
    return (*(first for first, _ in ranges), count) if count >= _COUNT_MIN else ()


def _find_largest_range(file: str, names: tuple[str, ...]) -> tuple[int, int]:
    """Return the first ID and the size of the largest range that `file` assigns to any of `names`."""
    with open(file, errors="surrogateescape") as lines:
        entries = [line.split(":") for line in lines if line.startswith(tuple(f"{name}:" for name in names))]
    return max(
        ((int(first), int(count)) for _, first, count in entries), key=lambda id_range: id_range[1], default=(0, 0)
    )


def reclaim_ownership(directory: str) -> None:
    """Make this user the owner of everything in `directory`. Call this in a dedicated process."""
    enter_namespaces(0, read_subordinate_ids())
    user, group, pending = os.geteuid(), os.getegid(), [directory]
    while pending:
        try:
            entries = list(os.scandir(pending.pop()))
        except OSError:
            continue  # the path is too long, or does not belong to this job
        for entry in entries:
            os.chown(entry.path, user, group, follow_symlinks=False)
            if entry.is_dir(follow_symlinks=False):
                pending.append(entry.path)


def _write(path: str, text: str) -> None:
    with open(path, "w") as file:
        file.write(text)
