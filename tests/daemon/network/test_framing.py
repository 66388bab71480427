"""A stream on which data flows is not given up, however slowly it does; one that stands still is."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import inf
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from trio.testing import MockClock

from coterie.network.messaging.framing import FrameReader, StreamBroken, encode_frame, write

PATIENCE_S = 10.0
PIECE_BYTES = 64 * 1024


@dataclass
class SlowLine:
    """Takes or gives 64 KiB in `piece_s`. The other side opens its window again `window_s` after it was full."""

    piece_s: float
    window_s: float = 0.0
    pieces: Sequence[bytes] = ()
    taken: bytearray = field(default_factory=bytearray)
    muxed_stream: SimpleNamespace = field(
        default_factory=lambda: SimpleNamespace(send_window=4 * PIECE_BYTES, closed=False)
    )

    async def write(self, data: bytes) -> None:
        assert len(data) <= self.muxed_stream.send_window, "the library would wait for five seconds and no more"
        self.muxed_stream.send_window -= len(data)
        await trio.sleep(self.piece_s * len(data) / PIECE_BYTES)
        self.taken += data

    async def read(self, _: int) -> bytes:
        await trio.sleep(self.piece_s)
        piece, *self.pieces = self.pieces or [b""]
        return piece

    async def open_windows(self) -> None:
        while True:
            await trio.sleep(self.window_s)
            if not self.muxed_stream.send_window:
                await trio.sleep(self.window_s)
                self.muxed_stream.send_window = 4 * PIECE_BYTES


async def written(line: SlowLine, size: int) -> bool:
    """Did all of it go out?"""
    async with trio.open_nursery() as nursery:
        if line.window_s:
            nursery.start_soon(line.open_windows)
        try:
            await write(cast(Any, line), bytes(size), PATIENCE_S)
        except StreamBroken:
            return False
        finally:
            nursery.cancel_scope.cancel()
    return len(line.taken) == size


@pytest.mark.parametrize(
    ("line", "arrives"),
    [
        (SlowLine(8.0, window_s=1.0), True),
        (SlowLine(0.1, window_s=4.0), True),
        (SlowLine(inf), False),
        (SlowLine(0.1), False),
    ],
    ids=["slow", "slow to read", "dead", "not read"],
)
async def test_a_write_ends_when_nothing_moves(line: SlowLine, arrives: bool, autojump_clock: MockClock) -> None:
    began = trio.current_time()
    assert await written(line, 12 * PIECE_BYTES) == arrives
    assert arrives or trio.current_time() - began < 2 * PATIENCE_S


@pytest.mark.parametrize(("piece_s", "arrives"), [(8.0, True), (12.0, False)])
async def test_a_frame_may_take_its_time(piece_s: float, arrives: bool, autojump_clock: MockClock) -> None:
    frame = encode_frame(bytes(100))
    line = SlowLine(piece_s, pieces=[frame[at : at + 10] for at in range(0, len(frame), 10)])
    reader = FrameReader(cast(Any, line), 1000, PATIENCE_S)
    if arrives:
        assert await reader.read_frame() == bytes(100)
        assert await reader.read_frame() is None
    else:
        with pytest.raises(StreamBroken):
            await reader.read_frame()
