"""Starts the user's commands, with their standard output in a file and their standard error in the log."""

import errno
import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from functools import cached_property
from math import inf
from pathlib import Path
from typing import Final, NamedTuple, Self

from coterie.features.exec.invocation import Invocation
from coterie.features.exec.job.capture import Capture
from coterie.features.exec.job.error_lines import ErrorLines, write_log
from coterie.features.exec.job.running_command import LINGER_S, Copy, RunningCommand
from coterie.generated.outside_writes import COMMAND_HINT, OutsideWrites
from coterie.sandbox.processes.process_table import is_group_alive, try_signal
from coterie.tries.place import Place
from coterie.tries.repository_probe import MISSING_REPOSITORY, build_trace_variables, take_git_failure
from coterie.tries.set_up import SetUp
from coterie_protocols.errors import UserError

TIMED_OUT: Final = 124
CANNOT_EXECUTE: Final = 126
NOT_FOUND: Final = 127
SIGNAL_BASE: Final = 128
KILLED: Final = SIGNAL_BASE + signal.SIGKILL
LEFTOVER_WARNING: Final = "a process that the command left in the background was killed; to let it finish, use `wait`"
LEFTOVER_POLL_S: Final = 0.01
_CRASH_SIGNALS: Final = (signal.SIGKILL, signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT, signal.SIGILL, signal.SIGFPE)


class Exit(NamedTuple):
    """`code` is what a shell would report. `cause` is the last error line, the signal, or what else went wrong."""

    code: int
    cause: str
    is_own_code: bool = False
    """Whether the process has given the code, and not the launcher."""
    has_left_writer: bool = False
    """Whether a child could still have written output or files when the command had ended."""
    is_machines_fault: bool = False
    """Whether the program could not be started for a reason that has nothing to do with its arguments."""

    @property
    def error(self) -> str:
        if not self.is_own_code:
            return self.cause
        return ": ".join(filter(None, (f"exit code {self.code}", self.cause)))


class Surroundings(NamedTuple):
    """Where a try runs, if not in the checkout, and what else can end it."""

    place: Place | None = None
    find_excess: Callable[[int], str] = lambda _: ""
    """Takes the leader of the try's session, and returns why to kill it."""
    variables: Mapping[str, str] = {}
    errors: ErrorLines | None = None


_PLAIN: Final = Surroundings()


