"""Talks to the executor process in a job's sandbox. Nothing that it sends is trusted, and its texts are masked here."""

import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, fields
from typing import Any, Final

import trio

from coterie.actions.runner.built_in.action import ActionCall
from coterie.engine.retry import DELAY_S_MAX
from coterie.features.items.ledger.leases import Retry, Try, Verdict
from coterie.features.items.ledger.ledger import PAUSE_S_MAX
from coterie.features.items.messages import NOTICE_CHARS_MAX, FrameReader, Notice
from coterie.features.items.pilot.executor import CannotStartItems, ExecutorKilled, TryStrayed
from coterie.features.items.pilot.executor_stream import ExecutorStream
from coterie.features.items.pilot.item_inputs import ItemInputs
from coterie.features.items.pilot.reports import Progress, Reports
from coterie.formats.parts import Part
from coterie.lists.executor_frames import INLINE_BYTES_MAX, RETRY_ERROR_CHARS_MAX, FromExecutor, Separation, ToExecutor
from coterie.lists.fields import parse_json_untrusted
from coterie.lists.records import Record, Row, decode_record_untrusted, encode_frame
from coterie.system.file_range import FileRange
from coterie_protocols.errors import BadMessage, UserError

ERROR_CHARS_MAX: Final = 1000
TOPICS_MAX: Final = 16
RESULT_ID_BYTES: Final = 8
LEASE_BYTES_MAX: Final = 64 * INLINE_BYTES_MAX
EXIT_WAIT_S_MAX: Final = 15.0
"""How long a lane whose socket has closed waits to learn why."""
_TRY_FIELDS: Final = tuple(field.name for field in fields(Try))
_MALFORMED: Final = (BadMessage, KeyError, TypeError, ValueError, OverflowError)


@dataclass(frozen=True, slots=True)
class _Connection:
    stream: ExecutorStream
    reader: FrameReader

    async def receive(self) -> tuple[dict[str, Any], bytes]:
        text, data = await self.reader.receive()
        value = parse_json_untrusted(text)
        if not isinstance(value, dict):
            raise BadMessage("a frame is not an object")
        return value, data


