"""Runs one command, and stores its output whether or not it succeeds."""

import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coterie.features.exec.invocation import LEFT_FILES, REVEAL_ADVICE, STARTED_FILE, TRIES_DIR, Invocation
from coterie.features.exec.job.capture import FileCapture
from coterie.features.exec.job.error_lines import write_log
from coterie.features.exec.job.input_probe import InputProbe
from coterie.features.exec.job.launcher import LEFTOVER_WARNING, Exit, Launcher, Surroundings
from coterie.features.exec.job.running_command import CHECK_INTERVAL_S
from coterie.features.exec.job.saved_capture import UNCLEAN_RISK, SavedCapture
from coterie.features.exec.job.single_files import SingleFiles
from coterie.features.state.request import SOCKET_VARIABLE
from coterie.formats.checked_secrets import CHECKED_VARIABLE
from coterie.formats.command_outputs import (
    ADVICE_OUTPUT,
    CLEAN_EXIT_OUTPUT,
    EXIT_CODE_OUTPUT,
    FAULT_OUTPUT,
    WARNINGS_OUTPUT,
)
from coterie.formats.generated_steps import FIRST_LINE, LAST_LINE
from coterie.formats.retry_delays import compute_retry_delay
from coterie.formats.saved_output import Marker
from coterie.generated.runner_commands import write_outputs
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.formats.file_archive import Scan
    from coterie.formats.result_guard import ResultGuard

_STOPPED: Final = Exit(1, "")
_MISMATCH: Final = (
    "rows may be repeated or missing, because the command continued from another version of the state than its "
    "earlier output belongs to, as after a rollback, an upload or another run"
)

_RunTry = Callable[[int, Path, Surroundings], Exit]
"""Runs the command, given the number of the try and its standard input."""


