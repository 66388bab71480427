"""Yields the results of `Client.map` as they are committed."""

import atexit
import inspect
import json
import sys
import warnings
import weakref
from collections.abc import Generator, Iterator
from contextlib import closing
from tempfile import TemporaryFile
from typing import Any, Final

from coterie.client.calls.client import Client
from coterie.client.calls.connection import DaemonNotRunning
from coterie.client.calls.waiting_client import WaitingClient
from coterie.client.item_failure import build_item_failure
from coterie.client.list_source import DaemonList
from coterie.client.map_submission import SubmittedMap
from coterie.client.received_values import ValueReceiver
from coterie.client.run import Run
from coterie.client.run_results import ResultReader
from coterie.engine.queue.item_results import describe_left_files, parse_failure
from coterie.formats.lines import strip_control_characters
from coterie.lists.reading import HELD_NOTICE, ListReader, OutputReader
from coterie.lists.records import Record, Row
from coterie_protocols.errors import UserError

_WITHHELD_HINT: Final = (
    "; to fetch its result, run: coterie output {} --left DIR; if it is meant to contain the secret, name that in "
    "reveal_secrets=[...]"
)


class _ProgressLine:
    """It is visible only while the map waits, so that it does not mix with what the caller prints."""

    def __init__(self) -> None:
        self._is_terminal = sys.stderr is not None and sys.stderr.isatty()
        self._is_shown = False

    def show(self, calls: Client, run: str) -> None:
        if self._is_terminal:
            [view] = calls.run(run)["maps"]
            summary = strip_control_characters(view["summary"] or view["status"])
            self._write(f"\x1b[?7l{view['id']}: {summary}\x1b[?7h")  # a line that wraps could not be erased
            self._is_shown = True

    def clear(self) -> None:
        if self._is_shown:
            self._write("")
            self._is_shown = False

    def _write(self, text: str) -> None:
        sys.stderr.write(f"\r\x1b[K{text}")
        sys.stderr.flush()


def _close_if_alive(reference: "weakref.ref[Generator[Any]]") -> None:
    results = reference()
    if results is not None and inspect.getgeneratorstate(results) == inspect.GEN_SUSPENDED:
        results.close()


class MapFollower:
    def __init__(self, calls: Client, submitted: SubmittedMap, *, returns_exceptions: bool) -> None:
        self._direct_calls = calls
        """For the cancellation, which must not keep a caller that has stopped."""
        self._calls = calls = WaitingClient(calls, self._warn)
        self._map = submitted
        self._returns_exceptions = returns_exceptions
        self._source = DaemonList(calls, submitted.run, submitted.job)
        self._archives = ResultReader(calls, submitted.run).archives
        self._problems: list[str] = []
        self._receiver = ValueReceiver(self._archives, submitted.classes, self._problems.append)
        self._progress = _ProgressLine()
        self._count = 0
        """Of the results that have been yielded."""

    def start(self) -> Iterator[Any]:
        """An iterator in a global variable would otherwise be closed only when no request can be made any more."""
        results = self._iter_results()
        atexit.register(_close_if_alive, weakref.ref(results))
        return results

    def _iter_results(self) -> Generator[Any]:
        """Cancel the run if the caller stops early, as at Ctrl-C, or if an item raises."""
        with TemporaryFile() as spool, closing(OutputReader(self._source)) as outputs:
            reader = ListReader(self._source, spool, self._warn)
            try:
                for record in self._iter_records(reader):
                    yield self._decode(record, b"".join(outputs.iter_stdout(record)))
            finally:
                self._progress.clear()
                if not reader.has_ended and reader.header["done"] + reader.header["failed"] < len(self._map.inputs):
                    self._cancel()
        reader.require_unchanged("discard the results, and map the items again")
        if self._count < len(self._map.inputs):
            raise self._explain_end()

    def _iter_records(self, reader: ListReader) -> Iterator[Record]:
        """After an item that has left files, wait for those that are running, so that their files are kept too."""
        stopper: Row | None = None
        while not reader.has_ended:
            self._progress.show(self._calls, self._map.run)
            was_held = reader.is_held
            records = reader.read(follows=True)
            self._progress.clear()
            if reader.is_held and not was_held:
                self._warn(HELD_NOTICE)
            for record in records:
                if stopper is None and record.row.left_advice:
                    stopper = record.row
                elif stopper is None:
                    self._count += 1
                    yield record
        if stopper is None and reader.order is not None:  # an earlier item may never have started
            stopper = next((record.row for record in reader.order.release_all() if record.row.left_advice), None)
        if stopper is not None:
            raise describe_left_files(f"item {stopper.position}", stopper, self._map.run)

    def _decode(self, record: Record, data: bytes) -> Any:
        row = record.row
        if not row.error:
            if row.may_have_files:
                self._archives.add_record(self._map.job, record)
            document = json.loads(data)
            self._problems.clear()
            value = self._receiver.decode(document) if b"$python:" in data else document
            if not self._problems:
                return value
            error = f"cannot decode its result, which is in the exception's `encoded`: {self._problems[0]}"
            failure = build_item_failure(row.position, self._map.inputs[row.position], row.machine, error, {})
            failure.encoded = value
        elif self._map.is_tolerant and not self._returns_exceptions:
            return None
        else:
            input_ = self._map.inputs[row.position]
            error = row.error + _WITHHELD_HINT.format(self._map.run) * row.is_withheld
            failure = build_item_failure(row.position, input_, row.machine, error, parse_failure(data))
        if self._returns_exceptions:
            return failure
        raise failure

    def _warn(self, notice: str) -> None:
        self._progress.clear()
        warnings.warn(strip_control_characters(notice), stacklevel=1)

    def _cancel(self) -> None:
        calls = self._direct_calls
        continuation = f"the run continues without the daemon; to stop it later: coterie cancel {self._map.run}"
        if self._calls.away_since is not None:
            self._warn(continuation)
            return
        try:
            calls.cancel(self._map.run, "the caller of the map has stopped")
        except DaemonNotRunning:
            self._warn(continuation)
        except UserError as error:
            if not Run(calls, calls.run(self._map.run)).done:
                warnings.warn(f"cannot cancel the run {self._map.run}: {error}", stacklevel=1)

    def _explain_end(self) -> UserError:
        run = self._calls.run(self._map.run)
        dispatcher = next(job for job in run["jobs"] if job["id"] == self._map.job)
        reason = dispatcher["outputs"].get("problem") or dispatcher["reason"] or dispatcher["status"]
        problem = f"the map has ended after {self._count} of {len(self._map.inputs)} items: {reason}"
        return UserError(
            strip_control_characters(problem),
            f"for the log, run: coterie logs {self._map.run}",
        )
