"""Asks the daemon for the standard output of a running command, in a thread, and shows it."""

import threading
from base64 import b64decode
from typing import TYPE_CHECKING, Final

from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.client.calls.connection import DaemonNotRunning, quote_segment
from coterie.features.exec.receive.shown_output import ShownOutput
from coterie_protocols.errors import TryLater, UserError

if TYPE_CHECKING:
    from coterie.features.exec.documents import LiveOutputDocument

POLL_S_MIN: Final = 0.1
POLL_S_MAX: Final = 1.0
"""The interval grows to this while the command prints nothing."""
_POLL_GROWTH: Final = 1.25
_BACKLOG_BYTES: Final = 64 * 1024
"""After a piece of this size, more is probably waiting."""


class OutputFollower:
    """Whatever it misses is printed when the run is delivered, so none of its errors fails the command."""

    def __init__(self, client: Client, run: str, shown: ShownOutput) -> None:
        self._client = client
        self._run = run
        self._shown = shown
        self._source = ""
        self._stopped = threading.Event()
        self._printing = threading.Lock()

    def start(self) -> None:
        threading.Thread(target=self._follow, daemon=True).start()

    def stop(self) -> None:
        """Nothing is printed after this. It does not wait for a request, because a lost machine would delay that."""
        self._stopped.set()
        with self._printing:
            return

    def _follow(self) -> None:
        try:
            self._poll()
        except (UserError, OSError) as error:
            if not self._stopped.is_set():
                print_message(f"the rest of the standard output follows when the command ends: {error}")

    def _poll(self) -> None:
        interval_s = POLL_S_MIN
        while not self._stopped.is_set():
            try:
                size = self._show_next()
            except (TryLater, DaemonNotRunning):  # it is busy or restarting
                size = 0
            interval_s = POLL_S_MIN if size else min(interval_s * _POLL_GROWTH, POLL_S_MAX)
            if size < _BACKLOG_BYTES:
                self._stopped.wait(interval_s)

    def _show_next(self) -> int:
        """Return the number of bytes that have arrived."""
        offset = self._shown.position
        piece: LiveOutputDocument = self._client.get(f"/v1/exec/{quote_segment(self._run)}/stdout", offset=offset)
        data = b64decode(piece["data"])
        with self._printing:
            if self._stopped.is_set() or not piece["source"]:
                return 0
            if piece["source"] != self._source:
                self._source = piece["source"]
                self._shown.begin_version()
            if offset == self._shown.position:  # otherwise the data is from the middle of a new version
                self._shown.write(data)
        return len(data)
