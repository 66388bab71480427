"""Keeps the tests away from the host's firewall and container storage.

An ordinary user's Podman keeps everything in the home and runtime directories, which `environment.py` replaces. Root's
has fixed paths and adds firewall rules, so root's tests run in mount and network namespaces. Those disappear with the
tests, even if these are killed.
"""

import os
import shutil
import signal
import subprocess
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from coterie.sandbox.processes.system_calls import (
    CLONE_NEWNET,
    CLONE_NEWNS,
    MS_PRIVATE,
    MS_REC,
    attach_tree,
    clone_tree,
    enter_namespace,
    mount,
    unshare,
)

_VARIABLE: Final = "TESTS_HAVE_PRIVATE_HOST"
_RUNTIME_DIRS: Final = ("/run/containers", "/run/libpod", "/run/netns")
_STORAGE_DIRS: Final = ("/var/lib/containers", "/etc/containers/networks")
_SUBNET: Final = "10.254.2.0/24"
"""Jobs use the default subnet of slirp4netns."""
_NAME_SERVER: Final = "10.254.2.3"
_RESOLVER_FILE: Final = Path("/etc/resolv.conf")


def has_private_containers() -> bool:
    """Return whether Podman can be used without changing the host."""
    return os.geteuid() != 0 or _VARIABLE in os.environ


@contextmanager
def enter_private_host(directory: Path) -> Generator[None]:
    """Move this process and its future children into the namespaces, if that is both necessary and possible."""
    if has_private_containers() or not _can_enter():
        yield
        return
    with _enter_network():
        unshare(CLONE_NEWNS)
        mount("", "/", MS_REC | MS_PRIVATE)
        _replace_directories(directory)
        if "nameserver 127." in _RESOLVER_FILE.read_text():
            (directory / "resolv.conf").write_text(f"nameserver {_NAME_SERVER}\n")
            attach_tree(clone_tree(f"{directory}/resolv.conf"), str(_RESOLVER_FILE.resolve()))
        os.environ[_VARIABLE] = "1"
        yield


def stop_rootless_podman(runtime_dir: Path) -> None:
    """End the process that keeps the user namespace of an ordinary user's Podman alive."""
    with suppress(FileNotFoundError, ProcessLookupError):  # no test has used Podman, or the process has ended
        os.kill(int((runtime_dir / "libpod/tmp/pause.pid").read_text()), signal.SIGKILL)


def _can_enter() -> bool:
    if not all(map(shutil.which, ("podman", "slirp4netns", "unshare"))) or not os.access("/dev/net/tun", os.W_OK):
        return False
    return subprocess.run(["unshare", "--mount", "--net", "true"], capture_output=True).returncode == 0


@contextmanager
def _enter_network() -> Generator[None]:
    """Enter a network whose outgoing connections slirp4netns forwards, because some tests download packages."""
    with open("/proc/self/ns/net") as host_network:
        unshare(CLONE_NEWNET)
        ready_reader, ready_writer = os.pipe()
        options = ("--configure", "--disable-host-loopback", f"--cidr={_SUBNET}", f"--ready-fd={ready_writer}")
        helper = subprocess.Popen(
            ["slirp4netns", *options, "--exit-fd=0", "--netns-type=path", f"/proc/{os.getpid()}/ns/net", "eth0"],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            pass_fds=[ready_writer],
            preexec_fn=lambda: enter_namespace(host_network.fileno(), CLONE_NEWNET),
        )
    os.close(ready_writer)
    with helper, open(ready_reader) as ready:
        assert ready.read(1), f"{' '.join(helper.args)} failed, so the tests have no private network"
        try:
            yield
        finally:
            helper.kill()


def _replace_directories(directory: Path) -> None:
    mount("tmpfs", "/dev/shm", 0)  # with new storage, Podman would reset the locks of the host's containers
    for path in _RUNTIME_DIRS:
        os.makedirs(path, exist_ok=True)
        mount("tmpfs", path, 0, "mode=755")
    for path in _STORAGE_DIRS:
        os.makedirs(path, exist_ok=True)
        replacement = directory / f"podman-{os.path.basename(path)}"
        replacement.mkdir()
        attach_tree(clone_tree(str(replacement)), path)
