"""Runs a command with namespaces and Landlock denied, as in a restricted container.

Usage: `python without_sandbox.py COMMAND...`. Sources: seccomp(2) and the BPF instructions in linux/filter.h.
"""

import ctypes
import os
import platform
import struct
import sys

LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
ALLOW, EPERM = 0x7FFF0000, 0x00050000 | 1
NO_NEW_PRIVS, SET_SECCOMP, FILTER = 38, 22, 2
UNSHARE = {"x86_64": 272, "aarch64": 97}
LANDLOCK_CREATE_RULESET = 444


class BpfProgram(ctypes.Structure):
    """struct sock_fprog."""

    _fields_ = [("length", ctypes.c_ushort), ("filter", ctypes.c_void_p)]


def deny_syscalls(*calls: int) -> None:
    """Make these system calls fail with EPERM in this process and its children."""
    jumps = [(JUMP_IF_EQUAL, len(calls) - index, 0, call) for index, call in enumerate(calls)]
    install_filter((LOAD, 0, 0, 0), *jumps, (RETURN, 0, 0, ALLOW), (RETURN, 0, 0, EPERM))


def install_filter(*instructions: tuple[int, int, int, int]) -> None:
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in instructions))
    program = BpfProgram(len(instructions), ctypes.cast(code, ctypes.c_void_p))
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.prctl(NO_NEW_PRIVS, 1, 0, 0, 0) or libc.prctl(SET_SECCOMP, FILTER, ctypes.byref(program)):
        raise OSError(ctypes.get_errno(), "cannot install a seccomp filter")


if __name__ == "__main__":
    deny_syscalls(UNSHARE[platform.machine()], LANDLOCK_CREATE_RULESET)
    os.execvp(sys.argv[1], sys.argv[1:])
