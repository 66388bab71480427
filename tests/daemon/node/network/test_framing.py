"""Tests that stream timeouts apply to stalled transfers but not to slow ones."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import inf
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

from coterie.node.network.messaging.framing import FrameReader, StreamBroken, encode_frame, write

TIMEOUT_S = 10.0
CHUNK_BYTES = 64 * 1024


@dataclass
class SlowStream:
    """A stream that transfers 64 KiB per `chunk_s`. Its send window reopens `window_s` after it fills."""

    chunk_s: float
    window_s: float = 0.0
    chunks: Sequence[bytes] = ()
    sent: bytearray = field(default_factory=bytearray)
    muxed_stream: SimpleNamespace = field(
        default_factory=lambda: SimpleNamespace(send_window=4 * CHUNK_BYTES, closed=False)
    )
    frame_waiters: trio.lowlevel.ParkingLot = field(default_factory=trio.lowlevel.ParkingLot)

    def __post_init__(self) -> None:
        transport = SimpleNamespace(wait_for_frame=self.frame_waiters.park, write_some=self.write_some)
        self.muxed_stream.conn = SimpleNamespace(coterie_transport=transport)

    async def write_some(self, muxed: SimpleNamespace, unsent: memoryview) -> int:
        assert muxed.send_window > 0, "the writer would spin"
        data = unsent[: min(CHUNK_BYTES, muxed.send_window)]
        self.muxed_stream.send_window -= len(data)
        await trio.sleep(self.chunk_s * len(data) / CHUNK_BYTES)
        self.sent += data
        return len(data)

    async def read(self, _: int) -> bytes:
        await trio.sleep(self.chunk_s)
        chunk, *self.chunks = self.chunks or [b""]
        return chunk

    async def open_windows(self) -> None:
        while True:
            await trio.sleep(self.window_s)
            if not self.muxed_stream.send_window:
                await trio.sleep(self.window_s)
                self.muxed_stream.send_window = 4 * CHUNK_BYTES
                self.frame_waiters.unpark_all()


async def try_write(line: SlowStream, size: int) -> bool:
    """Write `size` bytes and return whether all of them were sent."""
    async with trio.open_nursery() as nursery:
        if line.window_s:
            nursery.start_soon(line.open_windows)
        try:
            await write(cast(Any, line), bytes(size), TIMEOUT_S)
        except StreamBroken:
            return False
        finally:
            nursery.cancel_scope.cancel()
    return len(line.sent) == size


@pytest.mark.parametrize(
    ("line", "arrives"),
    [
        (SlowStream(8.0, window_s=1.0), True),
        (SlowStream(0.1, window_s=4.0), True),
        (SlowStream(inf), False),
        (SlowStream(0.1), False),
    ],
    ids=["slow", "slow to read", "dead", "not read"],
)
async def test_write_times_out_only_when_stalled(line: SlowStream, arrives: bool, autojump_clock: MockClock) -> None:
    started_at = trio.current_time()
    assert await try_write(line, 12 * CHUNK_BYTES) == arrives
    assert arrives or trio.current_time() - started_at < 2 * TIMEOUT_S


@pytest.mark.parametrize(("piece_s", "arrives"), [(8.0, True), (12.0, False)])
async def test_frame_read_times_out_only_when_stalled(piece_s: float, arrives: bool, autojump_clock: MockClock) -> None:
    frame = encode_frame(bytes(100))
    line = SlowStream(piece_s, chunks=[frame[offset : offset + 10] for offset in range(0, len(frame), 10)])
    reader = FrameReader(cast(Any, line), 1000, TIMEOUT_S)
    if arrives:
        assert await reader.read_frame() == bytes(100)
        assert await reader.read_frame() is None
    else:
        with pytest.raises(StreamBroken):
            await reader.read_frame()


async def test_write_continues_as_soon_as_the_window_opens(autojump_clock: MockClock) -> None:
    assert await try_write(SlowStream(0.0, window_s=0.001), 40 * CHUNK_BYTES)
    assert trio.current_time() < 0.02
