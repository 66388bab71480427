"""Runs the leases of one lane, one try after the other."""

import os
import tempfile
import threading
import time
import traceback
from contextlib import closing
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from typing import Any, Final

from coterie.features.exec.job.capture import FileCapture
from coterie.features.exec.job.checkout import Checkout
from coterie.features.exec.job.error_lines import ErrorLines, write_log
from coterie.features.exec.job.executor.item_files import ItemFiles
from coterie.features.exec.job.executor.lease_inputs import LeaseInputs
from coterie.features.exec.job.executor.requests import Requests, Retry
from coterie.features.exec.job.launcher import KILLED, LEFTOVER_WARNING, Exit, Launcher, Surroundings
from coterie.features.exec.placeholders import Template
from coterie.features.items.ledger.leases import Step
from coterie.formats.file_archive import Scan
from coterie.formats.item_logs import format_failure, format_heading, format_label
from coterie.formats.result_guard import ResultGuard
from coterie.lists.executor.connection import Connection, PilotGone
from coterie.lists.executor.memory_watch import POLL_INTERVAL_S, MemoryWatch
from coterie.lists.executor.results import Results
from coterie.lists.executor_frames import GIVE_BACK_S, LEASE_BYTES_MAX, FromExecutor, Separation
from coterie.lists.plan import Item
from coterie.lists.records import Row
from coterie.lists.tallies import number_item
from coterie.tries.trees import Trees
from coterie_protocols.errors import UserError

NOTED_PAUSE_S_MIN: Final = 60.0
_STRAYED: Final = {
    Separation.MOUNTS: "an item started a container, which would not see the item's own files",
    Separation.SHARED: "an item wrote into the source tree, which the items shared",
}


@dataclass(frozen=True, slots=True)
class Shared:
    launcher: Launcher
    template: Template
    trees: Trees
    checkout: Checkout
    memory: MemoryWatch
    settings: dict[str, Any]
    temporary: Path
    guard: ResultGuard | None
    halts: list[float] = field(default_factory=lambda: [-inf])
    """When tries have left files. The leases of that time start no further try."""


@dataclass(slots=True)
class _Lease:
    request: dict[str, Any]
    items: list[Item]
    started_at: float = field(default_factory=time.monotonic)
    returned_bytes: int = 0
    is_over: bool = False
    """Whether the remaining tries are given back."""

    @property
    def is_grouped(self) -> bool:
        return bool(self.request["step"] != Step.SEPARATE)


