"""Boots a disk in QEMU, and runs commands in it over SSH, so that each of them has a real login session."""

import os
import shlex
import socket
import subprocess
import time
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

BOOT_S_MAX: Final = 1800.0
COMMAND_S_MAX: Final = 3600.0
POLL_S: Final = 2.0
KERNEL_OPTIONS: Final = "root=/dev/nvme0n1 rw rootwait console=ttyS0 panic=-1 quiet mitigations=off init_on_alloc=0"
KVM: Final = ("-accel", "kvm", "-cpu", "host")
EMULATION: Final = ("-accel", "tcg", "-cpu", "Nehalem", "-icount", "shift=0")
"""The guest's clock counts instructions, so slow emulation does not run into Coterie's and systemd's time limits."""


class CheckFailed(Exception):
    """A command or a check in the guest failed."""


@dataclass(frozen=True, slots=True)
class Guest:
    port: int
    key: Path

    def run(self, command: str, user: str = "alice", code: int = 0) -> str:
        """Run a command in a login shell and return its output. Raise CheckFailed unless it exits with `code`."""
        print(f"{user}$ {command}", flush=True)
        started_at = time.monotonic()
        result = self.call(f"bash --login -c {shlex.quote(command)}", user)
        print("", *result.stdout.splitlines(), f"({time.monotonic() - started_at:.0f} s)", sep="\n    ", flush=True)
        if result.returncode != code:
            raise CheckFailed(f"`{command}` exited with {result.returncode}, not {code}")
        return result.stdout

    def call(self, command: str, user: str) -> "subprocess.CompletedProcess[str]":
        options = ("StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "BatchMode=yes", "ConnectTimeout=120")
        ssh = ["ssh", "-q", "-F", "none", "-i", str(self.key), "-p", str(self.port), *(f"-o{it}" for it in options)]
        return subprocess.run(
            [*ssh, f"{user}@127.0.0.1", command],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            timeout=COMMAND_S_MAX,
            check=False,
        )


def create_key(key: Path) -> Path:
    """Create an SSH key, and return the file of its public part."""
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    return key.with_suffix(".pub")


@contextmanager
def boot(kernel: Path, disk: Path, key: Path) -> Generator[Guest]:
    """Boot the disk, and shut it down on exit. The guest cannot open connections to the host or beyond."""
    with socket.create_server(("127.0.0.1", 0)) as placeholder:
        guest = Guest(placeholder.getsockname()[1], key)
    console = disk.with_name("console.log")
    has_kvm = os.access("/dev/kvm", os.R_OK | os.W_OK)
    command = [
        *("qemu-system-x86_64", "-nodefaults", "-display", "none", "-no-reboot", "-smp", "1", "-m", "3072"),
        *(KVM if has_kvm else EMULATION),
        *("-kernel", str(kernel), "-append", KERNEL_OPTIONS, "-serial", f"file:{console}"),
        *("-drive", f"file={disk},if=none,id=disk,format=raw,cache=unsafe", "-device", "nvme,serial=1,drive=disk"),
        *("-netdev", f"user,id=net,restrict=on,hostfwd=tcp:127.0.0.1:{guest.port}-:22"),
        *("-device", "virtio-net-pci,netdev=net,romfile=", "-device", "virtio-rng-pci"),
    ]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as qemu:
        try:
            deadline = time.monotonic() + BOOT_S_MAX
            while guest.call("true", "root").returncode:
                if qemu.poll() is not None or time.monotonic() > deadline:
                    raise CheckFailed(f"the guest did not boot:\n{console.read_text(errors='replace')}")
                time.sleep(POLL_S)
            guest.run("systemctl is-system-running --wait || { systemctl --failed; false; }", "root")
            yield guest
            guest.call("systemctl poweroff", "root")  # the connection may end before the command does
            qemu.wait(BOOT_S_MAX)
        finally:
            qemu.kill()
