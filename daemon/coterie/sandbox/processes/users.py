"""The users that the job of an ordinary user can be: that user and, with subordinate ids, root and all others.

Steps are the user itself. Packages that make users of their own, as servers do, need more: so the first namespace also
has the user's subordinate ids, and a second one stands ready in which the user is root and these are all others. `sudo`
enters that by the file ROOT; none of it has rights outside of the job. See subuid(5) and user_namespaces(7). The
standard library is all this may import, see supervisor.py.
"""

import errno
import os
import pwd

from coterie.sandbox.processes.system_calls import attach_tree, clone_tree, unshare

CLONE_NEWUSER = 0x10000000
ROOT = "/dev/coterie-root"
"""A file in the /dev of the job. `runner/inside/as_root.py` knows the name, too."""
READ_ALL = 2
"""CAP_DAC_READ_SEARCH of capabilities(7): the supervisor measures what other users of the job write."""
Subordinate = tuple[int, ...]
"""The first user id, the first group id, and how many there are of each; empty for none."""

_FILES = ("/etc/subuid", "/etc/subgid")
_COUNT_MIN = 1000
"""System users have the ids below."""


def enter_namespaces(flags: int, subordinate: Subordinate) -> None:
    """Leaves the namespaces that `flags` name for new ones, and that of users, where this user keeps its ids."""
    user, group = os.geteuid(), os.getegid()
    if not subordinate:
        unshare(flags | CLONE_NEWUSER)
        for file, text in (("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1")):
            _write(f"/proc/self/{file}", text)
        return
    first_user, first_group, count = subordinate
    waits, tells = os.pipe()
    if (helper := os.fork()) == 0:  # only who stays outside may add the subordinate ids
        os.close(tells)
        os.read(waits, 1)
        users = "newuidmap", _ranges(user, user, first_user, count)
        groups = "newgidmap", _ranges(group, group, first_group, count)
        told = [(program, str(os.getppid()), *" ".join(ranges).split()) for program, ranges in (users, groups)]
        os._exit(any(os.spawnvp(os.P_WAIT, each[0], each) for each in told))
    os.close(waits)
    unshare(flags | CLONE_NEWUSER)
    os.close(tells)
    if os.waitpid(helper, 0)[1]:
        raise OSError(errno.EPERM, "the subordinate ids of this user cannot be used", "newuidmap")


def offer_root(subordinate: Subordinate) -> None:
    """Makes the second namespace, and mounts it at ROOT, which is an empty file."""
    user, group = os.geteuid(), os.getegid()
    waits, tells = os.pipe()
    ready, begins = os.pipe()
    if (holder := os.fork()) == 0:
        os.close(tells)
        unshare(CLONE_NEWUSER)
        os.write(begins, b".")
        os.read(waits, 1)
        os._exit(0)
    os.close(begins)
    os.read(ready, 1)
    for file, own in (("uid_map", user), ("gid_map", group)):
        _write(f"/proc/{holder}/{file}", "\n".join(_ranges(own, 0, 1, subordinate[2])))
    attach_tree(tree := clone_tree(f"/proc/{holder}/ns/user"), ROOT)
    for descriptor in (tree, ready, waits, tells):
        os.close(descriptor)
    os.waitpid(holder, 0)


def _ranges(own: int, name: int, first: int, count: int) -> list[str]:
    """Lines for a map of ids: the `own` one is called `name`, and from `first` on come all others from 1 to `count`."""
    below = min(own - 1, count)
    lines = [(name, own, 1), (1, first, below), (own + 1, first + own, count - own)]
    return [" ".join(map(str, line)) for line in lines if line[2] > 0]


def subordinate_ids() -> Subordinate:
    """The ids that this machine has given to its user; none for root, which needs none."""
    user = os.geteuid()
    try:
        names = (pwd.getpwuid(user).pw_name, str(user)) if user else ()
        ranges = [_range(file, names) for file in _FILES]
    except (KeyError, OSError, ValueError):
        return ()
    count = min(count for _, count in ranges)
    return (*(first for first, _ in ranges), count) if count >= _COUNT_MIN else ()


def _range(file: str, names: tuple[str, ...]) -> tuple[int, int]:
    """The largest range that a file gives to one of the names: its first id, and how many."""
    with open(file, errors="surrogateescape") as lines:
        found = [line.split(":") for line in lines if line.startswith(tuple(f"{name}:" for name in names))]
    return max(((int(first), int(count)) for _, first, count in found), key=lambda each: each[1], default=(0, 0))


def take_back(folder: str) -> None:
    """Makes this user the owner of all that others left in a folder. Call it in a process that does nothing else."""
    enter_namespaces(0, subordinate_ids())
    user, group, pending = os.geteuid(), os.getegid(), [folder]
    while pending:
        try:
            entries = list(os.scandir(pending.pop()))
        except OSError:
            continue  # too deep, or not of this job
        for entry in entries:
            os.chown(entry.path, user, group, follow_symlinks=False)
            if entry.is_dir(follow_symlinks=False):
                pending.append(entry.path)


def _write(path: str, text: str) -> None:
    with open(path, "w") as file:
        file.write(text)
