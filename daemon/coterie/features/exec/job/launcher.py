"""Starts the user's commands, with their standard output in a file and their standard error in the log."""

import os
import signal
import subprocess
from collections.abc import Sequence
from contextlib import closing
from math import inf
from pathlib import Path
from typing import Final, NamedTuple, Self

from coterie.features.exec.invocation import Invocation
from coterie.features.exec.job.capture import Capture
from coterie.features.exec.job.error_lines import ErrorLines, write_log
from coterie.features.exec.job.running_command import Copy, RunningCommand
from coterie_protocols.backoff import compute_backoff
from coterie_protocols.errors import UserError

RETRY_S_MIN: Final = 0.5
RETRY_S_MAX: Final = 30.0
TIMED_OUT: Final = 124
CANNOT_EXECUTE: Final = 126
NOT_FOUND: Final = 127
SIGNAL_BASE: Final = 128
_CRASH_SIGNALS: Final = (signal.SIGKILL, signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT, signal.SIGILL, signal.SIGFPE)


class Exit(NamedTuple):
    """`code` is what a shell would report. `cause` is the last error line, the signal, or what else went wrong."""

    code: int
    cause: str
    is_own_code: bool = False
    """Whether the process has given the code, and not the launcher."""
    has_left_writer: bool = False
    """Whether a child still had the command's standard output when it had ended."""

    @property
    def error(self) -> str:
        if not self.is_own_code:
            return self.cause
        return ": ".join(filter(None, (f"exit code {self.code}", self.cause)))


def compute_retry_delay(failures: int) -> float:
    return compute_backoff(failures - 1, RETRY_S_MIN, RETRY_S_MAX)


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

    def run(self, arguments: Sequence[str], capture: Capture, stdin: Path = Path(os.devnull)) -> Exit:
        read_end, write_end = capture.begin_try()
        try:
            try:
                process = self._start(arguments, stdin, write_end)
            except OSError as error:
                capture.end_try(is_clean=True)
                return _report_start_failure(arguments[0], error)
            finally:
                os.close(write_end)
            with process:
                try:
                    return self._supervise(process, read_end, capture)
                finally:
                    process.kill()  # after an error, such as a full disk, it would wait for its pipe forever
        finally:
            os.close(read_end)

    def _start(self, arguments: Sequence[str], stdin: Path, stdout: int) -> "subprocess.Popen[bytes]":
        with stdin.open("rb", buffering=0) as file:
            return subprocess.Popen(
                arguments,
                0,
                cwd=self.directory,
                stdin=file,
                stdout=stdout,
                stderr=subprocess.PIPE,
                start_new_session=True,
            )

    def _supervise(self, process: "subprocess.Popen[bytes]", stdout: int, capture: Capture) -> Exit:
        assert process.stderr is not None
        errors = ErrorLines()
        pipes: dict[int, Copy] = {stdout: capture.copy, process.stderr.fileno(): errors.copy}
        with closing(RunningCommand(process.pid, pipes)) as command:
            has_exited = command.wait(self.invocation.timeout_s or inf, lambda: self.is_stopping)
            is_timeout = not has_exited and not self.is_stopping
            is_in_time = has_exited or command.stop(capture.prepare_stop(is_timeout=is_timeout))
            command.drain()
        errors.end_line()
        ended = _describe_exit(process.wait(), errors.last)
        capture.end_try(is_clean=is_in_time and ended.code - SIGNAL_BASE not in _CRASH_SIGNALS)
        if is_timeout:
            problem = f"timed out after {self.invocation.timeout_s:g} s"
            if not is_in_time:
                problem += ", and was killed because it did not exit after SIGTERM"
            write_log(problem)
            return Exit(TIMED_OUT, problem)
        if has_exited and process.returncode < 0:
            write_log(ended.cause)
        return ended._replace(has_left_writer=stdout in command.open_pipes)


def _describe_exit(returncode: int, last_line: str) -> Exit:
    if returncode >= 0:
        return Exit(returncode, last_line, is_own_code=True)
    names = {number.value: number.name for number in signal.Signals}
    name = names.get(-returncode, f"signal {-returncode}")
    return Exit(SIGNAL_BASE - returncode, f"killed by {name}", is_own_code=True)


def _report_start_failure(program: str, error: OSError) -> Exit:
    problem = f"cannot run {program}: {error.strerror}"
    if " " in program:
        problem += "; do not quote the whole command, or pass it to `sh -c`"
    write_log(problem)
    return Exit(NOT_FOUND if isinstance(error, FileNotFoundError) else CANNOT_EXECUTE, problem)
