"""Fuzz targets for what the machines and executors of a list send. Each must accept its input or raise BadMessage."""

import stat
from collections.abc import Callable
from contextlib import suppress
from io import BytesIO
from pathlib import Path
from tempfile import gettempdir
from types import SimpleNamespace
from zipfile import ZIP_DEFLATED, ZipFile

import trio

from coterie.features.items import messages
from coterie.features.items.dispatcher.item_list import ItemList, open_item_list_files
from coterie.features.items.journal.journal import Cursor, Journal
from coterie.features.items.journal.manifest import (
    Blob,
    Manifest,
    decode_manifest_untrusted,
    read_manifest_untrusted,
    require_valid_archive,
)
from coterie.features.items.journal.segments import read_segment_untrusted, write_segment
from coterie.features.items.ledger.leases import Lease, Try, Verdict
from coterie.features.items.ledger.ledger import Ledger
from coterie.features.items.pilot.executor import CannotStartItems, ExecutorKilled
from coterie.features.items.pilot.item_inputs import ItemInputs
from coterie.features.items.pilot.reports import Reports
from coterie.features.items.pilot.sandboxed_executor import SandboxedExecutor, _Connection
from coterie.formats.file_archive import FileEntry
from coterie.formats.parts import Part
from coterie.lists.executor_frames import FromExecutor
from coterie.lists.fields import parse_json_untrusted
from coterie.lists.plan import ITEMS_MEMBER, PLAN_MEMBER, VERSION, Item, Plan, write_items, write_plan
from coterie.lists.records import LargeFile, Record, Row, decode_row_untrusted, encode_frame, iter_records_untrusted
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.unixfs import compute_file_cid

BLOB = compute_file_cid(b"")
FILES = (FileEntry("out/d", stat.S_IFDIR | 0o755, 1, 0), FileEntry("out/d/a", stat.S_IFREG | 0o644, 10**18, 2))
LARGE = LargeFile(FileEntry("out/large", stat.S_IFREG | 0o644, 1, 9), (Part(BLOB, 9),))
RECORDS = (
    Record(Row(0, "a", 0, "", 1, 2, 3, FILES), b"outab"),
    Record(Row(1, "b", 1, "failed", 1, 2, is_repeated=True)),
    Record(Row(2, "c", 0, "", 1, 2, parts=(Part(BLOB, 9),), has_archived_files=True)),
    Record(Row(1, "b", 0, "", 1, 2, 3, has_archived_files=True, large_files=(LARGE,), result_id="0a"), b"out"),
    Record(Row(0, "a", 0, "", 1, 2, 9, has_archived_files=True, stdout_parts=LARGE.parts, result_id="0b")),
)
LEASE = Lease(1, 0, (Try(0, 1, True), Try(1, 1, True)))
OUTPUT_BYTES_MAX = 1024**2


def commit(decoded: list[Record]) -> None:
    """Check that a dispatcher can store the records that it has accepted, and that its successor can read them."""
    journal = Journal(Manifest(3, 1))
    decoded = [record for record in decoded if record.row.position < 3]  # the ledger knows no others
    for record in decoded:
        require_valid_archive(record.row)
    journal.append(decoded)
    file = BytesIO()
    write_segment(file, decoded)
    if decoded:
        journal.seal(Blob(BLOB, 1))
    try:
        assert read_segment_untrusted(file) == decoded
        assert decode_manifest_untrusted(journal.manifest.encode()) == journal.manifest
    except BadMessage as error:
        raise AssertionError("accepted records cannot be read again") from error


def records(data: bytes) -> None:
    commit(list(iter_records_untrusted(data)))


def row(data: bytes) -> None:
    """Decode a row without its frame, whose sizes few mutations would leave intact."""
    decoded = decode_row_untrusted(parse_json_untrusted(data))
    if decoded.inline_size <= OUTPUT_BYTES_MAX:
        commit([Record(decoded, bytes(decoded.inline_size))])


def segment(data: bytes) -> None:
    for record in read_segment_untrusted(BytesIO(data)):
        assert len(record.data) == record.row.inline_size


def manifest(data: bytes) -> None:
    """Check that a successor and a reader can use an accepted manifest."""
    journal = Journal(decode_manifest_untrusted(data))
    journal.take_over("claim", 2)
    assert len(journal.find_finished()) == journal.manifest.total
    journal.read(Cursor())
    assert decode_manifest_untrusted(journal.manifest.encode()) == journal.manifest


def manifest_artifact(data: bytes) -> None:
    read_manifest_untrusted(BytesIO(data))


def item_list(data: bytes) -> None:
    """Check that a ledger can lease from an accepted list."""
    with open_item_list_files(Path(gettempdir())) as (_, known):
        items = ItemList(BytesIO(data), BytesIO(), known)
    ledger = Ledger(items.plan, bytes(items.plan.total))
    ledger.join("claim", "machine", (), 0)
    ledger.request("claim", 0, 1)
    assert ledger.lanes_per_slot >= 1
    for _, lease in ledger.assign(0):
        assert all(items.read(attempt.position).endswith(b"\n") for attempt in lease.tries)


