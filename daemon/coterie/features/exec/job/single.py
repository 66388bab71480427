"""Runs one command, and stores its output whether or not it succeeds."""

import os
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from coterie.engine.distributed.runner_commands import write_outputs
from coterie.features.exec.invocation import (
    FILES_DIR,
    SINGLE_ARTIFACT,
    STDOUT_MEMBER,
    WARNINGS_OUTPUT,
    Invocation,
)
from coterie.features.exec.job.capture import Capture, FileCapture
from coterie.features.exec.job.error_lines import write_log
from coterie.features.exec.job.launcher import Exit, Launcher, compute_retry_delay
from coterie.features.exec.job.left_behind import ChangeFinder
from coterie.features.exec.job.running_command import CHECK_INTERVAL_S
from coterie.features.exec.job.saved_capture import UNCLEAN_RISK, SavedCapture
from coterie.features.state.request import SOCKET_VARIABLE
from coterie.formats.generated_steps import FIRST_LINE, LAST_LINE
from coterie.formats.saved_output import CLEAN_EXIT_OUTPUT, Marker
from coterie_protocols.errors import UserError

_STOPPED: Final = Exit(1, "")


class SingleCommand:
    """Create it before the launcher is entered, which gives this process the user's variables."""

    def __init__(self, launcher: Launcher, temporary: Path, output: Path) -> None:
        self._launcher = launcher
        self._invocation = launcher.invocation
        self._temporary = temporary
        self._output = output
        self._home = Path(os.environ["HOME"])
        self._warnings: list[str] = []

    def run(self) -> Exit:
        """Raise UserError or OSError."""
        for name in self._invocation.outputs:
            (self._launcher.directory / name).mkdir(parents=True, exist_ok=True)
        ended = self._run_with_state() if self._invocation.state else self._run_without_state()
        if self._launcher.is_stopping:
            return _STOPPED
        for warning in self._warnings:
            write_log(f"warning: {warning}")
        # This comes last, because the exit code says that the output is complete.
        write_outputs(self._output, {WARNINGS_OUTPUT: "\n".join(self._warnings), "exit_code": str(ended.code)})
        return ended

    def _run_without_state(self) -> Exit:
        stdout = self._temporary / "coterie-stdout"
        with stdout.open("wb") as file:
            ended = self._set_up_and_run(FileCapture(file))
        if not self._launcher.is_stopping:
            store_output(self._invocation, [stdout])
        return ended

    def _run_with_state(self) -> Exit:
        os.environ.setdefault("PYTHONUNBUFFERED", "1")  # no save has what is still in a program's memory
        capture = SavedCapture(self._temporary)
        ended = self._set_up_and_run(capture)
        if not capture.has(Marker.RUNNING):
            write_outputs(self._output, {CLEAN_EXIT_OUTPUT: "true"})
        if self._launcher.is_stopping:  # the second save must not wait. After a cancellation, the next step stores
            return ended
        store_output(self._invocation, capture.list_segments())
        if capture.has(Marker.INCOMPLETE):
            raise UserError(
                "the output is incomplete: the state has continued, but the output that was saved with it is lost",
                "to repeat that work, roll back with `coterie state upload NAME --version N`, and start a new run",
            )
        if capture.has(Marker.MISMATCHED):
            self._warnings.append(
                "check the output: rows may be repeated or missing, because the command continued from another version "
                "of the state than its earlier output belongs to, as after a rollback, an upload or another run"
            )
        if capture.has(Marker.UNCLEAN):
            self._warnings.append(f"check the results: the command continued after an unclean stop, {UNCLEAN_RISK}")
        return ended

    def _set_up_and_run(self, capture: Capture) -> Exit:
        stdin = Path(os.devnull)
        if self._invocation.has_stdin:
            from coterie.features.exec.job.files import fetch_stdin

            stdin = fetch_stdin(self._temporary)
        write_log(FIRST_LINE)
        try:
            self._launcher.set_up()
            changes = self._watch_files()
            ended = self._run_with_retries(capture, stdin)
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

    def _watch_files(self) -> ChangeFinder | None:
        kept = list(self._invocation.outputs)
        if self._invocation.state:
            kept.append(self._invocation.state)
        elif SOCKET_VARIABLE in os.environ:  # version 1 does not say which directory is the state
            return None
        directory = self._launcher.directory
        return ChangeFinder(Path.cwd(), self._home, directory, [directory / name for name in kept])

    def _run_with_retries(self, capture: Capture, stdin: Path) -> Exit:
        launcher = self._launcher
        failures = 0
        while not launcher.is_stopping:
            ended = launcher.run(self._invocation.arguments, capture, stdin)
            failures += 1
            if not ended.code or launcher.is_stopping or failures > self._invocation.retries:
                return ended
            write_log(f"Retrying after exit code {ended.code}.")
            retry_at = time.monotonic() + compute_retry_delay(failures)
            while time.monotonic() < retry_at and not launcher.is_stopping:
                time.sleep(CHECK_INTERVAL_S)
        return _STOPPED


def store_output(invocation: Invocation, stdout_parts: Sequence[Path]) -> None:
    if not invocation.outputs and not any(part.stat().st_size for part in stdout_parts):
        return
    import shutil

    from coterie.engine.functions.archives import add_directory, create_artifact
    from coterie.features.exec.job.files import require_plain_files

    with create_artifact(SINGLE_ARTIFACT) as archive:
        with archive.open(STDOUT_MEMBER, "w", force_zip64=True) as member:
            for part in stdout_parts:
                with part.open("rb") as file:
                    shutil.copyfileobj(file, member)
        for name in invocation.outputs:
            add_directory(archive, Path(invocation.directory, name), Path(FILES_DIR, name))
    for name in invocation.outputs:
        require_plain_files(Path(invocation.directory, name))