class Launcher:
    """While it is entered, the runner reads no workflow commands in the log, and a signal stops the commands."""

    def __init__(self, invocation: Invocation) -> None:
        self.invocation = invocation
        self.directory = Path(invocation.directory).absolute()
        self.is_stopping = False
        self.may_know_path = False
        """Whether the set-up can have recorded the path of the checkout."""
        self._top = Path.cwd()
        self._token = os.urandom(16).hex()
        self._outside: OutsideWrites | None = None

    @cached_property
    def _variables(self) -> dict[str, str]:
        """They are complete before the first try, and reading them takes a tenth as long as a short command."""
        return dict(os.environ)

    def prepare(self) -> None:
        self.directory.mkdir(parents=True, exist_ok=True)
        os.environ.update({"PWD": str(self.directory), **self.invocation.env})

    def __enter__(self) -> Self:
        self.prepare()
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, self._stop)
        write_log(f"::stop-commands::{self._token}")
        return self

    def __exit__(self, *_: object) -> None:
        write_log(f"::{self._token}::")

    def _stop(self, *_: object) -> None:
        self.is_stopping = True

    def set_up(self, temporary: Path) -> SetUp:
        set_up = SetUp(self._top)
        self.may_know_path = bool(self.invocation.setup)
        if self.invocation.has_requirements:
            from coterie.features.exec.job.environment import enter_environment  # slow to import

            with enter_environment(self._top, self.directory, self.invocation.setup) as is_local:
                self.may_know_path |= is_local
                self._run_setup(temporary)
        else:
            self._run_setup(temporary)
        self._outside = OutsideWrites()
        if self.invocation.has_set_up:
            set_up.finish()
        return set_up

    def _run_setup(self, temporary: Path) -> None:
        setup = self.invocation.setup
        if not setup:
            return
        variables = os.environ | build_trace_variables(temporary)
        code = subprocess.call(["sh", "-c", setup], cwd=self.directory, env=variables, stderr=subprocess.STDOUT)
        if take_git_failure(temporary):
            raise UserError(f"in --setup, {MISSING_REPOSITORY}", _advise_on_repository(self.invocation))
        if code:
            raise UserError(f"the --setup command failed with exit code {code}")

    def run(
        self,
        arguments: Sequence[str],
        capture: Capture,
        stdin: Path = Path(os.devnull),
        surroundings: Surroundings = _PLAIN,
    ) -> Exit:
        errors = surroundings.errors or ErrorLines()
        read_end, write_end = capture.begin_try()
        try:
            try:
                process = self._start(arguments, stdin, write_end, surroundings)
            except OSError as error:
                capture.end_try(is_clean=True)
                return _report_start_failure(arguments[0], error, errors)
            finally:
                os.close(write_end)
            with process:
                try:
                    ended = self._supervise(process, read_end, capture, errors, surroundings.find_excess)
                finally:
                    process.kill()  # after an error, such as a full disk, it would wait for its pipe forever
            ended = self._check_outside_writes(ended, surroundings.place, errors)
            ended = self._end_processes(ended, process.pid, surroundings.place, errors)
            return self._check_git(ended, surroundings.place, errors)
        finally:
            os.close(read_end)

    def _check_outside_writes(self, ended: Exit, place: Place | None, errors: ErrorLines) -> Exit:
        if self._outside is None:
            return ended
        if ended.code and self._outside.is_cause(errors.tail):
            errors.write_message(f"hint: {COMMAND_HINT}")
            return ended._replace(cause=f"{ended.cause} ({COMMAND_HINT})")
        own_parent = str(place.tree.top.parent) if place is not None and place.has_own_parent else ""
        if not ended.code and (problem := self._outside.find(own_parent)):
            errors.write_message(f"{problem}: {COMMAND_HINT}")
            return Exit(1, f"{problem}: {COMMAND_HINT}")
        return ended

    def _check_git(self, ended: Exit, place: Place | None, errors: ErrorLines) -> Exit:
        if place is None or not take_git_failure(place.temporary):
            return ended
        advice = _advise_on_repository(self.invocation)
        errors.write_message(f"error: {MISSING_REPOSITORY}\nhint: {advice}")
        return ended._replace(code=ended.code or 1, cause=f"{MISSING_REPOSITORY}; {advice}", is_own_code=False)

    def _end_processes(self, ended: Exit, leader: int, place: Place | None, errors: ErrorLines) -> Exit:
        """One that outlived the command could write while its files are packed, or into those of the next try."""
        returned = [""] if self.invocation.has_changes else self.invocation.covered
        if returned and not _wait_for_group(leader):
            ended = ended._replace(has_left_writer=True)
        unfinished = place.processes.kill(leader) if place is not None else set[str]()
        try_signal(-leader, signal.SIGKILL)
        if place is None or ended.code or not self.invocation.is_strict:
            return ended
        problem = "a process in the background was still running" if ended.has_left_writer else ""
        for path in map(Path, sorted(unfinished, reverse=True)):
            if any(path.is_relative_to(place.tree.top / name) for name in returned):
                name = os.path.relpath(path, place.tree.top / self.invocation.directory)
                problem = f"a process in the background was still writing {name}"
        if not problem:
            return ended
        problem += "; end the script with `wait`, or stop the process, as with `kill $!`"
        errors.write_message(problem)
        return Exit(1, problem)

    def _start(
        self, arguments: Sequence[str], stdin: Path, stdout: int, surroundings: Surroundings
    ) -> "subprocess.Popen[bytes]":
        directory = self.directory
        variables = {**self._variables, **surroundings.variables}
        if (place := surroundings.place) is not None:
            directory = place.tree.top / self.invocation.directory
            variables |= {"PWD": str(directory), "GITHUB_WORKSPACE": str(place.tree.top), **place.variables}
            variables |= self.invocation.env
        with stdin.open("rb", buffering=0) as file:
            return subprocess.Popen(
                arguments,
                0,
                cwd=directory,
                env=variables,
                stdin=file,
                stdout=stdout,
                stderr=subprocess.PIPE,
                start_new_session=True,
            )

    def _supervise(
        self,
        process: "subprocess.Popen[bytes]",
        stdout: int,
        capture: Capture,
        errors: ErrorLines,
        find_excess: Callable[[int], str],
    ) -> Exit:
        assert process.stderr is not None
        pipes: dict[int, Copy] = {stdout: capture.copy, process.stderr.fileno(): errors.copy}
        excess = ""

        def is_interrupted() -> bool:
            nonlocal excess
            excess = find_excess(process.pid)
            return self.is_stopping or bool(excess)

        with closing(RunningCommand(process.pid, pipes)) as command:
            has_exited = command.wait(self.invocation.timeout_s or inf, is_interrupted)
            is_timeout = not has_exited and not self.is_stopping and not excess
            is_in_time = has_exited or command.stop(0 if excess else capture.prepare_stop(is_timeout=is_timeout))
            command.drain()
        errors.end_line()
        ended = _describe_exit(process.wait(), errors.last)
        capture.end_try(is_clean=is_in_time and ended.code - SIGNAL_BASE not in _CRASH_SIGNALS)
        if excess:
            return Exit(KILLED, excess)
        if is_timeout:
            problem = f"timed out after {self.invocation.timeout_s:g} s"
            if not is_in_time:
                problem += ", and was killed because it did not exit after SIGTERM"
            errors.write_message(problem)
            return Exit(TIMED_OUT, problem)
        if has_exited and process.returncode < 0:
            errors.write_message(ended.cause)
        return ended._replace(has_left_writer=stdout in command.open_pipes)


