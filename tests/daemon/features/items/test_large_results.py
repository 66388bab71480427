"""A large file goes from an executor's descriptor into blobs, and from those to readers and artifacts."""

import hashlib
import json
import os
import random
import socket
import stat
from contextlib import closing, suppress
from io import BytesIO
from types import SimpleNamespace
from zipfile import ZipFile

import pytest
import trio

from coterie.features.items.artifacts import write_result
from coterie.features.items.ledger.leases import Lease, Try
from coterie.features.items.pilot.executor import CannotStartItems
from coterie.features.items.pilot.item_inputs import ItemInputs
from coterie.features.items.pilot.reports import Reports
from coterie.features.items.pilot.sandboxed_executor import SandboxedExecutor
from coterie.formats.file_archive import FileEntry, scan_outputs
from coterie.formats.frozen_zip import FrozenZip
from coterie.formats.parts import Part
from coterie.lists.executor.connection import Connection, PilotGone
from coterie.lists.executor.results import Results
from coterie.lists.executor_frames import FromExecutor
from coterie.lists.plan import Item
from coterie.lists.reading import OutputReader
from coterie.lists.records import LargeFile, Record, Row, decode_row_untrusted
from coterie.system.locations import shorten_socket_path
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.unixfs import compute_file_cid

MIB = 1024**2
PART_BYTES = 2 * MIB
LARGE = random.Random(0).randbytes(3 * MIB)
ROW = Row(0, "a", 0, "", 1, 2)


class Blobs(dict):
    """The store of a pilot, and the source of a reader."""

    def add(self, content: bytes) -> Part:
        self[compute_file_cid(content)] = content
        return Part(compute_file_cid(content), len(content))

    async def store(self, content) -> Part:
        return self.add(b"".join(content.iter_chunks()))

    def iter_blob(self, cid):
        return [self[cid][:1000], self[cid][1000:]]


def run_lane(tmp_path, act, version=2) -> tuple[list[Record], Blobs]:
    """Let `act` use the connection of a lane that has a lease, and return what its pilot has accepted."""
    blobs = Blobs()
    reports = Reports(version)
    progress = reports.begin(Lease(reports.request(0), 0, (Try(0, 1, True),)), [Item("a").encode()])

    def execute() -> None:
        control = Connection(tmp_path / "socket")
        control.send(FromExecutor.READY)
        control.receive()
        lane = Connection(tmp_path / "socket")
        with closing(control._socket), closing(lane._socket), closing(control._reader), closing(lane._reader):
            lane.receive()
            with suppress(PilotGone):
                act(lane)
                lane.send(FromExecutor.DONE)

    async def pilot() -> None:
        with trio.socket.socket(socket.AF_UNIX) as listener:
            with shorten_socket_path(tmp_path / "socket") as address:
                await listener.bind(address)
            listener.listen()
            call = SimpleNamespace(masker=SimpleNamespace(mask=str))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.to_thread.run_sync, execute)
                with closing(
                    SandboxedExecutor(call, trio.SocketListener(listener), blobs.store, ItemInputs(None, None, None))
                ) as executor:
                    await executor.set_up()
                    await executor.run_lease(progress, reports, stops_at_failure=False)

    trio.run(pilot)
    return progress.records, blobs


def return_outputs(tmp_path, stdout=b"", version=2, after_scan=lambda: None) -> tuple[Record, Blobs]:
    def act(lane: Connection) -> None:
        results = Results(lane, {"part_bytes": PART_BYTES, "list_version": version}, tmp_path, print)
        with results.stdout:
            results.stdout.write(b"an earlier try" + stdout)
            results.stdout.flush()
            results.keep(ROW._replace(stdout_size=len(stdout)), len(b"an earlier try"))
            scan = scan_outputs(tmp_path, ["out"])
            after_scan()
            results.send(tmp_path, scan, may_inline=True)

    [record], blobs = run_lane(tmp_path, act, version)
    return record, blobs


