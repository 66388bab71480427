"""Runs the leases of one lane of a map."""

import json
import os
import shutil
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, NamedTuple

import anyio

from coterie.engine.executor.clock import MS
from coterie.engine.functions.file import take_returned_paths
from coterie.engine.functions.messages import encode_json_bytes
from coterie.engine.functions.values import to_json_or_document
from coterie.engine.queue.item_calls import FailedTry, ItemCalls, ItemTry
from coterie.engine.queue.left import NamedFiles, advise
from coterie.engine.queue.memory_limit import MemoryLimit
from coterie.engine.queue.workspaces import Workspace
from coterie.formats.file_archive import Scan, scan_outputs
from coterie.formats.item_logs import format_failure
from coterie.generated.runner_commands import print_line
from coterie.generated.runner_socket import ask_runner
from coterie.lists.executor.connection import Connection
from coterie.lists.executor.results import Results
from coterie.lists.executor_frames import GIVE_BACK_S, INLINE_BYTES_MAX, LEASE_BYTES_MAX, FromExecutor
from coterie.lists.plan import Item
from coterie.lists.records import Record, Row
from coterie.tries.left_files import format_names

STDOUT_COPY_BYTES_MAX: Final = 64 * 1024
MASKED_CHARS_MAX: Final = 64 * 1024
_STRAYED: Final = (
    "an item started a container, which would not see the worker's own files, so its machine sets up again, and "
    "repeats its running items"
)


@dataclass(slots=True)
class _Lease:
    started_at: float = field(default_factory=time.monotonic)
    running: int | None = None
    """The position of the try that is in its step."""
    returned_bytes: int = 0
    is_over: bool = False
    """Whether the remaining tries are given back."""
    has_strayed: bool = False
    """See `coterie.tries.trees`."""


class _LeftFailure(NamedTuple):
    error: str
    advice: str


