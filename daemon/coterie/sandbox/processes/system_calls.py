"""Wrappers for system calls that Python does not expose. They raise OSError and use only the standard library."""

import _signal as signal  # see supervisor.py
import ctypes
import os
import sys

DESCRIPTOR_MAX = 2**31 - 1
LIBC = ctypes.CDLL(None, use_errno=True)

# System call numbers from 424 up are the same on all architectures; see asm-generic/unistd.h.
_OPEN_TREE, _MOVE_MOUNT, _CLOSE_RANGE, _MOUNT_SETATTR = 428, 429, 436, 442
LANDLOCK_CREATE_RULESET, LANDLOCK_ADD_RULE, LANDLOCK_RESTRICT_SELF = 444, 445, 446

CLONE_NEWNS, CLONE_NEWUTS, CLONE_NEWIPC = 0x00020000, 0x04000000, 0x08000000
CLONE_NEWUSER, CLONE_NEWPID, CLONE_NEWNET = 0x10000000, 0x20000000, 0x40000000
CLONE_NEWCGROUP = 0x02000000
MS_RDONLY = 1
MS_NOSUID, MS_NODEV, MS_NOEXEC, MS_REC, MS_PRIVATE, MS_SLAVE = 2, 4, 8, 1 << 14, 1 << 18, 1 << 19
ATTR_RDONLY, _ATTR_IDMAP = 1, 1 << 20
_MNT_DETACH, _UMOUNT_NOFOLLOW = 2, 8
_AT_FDCWD, _AT_NO_AUTOMOUNT, _AT_EMPTY_PATH, _AT_RECURSIVE = -100, 0x800, 0x1000, 0x8000
_OPEN_TREE_CLONE, _MOVE_MOUNT_F_EMPTY_PATH = 1, 4
_PR_SET_PDEATHSIG, _PR_SET_DUMPABLE, _PR_CAPBSET_DROP, _PR_SET_CHILD_SUBREAPER, _PR_SET_NO_NEW_PRIVS = 1, 4, 24, 36, 38
_PR_GET_NO_NEW_PRIVS = 39
_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE = 47, 2
_IPC_RMID = 0
_CAPABILITY_VERSION_3 = 0x20080522
_CAPABILITIES = 64
_SIGSET_BYTES = 128


def check_result(result: int, context: str) -> int:
    """Return the result of a C function, or raise OSError if it is negative."""
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), context)
    return result


def syscall(number: int, context: str, *arguments: object) -> int:
    """Make a system call by number. `context` becomes the `filename` of any OSError."""
    return check_result(LIBC.syscall(ctypes.c_long(number), *arguments), context)


def close_descriptors(first: int, last: int = DESCRIPTOR_MAX) -> None:
    """Close all descriptors from `first` to `last`, inclusive. See close_range(2).

    `os.closerange` is no substitute: where Python or the kernel lacks that call, it tries every number in the range.
    """
    if first <= last and LIBC.syscall(ctypes.c_long(_CLOSE_RANGE), first, last, 0) < 0:
        for number in map(int, os.listdir("/proc/self/fd")):
            if first <= number <= last:
                os.closerange(number, number + 1)


def unshare(flags: int) -> None:
    """Move this process into new namespaces. See unshare(2)."""
    check_result(LIBC.unshare(flags), "unshare")


def enter_namespace(descriptor: int, kind: int) -> None:
    """Move this process into an existing namespace. See setns(2).

    `kind` is a `CLONE_NEW` flag. The kernel does not need it, but systemd's `RestrictNamespaces` does.
    """
    check_result(LIBC.setns(descriptor, kind), "setns")


def mount(kind: str, target: str, flags: int, options: str = "") -> None:
    """Mount a file system or, if `kind` is empty, change the flags of an existing mount. See mount(2)."""
    source = kind.encode() or None
    check_result(LIBC.mount(source, target.encode(), source, ctypes.c_ulong(flags), options.encode() or None), target)


def clone_tree(path: str, recursive: bool = True) -> int:
    """Return a descriptor for a clone of the mounts at `path`. See open_tree(2)."""
    flags = _OPEN_TREE_CLONE | _AT_NO_AUTOMOUNT | (_AT_RECURSIVE if recursive else 0) | os.O_CLOEXEC
    return syscall(_OPEN_TREE, path, _AT_FDCWD, os.fsencode(path), ctypes.c_uint(flags))


def attach_tree(tree: int, path: str) -> None:
    """Mount a tree from `clone_tree` at `path`. See move_mount(2)."""
    syscall(_MOVE_MOUNT, path, tree, b"", _AT_FDCWD, os.fsencode(path), ctypes.c_uint(_MOVE_MOUNT_F_EMPTY_PATH))


def make_read_only(target: str | int, recursive: bool = True) -> None:
    """Make the mount at a path, or a cloned tree, read-only. Requires Linux 5.12; see mount_setattr(2)."""
    _set_mount_attribute(target, ATTR_RDONLY, 0, recursive)