def _advise_on_repository(invocation: Invocation) -> str:
    remedy = "pass its output in --env"
    if invocation.may_apply:
        remedy = "add --apply, which sends its history to every machine"
    return f"{remedy}; if that is not needed, add --exclude .git"


def _wait_for_group(group: int) -> bool:
    """Return whether it has ended. The helpers of a program, such as a browser's, get a moment to follow it."""
    deadline = time.monotonic() + LINGER_S
    while is_group_alive(group):
        if time.monotonic() > deadline:
            return False
        time.sleep(LEFTOVER_POLL_S)  # they are not children of this process, so it cannot wait for them
    return True


def _describe_exit(returncode: int, last_line: str) -> Exit:
    if returncode >= 0:
        return Exit(returncode, last_line, is_own_code=True)
    names = {number.value: number.name for number in signal.Signals}
    name = names.get(-returncode, f"signal {-returncode}")
    return Exit(SIGNAL_BASE - returncode, f"killed by {name}", is_own_code=True)


def _report_start_failure(program: str, error: OSError, errors: ErrorLines) -> Exit:
    problem = f"cannot run {program}: {error.strerror}"
    if " " in program:
        problem += "; do not quote the whole command, or pass it to `sh -c`"
    elif isinstance(error, FileNotFoundError) and "/" not in program:
        problem += "; install it with --requirements or --setup, because virtual environments do not travel"
    errors.write_message(problem)
    code = NOT_FOUND if isinstance(error, FileNotFoundError) else CANNOT_EXECUTE
    return Exit(code, problem, is_machines_fault=error.errno in (errno.ENOENT, errno.EACCES, errno.ENOEXEC))
