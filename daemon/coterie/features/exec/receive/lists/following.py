"""Delivers the results of a list as they are committed."""

import json
import signal
from collections.abc import Container, Generator, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from typing import TYPE_CHECKING, Any, Final, Self
from zipfile import ZipFile

from coterie.cli.render.output import print_message, show_status
from coterie.cli.runs.follow import POLL_INTERVAL_S, RunFollower
from coterie.client.calls.client import Client
from coterie.client.list_source import DaemonList
from coterie.features.exec.invocation import LEFT_FILES, STEP
from coterie.features.exec.receive.changes.received import ItemResult, ReceivedChanges
from coterie.features.exec.receive.delivery import Delivery
from coterie.features.exec.receive.lists.failed_files import FailedFiles
from coterie.features.exec.receive.lists.report import FailureReport, encode_list
from coterie.features.exec.receive.lists.run_list import RunList
from coterie.features.exec.receive.lists.writer import ResultPrinter, write_files
from coterie.features.exec.receive.local_files import LocalFiles
from coterie.features.exec.receive.outcome import DeliveryOptions, deliver_changes, format_output, report_files
from coterie.features.exec.receive.watching import (
    SEAL_WAIT_S_MAX,
    Display,
    is_stopping,
    wait_until_released,
    wait_until_stopped,
)
from coterie.formats.file_archive import escape_name
from coterie.lists.plan import ITEMS_MEMBER, PLAN_MEMBER, Item, name_list, name_rest
from coterie.lists.reading import ListReader, OutputReader
from coterie.lists.records import Record, Row
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.formats.documents import MapDocument, RunDocument

UNCOMMITTED_BYTES_MAX: Final = 1024**2
"""How much output a kill can repeat, apart from that of one item. A page can have many times as much."""