class SingleCommand:
    """Create it before the launcher is entered, which gives this process the user's variables."""

    def __init__(self, launcher: Launcher, temporary: Path, output: Path) -> None:
        self._launcher = launcher
        self._invocation = launcher.invocation
        self._temporary = temporary
        self._output = output
        self._home = Path(os.environ["HOME"])
        self._warnings: list[str] = []
        self._has_unknown_state = SOCKET_VARIABLE in os.environ and not self._invocation.state
        """Version 1 of the invocation does not say which directory is the state."""
        self._fault: dict[str, str] = {}
        """The outputs that say why it fails although it has exited with 0."""
        self._scan: Scan | None = None
        self._left: Scan | None = None
        self._guard = create_guard()

    def run(self) -> Exit:
        """Raise UserError or OSError."""
        self._create_outputs()
        if self._guard is not None:
            (self._temporary / STARTED_FILE).touch()
        ended = self._run_with_state() if self._invocation.state else self._run_without_state()
        if self._launcher.is_stopping:
            return _STOPPED
        for warning in self._warnings:
            write_log(f"warning: {warning}")
        # This comes last, because the exit code says that the output is complete.
        outputs = {WARNINGS_OUTPUT: "\n".join(self._warnings), **self._fault, EXIT_CODE_OUTPUT: str(ended.code)}
        write_outputs(self._output, outputs)
        return ended

    def _create_outputs(self) -> None:
        for name in self._invocation.outputs:
            (self._launcher.directory / name).mkdir(parents=True, exist_ok=True)

    def _seed_outputs(self) -> None:
        if self._invocation.has_output_seed:
            from coterie.features.exec.job.output_seed import seed_outputs  # slow to import

            seed_outputs(self._invocation, self._temporary)

    def _reset_outputs(self) -> None:
        from coterie.sandbox.untrusted_files import remove_tree  # slow to import

        for name in self._invocation.outputs:
            remove_tree(self._launcher.directory / name)
        self._create_outputs()
        self._seed_outputs()

    def _run_without_state(self) -> Exit:
        tries = self._temporary / TRIES_DIR
        tries.mkdir()
        stdout = tries / "1"
        self._seed_outputs()

        def run_try(number: int, stdin: Path, surroundings: Surroundings) -> Exit:
            nonlocal stdout
            if number > 1:  # a new file, because the daemon could not tell a rewritten one from one that has grown
                stdout.unlink()
                stdout = tries / str(number)
                if not self._has_unknown_state:
                    self._reset_outputs()
            with stdout.open("wb") as file:
                return self._launcher.run(self._invocation.arguments, FileCapture(file), stdin, surroundings)

        ended = self._set_up_and_run(run_try)
        return ended if self._launcher.is_stopping else self._store(ended, [stdout])

    def _store(self, ended: Exit, stdout_parts: Sequence[Path]) -> Exit:
        leak = store_output(self._invocation, self._temporary, stdout_parts, self._guard, self._scan, self._left)
        if not leak:
            return ended
        self._fault = {FAULT_OUTPUT: leak, ADVICE_OUTPUT: REVEAL_ADVICE}
        return ended if ended.code and ended.is_own_code else Exit(ended.code or 1, leak)

    def _run_with_state(self) -> Exit:
        os.environ.setdefault("PYTHONUNBUFFERED", "1")  # no save has what is still in a program's memory
        capture = SavedCapture(self._temporary)
        ended = self._set_up_and_run(
            lambda _, stdin, surroundings: self._launcher.run(self._invocation.arguments, capture, stdin, surroundings)
        )
        if not capture.has(Marker.RUNNING):
            write_outputs(self._output, {CLEAN_EXIT_OUTPUT: "true"})
        if self._launcher.is_stopping:  # the second save must not wait. After a cancellation, the next step stores
            return ended
        ended = self._store(ended, capture.list_segments())
        if capture.has(Marker.INCOMPLETE):
            raise UserError(
                "the output is incomplete: the state has continued, but the output that was saved with it is lost",
                "to repeat that work, roll back with `coterie state upload NAME --version N`, and start a new run",
            )
        if capture.has(Marker.MISMATCHED):
            if self._invocation.is_strict and not ended.code:
                raise UserError(_MISMATCH, "check the output, which is delivered all the same, or start a new run")
            self._warnings.append(f"check the output: {_MISMATCH}")
        if capture.has(Marker.UNCLEAN):
            self._warnings.append(f"check the results: the command continued after an unclean stop, {UNCLEAN_RISK}")
        return ended

    def _set_up_and_run(self, run_try: _RunTry) -> Exit:
        stdin = Path(os.devnull)
        probe = None
        if self._invocation.has_stdin:
            from coterie.features.exec.job.files import fetch_stdin

            stdin = fetch_stdin(self._temporary)
        elif self._invocation.has_unsent_input:
            probe = InputProbe()
            stdin = probe.path
        write_log(FIRST_LINE)
        try:
            files = SingleFiles(self._launcher, self._home, self._temporary, is_tracked=not self._has_unknown_state)
            ended = self._run_with_retries(run_try, stdin, files)
        finally:
            write_log(LAST_LINE)
        if self._launcher.is_stopping:
            return ended
        if ended.has_left_writer:
            self._warnings.append(LEFTOVER_WARNING)
        self._scan, self._left, left = files.collect(has_succeeded=not ended.code)
        if left.notice:
            self._warnings.append(left.notice)
        if probe is not None and probe.was_read():
            self._fault = {FAULT_OUTPUT: "the command read its standard input, which was not sent"}
            return Exit(1, self._fault[FAULT_OUTPUT])
        if left.error:
            self._fault = {FAULT_OUTPUT: left.error, ADVICE_OUTPUT: left.advice}
            return Exit(LEFT_FILES, left.error)
        return ended

    def _run_with_retries(self, run_try: _RunTry, stdin: Path, files: SingleFiles) -> Exit:
        launcher = self._launcher
        failures = 0
        while not launcher.is_stopping:
            if failures:
                files.reset()
            ended = run_try(failures + 1, stdin, Surroundings(files.place))
            failures += 1
            if not ended.code or launcher.is_stopping or failures > self._invocation.retries:
                return ended
            write_log(f"Retrying after exit code {ended.code}.")
            retry_at = time.monotonic() + compute_retry_delay(failures)
            while time.monotonic() < retry_at and not launcher.is_stopping:
                time.sleep(CHECK_INTERVAL_S)
        return _STOPPED


def create_guard() -> "ResultGuard | None":
    if CHECKED_VARIABLE not in os.environ:
        return None
    from coterie.formats.result_guard import ResultGuard  # slow to import

    return ResultGuard.create(os.environ)


def store_output(
    invocation: Invocation,
    temporary: Path,
    stdout_parts: Sequence[Path],
    guard: "ResultGuard | None",
    scan: "Scan | None" = None,
    left: "Scan | None" = None,
) -> str:
    """`scan` replaces the files of the output directories. Return why the result was withheld, or ""."""
    if guard is not None:
        from coterie.features.exec.job.single_guard import withhold_if_leaking  # slow to import

        if leak := withhold_if_leaking(guard, invocation, temporary, stdout_parts, scan, left):
            return leak
    if left is not None:
        from coterie.features.exec.job.files import store_left_files  # slow to import

        store_left_files(left)
    if scan or invocation.outputs or any(part.stat().st_size for part in stdout_parts):
        from coterie.features.exec.job.files import store_result  # slow to import

        store_result(invocation, temporary, stdout_parts, scan)
    return ""
