"""Makes a Python on Linux lack what a client on macOS lacks: the daemon's dependencies, and Linux's system calls."""

# These choose their implementation while they are imported, and macOS has its own.
import asyncio  # noqa: F401, TID251
import ctypes.util  # noqa: F401
import fcntl
import os
import re
import select
import selectors
import shutil
import signal
import socket
import sys
import sysconfig
import tempfile
import time
import types
import urllib.request  # noqa: F401
from importlib import metadata

import trio
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

LINUX_NAMES = {
    os: r"O_(PATH|TMPFILE|NOATIME|DIRECT|LARGEFILE)|pidfd_.*|memfd_.*|eventfd.*|.*xattr|sched_.etaffinity|pipe2|splice"
    r"|copy_file_range|posix_f(allocate|advise)|fdatasync|waitid|.etres.id|getrandom|unshare|setns",
    select: r"epoll|EPOLL.*|POLLRDHUP",
    socket: r"AF_NETLINK|AF_PACKET|SO_PEERCRED|SO_PASSCRED|SOCK_CLOEXEC|SOCK_NONBLOCK|MSG_NOSIGNAL|TCP_KEEPIDLE",
    fcntl: r"F_.ETPIPE_SZ|F_OFD_.*|F_.*SEAL.*|FICLONE.*",
    signal: r"pidfd_send_signal|sigwaitinfo|sigtimedwait",
    time: r"CLOCK_BOOTTIME",
}


def list_client_packages() -> set[str]:
    environment = {"sys_platform": "darwin", "platform_system": "Darwin"}
    found, pending = set(), [("coterie", "mcp")]
    while pending:
        if (entry := pending.pop()) not in found:
            found.add(entry)
            for requirement in map(Requirement, metadata.requires(entry[0]) or ()):
                if not requirement.marker or requirement.marker.evaluate({**environment, "extra": entry[1]}):
                    pending += ((requirement.name, extra) for extra in ("", *requirement.extras))
    return {canonicalize_name(name) for name, _ in found}


def hide_other_packages() -> None:
    installed = list_client_packages()
    for module, packages in metadata.packages_distributions().items():
        if module not in sys.modules and installed.isdisjoint(map(canonicalize_name, packages)):
            sys.modules[module] = None


sysconfig.get_config_vars()
hide_other_packages()
trio._core._io_epoll.select = selectors.select = types.SimpleNamespace(**vars(select))
for owner, pattern in LINUX_NAMES.items():
    for attribute in filter(re.compile(pattern).fullmatch, dir(owner)):
        delattr(owner, attribute)
tempfile._O_TMPFILE_WORKS = False
shutil._copyxattr = lambda *_, **__: None
sys.platform = "darwin"
