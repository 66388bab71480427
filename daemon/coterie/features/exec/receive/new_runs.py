"""`coterie output NAME --new`: delivers each finished run of a name once in a directory, oldest first.

A run is recorded here before the coterie learns that it may expire, and both happen only after all of it has arrived.
A failed delivery holds back the later runs, because its files would otherwise replace their newer versions.
"""

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.client.calls.connection import RequestRejected, quote_segment
from coterie.features.exec.local.collection import Collection, Receipt
from coterie.features.exec.receive.outcome import format_output
from coterie.features.exec.receive.watching import wait_for_run
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.names import RUN_CHARS_SHOWN

if TYPE_CHECKING:
    from coterie.features.exec.documents import ExecAttemptDocument, ExecAttemptsDocument, ExecRunDocument

ReadRun = Callable[["ExecRunDocument", Receipt], int]
_FILE_GONE: Final = "file-gone"
"""The code of the daemon's error for a file that it has deleted, and that no other machine has."""


def read_new(client: Client, name: str, skipped: Sequence[str], read: ReadRun, *, follow: bool) -> int:
    """Return 1 if a run has failed, has expired or cannot be delivered, and otherwise 0. Raise UserError or OSError."""
    with Collection.open(os.getcwd(), name) as collection:
        collector = _Collector(client, name, collection, read)
        listing = collector.list_runs()
        collector.skip(listing["runs"], skipped)
        if follow:
            collector.wait_for(listing["runs"])
            listing = collector.list_runs()
        return collector.collect(listing)


@dataclass(frozen=True, slots=True)
class _Collector:
    client: Client
    name: str
    collection: Collection
    read: ReadRun

    def list_runs(self) -> "ExecAttemptsDocument":
        listing: ExecAttemptsDocument = self.client.get("/v1/exec/attempts", name=self.name)
        return listing

    def skip(self, attempts: "Sequence[ExecAttemptDocument]", prefixes: Sequence[str]) -> None:
        for prefix in prefixes:
            found = [attempt for attempt in attempts if attempt["command"]["run"].startswith(prefix)]
            if len(found) != 1 or not found[0]["ended_ms"]:
                raise NotFound(f"{prefix!r} is not the ID of one finished run of {self.name}", "see: coterie list")
            self._record(found[0])

    def wait_for(self, attempts: "Sequence[ExecAttemptDocument]") -> None:
        """The output of one command must not be shown while it runs, because its delivery would repeat it."""
        for attempt in attempts:
            if not attempt["ended_ms"]:
                print_message(f"waiting for run {_shorten(attempt)}")
                wait_for_run(self.client, attempt["command"]["run"], shown=None)

    def collect(self, listing: "ExecAttemptsDocument") -> int:
        has_failed: dict[str, bool] = {}
        """By series, because a successful retry makes up for the attempts before it."""
        has_expired = self._report_pruned_runs(listing)
        for attempt in listing["runs"]:
            command = attempt["command"]
            if not attempt["ended_ms"]:
                print_message(f"run {_shorten(attempt)} has not finished; to wait for it, add --follow")
                continue
            if not self.collection.has_run(command["run"], attempt["ended_ms"]):
                receipt = self.collection.open_receipt(command["run"], command["first_run"], attempt["ended_ms"])
                try:
                    code = self.read(command, receipt)
                except UserError as error:
                    if not _has_expired(attempt, error):
                        print_message(f"error: {error.describe()}")
                        return self._hold_back(attempt)
                    print_message(f"error: run {_shorten(attempt)} has expired before its delivery: {error.message}")
                    print_message(f"hint: if an offline machine still has it, use: {format_output(command['run'])}")
                    has_expired = True
                else:
                    if not receipt.is_complete:
                        return self._hold_back(attempt)
                    has_failed[command["first_run"]] = bool(code) and not attempt["is_duplicate"]
                self._record(attempt)
            if attempt["awaits_delivery"]:  # also if an earlier call was killed between the two steps
                self._release(attempt)
        if not has_failed and not has_expired:
            print_message(f"{self.name} has no new results")
        self.collection.note_checked(listing["now_ms"])
        series = {attempt["command"]["first_run"] for attempt in listing["runs"]}
        self.collection.forget_pruned(series, listing["pruned_ms"])
        return int(has_expired or any(has_failed.values()))

    def _report_pruned_runs(self, listing: "ExecAttemptsDocument") -> bool:
        """Nothing is left of a pruned run, so it is not known whether there was one since the last call."""
        since_ms = self.collection.get_checked_ms() or listing["began_ms"]
        if since_ms >= listing["pruned_ms"]:
            return False
        date = datetime.fromtimestamp(listing["pruned_ms"] / 1000, UTC).date()
        print_message(f"error: the history before {date} has expired, so runs of {self.name} may be missing")
        print_message("hint: collect the results more often, or give the schedule --done, which keeps them")
        return True

    def _hold_back(self, attempt: "ExecAttemptDocument") -> int:
        print_message(f"run {_shorten(attempt)} has not arrived completely, so it and the later runs are still new")
        print_message(
            f"hint: correct that and repeat this command; to give up on the run, add --skip {_shorten(attempt)}"
        )
        return 1

    def _record(self, attempt: "ExecAttemptDocument") -> None:
        command = attempt["command"]
        self.collection.add_run(command["run"], command["first_run"], attempt["ended_ms"])

    def _release(self, attempt: "ExecAttemptDocument") -> None:
        run = quote_segment(attempt["command"]["run"])
        try:
            self.client.post(f"/v1/exec/{run}/delivered", ended_ms=attempt["ended_ms"])
        except RequestRejected as error:
            if error.code != NotAllowed.code:
                raise
            print_message(f"warning: run {_shorten(attempt)} stays exempt from expiry: {error.message}")


def _has_expired(attempt: "ExecAttemptDocument", error: UserError) -> bool:
    """Files that no machine offers may otherwise just be on one that is offline."""
    if not isinstance(error, RequestRejected):
        return False
    return error.code == _FILE_GONE or (error.code == TryLater.code and attempt["may_have_expired"])


def _shorten(attempt: "ExecAttemptDocument") -> str:
    return attempt["command"]["run"][:RUN_CHARS_SHOWN]
