"""System calls that Python has no names for, as functions that raise OSError. The standard library alone."""

import _signal as signal  # see supervisor.py
import ctypes
import os
import sys

DESCRIPTOR_MAX = 2**31 - 1
LIBC = ctypes.CDLL(None, use_errno=True)

# Numbers from 424 on are the same on all architectures; see asm-generic/unistd.h.
_OPEN_TREE, _MOVE_MOUNT, _MOUNT_SETATTR = 428, 429, 442
LANDLOCK_CREATE_RULESET, LANDLOCK_ADD_RULE, LANDLOCK_RESTRICT_SELF = 444, 445, 446

CLONE_NEWNS, CLONE_NEWUTS, CLONE_NEWIPC = 0x00020000, 0x04000000, 0x08000000
CLONE_NEWPID, CLONE_NEWNET = 0x20000000, 0x40000000
MS_NOSUID, MS_NODEV, MS_NOEXEC, MS_REC, MS_PRIVATE = 2, 4, 8, 1 << 14, 1 << 18
ATTR_RDONLY = 1
_MNT_DETACH, _UMOUNT_NOFOLLOW = 2, 8
_AT_FDCWD, _AT_EMPTY_PATH, _AT_RECURSIVE = -100, 0x1000, 0x8000
_OPEN_TREE_CLONE, _MOVE_MOUNT_F_EMPTY_PATH = 1, 4
_PR_SET_PDEATHSIG, _PR_SET_DUMPABLE, _PR_CAPBSET_DROP, _PR_SET_CHILD_SUBREAPER, _PR_SET_NO_NEW_PRIVS = 1, 4, 24, 36, 38
_IPC_RMID = 0
_CAPABILITY_VERSION_3 = 0x20080522
_CAPABILITIES = 64
_SIGSET_BYTES = 128


def _checked(result: int, what: str) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), what)
    return result


def call(number: int, what: str, *arguments: object) -> int:
    """Any system call, by its number."""
    return _checked(LIBC.syscall(ctypes.c_long(number), *arguments), what)


def unshare(flags: int) -> None:
    """Leaves namespaces for new ones: unshare(2)."""
    _checked(LIBC.unshare(flags), "unshare")


def mount(kind: str, target: str, flags: int, options: str = "") -> None:
    """A new file system, or with no `kind` other flags for what is there: mount(2)."""
    source = kind.encode() or None
    _checked(LIBC.mount(source, target.encode(), source, ctypes.c_ulong(flags), options.encode() or None), target)


def clone_tree(path: str) -> int:
    """A descriptor of all that is mounted at and below `path`: open_tree(2)."""
    flags = _OPEN_TREE_CLONE | _AT_RECURSIVE | os.O_CLOEXEC
    return call(_OPEN_TREE, path, _AT_FDCWD, os.fsencode(path), ctypes.c_uint(flags))


def attach_tree(tree: int, path: str) -> None:
    """Mounts what `clone_tree` gave at another place: move_mount(2)."""
    call(_MOVE_MOUNT, path, tree, b"", _AT_FDCWD, os.fsencode(path), ctypes.c_uint(_MOVE_MOUNT_F_EMPTY_PATH))


def make_read_only(place: str | int, below: bool = True) -> None:
    """Makes the mount at a path, or a cloned tree, read-only, and all `below` it: mount_setattr(2), of Linux 5.12."""
    tree, path = (place, b"") if isinstance(place, int) else (_AT_FDCWD, os.fsencode(place))
    attributes = (ctypes.c_uint64 * 4)(ATTR_RDONLY, 0, 0, 0)  # to set, to clear, propagation, user namespace
    flags = ctypes.c_uint((_AT_RECURSIVE if below else 0) | (_AT_EMPTY_PATH if isinstance(place, int) else 0))
    size = ctypes.c_size_t(ctypes.sizeof(attributes))
    call(_MOUNT_SETATTR, str(place), tree, path, flags, ctypes.byref(attributes), size)


def detach_mount(path: str) -> None:
    """Takes away what is mounted there, at the latest when nobody uses it any more: umount2(2)."""
    _checked(LIBC.umount2(os.fsencode(path), _MNT_DETACH | _UMOUNT_NOFOLLOW), path)


def remove_segment(id_: int) -> None:
    """Removes a System V segment when nobody uses it any more: shmctl(2). Not those of other users."""
    LIBC.shmctl(id_, _IPC_RMID, None)


def adopt_orphans() -> None:
    """Makes this process the one to which its orphaned descendants fall."""
    _checked(LIBC.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0), "prctl(PR_SET_CHILD_SUBREAPER)")


def die_with_parent(signal: int) -> None:
    """Has the kernel send `signal` to this process when its parent ends."""
    _checked(LIBC.prctl(_PR_SET_PDEATHSIG, signal, 0, 0, 0), "prctl(PR_SET_PDEATHSIG)")


def deny_tracing() -> None:
    """Keeps other processes of this user from the memory and the descriptors of this one; programs it starts are free.

    Its /proc/self belongs to root from then on.
    """
    _checked(LIBC.prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0), "prctl(PR_SET_DUMPABLE)")


def renounce_privileges(kept: tuple[int, ...] = ()) -> None:
    """Gives up all capabilities but those `kept`, for ever: neither setuid programs nor root bring them back."""
    _checked(LIBC.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "prctl(PR_SET_NO_NEW_PRIVS)")
    for number in range(_CAPABILITIES):
        if number not in kept and LIBC.prctl(_PR_CAPBSET_DROP, number, 0, 0, 0) != 0:
            break  # the kernel knows no such capability, or this process has none to drop
    bits = sum(1 << number for number in kept)
    halves = bits & 0xFFFFFFFF, bits >> 32
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    sets = (ctypes.c_uint32 * 6)(halves[0], halves[0], 0, halves[1], halves[1], 0)  # effective, permitted, inherited
    _checked(LIBC.capset(header, sets), "capset")


def open_deaths() -> int:
    """A descriptor that can be read when a child has ended: signalfd(2), which interrupts nothing."""
    # typeshed does not know what `_signal` has of this.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])  # type: ignore[attr-defined]
    signals = (1 << signal.SIGCHLD - 1).to_bytes(_SIGSET_BYTES, sys.byteorder)
    return _checked(LIBC.signalfd(-1, signals, os.O_NONBLOCK | os.O_CLOEXEC), "signalfd")
