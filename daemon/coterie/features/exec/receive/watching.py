"""Waits for a run, and shows on standard error what happens: one command's messages, or the progress of many."""

import re
import sys
import threading
import time
from typing import TYPE_CHECKING, Final, NamedTuple

from coterie.cli.render.formatting import map_peer_names, shorten_peer_id
from coterie.cli.render.lists import format_activity, format_wait
from coterie.cli.render.log_blocks import split_lines
from coterie.cli.render.output import print_message, show_status, supports_color
from coterie.cli.render.status_line import STATUS_LINE
from coterie.cli.render.terminal_text import strip_control_sequences
from coterie.cli.runs.follow import POLL_INTERVAL_S, RunFollower
from coterie.client.calls.client import Client
from coterie.client.calls.connection import StreamEnded
from coterie.features.exec.invocation import STEP
from coterie.features.exec.receive.follower import OutputFollower
from coterie.features.exec.receive.shown_output import ShownOutput
from coterie.formats.generated_steps import FIRST_LINE, LAST_LINE
from coterie.formats.log_lines import TIMESTAMP_CHARS
from coterie.lists.reading import HELD_NOTICE
from coterie.system.stop_times import DAEMON_STOP_S_MAX
from coterie_protocols.errors import TryLater, UserError

if TYPE_CHECKING:
    from coterie.formats.documents import MapDocument, RunDocument

BAR_CHARS: Final = 16
STARTING: Final = "looking for machines"
QUIET_S: Final = 3.0
"""How long a run may wait before the reason is shown."""
LINE_INTERVAL_S: Final = 30.0
"""How often progress is printed without a terminal."""
LOG_END_S_MAX: Final = 30.0
STOP_POLL_S: Final = 0.25
SEAL_WAIT_S_MAX: Final = 15.0
"""A result that stays provisional can be the first sign of a partition. Connections across one close in less time."""
_WARNING: Final = "##[warning]"
_NOTICES: Final = ("Waiting for ", "State ", "The state ", "The job has no saved state", "The job starts without")
"""How the lines begin that say where a command's state comes from."""
_SAVE: Final = re.compile(r"State (\S+ )?saved: ")


class _Attempt(NamedTuple):
    """Two machines can claim the same number at once. The one that loses has no log, or a short one."""

    number: int
    peer: str


def wait_for_run(client: Client, run: str, shown: ShownOutput | None) -> "RunDocument":
    """If standard output is a terminal, any `shown` gets that of one command as it runs."""
    follower = RunFollower(client, run, seal_wait_s=SEAL_WAIT_S_MAX)
    display = Display(client, shown)
    version = 0
    try:
        while True:
            version, document = follower.wait_for_change(version, POLL_INTERVAL_S)
            display.update(document)
            if follower.is_finished(document) or is_stopping(document):
                document = wait_until_stopped(client, document)
                display.wait_for_log()
                return document
    finally:
        display.close()


def name_machine(client: Client, peer: str) -> str:
    return map_peer_names(client.members()).get(peer) or shorten_peer_id(peer)


def is_stopping(run: "RunDocument") -> bool:
    """A cancelled run ends at once, but its jobs have yet to save and to store what they have finished."""
    attempts = (attempt for job in run["jobs"] for attempt in job.get("attempts", ()))
    return run["status"] == "cancelled" and any(attempt["status"] == "running" for attempt in attempts)


def wait_until_stopped(client: Client, run: "RunDocument") -> "RunDocument":
    deadline = time.monotonic() + DAEMON_STOP_S_MAX
    if is_stopping(run):
        print_message("waiting for the cancelled run to stop")
    while is_stopping(run) and time.monotonic() < deadline:
        time.sleep(STOP_POLL_S)  # the stream of a run's events can end with the run
        run = client.run(run["run"])
    return wait_until_released(client, run)


def wait_until_released(client: Client, run: "RunDocument") -> "RunDocument":
    """Wait while the daemon holds back the run's results. It does so for at most HOLD_S_MAX."""
    if run.get("finality") == "provisional":
        run = client.run(run["run"])  # neither the start of a hold nor its end is an event of the run
    if run.get("is_delivery_held"):
        print_message(HELD_NOTICE)
    while run.get("is_delivery_held"):
        time.sleep(POLL_INTERVAL_S)
        run = client.run(run["run"])
    return run


class RunUnfinished(TryLater):
    """Only a part of the run's output exists yet."""