def write_outputs(tmp_path, files: dict[str, bytes]) -> None:
    (tmp_path / "out").mkdir()
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("small_count", [0, 2, 101])
@pytest.mark.parametrize("stdout", [b"short", LARGE[1:]], ids=["short", "large"])
def test_a_result_comes_back_whole(tmp_path, version: int, small_count: int, stdout: bytes) -> None:
    files = {"out/large": LARGE} | {f"out/{number}": b"%d" % number for number in range(small_count)}
    write_outputs(tmp_path, files)
    record, blobs = return_outputs(tmp_path, stdout, version)
    with closing(OutputReader(blobs)) as outputs:
        assert {entry.name: content.read() for entry, content in outputs.iter_files(record)} == files
        assert b"".join(outputs.iter_stdout(record)) == stdout
    assert bool(record.row.parts) == (version == 1 or small_count > 100)
    assert (LARGE[:PART_BYTES] in blobs.values()) == (version == 2)
    assert (LARGE[PART_BYTES:] in blobs.values()) == (version == 2)
    assert decode_row_untrusted(json.loads(json.dumps(record.row.to_json()))) == record.row


@pytest.mark.parametrize("size", [2 * MIB, 4 * MIB])
def test_a_file_whose_size_changes_fails_its_item(tmp_path, size: int) -> None:
    write_outputs(tmp_path, {"out/changing": LARGE, "out/stable": LARGE})
    record, _ = return_outputs(tmp_path, after_scan=lambda: os.truncate(tmp_path / "out/changing", size))
    assert "out/changing was not returned, because it changed" in record.row.error
    assert [file.entry.name for file in record.row.large_files] == ["out/stable"]


def pass_pipe(lane: Connection) -> None:
    read_end, write_end = os.pipe()
    lane.send_file(FromExecutor.STORE, read_end, offset=0, size=1)
    os.close(read_end)
    os.close(write_end)


def pass_nothing(lane: Connection) -> None:
    lane.send(FromExecutor.STORE, offset=0, size=1)


def name_another_blob(lane: Connection) -> None:
    row = ROW._replace(stdout_size=1, stdout_parts=(Blobs().add(b"x"),), has_archived_files=True)
    lane.send(FromExecutor.ARCHIVED, rows=[row.to_json()])


@pytest.mark.parametrize("act", [pass_pipe, pass_nothing, name_another_blob])
def test_a_pilot_accepts_only_regular_files_that_it_has_stored(tmp_path, act) -> None:
    with pytest.RaisesGroup(pytest.RaisesExc(CannotStartItems, match="BadMessage")):
        run_lane(tmp_path, act)


def build_record(blobs: Blobs) -> Record:
    large = LargeFile(FileEntry("out/\xe9", stat.S_IFREG | 0o755, 10**18, 5), (blobs.add(b"lar"), blobs.add(b"ge")))
    small = (FileEntry("out/d", stat.S_IFDIR | 0o700, 1, 0), FileEntry("out/d/a", stat.S_IFREG | 0o644, 2, 1))
    return Record(ROW._replace(stdout_size=3, files=small, large_files=(large,), has_archived_files=True), b"outa")


def test_a_blob_of_another_size_is_not_taken_for_the_file() -> None:
    blobs = Blobs()
    record = build_record(blobs)
    blobs[compute_file_cid(b"ge")] = b"g"
    with pytest.raises(EOFError):
        [content.read() for _, content in OutputReader(blobs).iter_files(record)]


def test_a_row_whose_parts_do_not_add_up_is_rejected() -> None:
    value = json.loads(json.dumps(build_record(Blobs()).row.to_json()))
    value["large_files"][0]["size"] += 1
    with pytest.raises(BadMessage):
        decode_row_untrusted(value)


def test_the_layout_of_a_built_artifact_never_changes() -> None:
    blobs = Blobs()
    file = BytesIO()
    write_result(FrozenZip(file.write), OutputReader(blobs), [build_record(blobs)])
    with ZipFile(file) as archive:
        assert {name: archive.read(name) for name in archive.namelist()} == {
            "files/out/d/": b"",
            "files/out/d/a": b"a",
            "files/out/\xe9": b"large",
            "stdout/data": b"out",
            "stdout/failed": b"",
        }
    assert (
        hashlib.sha256(file.getvalue()).hexdigest()
        == "d367a5b9536d07114b79cf2a6a8a08660134baed1312ab3fe30a84e04ef8a390"
    )
