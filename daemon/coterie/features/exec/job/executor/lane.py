"""Runs the leases of one lane, one try after the other."""

import os
import tempfile
import threading
import time
import traceback
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from coterie.features.exec.job.capture import FileCapture
from coterie.features.exec.job.error_lines import ErrorLines, write_log
from coterie.features.exec.job.executor.requests import Requests, Retry
from coterie.features.exec.job.executor.trees import Tree, Trees, decompress
from coterie.features.exec.job.launcher import KILLED, Exit, Launcher, Surroundings
from coterie.features.exec.placeholders import Template
from coterie.features.items.ledger.leases import Step
from coterie.formats.file_archive import escape_name
from coterie.formats.item_logs import format_failure, format_heading, format_label
from coterie.lists.executor.connection import Connection, PilotGone
from coterie.lists.executor.memory_watch import POLL_INTERVAL_S, MemoryWatch
from coterie.lists.executor.results import Results
from coterie.lists.executor_frames import GIVE_BACK_S, LEASE_BYTES_MAX, FromExecutor
from coterie.lists.plan import Item
from coterie.lists.records import Row
from coterie.lists.tallies import number_item
from coterie_protocols.errors import UserError

NOTED_PAUSE_S_MIN: Final = 60.0
_LOST_INPUT: Final = "the command changed or removed its input {}, which does not come back; write to --output instead"
_LEFTOVER: Final = (
    "an item left a process in the background, whose later output is not delivered; "
    "if you need that, end the script with `wait`"
)
_STRAYED: Final = (
    "an item reached --output through a directory or a path from --setup, so its machine sets up again, repeats the "
    "items that were running, and runs one at a time; to avoid that, use a path that begins with $GITHUB_WORKSPACE"
)
_LEFT_TREE: Final = (
    "an item used a path from the set-up, which does not lead to its own files, so its machine sets up again, repeats "
    "the items that were running, and runs one at a time; to avoid that, install the project in the command itself"
)


@dataclass(frozen=True, slots=True)
class Shared:
    launcher: Launcher
    template: Template
    trees: Trees
    memory: MemoryWatch
    exchange: Path
    part_bytes: int
    temporary: Path


@dataclass(slots=True)
class _Lease:
    request: dict[str, Any]
    items: list[Item]
    started_at: float = field(default_factory=time.monotonic)
    problems: dict[int, str] = field(default_factory=dict[int, str])
    """Why the input of an item could not be written, by its position."""
    returned_bytes: int = 0
    is_over: bool = False
    """Whether the remaining tries are given back."""

    @property
    def is_grouped(self) -> bool:
        return bool(self.request["step"] != Step.SEPARATE)