def plan(data: bytes) -> None:
    """Decode a plan inside an intact archive."""
    file = BytesIO()
    with ZipFile(file, "w") as archive:
        archive.writestr(PLAN_MEMBER, data)
        archive.writestr(ITEMS_MEMBER, Item("a").encode() * 3)
    item_list(file.getvalue())


class Replay:
    """A stream that has received `data`, and is then closed. It never blocks."""

    def __init__(self, data: bytes = b"") -> None:
        self._data = data
        self.sent = b""

    async def receive_some(self) -> bytes:
        data, self._data = self._data, b""
        return data

    async def send_all(self, data: bytes) -> None:
        self.sent += data

    def take_file(self):
        raise BadMessage("a frame lacks its file")


def complete(coroutine):
    """Run a coroutine that never blocks."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("the coroutine has blocked")


def encode_message(decoded: messages.Message) -> bytes:
    stream = Replay()
    complete(messages.StreamLink(stream).send([(decoded, b"")]))
    return stream.sent


def message_frame(data: bytes) -> None:
    """Check that a decoded message round-trips."""
    try:
        decoded, _ = complete(messages.StreamLink(Replay(data)).receive())
    except trio.BrokenResourceError:
        raise BadMessage("the frame is incomplete") from None
    assert complete(messages.StreamLink(Replay(encode_message(decoded))).receive()) == (decoded, b"")


def message(data: bytes) -> None:
    message_frame(messages.FRAME_HEADER.pack(len(data), 0) + data)


def executor_frame(data: bytes) -> None:
    """Check that a pilot can report whatever it has accepted from a lane."""
    stream = Replay(messages.FRAME_HEADER.pack(len(data), 0) + data + encode_frame({"type": FromExecutor.DONE}))
    executor = SandboxedExecutor(
        SimpleNamespace(masker=SimpleNamespace(mask=str)), None, None, ItemInputs(None, None, None)
    )
    executor._control = executor._lanes[LEASE.lane] = _Connection(stream, messages.FrameReader(stream))
    reports = Reports(VERSION)
    reports.request(LEASE.lane)
    progress = reports.begin(LEASE, [Item("a").encode(), Item("b").encode()])
    try:
        complete(executor.run_lease(progress, reports, stops_at_failure=False))
    except (CannotStartItems, ExecutorKilled) as error:
        raise BadMessage(str(error)) from None
    reports.report(progress)
    complete(messages.StreamLink(Replay()).send(reports.outbox._envelopes))


TARGETS: tuple[Callable[[bytes], None], ...] = (
    records,
    row,
    segment,
    manifest,
    manifest_artifact,
    item_list,
    plan,
    message_frame,
    message,
    executor_frame,
)


def corpus() -> list[bytes]:
    journal = Journal(Manifest(3, 1))
    journal.take_over("claim", 1)
    journal.append(RECORDS)
    journal.seal(Blob(BLOB, 1))
    segment_file = BytesIO()
    write_segment(segment_file, RECORDS)
    list_file = BytesIO()
    with ZipFile(list_file, "w", ZIP_DEFLATED) as archive:
        write_items(archive, map(Item, "abc"))
        write_plan(archive, Plan(3, jobs=2, rate=1.5, batch_size=2, is_grouped=True, pack_starts=(0, 2)))
        plan_text = archive.read(PLAN_MEMBER)
    examples = (
        messages.Hello(BLOB, BLOB, BLOB, (LEASE,)),
        messages.Offer(2, is_ready=True),
        messages.Request(0, 1),
        messages.Report(2, 1, {0: Verdict.SUCCEEDED}, running=1),
        messages.Notice("topic", "text"),
        messages.Welcome(1, stops_at_failure=False),
        messages.Granted(LEASE),
        messages.Parked(1),
        messages.Committed(2),
        messages.Read(BLOB, BLOB, Cursor(1, "claim"), follows=True),
        messages.Page(journal.read(Cursor())[0]),
    )
    values = (
        *(record.row.to_json() for record in RECORDS),
        {"type": FromExecutor.ENDED, "position": 1, "has_failed": True, "row": RECORDS[1].row.to_json()},
        {"type": FromExecutor.ARCHIVED, "rows": [RECORDS[1].row.to_json()]},
        {"type": FromExecutor.FILL, "position": 0},
        {"type": FromExecutor.SLOW, "position": 0},
        {"type": FromExecutor.NOTICE, "topic": "topic", "text": "text"},
        {"type": FromExecutor.UNABLE, "reason": "reason"},
        {"type": FromExecutor.STORE, "offset": 0, "size": 9},
    )
    frames = [*map(encode_message, examples), *map(encode_frame, values)]
    return [
        b"".join(record.encode() for record in RECORDS),
        segment_file.getvalue(),
        journal.manifest.encode(),
        journal.manifest.encode_artifact(),
        list_file.getvalue(),
        plan_text,
        frames[0],
        *(frame[messages.FRAME_HEADER.size :] for frame in frames),
    ]


def try_all(data: bytes) -> None:
    """Run every target, ignoring BadMessage."""
    for target in TARGETS:
        with suppress(BadMessage):
            target(data)