class SandboxedExecutor:
    """Implements `Executor`. `store` adds a file to the blobs of the run. The owner calls `record_exit` and `close`."""

    def __init__(
        self,
        call: ActionCall,
        listener: trio.SocketListener,
        store: Callable[[FileRange], Awaitable[Part]],
        inputs: ItemInputs,
    ) -> None:
        self._call = call
        self._listener = listener
        self._store = store
        self._control: _Connection | None = None
        self._lanes: dict[int, _Connection] = {}
        self._accepting = trio.Lock()
        self.inputs = inputs
        self._topics: set[str] = set()
        self._has_exited = trio.Event()
        self._exit_reason = "the program that runs the items has closed its socket"

    def record_exit(self, reason: str) -> None:
        self._exit_reason = reason
        self._has_exited.set()
        self._listener.socket.close()

    def close(self) -> None:
        for connection in filter(None, (self._control, *self._lanes.values())):
            connection.stream.close()

    def mask(self, text: str, chars_max: int = ERROR_CHARS_MAX) -> str:
        """Masking comes first, because a part of a secret would not be recognized."""
        return self._call.masker.mask(text.encode(errors="replace").decode())[:chars_max]

    async def set_up(self) -> bool:
        try:
            self._control = await self._accept()
            frame, _ = await self._control.receive()
            if frame["type"] != FromExecutor.READY:
                raise CannotStartItems(self.mask(str(frame["reason"])))
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise CannotStartItems(await self._wait_for_exit()) from None
        except _MALFORMED as error:
            raise CannotStartItems(_describe_malformed(error)) from None
        return bool(frame.get("is_serial"))

    async def _accept(self) -> _Connection:
        stream = ExecutorStream(await self._listener.accept())
        return _Connection(stream, FrameReader(stream))

    async def _wait_for_exit(self) -> str:
        with trio.move_on_after(EXIT_WAIT_S_MAX):
            await self._has_exited.wait()
        return self._exit_reason

    async def run_lease(self, progress: Progress, reports: Reports, *, stops_at_failure: bool) -> None:
        try:
            pieces = await self.inputs.fetch_pieces(progress.lines)
            lane = await self._open_lane(progress.lease.lane)
            request = {"type": ToExecutor.LEASE, "stops_at_failure": stops_at_failure, **_describe_lease(progress)}
            await lane.stream.send_all(encode_frame(request, b"".join(progress.lines)))
            await self.inputs.send_pieces(lane.stream, pieces)
            await self._receive_results(lane, progress, reports)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise ExecutorKilled(await self._wait_for_exit()) from None
        except _MALFORMED as error:
            raise CannotStartItems(_describe_malformed(error)) from None

    async def _open_lane(self, number: int) -> _Connection:
        assert self._control is not None, "leases follow the set-up"
        if number not in self._lanes:
            async with self._accepting:
                await self._control.stream.send_all(encode_frame({"type": ToExecutor.OPEN_LANE, "lane": number}))
                self._lanes[number] = await self._accept()
        return self._lanes[number]

    async def _receive_results(self, lane: _Connection, progress: Progress, reports: Reports) -> None:
        stored: set[Part] = set()
        filled: set[int] = set()
        size = 0
        while True:
            frame, data = await lane.receive()
            size += len(data)
            if size > LEASE_BYTES_MAX:
                raise BadMessage("a lease has too much output")
            match FromExecutor(frame["type"]):
                case FromExecutor.ENDED:
                    reports.opened.add(_get_opened(frame))
                    self._record_end(progress, frame, data)
                case FromExecutor.STORE:
                    stored.add(await self._store_part(lane, frame))
                case FromExecutor.ARCHIVED:
                    records = _decode_result(frame["rows"], data, stored, is_positional=reports.is_positional)
                    progress.records += (Record(self._mask_row(row), inline) for row, inline in records)
                case FromExecutor.SLOW if not progress.has_blobs:
                    reports.report(progress, running=_get_leased_position(progress, frame))
                case FromExecutor.FILL if frame["position"] not in filled:
                    filled.add(frame["position"])
                    await self._fill_input(lane, progress, _get_leased_position(progress, frame))
                case FromExecutor.NOTICE:
                    self._pass_notice(reports, self.mask(str(frame["topic"]), 64), str(frame["text"]))
                case FromExecutor.UNABLE:
                    raise CannotStartItems(self.mask(str(frame["reason"])))
                case FromExecutor.STRAYED:
                    raise TryStrayed(Separation(frame["separation"] + 1))
                case FromExecutor.DONE:
                    return
                case _:
                    raise BadMessage(f"a frame of the type {frame['type']} is out of place")

    async def _fill_input(self, lane: _Connection, progress: Progress, position: int) -> None:
        positions = [attempt.position for attempt in progress.lease.tries]
        with lane.stream.take_file() as descriptor:
            await self.inputs.fill(progress.lines[positions.index(position)], descriptor)
        await lane.stream.send_all(encode_frame({"type": ToExecutor.FILLED}))

    def _record_end(self, progress: Progress, frame: dict[str, Any], data: bytes) -> None:
        position = _get_leased_position(progress, frame)
        has_failed = frame["has_failed"]
        progress.verdicts[position] = Verdict.FAILED if has_failed else Verdict.SUCCEEDED
        if has_failed and frame["is_final"]:
            progress.verdicts[position] = Verdict.FINAL
        if has_failed and frame["pause_s"] > 0:
            progress.pauses[position] = min(float(frame["pause_s"]), PAUSE_S_MAX)
        if has_failed and frame.get("delay_s", -1) >= 0:
            error = self.mask(str(frame["error"]), RETRY_ERROR_CHARS_MAX)
            progress.retries[position] = Retry(min(float(frame["delay_s"]), DELAY_S_MAX), error)
        if frame["row"] is not None:
            row, data = decode_record_untrusted(frame["row"], data)
            if row.blobs or row.result_id:
                raise BadMessage("a row names a blob")
            progress.records.append(Record(self._mask_row(row._replace(has_archived_files=False)), data))

    def _mask_row(self, row: Row) -> Row:
        if row.stderr_tail:
            row = row._replace(stderr_tail=self.mask(row.stderr_tail))
        if not row.error:
            return row
        return row._replace(
            error=self.mask(row.error), masked_item=self.mask(row.item), left_advice=self.mask(row.left_advice)
        )

    async def _store_part(self, lane: _Connection, frame: dict[str, Any]) -> Part:
        """Copy the content, because a background process of the item can still write to the file.

        A full disk or a quota is the machine's fault, so the item has to run elsewhere.
        """
        offset = frame["offset"]
        size = frame["size"]
        if type(offset) is not int or type(size) is not int or min(offset, size) < 0:
            raise BadMessage("a part has an invalid range")
        with lane.stream.take_file() as descriptor:
            try:
                part = await self._store(FileRange(descriptor, offset, size))
            except UserError as error:
                raise CannotStartItems(f"cannot store an item's output: {error.describe()}") from None
        await lane.stream.send_all(encode_frame({"type": ToExecutor.STORED, **part._asdict()}))
        return part

    def _pass_notice(self, reports: Reports, topic: str, text: str) -> None:
        if len(self._topics) < TOPICS_MAX:
            self._topics.add(topic)
            reports.notify(Notice(topic, self.mask(text, NOTICE_CHARS_MAX)))


def _get_leased_position(progress: Progress, frame: dict[str, Any]) -> int:
    position = frame["position"]
    if type(position) is not int or position not in progress.unreported:  # `true` and 1.0 are equal to 1
        raise BadMessage("an item was not leased")
    return position


def _get_opened(frame: dict[str, Any]) -> list[str] | None:
    names = frame.get("opened")
    if names is None:
        return None
    if type(names) is not list or not all(type(name) is str and name.isascii() for name in names):
        raise BadMessage("the name of an opened file is not encoded")
    return names


def _describe_lease(progress: Progress) -> dict[str, object]:
    lease = progress.lease
    return {
        "tries": [{name: getattr(attempt, name) for name in _TRY_FIELDS} for attempt in lease.tries],
        "step": lease.step,
    }


def _decode_result(rows: list[Any], data: bytes, stored: set[Part], *, is_positional: bool) -> list[Record]:
    """A row may name only what its lease has stored. With any other CID, a job could get a file of another run."""
    records = [decode_record_untrusted(row, data) for row in rows]
    if not all(row.blobs and stored.issuperset(row.blobs) for row, _ in records):
        raise BadMessage("a row does not name the blobs that were stored")
    has_large_content = any(row.large_parts for row, _ in records)
    if has_large_content and is_positional:
        raise BadMessage("a row of version 1 has large content")
    result_id = secrets.token_hex(RESULT_ID_BYTES) if has_large_content else ""
    return [Record(row._replace(result_id=result_id), data) for row, _ in records]


def _describe_malformed(error: Exception) -> str:
    return f"the program that runs the items has sent something unexpected ({type(error).__name__})"