class Lane:
    """`busy` is held during a lease."""

    _files: ItemFiles

    def __init__(self, shared: Shared, connection: Connection) -> None:
        self._shared = shared
        self._launcher = shared.launcher
        self._invocation = shared.launcher.invocation
        self._connection = connection
        self._results = Results(connection, shared.settings, shared.temporary, write_log, shared.guard)
        self._storage = Path(tempfile.mkdtemp(dir=shared.temporary, prefix=".coterie-lane-"))
        self._requests = Requests(self._storage, can_add=self._invocation.can_add)
        self._topics: set[str] = set()
        self._opened_count = 0
        """How many opened files this lane has named. What another has sent can reach the pilot after its result."""
        self.busy = threading.Lock()

    def serve(self) -> None:
        """Run in a thread until the pilot has gone."""
        try:
            self._serve_or_give_up()
        except PilotGone:
            return
        except BaseException:  # noqa: BLE001 - the pilot would wait for this lane forever
            traceback.print_exc()
            os._exit(1)

    def _serve_or_give_up(self) -> None:
        shared = self._shared
        try:
            self._files = ItemFiles(self._invocation, shared.checkout, shared.trees.open_place(), self._storage)
            while True:
                request, lines = self._connection.receive()
                with self.busy:
                    self._run_lease(_Lease(request, list(map(Item.decode, lines.splitlines()))))
        except OSError as error:
            self._connection.send(FromExecutor.UNABLE, reason=f"cannot use the job's files: {error}")
        while True:  # the pilot may still be sending inputs, and would not read the answer before they are taken
            self._connection.receive()

    def _run_lease(self, lease: _Lease) -> None:
        if lease.request["step"] == Step.OPEN_GROUP:
            self._begin_result()
        if lease.request["step"] == Step.CLOSE_GROUP:
            with self._results.check(self._files.directory, self._collect(has_succeeded=True)) as scan:
                self._results.send(self._files.directory, scan, may_inline=False)
        with closing(LeaseInputs(self._connection, lease.items, self._storage)) as inputs:
            for attempt, item in zip(lease.request["tries"], lease.items, strict=True):
                if lease.is_over or lease.started_at < self._shared.halts[-1]:
                    break
                if not lease.is_grouped:
                    self._begin_result()
                problem = inputs.pass_next(item, attempt["position"], self._files.place_input)
                if not self._run_try(lease, attempt, item, problem):
                    return
                self._files.remove_input()
        self._connection.send(FromExecutor.DONE)

    def _begin_result(self) -> None:
        self._results.clear()
        self._files.reset()

    def _run_try(self, lease: _Lease, attempt: dict[str, Any], item: Item, problem: str) -> bool:
        """Return False if this executor cannot continue. `problem` says why the item has no input."""
        position = attempt["position"]
        stdout = self._results.stdout
        offset = stdout.seek(0, os.SEEK_END)
        started_ms = time.time_ns() // 1_000_000
        started_at = time.monotonic()
        number = number_item(position, item.shift, is_map=False)
        errors = ErrorLines(format_label(number), format_heading(number, item.text))
        ended = Exit(1, problem) if problem else self._start(lease, attempt, item, errors)
        if self._launcher.is_stopping:  # an interrupted command can exit with 0
            raise PilotGone
        if self._shared.trees.has_try_strayed():
            separation = self._shared.trees.separation
            self._warn(
                "strayed", f"{_STRAYED[separation]}, so its machine sets up again, and repeats its running items"
            )
            self._connection.send(FromExecutor.STRAYED, separation=separation)
            return False
        if ended.is_machines_fault:
            errors.write_heading()
            write_log(format_failure(number, ended.cause))
            self._connection.send(FromExecutor.UNABLE, reason=ended.cause)
            return False
        if ended.has_left_writer:
            self._warn("background", LEFTOVER_WARNING)
        error = self._describe_error(ended)
        added: tuple[str, ...] = ()
        try:
            added = self._requests.take_added()
        except UserError as refusal:
            error = error or refusal.message
        retry = self._take_retry(has_failed=bool(error))
        lease.is_over |= bool(retry.pause_s)
        lease.returned_bytes += sum(map(len, added))
        if error:
            errors.write_heading()
            write_log(format_failure(number, error))
        duration_ms = round(1000 * (time.monotonic() - started_at))
        row = Row(position, item.text, ended.code, error, started_ms, duration_ms, stdout.tell() - offset)
        if error:
            row = row._replace(stderr_tail="\n".join(errors.tail))
        else:
            row = row._replace(added=added, stderr_tail=next(filter(str.strip, reversed(errors.tail)), ""))
        self._return(lease, row, offset, retry, is_result=attempt["is_last"] or retry.is_final or not error)
        is_spent = time.monotonic() > lease.started_at + GIVE_BACK_S or lease.returned_bytes > LEASE_BYTES_MAX
        lease.is_over |= is_spent
        return True

    def _take_retry(self, *, has_failed: bool) -> Retry:
        try:
            retry = self._requests.take_retry()
        except UserError as problem:
            self._warn("retry", problem.message)
            return Retry()
        if has_failed and retry.pause_s >= NOTED_PAUSE_S_MIN:
            self._warn(
                "pause", f"an item has asked for a pause of {retry.pause_s:.0f} s; a pause lasts at most an hour"
            )
        return retry if has_failed else Retry()

    def _start(self, lease: _Lease, attempt: dict[str, Any], item: Item, errors: ErrorLines) -> Exit:
        position = attempt["position"]
        if self._launcher.is_stopping:
            raise PilotGone
        if attempt["is_skipped"]:
            return Exit(KILLED, "it has ended all processes of its job, as the memory limit does")
        next_check_at = time.monotonic() + POLL_INTERVAL_S

        def find_excess(leader: int) -> str:
            nonlocal next_check_at
            now = time.monotonic()
            if now < next_check_at:
                return ""
            next_check_at = now + POLL_INTERVAL_S
            if now > lease.started_at + GIVE_BACK_S and not lease.is_over:
                lease.is_over = True
                if len(lease.items) > 1:
                    self._connection.send(FromExecutor.SLOW, position=position)
            if self._shared.trees.has_try_strayed():
                return "it will be repeated"
            memory = self._shared.memory
            return f"it exceeded {memory.describe()}" if memory.is_exceeded(leader) else ""

        filled = self._shared.template.fill(item.text, position + item.shift)
        self._files.prepare(filled.arguments, filled.varying)
        self._shared.trees.begin_try(self._files.place, self._files.input_name)
        surroundings = Surroundings(self._files.place, find_excess, self._requests.variables, errors)
        capture = FileCapture(self._results.stdout, self._results.stdout.tell())
        return self._launcher.run(filled.arguments, capture, self._files.stdin, surroundings)

    def _describe_error(self, ended: Exit) -> str:
        if not ended.code:
            return ""
        if ended.code == KILLED and ended.is_own_code:  # the kernel enforces the limit of a cgroup without a word
            return f"{ended.error}, perhaps at {self._shared.memory.describe()}"
        return ended.error

    def _return(self, lease: _Lease, row: Row, offset: int, retry: Retry, *, is_result: bool) -> None:
        """A try that is not the result of its item returns nothing. Those of a group wait for the group's end."""
        record = None
        if is_result:
            self._results.keep(row, offset)
        if is_result and not lease.is_grouped:
            directory = self._files.directory
            with self._results.check(directory, self._collect(has_succeeded=not row.error)) as scan:
                # A client of 0.7.0 overlooks left files only in an archive.
                may_inline = self._invocation.is_strict or not scan.left
                row, record = self._results.send(directory, scan, may_inline=may_inline)
            lease.is_over |= record is None
        data = record.data if record else b""
        lease.returned_bytes += len(data)
        lease.is_over |= bool(row.error) and lease.request["stops_at_failure"]
        retry = retry._replace(is_final=True) if row.left_advice or row.is_withheld else retry
        fields = {"position": row.position, "has_failed": bool(row.error), "row": record and record.row.to_json()}
        self._connection.send(FromExecutor.ENDED, data, opened=self._take_opened(), **fields, **retry._asdict())

    def _take_opened(self) -> tuple[str, ...] | None:
        """Call it after the files of a result have been read, because one of them can be a link to a source file."""
        names = self._shared.trees.list_opened(self._files.place, self._opened_count)
        self._opened_count += len(names or ())
        return names

    def _collect(self, *, has_succeeded: bool) -> Scan:
        scan, left = self._files.collect(has_succeeded=has_succeeded)
        self._warn("left", left.notice)
        if left.error:
            self._results.fail_for_left_files(left.error, left.advice)
            self._shared.halts.append(time.monotonic())
        return scan

    def _warn(self, topic: str, text: str) -> None:
        if text and topic not in self._topics:
            self._topics.add(topic)
            self._connection.send(FromExecutor.NOTICE, topic=topic, text=text)
