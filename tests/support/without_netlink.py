"""Runs a command that cannot observe network interfaces: `python without_netlink.py COMMAND...`.

Chromium aborts its requests with ERR_NETWORK_CHANGED whenever it sees a change, and other tests create interfaces.
"""

import os
import platform
import socket
import sys

from without_sandbox import ALLOW, EPERM, JUMP_IF_EQUAL, LOAD, RETURN, install_filter

SOCKET = {"x86_64": 41, "aarch64": 198}
FIRST_ARGUMENT = 16
"""Its offset in struct seccomp_data."""

if __name__ == "__main__":
    install_filter(
        (LOAD, 0, 0, 0),
        (JUMP_IF_EQUAL, 0, 2, SOCKET[platform.machine()]),
        (LOAD, 0, 0, FIRST_ARGUMENT),
        (JUMP_IF_EQUAL, 1, 0, socket.AF_NETLINK),
        (RETURN, 0, 0, ALLOW),
        (RETURN, 0, 0, EPERM),
    )
    os.execvp(sys.argv[1], sys.argv[1:])