class ListDelivery:
    """A context manager. Its methods raise UserError or OSError, and KeyboardInterrupt only between two items."""

    def __init__(self, client: Client, run: str, options: DeliveryOptions, scratch: Path) -> None:
        self._client = client
        self._run = run
        self._options = options
        self._source = DaemonList(client, run, STEP)
        self._stack = ExitStack()
        self._stdout = options.shown.stdout
        self._changes = ReceivedChanges(options.change_target, scratch)
        destination = options.destination if options.writes_files else None
        self._files = LocalFiles(destination, options.force, self._changes, explain_keeping=self._explain_keeping)
        self._failed_files = FailedFiles(destination, self._files) if destination and destination.outputs else None
        self._receipt = options.receipt
        self._spool = options.done.output.spool if options.done else None
        self._row = Row(0, "", 0, "", 0, 0)
        """The one whose files are being written."""
        self._wanted: Container[int] | None = None
        self._delivery = Delivery(client, run, set(), self._files, self._stdout, scratch)
        self._outputs = OutputReader(self._source, scratch)
        log = None
        if options.done is not None:
            log = options.done.output.log
        elif self._receipt is not None:
            log = self._receipt.continue_log(self._stdout)
        self._printer = ResultPrinter(self._outputs, self._spool or log or self._stdout, run, as_json=options.as_json)
        self._display = Display(client, options.shown)
        self._failures = FailureReport(run, options.format_retry(run))
        self._is_interrupted = False

    def __enter__(self) -> Self:
        self._stack.enter_context(self._delivery.open())
        self._stack.enter_context(closing(self._outputs))
        spool = self._stack.enter_context(TemporaryFile(dir=self._delivery.scratch))
        self._reader = ListReader(self._source, spool, _warn, is_ordered=not self._options.is_unordered)
        self._stack.callback(self._display.close)
        self._added = self._stack.enter_context(TemporaryFile(dir=self._delivery.scratch))
        """A line for each delivered item that has added others: the position of the first, and their texts."""
        self._list = RunList(self._source, self._reader, self._delivery.scratch)
        self._recorder = None
        if (done := self._options.done) is not None:
            from coterie.features.exec.receive.lists.recorder import Recorder  # slow to import

            self._recorder = Recorder(done, self._options.first_run, self._list, self._reader, self._changes)
        self._trackers = [tracker for tracker in (self._recorder, self._receipt) if tracker is not None]
        if self._failed_files is not None:
            self._stack.enter_context(closing(self._failed_files))
        return self

    def __exit__(self, *error: Any) -> None:
        self._stack.__exit__(*error)

    def follow(self) -> "RunDocument":
        """Deliver results until the run has ended, and return it."""
        follower = RunFollower(self._client, self._run, seal_wait_s=SEAL_WAIT_S_MAX)
        while True:
            self._write_all(self._reader.read(follows=True))
            if self._reader.has_ended:
                break
            if self._reader.is_held:
                wait_until_released(self._client, self._client.run(self._run))
            self._display.update(follower.wait_for_change(0, 0)[1])
        version = 0
        while True:
            version, run = follower.wait_for_change(version, POLL_INTERVAL_S)
            if follower.is_finished(run) or is_stopping(run):
                self._display.clear()
                return wait_until_stopped(self._client, run)
            show_status("waiting for the machines to finish")  # one that was lost does so when its lease expires

    def deliver_rest(self) -> None:
        """Deliver all that is committed now. If another attempt has won meanwhile, this compares its results."""
        for records in self._reader.iter_rest():
            self._write_all(records)

    def take(self, positions: Container[int], run: "RunDocument", reading: AbstractContextManager[None]) -> None:
        """Deliver some results of a run that has ended, without a conclusion. `reading` can end that early."""
        self._wanted = positions
        with reading:
            self.deliver_rest()
        if self._spool is not None:
            self._spool.abandon_item()
        self.report_files(run)
        self._deliver_changes()

    def _write_all(self, records: Iterator[Record]) -> None:
        uncommitted_bytes = 0
        with self._defer_interruption():
            for record in records:
                self._display.clear()
                self._write(record)
                if record.row.error:
                    self._failures.add(record.row, None if self._options.as_json else self._outputs.iter_stdout(record))
                else:
                    self._failures.add_success(record.row)
                if self._is_interrupted:
                    break
                uncommitted_bytes += record.row.stdout_size
                if uncommitted_bytes >= UNCOMMITTED_BYTES_MAX:
                    self._commit()
                    uncommitted_bytes = 0
            self._commit()

    def _commit(self) -> None:
        self._stdout.flush()
        if self._failed_files is not None:
            self._failed_files.save()
        for tracker in self._trackers:
            tracker.commit(self._stdout)

    def _is_skipped(self, row: Row) -> bool:
        is_recorded = self._recorder is not None and self._recorder.has_result(row)
        if self._receipt is not None:  # the record may have the item from another run
            return self._receipt.has_delivered(row)
        return is_recorded or (self._wanted is not None and row.position not in self._wanted)

    def _write(self, record: Record) -> None:
        row = self._row = record.row
        if row.added:
            self._added.write(json.dumps([row.added_start, row.added]).encode() + b"\n")
        if self._is_skipped(row):
            return
        failure_count = self._files.notes.failure_count
        names = self._write_files(record)
        self._changes.add_result(_describe_result(row))
        if not self._trackers:
            self._print(record, names)
            return
        files = [] if row.error else [Path(self._options.destination.directory, name) for name in names]
        if self._recorder is not None and self._files.notes.failure_count == failure_count:
            self._recorder.remove_earlier_files(row, files, self._files.remove)
        has_files = self._files.notes.failure_count == failure_count
        if has_files or self._receipt is not None:  # otherwise it stays due, and would be printed twice
            self._print(record, names)
        self._stdout.flush()  # a kill must not find a part of the item in the buffer
        for tracker in self._trackers:
            tracker.add(row, files, has_files=has_files, awaits_change=self._changes.has_change(row.number))

    def _write_files(self, record: Record) -> list[str]:
        """The files of a group cannot be told apart, so they all go to the output directories."""
        row = record.row
        if self._failed_files is None:
            return write_files(self._outputs, record, self._files.write)
        is_failed = bool(row.error) and not self._is_failed_group(row)
        names = write_files(self._outputs, record, self._failed_files.write if is_failed else self._files.write)
        self._failed_files.note(row.item, names if is_failed else ())
        return names

    def _is_failed_group(self, row: Row) -> bool:
        return row.has_archived_files and row.is_repeated and (not row.error or self._list.is_grouped)

    def _print(self, record: Record, names: list[str]) -> None:
        row = record.row
        if self._spool is None:
            if not any(tracker.has_printed(row) for tracker in self._trackers):
                self._printer.print(record, names)
        elif self._options.as_json or row.is_final or not row.error:  # any other failure keeps the earlier output
            self._printer.print(record, names)
            self._spool.end_item(row)

    def _explain_keeping(self, path: Path, force: bool) -> str:
        row = self._row
        if not force and self._is_failed_group(row):
            return "an item of its group has failed"
        for tracker in self._trackers:
            if writer := tracker.claim_file(row, path, force=force):
                return f"it is the result of {writer}"
        return ""

    def _deliver_changes(self) -> bool:
        has_all = deliver_changes(self._changes, self._delivery)
        if self._recorder is not None:
            self._recorder.add_changed()
            self._recorder.commit(self._stdout)
        return has_all

    @contextmanager
    def _defer_interruption(self) -> Generator[None]:
        """Ctrl-C must not cut an item's output. A second one does, in case the reader has stopped reading."""

        def note_interruption(*_: object) -> None:
            if self._client.away_since is not None:  # the item may not arrive for minutes
                raise KeyboardInterrupt
            self._is_interrupted = True
            signal.signal(signal.SIGINT, signal.default_int_handler)

        if signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
            yield
            return
        signal.signal(signal.SIGINT, note_interruption)
        try:
            yield
        finally:
            signal.signal(signal.SIGINT, signal.default_int_handler)
        if self._is_interrupted:
            self._is_interrupted = False
            raise KeyboardInterrupt

    def conclude(self, run: "RunDocument") -> int:
        """Deliver the rest of a run that has ended, say what has failed, and return the exit code."""
        self.deliver_rest()
        self._list_unsuccessful(is_complete=run["status"] == "success" and not self._failures.count)
        has_all_files = self.report_files(run)
        order = self._reader.order
        unfinished = self._reader.total - (order.passed_count if order else 0)
        if order is None or not order.replaced:
            has_all_files &= self._deliver_changes()
        self._failures.print_details(run)
        self._reader.require_unchanged(f"discard this output, and read it again: {format_output(self._run)}")
        if run["status"] == "success" and (unfinished or order is None):
            raise UserError("the run's output is incomplete", f"run it again: coterie rerun {self._run}")
        if self._receipt is not None:
            has_all_results = not self._reader.header.get("may_lack_results")
            self._receipt.commit(self._stdout, is_complete=has_all_files and has_all_results)
        if self._recorder is not None:
            self._recorder.close_run(self._stdout)
        if self._failed_files is not None and self._failed_files.example:
            print_message(
                f"the files of failed items are kept apart, such as {escape_name(self._failed_files.example)}"
            )
        is_success = run["status"] == "success" and has_all_files
        if is_success:
            self._stdout.raise_if_closed()
        self._failures.print_conclusion(run, self._count_items(run, unfinished), is_delivered=has_all_files)
        if self._failures.left_advice:
            return LEFT_FILES
        return 0 if is_success else 1

    def _count_items(self, run: "RunDocument", unfinished: int) -> "MapDocument":
        """Count what was delivered, because the last report of a cancelled list can be behind."""
        progress = run["maps"][0]
        total = self._reader.total or progress["total"] or 0
        done = self._reader.total - unfinished - self._failures.count
        return {**progress, "total": total, "done": done, "failed": self._failures.count}

    def report_files(self, run: "RunDocument") -> bool:
        self._files.close()
        return report_files(self._files.notes, run, is_repeatable=self._recorder is not None)

    def _list_unsuccessful(self, *, is_complete: bool) -> None:
        """Write the file of `--failed`, and the JSON records of the items that have no result."""
        options = self._options
        if options.failed_file is None and not options.as_json:
            return
        unsuccessful: list[str] = []
        for position, item in () if is_complete else self._iter_items():
            has_result = self._reader.order is not None and self._reader.order.has_passed(position)
            if options.failed_file is not None and (not has_result or self._failures.has(position)):
                unsuccessful.append(item.text)
            if not has_result and options.as_json:
                self._print_unfinished(position, item)
        if options.failed_file is not None:
            options.failed_file.write_bytes(encode_list(unsuccessful))

    def _print_unfinished(self, position: int, item: Item) -> None:
        from coterie.features.items.done_record import compute_key  # slow to import

        key = item.key or compute_key(item.text).hex()
        row = Row(position, item.text, 0, "", 0, 0, shift=item.shift, key=key)
        self._printer.print_unfinished(row.number, row.item)
        if self._spool is not None:
            self._spool.end_item(row)

    def _iter_items(self) -> Iterator[tuple[int, Item]]:
        artifacts = self._client.list_stored_artifacts(self._run)
        path = self._delivery.download(name_rest(STEP) if name_rest(STEP) in artifacts else name_list(STEP))
        with ZipFile(path) as archive, archive.open(ITEMS_MEMBER) as lines:
            yield from enumerate(map(Item.decode, lines))
            shift = json.loads(archive.read(PLAN_MEMBER))["added_shift"]
        self._added.seek(0)
        for start, texts in map(json.loads, self._added):
            yield from enumerate((Item(text, shift=shift) for text in texts), start)


def _warn(notice: str) -> None:
    print_message(f"warning: {notice}")


def _describe_result(row: Row) -> ItemResult:
    return ItemResult(row.number, row.item, not row.error, row.duration_ms / 1000, row.run_attempt)