def map_owners(tree: int, user_namespace: int) -> None:
    """Make the files in a cloned mount appear in a user namespace with the owners that they have outside it."""
    _set_mount_attribute(tree, _ATTR_IDMAP, user_namespace, recursive=False)


def _set_mount_attribute(target: str | int, attribute: int, user_namespace: int, recursive: bool) -> None:
    tree, path = (target, b"") if isinstance(target, int) else (_AT_FDCWD, os.fsencode(target))
    attributes = (ctypes.c_uint64 * 4)(attribute, 0, 0, user_namespace)  # attr_set, attr_clr, propagation, userns_fd
    flags = ctypes.c_uint((_AT_RECURSIVE if recursive else 0) | (_AT_EMPTY_PATH if isinstance(target, int) else 0))
    size = ctypes.c_size_t(ctypes.sizeof(attributes))
    syscall(_MOUNT_SETATTR, str(target), tree, path, flags, ctypes.byref(attributes), size)


def make_root(tree: int) -> None:
    """Replace all mounts of this process's mount namespace by a tree from `clone_tree`. See pivot_root(2)."""
    attach_tree(tree, "/")
    os.fchdir(tree)
    os.close(tree)
    check_result(LIBC.pivot_root(b".", b"."), "pivot_root")
    detach_mount(".")
    os.chdir("/")


def detach_mount(path: str) -> None:
    """Lazily unmount `path`: the mount is released when it is no longer in use. See umount2(2)."""
    check_result(LIBC.umount2(os.fsencode(path), _MNT_DETACH | _UMOUNT_NOFOLLOW), path)


def remove_segment(id_: int) -> None:
    """Mark a System V segment for removal after its last detach. Ignore other users' segments. See shmctl(2)."""
    LIBC.shmctl(id_, _IPC_RMID, None)


def become_subreaper() -> None:
    """Have orphaned descendants reparented to this process."""
    check_result(LIBC.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0), "prctl(PR_SET_CHILD_SUBREAPER)")


def die_with_parent(signal: int) -> None:
    """Have the kernel send `signal` to this process when its parent exits."""
    check_result(LIBC.prctl(_PR_SET_PDEATHSIG, signal, 0, 0, 0), "prctl(PR_SET_PDEATHSIG)")


def deny_tracing() -> None:
    """Deny other processes of this user access to this process's memory and descriptors.

    Programs that this process starts are not affected. Afterward, root owns this process's /proc/self.
    """
    check_result(LIBC.prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0), "prctl(PR_SET_DUMPABLE)")


def disable_setuid() -> None:
    """Make the kernel ignore the setuid bits and capabilities of programs, for this process and its descendants."""
    check_result(LIBC.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "prctl(PR_SET_NO_NEW_PRIVS)")


def is_setuid_disabled() -> bool:
    return bool(LIBC.prctl(_PR_GET_NO_NEW_PRIVS, 0, 0, 0, 0) == 1)


def drop_capabilities(retained: tuple[int, ...] = ()) -> None:
    """Permanently drop all capabilities except `retained`. Neither setuid programs nor root can regain them."""
    for number in range(_CAPABILITIES):
        if number not in retained and LIBC.prctl(_PR_CAPBSET_DROP, number, 0, 0, 0) != 0:
            break  # unknown capability, or this process cannot drop any
    bits = sum(1 << number for number in retained)
    halves = bits & 0xFFFFFFFF, bits >> 32
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    sets = (ctypes.c_uint32 * 6)(halves[0], halves[0], 0, halves[1], halves[1], 0)  # effective, permitted, inheritable
    check_result(LIBC.capset(header, sets), "capset")


def set_file_system_ids(user: int, group: int) -> None:
    """Create files as another user, without losing the capabilities that setfsuid(2) disables."""
    header, sets = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0), (ctypes.c_uint32 * 6)()
    check_result(LIBC.capget(header, sets), "capget")
    LIBC.setfsgid(group)
    LIBC.setfsuid(user)
    check_result(LIBC.capset(header, sets), "capset")


def keep_capability_on_exec(number: int) -> None:
    """Pass a capability to the programs that this process starts, although it is not root. See capabilities(7)."""
    header, sets = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0), (ctypes.c_uint32 * 6)()
    check_result(LIBC.capget(header, sets), "capget")
    sets[2] |= 1 << number  # inheritable
    check_result(LIBC.capset(header, sets), "capset")
    check_result(LIBC.prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, number, 0, 0), "prctl(PR_CAP_AMBIENT)")


def open_sigchld_fd() -> int:
    """Return a signalfd(2) that becomes readable when a child exits. Unlike a handler, it interrupts no system call."""
    # typeshed does not declare this function for `_signal`.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])  # type: ignore[attr-defined]
    signals = (1 << signal.SIGCHLD - 1).to_bytes(_SIGSET_BYTES, sys.byteorder)
    return check_result(LIBC.signalfd(-1, signals, os.O_NONBLOCK | os.O_CLOEXEC), "signalfd")
