"""Tests responses to blob and log requests from other members."""

import errno
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing

from coterie.actions.runner.output.logs import FileLogs
from coterie.node.ports.network import Serve
from coterie.node.store.blobs import BlobStore, FileBlobs
from coterie.node.transfer.fetch_server import CHUNK_BYTES, UploadProgress, create_fetch_handler, read_blob
from coterie_protocols.clock.event import SEQ_MAX
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import encode
from coterie_protocols.errors import BadMessage
from coterie_protocols.sync.requests import BlobRequest, LogRequest, encode_request
from protocols.builders import key
from support.peer_harness import MISSING_CID

PEER = key(2).peer_id
RUN = RunId("r" * 26)


@pytest.fixture
def blobs(tmp_path: Path) -> FileBlobs:
    return FileBlobs(tmp_path / "blobs", 10_000_000)


@pytest.fixture
def logs(tmp_path: Path) -> FileLogs:
    return FileLogs(tmp_path / "logs", 10_000, lambda: 0)


@pytest.fixture
def serve(blobs: FileBlobs, logs: FileLogs) -> Serve:
    return create_fetch_handler(blobs, logs)


async def fetch(serve: Serve, request: bytes) -> bytes:
    async with serve(PEER, request) as chunks:
        return b"".join([chunk async for chunk in chunks])


async def test_serves_a_complete_blob(serve: Serve, blobs: FileBlobs) -> None:
    data = bytes(range(256)) * 2048
    assert len(data) > CHUNK_BYTES
    assert await fetch(serve, encode_request(BlobRequest(blobs.put(data)))) == data


async def test_probe_is_not_upload_progress(blobs: FileBlobs, logs: FileLogs) -> None:
    cid, uploads = blobs.put(bytes(1000)), UploadProgress()
    serve = create_fetch_handler(blobs, logs, uploads=uploads)
    for request, position in (((0, 100), 100), ((990, 10), 100), ((100, None), 1000)):
        await fetch(serve, encode_request(BlobRequest(cid, *request)))
        assert uploads.get(cid, 0) == position


async def test_rejects_a_missing_blob(serve: Serve) -> None:
    with pytest.raises(BadMessage, match="blob not found"):
        await fetch(serve, encode_request(BlobRequest(MISSING_CID)))


async def test_serves_a_log_from_an_offset(serve: Serve, logs: FileLogs) -> None:
    async with logs.open(RUN, "build", 1) as log:
        log.handle_line("hello")
    whole = await fetch(serve, encode_request(LogRequest(RUN, "build", 1, 0, False)))
    assert whole.endswith(b" hello\n")
    assert await fetch(serve, encode_request(LogRequest(RUN, "build", 1, len(whole) - 3, True))) == b"lo\n"


async def test_an_offset_beyond_the_largest_file_reads_nothing(blobs: FileBlobs, logs: FileLogs) -> None:
    async with logs.open(RUN, "build", 1) as log:
        log.handle_line("hello")
    request, cid = encode_request(LogRequest(RUN, "build", 1, SEQ_MAX, False)), blobs.put(b"hello")
    assert await fetch(create_fetch_handler(blobs, logs), request) == b""
    assert await fetch(create_fetch_handler(blobs, logs, lambda _: cid), request) == b""


@pytest.mark.parametrize("error", [KeyError("evicted"), OSError(errno.EMFILE, "Too many open files")])
async def test_an_unreadable_file_fails_only_its_request(
    blobs: FileBlobs, logs: FileLogs, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    cid = blobs.put(b"hello")
    monkeypatch.setattr(FileBlobs, "verify", AsyncMock(return_value=True))
    monkeypatch.setattr(FileBlobs, "open_blob", Mock(side_effect=error))
    for request in (BlobRequest(cid), LogRequest(RUN, "build", 1, 0, False)):
        with pytest.raises(BadMessage):
            await fetch(create_fetch_handler(blobs, logs, lambda _: cid), encode_request(request))


async def test_a_growing_log_is_followed_to_its_end(serve: Serve, logs: FileLogs) -> None:
    responses: list[bytes] = []

    async def follow() -> None:
        responses.append(await fetch(serve, encode_request(LogRequest(RUN, "build", 1, 0, True))))

    async with trio.open_nursery() as nursery:
        async with logs.open(RUN, "build", 1) as log:
            log.handle_line("one")
            nursery.start_soon(follow)
            await trio.testing.wait_all_tasks_blocked()
            log.handle_line("two")
    assert [line.split(b" ", 1)[1] for line in responses[0].splitlines()] == [b"one", b"two"]


async def test_missing_log_raises_on_the_first_read(serve: Serve) -> None:
    for run in (RUN, RunId("../../../etc")):
        async with serve(PEER, encode_request(LogRequest(run, "build", 1, 0, False))) as chunks:
            with pytest.raises(BadMessage, match="log not found"):
                await anext(aiter(chunks))


async def test_early_exit_closes_the_generator(serve: Serve, blobs: FileBlobs, logs: FileLogs) -> None:
    """Warnings are errors in tests, and a generator left to the garbage collector would emit one."""
    cid = blobs.put(bytes(3 * CHUNK_BYTES))
    async with logs.open(RUN, "build", 1) as log:
        log.handle_line("one")
        for request in (BlobRequest(cid), LogRequest(RUN, "build", 1, 0, True)):
            async with serve(PEER, encode_request(request)) as chunks:
                await anext(aiter(chunks))


@pytest.mark.parametrize("data", [b"", b"\xff", encode({}), encode({"kind": "blob"}), encode(["blob"])])
async def test_rejects_malformed_requests(serve: Serve, data: bytes) -> None:
    with pytest.raises(BadMessage):
        await fetch(serve, data)


async def test_serves_a_compressed_blob_decompressed(tmp_path: Path, logs: FileLogs) -> None:
    text = b"a line of a log\n" * 50_000
    blobs = BlobStore(tmp_path / "kept", 10_000_000)
    cid = blobs.put(text)
    assert blobs.compress(blobs.list_blobs()[0])
    serve = create_fetch_handler(blobs, logs)
    assert await fetch(serve, encode_request(BlobRequest(cid))) == text
    assert await fetch(serve, encode_request(BlobRequest(cid, 700_001))) == text[700_001:]
    blobs.close()


async def test_a_blob_is_read_from_an_offset_or_from_its_end(blobs: FileBlobs) -> None:
    cid = blobs.put(b"0123456789")
    for offset, rest in ((7, [b"789"]), (70, []), (-3, [b"789"]), (-99, [b"0123456789"])):
        assert [chunk async for chunk in read_blob(blobs, cid, offset)] == rest