class Lane:
    """The methods raise OSError, UserError or PilotGone."""

    def __init__(self, calls: ItemCalls, connection: Connection, results: Results, memory: MemoryLimit) -> None:
        self._memory = memory
        self._calls = calls
        self._left = calls.workspaces.left
        self._connection = connection
        self._results = results
        self._thread = anyio.CapacityLimiter(1)

    async def serve(self) -> None:
        while True:
            request, lines = await anyio.to_thread.run_sync(
                self._connection.receive, abandon_on_cancel=True, limiter=self._thread
            )
            lease = _Lease()
            async with self._calls.workspaces.use():
                # Tries that have had their turns before an import would all start together after it.
                has_lost_turn = self._calls.is_paced and await self._calls.ensure_worker()
                if not has_lost_turn:
                    await self._run_lease(lease, request["tries"], list(map(Item.decode, lines.splitlines())))
            if lease.has_strayed:
                self._connection.send(FromExecutor.NOTICE, topic="strayed", text=_STRAYED)
                self._connection.send(FromExecutor.STRAYED, separation=self._calls.workspaces.trees.separation)
            else:
                self._connection.send(FromExecutor.DONE)

    async def _run_lease(self, lease: _Lease, tries: list[dict[str, Any]], items: list[Item]) -> None:
        async with anyio.create_task_group() as tasks:
            if len(tries) > 1:
                tasks.start_soon(self._give_back_later, lease)
            for attempt, item in zip(tries, items, strict=True):
                if lease.is_over or lease.returned_bytes > LEASE_BYTES_MAX or lease.started_at < self._left.found_at:
                    break
                async with self._calls.reserve(attempt["position"]) as outbox:
                    await self._run_try(lease, attempt, item, outbox)
            tasks.cancel_scope.cancel()

    async def _give_back_later(self, lease: _Lease) -> None:
        await anyio.sleep(GIVE_BACK_S)
        lease.is_over = True
        if lease.running is not None:
            self._connection.send(FromExecutor.SLOW, position=lease.running)

    async def _run_try(self, lease: _Lease, attempt: dict[str, Any], item: Item, outbox: Path) -> None:
        position = attempt["position"]
        started_ms = time.time_ns() // 1_000_000
        started_at = time.monotonic()
        lease.running = position
        item_try = ItemTry(position, attempt["number"], attempt["spent_s"], attempt["errors"])
        named = self._left.stamp_named_files(item.text)
        result = await self._calls.run(item_try, item.text)
        lease.running = None
        row = Row(position, "", 0, "", started_ms, round(MS * (time.monotonic() - started_at)))
        workspace = self._calls.workspaces.current
        if self._calls.workspaces.trees.has_try_strayed():
            lease.is_over = lease.has_strayed = True
            return
        scan, returned = _scan(outbox)
        has_files = bool(scan.entries)
        may_have_changes = bool(named) or self._left.may_have_changes(workspace.writes)
        if isinstance(result, FailedTry):
            if may_have_changes:
                await workspace.run(workspace.writes.reset)
            await self._return_failure(lease, row, item, result, outbox)
        elif may_have_changes and (
            failure := await workspace.run(self._keep_left_files, workspace, returned, named, scan)
        ):
            self._left.found_at = time.monotonic()
            print_line(format_failure(position, failure.error))
            row = row._replace(item=_show(item), exit_code=1, error=failure.error, left_advice=failure.advice)
            await self._return(lease, row, b"{}", outbox, scan)
        else:
            await self._return(lease, row, result, outbox, scan)
        if has_files:
            shutil.rmtree(outbox)

    def _keep_left_files(
        self, workspace: Workspace, returned: set[str], named: NamedFiles, scan: Scan
    ) -> _LeftFailure | None:
        """Add them to `scan`."""
        left = self._left.find(workspace.writes, returned, named)
        for file in left.files:
            scan.add_left(file.name, file.path)
        if left.failing:
            error = f"it changed files that do not come back: {format_names(left.failing)}"
            return _LeftFailure(error, advise(left.failing))
        if left.files:
            text = f"files that do not come back were kept: {format_names(left.files)}; to fetch them, use "
            self._connection.send(FromExecutor.NOTICE, topic="left", text=f"{text}`coterie output --left DIR`")
        return None

    async def _return_failure(self, lease: _Lease, row: Row, item: Item, result: FailedTry, outbox: Path) -> None:
        failure = result.failure
        pause_s = failure.retry_after_s or 0.0
        lease.is_over |= bool(pause_s)
        print_line(format_failure(row.position, failure.summary))
        if self._memory.problem:
            self._connection.send(FromExecutor.NOTICE, topic="memory", text=self._memory.problem)
        if result.delay_s is not None:
            fields = {"is_final": False, "pause_s": pause_s, "delay_s": result.delay_s, "error": result.error}
            self._connection.send(FromExecutor.ENDED, b"", position=row.position, has_failed=True, row=None, **fields)
            return
        row = row._replace(item=_show(item), exit_code=1, error=failure.summary)
        texts = {"type": failure.type_name, "message": failure.message, "traceback": failure.detail}
        output = encode_json_bytes({name: _mask_text(text) for name, text in texts.items()})
        await self._return(lease, row, output, outbox, Scan(), pause_s)

    async def _return(
        self, lease: _Lease, row: Row, output: bytes, outbox: Path, scan: Scan, pause_s: float = 0.0
    ) -> None:
        row = row._replace(stdout_size=len(output))
        record: Record | None = Record(row, output)
        if scan.entries or scan.problems or len(output) > INLINE_BYTES_MAX or self._has_secret(output):
            row, record = await self._calls.workspaces.current.run(self._collect, row, output, outbox, scan)
        lease.is_over |= record is None
        data = record.data if record else b""
        lease.returned_bytes += len(data)
        fields = {"position": row.position, "has_failed": bool(row.error), "row": record and record.row.to_json()}
        self._connection.send(FromExecutor.ENDED, data, **fields, is_final=True, pause_s=pause_s)

    def _has_secret(self, output: bytes) -> bool:
        guard = self._results.guard
        return guard is not None and bool(guard.finder.find([output]))

    def _collect(self, row: Row, output: bytes, outbox: Path, scan: Scan) -> tuple[Row, Record | None]:
        """Return the row, and its record unless that has been sent because it names blobs."""
        results = self._results
        results.clear()
        results.stdout.write(output)
        results.stdout.flush()
        copy = output.decode() if len(output) <= STDOUT_COPY_BYTES_MAX else ""
        results.keep(row._replace(stdout_copy=copy), 0)
        needs_archive = scan.left and not self._left.rules.is_strict  # a client of 0.7.0 overlooks them only there
        with results.check(outbox, scan) as checked:
            return results.send(outbox, checked, may_inline=not needs_archive)


def _scan(outbox: Path) -> tuple[Scan, set[str]]:
    """Also return the paths from which the files came."""
    if not os.access(outbox, os.F_OK):  # `exists` is several times slower
        return Scan(), set()
    returned = take_returned_paths(outbox)
    return scan_outputs(outbox, [path.name for path in outbox.iterdir()]), returned


def _show(item: Item) -> str:
    return json.dumps(to_json_or_document(json.loads(item.text)), ensure_ascii=False)


def _mask_text(text: str) -> str:
    """The runner shortens the text. It gets more than it keeps, so that it recognizes a secret at the cut."""
    start = text[: 4 * MASKED_CHARS_MAX].encode(errors="backslashreplace").decode()
    return str(ask_runner("mask", text=start, chars_max=MASKED_CHARS_MAX))
