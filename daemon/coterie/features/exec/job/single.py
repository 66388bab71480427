"""Runs one command, and stores its output whether or not it succeeds."""

import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coterie.features.exec.invocation import TRIES_DIR, WARNINGS_OUTPUT, Invocation
from coterie.features.exec.job.capture import FileCapture
from coterie.features.exec.job.error_lines import write_log
from coterie.features.exec.job.launcher import Exit, Launcher
from coterie.features.exec.job.left_behind import ChangeFinder
from coterie.features.exec.job.running_command import CHECK_INTERVAL_S
from coterie.features.exec.job.saved_capture import UNCLEAN_RISK, SavedCapture
from coterie.features.state.request import SOCKET_VARIABLE
from coterie.formats.generated_steps import FIRST_LINE, LAST_LINE
from coterie.formats.retry_delays import compute_retry_delay
from coterie.formats.saved_output import CLEAN_EXIT_OUTPUT, Marker
from coterie.generated.runner_commands import write_outputs
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.features.exec.job.changes.tracker import ChangeTracker
    from coterie.formats.file_archive import Scan
    from coterie.tries.clean_tree import CleanTree

_STOPPED: Final = Exit(1, "")
_MISMATCH: Final = (
    "rows may be repeated or missing, because the command continued from another version of the state than its "
    "earlier output belongs to, as after a rollback, an upload or another run"
)

_RunTry = Callable[[int, Path], Exit]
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
        self._tracker: ChangeTracker | None = None
        self._tree: CleanTree | None = None

    def run(self) -> Exit:
        """Raise UserError or OSError."""
        self._create_outputs()
        ended = self._run_with_state() if self._invocation.state else self._run_without_state()
        if self._launcher.is_stopping:
            return _STOPPED
        for warning in self._warnings:
            write_log(f"warning: {warning}")
        # This comes last, because the exit code says that the output is complete.
        write_outputs(self._output, {WARNINGS_OUTPUT: "\n".join(self._warnings), "exit_code": str(ended.code)})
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

        def run_try(number: int, stdin: Path) -> Exit:
            nonlocal stdout
            if number > 1:  # a new file, because the daemon could not tell a rewritten one from one that has grown
                stdout.unlink()
                stdout = tries / str(number)
                if self._tree is not None:
                    self._tree.reset()
                if not self._has_unknown_state:
                    self._reset_outputs()
            with stdout.open("wb") as file:
                return self._launcher.run(self._invocation.arguments, FileCapture(file), stdin)

        ended = self._set_up_and_run(run_try)
        if not self._launcher.is_stopping:
            scan = self._tracker.collect(self._tree) if self._tracker and self._tree else None
            store_output(self._invocation, self._temporary, [stdout], scan)
        return ended

    def _run_with_state(self) -> Exit:
        os.environ.setdefault("PYTHONUNBUFFERED", "1")  # no save has what is still in a program's memory
        capture = SavedCapture(self._temporary)
        ended = self._set_up_and_run(lambda _, stdin: self._launcher.run(self._invocation.arguments, capture, stdin))
        if not capture.has(Marker.RUNNING):
            write_outputs(self._output, {CLEAN_EXIT_OUTPUT: "true"})
        if self._launcher.is_stopping:  # the second save must not wait. After a cancellation, the next step stores
            return ended
        store_output(self._invocation, self._temporary, capture.list_segments())
        if capture.has(Marker.INCOMPLETE):
            raise UserError(
                "the output is incomplete: the state has continued, but the output that was saved with it is lost",
                "to repeat that work, roll back with `coterie state upload NAME --version N`, and start a new run",
            )
        if capture.has(Marker.MISMATCHED):
            if self._invocation.version >= 3 and not ended.code:
                raise UserError(_MISMATCH, "check the output, which is delivered all the same, or start a new run")
            self._warnings.append(f"check the output: {_MISMATCH}")
        if capture.has(Marker.UNCLEAN):
            self._warnings.append(f"check the results: the command continued after an unclean stop, {UNCLEAN_RISK}")
        return ended

    def _set_up_and_run(self, run_try: _RunTry) -> Exit:
        stdin = Path(os.devnull)
        if self._invocation.has_stdin:
            from coterie.features.exec.job.files import fetch_stdin

            stdin = fetch_stdin(self._temporary)
        write_log(FIRST_LINE)
        try:
            self._set_up()
            changes = self._watch_files()
            ended = self._run_with_retries(run_try, stdin)
        finally:
            write_log(LAST_LINE)
        if ended.has_left_writer:
            self._warnings.append(
                "the command left a process in the background, whose later output is not delivered; "
                "if you need that, end the script with `wait`"
            )
        if changes is not None and not self._launcher.is_stopping:
            self._warnings += changes.list_warnings()
        return ended

    def _set_up(self) -> None:
        if not self._invocation.has_changes:
            self._launcher.set_up()
            return
        from coterie.features.exec.job.changes.tracker import ChangeTracker  # slow to import

        self._tracker = ChangeTracker(self._invocation, Path.cwd(), self._temporary / ".coterie-originals")
        self._launcher.set_up()
        self._tracker.finish_set_up()
        self._tree = self._tracker.adopt_checkout()

    def _watch_files(self) -> ChangeFinder | None:
        if self._invocation.has_changes:
            return ChangeFinder(Path.cwd(), self._home, self._launcher.directory, [Path.cwd()])
        kept = list(self._invocation.outputs)
        if self._invocation.state:
            kept.append(self._invocation.state)
        elif self._has_unknown_state:
            return None
        directory = self._launcher.directory
        return ChangeFinder(Path.cwd(), self._home, directory, [directory / name for name in kept])

    def _run_with_retries(self, run_try: _RunTry, stdin: Path) -> Exit:
        launcher = self._launcher
        failures = 0
        while not launcher.is_stopping:
            ended = run_try(failures + 1, stdin)
            failures += 1
            if not ended.code or launcher.is_stopping or failures > self._invocation.retries:
                return ended
            write_log(f"Retrying after exit code {ended.code}.")
            retry_at = time.monotonic() + compute_retry_delay(failures)
            while time.monotonic() < retry_at and not launcher.is_stopping:
                time.sleep(CHECK_INTERVAL_S)
        return _STOPPED


def store_output(
    invocation: Invocation, temporary: Path, stdout_parts: Sequence[Path], scan: "Scan | None" = None
) -> None:
    """`scan` replaces the files of the output directories."""
    if scan or invocation.outputs or any(part.stat().st_size for part in stdout_parts):
        from coterie.features.exec.job.files import store_result  # slow to import

        store_result(invocation, temporary, stdout_parts, scan)