class Display:
    def __init__(self, client: Client, shown: ShownOutput | None) -> None:
        self._client = client
        self._shown = shown
        self._output: OutputFollower | None = None
        self._logs: dict[_Attempt, threading.Thread] = {}
        self._attempt = _Attempt(0, "")
        self._reason = ""
        self._busy_at = self._printed_at = time.monotonic()
        self._has_started = False
        self._start_lock = threading.Lock()

    def update(self, run: "RunDocument") -> None:
        self._show_wait(run)
        if maps := run.get("maps"):
            self._show_progress(maps[0])
            return
        self._show_preparation(run["jobs"][0]["peer"])
        if run["jobs"][0]["peer"]:
            self._follow_log(run["run"], _Attempt(run["jobs"][0]["attempt"], run["jobs"][0]["peer"]))
            self._follow_output(run)

    def _follow_output(self, run: "RunDocument") -> None:
        """A program that reads a pipe or a file could not take back what a later try replaces."""
        if self._shown is None:
            return
        is_clear = self._has_started or not sys.stderr.isatty()
        if self._output is None and is_clear and run["jobs"][0]["status"] == "running" and sys.stdout.isatty():
            self._output = OutputFollower(self._client, run["run"], self._shown)
            self._output.start()

    def close(self) -> None:
        if self._output is not None:
            self._output.stop()
        self.clear()

    def _show_wait(self, run: "RunDocument") -> None:
        reason = format_wait(run)
        if not reason:
            self._busy_at = time.monotonic()
        elif reason != self._reason and time.monotonic() > self._busy_at + QUIET_S:
            print_message(f"not started yet: {reason}")
            self._reason = reason

    def _show_progress(self, progress: "MapDocument") -> None:
        if not progress["total"]:
            show_status(STARTING)
            return
        filled = min(BAR_CHARS, BAR_CHARS * (progress["done"] + progress["failed"]) // progress["total"])
        text = ", ".join(filter(None, (progress["summary"], format_activity(progress))))
        is_shown = show_status(f"[{'#' * filled:-<{BAR_CHARS}}] {text}")
        if not is_shown and time.monotonic() > self._printed_at + LINE_INTERVAL_S:
            print_message(text)
            self._printed_at = time.monotonic()

    def _show_preparation(self, peer: str | None) -> None:
        """The line must be gone before the command writes anything, so it ends with the first line of its log."""
        if self._has_started or not sys.stderr.isatty():
            return
        text = f"preparing {name_machine(self._client, peer)}" if peer else STARTING
        with self._start_lock:
            if not self._has_started:
                show_status(text)

    def _note_start(self) -> None:
        with self._start_lock:
            self._has_started = True
            self.clear()

    def clear(self) -> None:
        STATUS_LINE.clear()

    def _follow_log(self, run: str, attempt: _Attempt) -> None:
        """Each attempt has a thread, because the log of a lost machine may never end."""
        self._attempt = attempt
        if attempt not in self._logs:
            if self._logs and attempt.number > 1:
                print_message(f"the command was interrupted, and starts again (attempt {attempt.number})")
            self._logs[attempt] = threading.Thread(target=self._print_log, args=(run, attempt), daemon=True)
            self._logs[attempt].start()

    def _print_log(self, run: str, attempt: _Attempt) -> None:
        is_command = False
        try:
            for line in split_lines(self._client.log(run, STEP, attempt.number, follow=True)):
                text = line[TIMESTAMP_CHARS:]
                if attempt != self._attempt:
                    return
                if text in (FIRST_LINE, LAST_LINE):
                    is_command = text == FIRST_LINE
                    self._note_start()
                elif (is_command or text.startswith((_WARNING, *_NOTICES))) and not _SAVE.match(text):
                    shown = strip_control_sequences(text.removeprefix(_WARNING), supports_color(sys.stderr))
                    self.clear()
                    sys.stderr.write(f"{shown}\n")
        except StreamEnded:
            print_message("the command's log has ended early, because a machine has stopped or a connection was lost")
        except UserError as error:
            if attempt == self._attempt:
                print_message(f"cannot show the command's messages: {error.message}")

    def wait_for_log(self) -> None:
        if not self._logs:
            return
        self._logs[self._attempt].join(LOG_END_S_MAX)
        if self._logs[self._attempt].is_alive() and self._client.away_since is not None:
            self._client.health()  # returns when the daemon has, and the log then continues
            self._logs[self._attempt].join(LOG_END_S_MAX)
