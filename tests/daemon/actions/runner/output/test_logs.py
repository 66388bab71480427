"""Tests job logs: size limits, live following and storage on disk."""

from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path

import pytest
import trio

from coterie.actions.runner.output.logs import FileLogs
from coterie.formats.log_file import LINE_CHARS_MAX
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import NotFound

RUN = RunId("bafyrun")
STAMP = b"2026-11-21T14:31:00.123Z "
WALL_MS = 1_795_271_460_123


@pytest.fixture
def logs(tmp_path: Path) -> FileLogs:
    return FileLogs(tmp_path / "logs", 10_000, lambda: WALL_MS)


async def read_all(chunks: AsyncIterator[bytes]) -> bytes:
    return b"".join([chunk async for chunk in chunks])


async def test_lines_are_prefixed_with_a_timestamp(logs: FileLogs) -> None:
    async with logs.open(RUN, "build (3.12, linux)", 1) as log:
        log.handle_line("hello")
        log.handle_line("")
        log.handle_line("two\nlines")
    path = logs.find_finished(RUN, "build (3.12, linux)", 1)
    assert path is not None
    assert path.read_bytes() == b"".join(STAMP + text + b"\n" for text in (b"hello", b"", b"two", b"lines"))
    assert path.parent.name == RUN


async def test_open_log_is_readable_but_not_finished(logs: FileLogs) -> None:
    async with logs.open(RUN, "build", 1) as log:
        log.handle_line("hello")
        assert logs.find_finished(RUN, "build", 1) is None
        assert await read_all(logs.read(RUN, "build", 1, 0, follow=False)) == STAMP + b"hello\n"
        assert await read_all(logs.read(RUN, "build", 1, len(STAMP), follow=False)) == b"hello\n"


@pytest.mark.slow
async def test_missing_log_raises_not_found(logs: FileLogs) -> None:
    assert logs.find_finished(RUN, "build", 1) is None
    with pytest.raises(NotFound):
        await read_all(logs.read(RUN, "build", 1, 0, follow=True))
    with pytest.raises(NotFound):
        await read_all(logs.read(RunId("../etc"), "build", 1, 0, follow=True))


async def test_follower_receives_each_line_and_the_end(logs: FileLogs) -> None:
    send, receive = trio.open_memory_channel[bytes](0)

    async def follow() -> None:
        async with send, aclosing(logs.read(RUN, "build", 1, 0, follow=True)) as chunks:
            async for chunk in chunks:
                await send.send(chunk)

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            async with logs.open(RUN, "build", 1) as log:
                nursery.start_soon(follow)
                for text in ("one", "two", "three"):
                    log.handle_line(text)
                    assert await receive.receive() == STAMP + text.encode() + b"\n"
            with pytest.raises(trio.EndOfChannel):
                await receive.receive()


async def test_following_a_finished_log_returns_immediately(logs: FileLogs) -> None:
    async with logs.open(RUN, "build", 1) as log:
        log.handle_line("hello")
    with trio.fail_after(60):
        assert await read_all(logs.read(RUN, "build", 1, 0, follow=True)) == STAMP + b"hello\n"


async def test_oversized_log_is_truncated_with_a_notice(tmp_path: Path) -> None:
    logs = FileLogs(tmp_path / "logs", 1000, lambda: WALL_MS)
    line_bytes = len(STAMP) + 11
    async with logs.open(RUN, "build", 1) as log:
        for _ in range(100):
            log.handle_line("x" * 10)
    data = (logs.find_finished(RUN, "build", 1) or tmp_path).read_bytes()
    assert len(data) <= 1000
    written = data.count(b"xxxxxxxxxx\n")
    missing = 100 - written
    assert data.splitlines()[-1] == STAMP + (
        f"log truncated: {missing} more lines ({missing * line_bytes} bytes) were dropped".encode()
    )


async def test_long_line_is_split(tmp_path: Path) -> None:
    logs = FileLogs(tmp_path / "logs", 10**6, lambda: WALL_MS)
    async with logs.open(RUN, "build", 1) as log:
        log.handle_line("x" * (LINE_CHARS_MAX + 1))
    data = (logs.find_finished(RUN, "build", 1) or tmp_path).read_bytes()
    assert [len(line) - len(STAMP) for line in data.splitlines()] == [LINE_CHARS_MAX, 1]


async def test_lone_surrogate_is_replaced(logs: FileLogs, tmp_path: Path) -> None:
    async with logs.open(RUN, "build", 1) as log:
        log.handle_line("a\ud800b")
    assert (logs.find_finished(RUN, "build", 1) or tmp_path).read_bytes() == STAMP + b"a?b\n"


async def test_each_attempt_has_its_own_log(logs: FileLogs) -> None:
    for attempt in (1, 2):
        async with logs.open(RUN, "build", attempt) as log:
            log.handle_line(f"attempt {attempt}")
    assert await read_all(logs.read(RUN, "build", 1, 0, follow=False)) == STAMP + b"attempt 1\n"
    assert await read_all(logs.read(RUN, "build", 2, 0, follow=False)) == STAMP + b"attempt 2\n"


@pytest.mark.system
async def test_log_is_truncated_when_the_disk_is_full(tiny_disk: Path) -> None:
    logs = FileLogs(tiny_disk / "logs", 10**6, lambda: WALL_MS)
    async with logs.open(RUN, "build", 1) as log:
        for _ in range(3):
            log.handle_line("\n".join(["x" * 1000] * 60))
    data = (logs.find_finished(RUN, "build", 1) or tiny_disk).read_bytes()
    assert b"lines" in data.splitlines()[-1]
    assert b"were dropped" in data.splitlines()[-1]


async def test_reopening_a_log_does_not_modify_hard_links(tmp_path: Path) -> None:
    """A finished log becomes a blob by hard link, without a copy."""
    logs = FileLogs(tmp_path, 1000, lambda: 0)
    async with logs.open(RUN, "build", 1) as log:
        log.handle_line("first")
    path = logs.find_finished(RUN, "build", 1)
    assert path is not None
    blob = tmp_path / "blob"
    blob.hardlink_to(path)
    before = blob.read_bytes()
    async with logs.open(RUN, "build", 1) as log:
        log.handle_line("second")
    assert blob.read_bytes() == before
