"""Process-related system calls that some Python builds lack. They raise OSError and use only the standard library.

conda builds Python against old system headers, so its `os` module has neither `pidfd_open` nor `memfd_create`, and its
`posix_spawn` rejects `setsid`. These functions then call the C library. They import ctypes lazily, because that import
would delay the start of every command.
"""

import os

TYPE_CHECKING = False  # the supervisor imports this module, and avoids importing typing
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any

_PIDFD_OPEN = 434
_MFD_CLOEXEC = 1
_SPAWN_SETSIGDEF, _SPAWN_SETSIGMASK, _SPAWN_SETSID = 0x04, 0x08, 0x80
_OPAQUE_BYTES = 1024
"""An upper bound for the sizes of posix_spawnattr_t, posix_spawn_file_actions_t and sigset_t."""


def open_pidfd(pid: int) -> int:
    """Return a descriptor that becomes readable when the process exits. See pidfd_open(2)."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    from coterie.sandbox.processes.system_calls import syscall

    return syscall(_PIDFD_OPEN, "pidfd_open", pid, 0)


def open_memfd() -> int:
    """Return the descriptor of an empty anonymous file. See memfd_create(2)."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create("coterie", _MFD_CLOEXEC)
    from coterie.sandbox.processes.system_calls import LIBC, check_result

    return check_result(LIBC.memfd_create(b"coterie", _MFD_CLOEXEC), "memfd_create")


def spawn_session(
    argv: "Sequence[str]",
    env: "Mapping[str, str]",
    file_actions: "Sequence[tuple[Any, ...]]",
    default_signals: "Sequence[int]" = (),
) -> int:
    """Start `argv` in a new session with no blocked signals, and return its PID. See `os.posix_spawn`."""
    try:
        return os.posix_spawn(
            argv[0], list(argv), env, file_actions=file_actions, setsid=True, setsigmask=[], setsigdef=default_signals
        )
    except NotImplementedError:
        return _spawn_with_libc(argv, env, file_actions, default_signals)


def _spawn_with_libc(
    argv: "Sequence[str]",
    env: "Mapping[str, str]",
    file_actions: "Sequence[tuple[Any, ...]]",
    default_signals: "Sequence[int]",
) -> int:
    # `os.posix_spawn` has already rejected NUL characters and invalid variable names.
    import ctypes

    from coterie.sandbox.processes.system_calls import LIBC

    def build_array(strings: "Sequence[str]") -> object:
        return (ctypes.c_char_p * (len(strings) + 1))(*map(os.fsencode, strings))

    def check(error: int) -> None:
        if error:
            raise OSError(error, os.strerror(error), argv[0])

    attributes, actions, signals = (ctypes.create_string_buffer(_OPAQUE_BYTES) for _ in range(3))
    check(LIBC.posix_spawnattr_init(attributes) or LIBC.posix_spawn_file_actions_init(actions))
    try:
        check(LIBC.posix_spawnattr_setsigmask(attributes, signals))
        for number in default_signals:
            LIBC.sigaddset(signals, number)
        check(LIBC.posix_spawnattr_setsigdefault(attributes, signals))
        check(LIBC.posix_spawnattr_setflags(attributes, _SPAWN_SETSIGDEF | _SPAWN_SETSIGMASK | _SPAWN_SETSID))
        add_action = {
            os.POSIX_SPAWN_OPEN: LIBC.posix_spawn_file_actions_addopen,
            os.POSIX_SPAWN_CLOSE: LIBC.posix_spawn_file_actions_addclose,
            os.POSIX_SPAWN_DUP2: LIBC.posix_spawn_file_actions_adddup2,
        }
        for kind, *values in file_actions:
            check(add_action[kind](actions, *(v if isinstance(v, int) else os.fsencode(v) for v in values)))
        pid, path = ctypes.c_int(), os.fsencode(argv[0])
        variables = build_array([f"{name}={value}" for name, value in env.items()])
        check(LIBC.posix_spawn(ctypes.byref(pid), path, actions, attributes, build_array(argv), variables))
        return pid.value
    finally:
        LIBC.posix_spawn_file_actions_destroy(actions)
        LIBC.posix_spawnattr_destroy(attributes)
