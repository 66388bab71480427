"""Starts a daemon in the background, and waits until it is ready, with the sd_notify(3) protocol of systemd."""

import os
import secrets
import select
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from coterie.sandbox.processes.process_calls import open_pidfd
from coterie.system.disk import DISK_FULL_HINT, DiskFailed, is_disk_full, translate_disk_errors
from coterie_protocols.errors import TryLater, UserError

LOG_FILE: Final = "daemon.log"
START_TIMEOUT_S: Final = 60.0
_MESSAGE_BYTES_MAX: Final = 4096
_ERROR_LINES_MAX: Final = 12


def start_detached(arguments: Sequence[str], log_file: Path) -> int:
    """Run `coterie up` with `arguments` in a new session, and return its PID once it is ready.

    Raise UserError with the daemon's output if it exits first.
    """
    address = f"coterie-{secrets.token_hex(16)}"
    with translate_disk_errors(log_file):
        output = os.open(log_file, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications, open(output, "rb"):
        notifications.bind(f"\0{address}")
        start_offset = os.fstat(output).st_size
        # -P keeps modules in the working directory from shadowing the installed ones.
        python = [sys.executable, "-I" if sys.flags.isolated else "-P"]
        process = subprocess.Popen(
            [*python, "-m", "coterie", "up", *arguments, "--log-file", str(log_file)],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env={**os.environ, "NOTIFY_SOCKET": f"@{address}"},
            start_new_session=True,
        )
        if _wait_until_ready(process.pid, notifications, log_file):
            process.returncode = 0  # this process exits first, so `subprocess` must not expect to reap the daemon
            return process.pid
        process.wait()
    raise read_start_failure(log_file, start_offset)


def read_start_failure(log_file: Path, start_offset: int) -> UserError:
    """Return the error of a daemon that has exited, from what it has logged since `start_offset`."""
    with translate_disk_errors(log_file), log_file.open("rb") as log:
        log.seek(start_offset)
        lines = log.read().decode(errors="replace").strip().splitlines()[-_ERROR_LINES_MAX:]
    hints = [line.removeprefix("hint: ") for line in lines if line.startswith("hint: ")]
    if not hints and is_disk_full(log_file.parent):  # the log is incomplete
        return DiskFailed(f"the daemon failed to start: the disk of {log_file.parent} is full", DISK_FULL_HINT)
    first_error = next((index for index, line in enumerate(lines) if line.startswith("error: ")), 0)
    causes = (line.removeprefix("error: ") for line in lines[first_error:] if not line.startswith("hint: "))
    hint = "; ".join([*hints, f"the daemon's log is {log_file}"])
    return UserError("\n".join(["the daemon failed to start:", *causes]), hint)


def _wait_until_ready(pid: int, notifications: socket.socket, log_file: Path) -> bool:
    """Return True when the daemon reports that it is ready, or False if it exits first."""
    deadline, process = time.monotonic() + START_TIMEOUT_S, open_pidfd(pid)
    descriptors = [process, notifications.fileno()]
    try:
        while True:
            readable, _, _ = select.select(descriptors, [], [], max(0.0, deadline - time.monotonic()))
            if not readable:
                raise TryLater(
                    f"the daemon (process {pid}) is not ready after {START_TIMEOUT_S:g} s", f"see {log_file}"
                )
            if process in readable:
                return False
            if b"READY=1" in notifications.recv(_MESSAGE_BYTES_MAX).splitlines():
                return True
    finally:
        os.close(process)
