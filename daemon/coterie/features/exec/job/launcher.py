"""Starts the user's commands, with their standard output in a file and their standard error in the log."""

import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from math import inf
from pathlib import Path
from typing import IO, Final, NamedTuple, Self

from coterie.features.exec.invocation import Invocation
from coterie_protocols.backoff import compute_backoff
from coterie_protocols.errors import UserError

RETRY_S_MIN: Final = 0.5
RETRY_S_MAX: Final = 30.0
CHUNK_BYTES: Final = 64 * 1024
CHECK_INTERVAL_S: Final = 0.2
"""How soon a timeout or a signal takes effect. Only the main thread is woken by a signal."""
STOP_GRACE_S: Final = 3.0
TIMED_OUT: Final = 124
CANNOT_EXECUTE: Final = 126
NOT_FOUND: Final = 127


class Exit(NamedTuple):
    """`code` is what a shell would report. `error` describes a failure."""

    code: int
    error: str


def write_log(line: str | bytes) -> None:
    data = line.encode(errors="backslashreplace") if isinstance(line, str) else line
    sys.stdout.buffer.write(data + b"\n")
    sys.stdout.buffer.flush()


def compute_retry_delay(failures: int) -> float:
    return compute_backoff(failures - 1, RETRY_S_MIN, RETRY_S_MAX)


class _ErrorLines:
    """Logs whole lines, so that concurrent items cannot split a secret that must be masked."""

    def __init__(self) -> None:
        self._rest = b""
        self.last = b""

    def write(self, data: bytes) -> None:
        lines = (self._rest + data).splitlines(keepends=True)
        is_open = lines and not lines[-1].endswith((b"\n", b"\r")) and len(lines[-1]) < CHUNK_BYTES
        self._rest = lines.pop() if is_open and data else b""
        for line in lines:
            write_log(line.rstrip(b"\r\n"))
            self.last = line.strip() or self.last


class Launcher:
    """While it is entered, the runner reads no workflow commands in the log, and a signal stops the commands."""

    def __init__(self, invocation: Invocation) -> None:
        self.invocation = invocation
        self.directory = Path(invocation.directory).absolute()
        self.is_stopping = False
        self._token = os.urandom(16).hex()

    def __enter__(self) -> Self:
        self.directory.mkdir(parents=True, exist_ok=True)
        os.environ.update({"PWD": str(self.directory), **self.invocation.env})
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, self._stop)
        write_log(f"::stop-commands::{self._token}")
        return self

    def __exit__(self, *_: object) -> None:
        write_log(f"::{self._token}::")

    def _stop(self, *_: object) -> None:
        self.is_stopping = True

    def set_up(self) -> None:
        setup = self.invocation.setup
        if setup and (code := subprocess.call(["sh", "-c", setup], cwd=self.directory, stderr=subprocess.STDOUT)):
            raise UserError(f"the --setup command failed with exit code {code}")

    def run(self, arguments: Sequence[str], stdout: IO[bytes]) -> Exit:
        """Replace the content of `stdout`. The command gets a pipe, because `>/dev/stdout` would truncate a file."""
        stdout.seek(0)
        stdout.truncate()
        pipe = subprocess.PIPE
        try:
            process = subprocess.Popen(
                arguments,
                0,
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=pipe,
                stderr=pipe,
                start_new_session=True,
            )
        except OSError as error:
            problem = f"cannot run {arguments[0]}: {error.strerror}"
            if " " in arguments[0]:
                problem += "; do not quote the whole command, or pass it to `sh -c`"
            write_log(problem)
            return Exit(NOT_FOUND if isinstance(error, FileNotFoundError) else CANNOT_EXECUTE, problem)
        errors = _ErrorLines()
        with process:
            assert process.stdout is not None
            assert process.stderr is not None
            is_in_time = self._wait(
                process, {process.stdout.fileno(): stdout.write, process.stderr.fileno(): errors.write}
            )
        errors.write(b"")
        if not is_in_time and not self.is_stopping:
            problem = f"timed out after {self.invocation.timeout_s:g} s"
            write_log(problem)
            return Exit(TIMED_OUT, problem)
        code = process.returncode if process.returncode >= 0 else 128 - process.returncode
        return Exit(code, ": ".join(filter(None, (f"exit code {code}", errors.last.decode(errors="replace")))))

    def _wait(self, process: "subprocess.Popen[bytes]", sinks: dict[int, Callable[[bytes], object]]) -> bool:
        """Copy the pipes to their ends, as a shell's pipeline does. Return False if the command had to be stopped."""
        deadline = time.monotonic() + (self.invocation.timeout_s or inf)
        exited = os.pidfd_open(process.pid)
        pending = {*sinks, exited}
        try:
            _copy_until(lambda: self.is_stopping or time.monotonic() > deadline, pending, sinks)
            if not pending:
                return True
            os.killpg(process.pid, signal.SIGTERM)
            deadline = time.monotonic() + STOP_GRACE_S
            _copy_until(lambda: time.monotonic() > deadline, pending, sinks)
            os.killpg(process.pid, signal.SIGKILL)  # its group exists until it has been waited for
            return False
        finally:
            os.close(exited)


def _copy_until(is_due: Callable[[], bool], pending: set[int], sinks: dict[int, Callable[[bytes], object]]) -> None:
    """Remove the descriptors from `pending` as they end. One without a sink ends when it is readable."""
    poller = select.poll()
    for descriptor in pending:
        poller.register(descriptor, select.POLLIN)
    while pending and not is_due():
        for descriptor, _ in poller.poll(1000 * CHECK_INTERVAL_S):
            if descriptor in sinks and (data := os.read(descriptor, CHUNK_BYTES)):
                sinks[descriptor](data)
            else:
                poller.unregister(descriptor)
                pending.remove(descriptor)