class Lane:
    """`busy` is held during a lease."""

    def __init__(self, shared: Shared, connection: Connection) -> None:
        self._shared = shared
        self._launcher = shared.launcher
        self._group_tree: Tree | None = None
        """A group's files stay in it between leases."""
        self._connection = connection
        self._results = Results(connection, shared.exchange, shared.part_bytes, shared.temporary, write_log)
        self._stdin_dir = Path(tempfile.mkdtemp(dir=shared.temporary, prefix=".coterie-stdin-"))
        self._requests = Requests(self._stdin_dir, can_add=shared.launcher.invocation.can_add)
        self._topics: set[str] = set()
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
        try:
            self._warn("set-up", self._shared.trees.set_up_warning)
            while True:
                request, lines = self._connection.receive()
                with self.busy:
                    self._run_lease(_Lease(request, list(map(Item.decode, lines.splitlines()))))
        except OSError as error:
            self._connection.send(FromExecutor.UNABLE, reason=f"cannot use the job's files: {error}")
        while True:  # the pilot may still be sending inputs, and would not read the answer before they are taken
            self._connection.receive()

    def _run_lease(self, lease: _Lease) -> None:
        trees = self._shared.trees
        tree = self._group_tree or trees.take()
        tries = list(zip(lease.request["tries"], lease.items, strict=True))
        for attempt, item in tries:
            self._receive_input(tree, lease, attempt["position"], item)
        if lease.request["step"] == Step.OPEN_GROUP:
            self._results.clear()
            tree.empty_outputs()
        if lease.request["step"] == Step.CLOSE_GROUP:
            self._results.send_archive(tree.directory, tree.scan_outputs())
        for attempt, item in tries:
            if not lease.is_over and not self._run_try(tree, lease, attempt, item):
                return
            if self._launcher.invocation.has_stdin:
                self._locate_stdin(attempt["position"]).unlink(missing_ok=True)
            elif tree.remove_input(item.text):
                self._warn("input", _LOST_INPUT.format(escape_name(item.text)))
        for used in dict.fromkeys((tree, trees.checkout)):
            for warning in used.list_warnings(is_last_chance=lease.request["is_near_end"]):
                self._warn(warning.partition(":")[0][-40:], warning)
        if lease.is_grouped:
            self._group_tree = tree
        else:
            trees.give_back(tree)
        self._connection.send(FromExecutor.DONE)

    def _receive_input(self, tree: Tree, lease: _Lease, position: int, item: Item) -> None:
        if item.file is None:
            return
        chunks = self._iter_input(sum(piece.size for piece in item.file.pieces or ()))
        try:
            if self._launcher.invocation.has_stdin:
                decompress(chunks, self._locate_stdin(position))
            else:
                tree.place_input(item.text, item.file, chunks)
        except OSError as error:
            lease.problems[position] = f"cannot write its input file: {error.strerror}"
            for _ in chunks:  # the frames of the next item follow
                pass

    def _locate_stdin(self, position: int) -> Path:
        return self._stdin_dir / str(position) if self._launcher.invocation.has_stdin else Path(os.devnull)

    def _iter_input(self, size: int) -> Iterator[bytes]:
        while size > 0:
            _, data = self._connection.receive()
            size -= len(data)
            yield data

    def _run_try(self, tree: Tree, lease: _Lease, attempt: dict[str, Any], item: Item) -> bool:
        """Return False if this executor cannot continue."""
        position = attempt["position"]
        if not lease.is_grouped:
            self._results.clear()
            tree.begin_try(item.text)
        stdout = self._results.stdout
        offset = stdout.seek(0, os.SEEK_END)
        started_ms = time.time_ns() // 1_000_000
        started_at = time.monotonic()
        number = number_item(position, item.shift, is_map=False)
        errors = ErrorLines(format_label(number), format_heading(number, item.text))
        ended = self._start(tree, lease, attempt, item, errors)
        if self._launcher.is_stopping:  # an interrupted command can exit with 0
            raise PilotGone
        if self._shared.trees.has_try_strayed():  # nothing tells which of those that were running
            self._warn("checkout", _LEFT_TREE if self._launcher.invocation.has_changes else _STRAYED)
            self._connection.send(FromExecutor.STRAYED)
            return False
        if ended.is_machines_fault:
            errors.write_heading()
            write_log(format_failure(number, ended.cause))
            self._connection.send(FromExecutor.UNABLE, reason=ended.cause)
            return False
        if ended.has_left_writer:
            self._warn("background", _LEFTOVER)
        error = self._describe_error(ended)
        added: tuple[str, ...] = ()
        try:
            added = self._requests.take_added()
        except UserError as problem:
            error = error or problem.message
        retry = self._take_retry(has_failed=bool(error))
        lease.is_over |= bool(retry.pause_s)
        lease.returned_bytes += sum(map(len, added))
        if error:
            errors.write_heading()
            write_log(format_failure(number, error))
        duration_ms = round(1000 * (time.monotonic() - started_at))
        row = Row(position, item.text, ended.code, error, started_ms, duration_ms, stdout.tell() - offset)
        row = row._replace(stderr_tail="\n".join(errors.tail)) if error else row._replace(added=added)
        self._return(tree, lease, row, offset, retry, is_result=attempt["is_last"] or retry.is_final or not error)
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

    def _start(self, tree: Tree, lease: _Lease, attempt: dict[str, Any], item: Item, errors: ErrorLines) -> Exit:
        position = attempt["position"]
        if self._launcher.is_stopping:
            raise PilotGone
        if attempt["is_skipped"]:
            return Exit(KILLED, "it has ended all processes of its job, as the memory limit does")
        if position in lease.problems:
            return Exit(1, lease.problems[position])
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
        tree.create_parents(filled.varying)
        surroundings = Surroundings(tree.top, find_excess, self._requests.variables, errors)
        capture = FileCapture(self._results.stdout, self._results.stdout.tell())
        return self._launcher.run(filled.arguments, capture, self._locate_stdin(position), surroundings)

    def _describe_error(self, ended: Exit) -> str:
        if not ended.code:
            return ""
        if ended.code == KILLED and ended.is_own_code:  # the kernel enforces the limit of a cgroup without a word
            return f"{ended.error}, perhaps at {self._shared.memory.describe()}"
        return ended.error

    def _return(self, tree: Tree, lease: _Lease, row: Row, offset: int, retry: Retry, *, is_result: bool) -> None:
        """A try that is not the result of its item returns nothing. Those of a group wait for the group's end."""
        record = None
        if is_result:
            self._results.keep(row, offset)
        if is_result and not lease.is_grouped:
            scan = tree.collect(row.item)
            record = self._results.read_small(tree.directory, scan)
            row = record.row if record else self._results.send_archive(tree.directory, scan)[0]
            lease.is_over |= record is None
        data = record.data if record else b""
        lease.returned_bytes += len(data)
        lease.is_over |= bool(row.error) and lease.request["stops_at_failure"]
        fields = {"position": row.position, "has_failed": bool(row.error), "row": record and record.row.to_json()}
        self._connection.send(FromExecutor.ENDED, data, **fields, **retry._asdict())

    def _warn(self, topic: str, text: str) -> None:
        if text and topic not in self._topics:
            self._topics.add(topic)
            self._connection.send(FromExecutor.NOTICE, topic=topic, text=text)
