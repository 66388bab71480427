"""Sends a tree of blocks over a stream. The receiver descends from the root, and asks only for what it lacks."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final, TypeVar

import trio
from pydantic import ValidationError

from coterie.features.state.blocks import (
    BLOCK_BYTES_MAX,
    DEPTH_MAX,
    DIGEST_BYTES,
    Block,
    compute_digest,
    decode_block_untrusted,
    split_digests,
)
from coterie.features.state.database import StateDatabase
from coterie.features.state.snapshots import STATE_BYTES_MAX
from coterie.formats.humanize import truncate_to_line
from coterie.node.ports.network import MemberStreams, Unreachable
from coterie_protocols.errors import BadMessage
from coterie_protocols.names import PeerId

STALL_S_MAX: Final = 20.0
WORK_S_MAX: Final = 600.0
KEEPALIVE_S: Final = 2.0
BATCH_BLOCKS_MAX: Final = 256
TRANSFER_BYTES_MAX: Final = 2 * STATE_BYTES_MAX
FLUSH_BYTES: Final = 64 * 1024**2
"""The receiver writes this much at a time, so that its last write ends before the sender gives up."""
PROBLEM_CHARS_MAX: Final = 200
CHANNEL_FAILURES: Final = (trio.TooSlowError, trio.BrokenResourceError, BadMessage, ValidationError)
_LENGTH_BYTES: Final = 4
_WRITE_BYTES: Final = 64 * 1024

T = TypeVar("T")


class Channel:
    """Frames with a length prefix. The methods raise BadMessage, trio.TooSlowError or trio.BrokenResourceError."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._received = bytearray()
        self.received_bytes = 0
        """The size of the requested blocks."""

    async def send(self, *frames: bytes) -> None:
        data = b"".join(part for frame in frames for part in (len(frame).to_bytes(_LENGTH_BYTES), frame))
        for start in range(0, len(data), _WRITE_BYTES):
            with trio.fail_after(STALL_S_MAX):
                await self._stream.send_all(data[start : start + _WRITE_BYTES])

    async def receive(self, bytes_max: int) -> bytes:
        size = int.from_bytes(await self._read(_LENGTH_BYTES))
        if size > bytes_max:
            raise BadMessage("a frame is too long")
        return await self._read(size)

    async def keep_alive(self, work: Callable[[], Awaitable[T]]) -> T:
        """Send empty frames during long work, so that the other side can tell it from a stall.

        The work is finished even if the other side gives up, so that its next request finds it done. It must not fail.
        """
        finished = trio.Event()

        async def send_frames() -> None:
            with suppress(*CHANNEL_FAILURES):  # the answer fails in the same way
                while True:
                    with trio.move_on_after(KEEPALIVE_S):
                        await finished.wait()
                        return
                    await self.send(b"")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(send_frames)
            result = await work()
            finished.set()
        return result

    async def receive_after_work(self, bytes_max: int) -> bytes:
        """Return the first frame after those of `keep_alive`."""
        frame = b""
        with trio.fail_after(WORK_S_MAX):
            while not frame:
                frame = await self.receive(bytes_max)
        return frame

    async def request_blocks(self, digests: Sequence[bytes]) -> list[Block]:
        await self.send(b"".join(digests))
        blocks: list[Block] = []
        for digest in digests:
            encoded = await self.receive(BLOCK_BYTES_MAX)
            if compute_digest(encoded) != digest:
                raise BadMessage("a block does not match its digest")
            self.received_bytes += len(encoded)
            if self.received_bytes > TRANSFER_BYTES_MAX:
                raise BadMessage("the tree is too large")
            blocks.append(decode_block_untrusted(encoded))
        return blocks

    async def _read(self, size: int) -> bytes:
        while len(self._received) < size:
            with trio.fail_after(STALL_S_MAX):
                data = await self._stream.receive_some()
            if not data:
                raise trio.BrokenResourceError("it ended the transfer")
            self._received += data
        frame = bytes(self._received[:size])
        del self._received[:size]
        return frame


@asynccontextmanager
async def open_channel(streams: MemberStreams, member: PeerId, service: str, request: bytes) -> AsyncGenerator[Channel]:
    """Send a request. Any failure of the channel is raised as Unreachable."""
    try:
        with trio.fail_after(STALL_S_MAX) as timeout:
            async with streams.connect(member, service) as stream:
                timeout.deadline = float("inf")
                channel = Channel(stream)
                await channel.send(request)
                yield channel
    except CHANNEL_FAILURES as error:
        raise Unreachable(truncate_to_line(str(error), PROBLEM_CHARS_MAX) or "it does not answer") from None


async def send_tree(channel: Channel, database: StateDatabase) -> int:
    """Answer requests for blocks until the empty one, and return the number of bytes in both directions."""
    size = 0
    while request := await channel.receive(BATCH_BLOCKS_MAX * DIGEST_BYTES):
        frames = await trio.to_thread.run_sync(_read_blocks, database, split_digests(request))
        size += len(request) + sum(map(len, frames))
        if size > TRANSFER_BYTES_MAX:
            raise BadMessage("it asked for too many blocks")
        await channel.send(*frames)
    return size


def _read_blocks(database: StateDatabase, digests: Sequence[bytes]) -> list[bytes]:
    if database.select_missing(digests):
        raise BadMessage("it asked for an unknown block")
    return [database.get(digest).encode() for digest in digests]


class TreeReceiver:
    def __init__(self, channel: Channel, database: StateDatabase) -> None:
        self._channel = channel
        self._database = database
        self._flushed = 0

    async def receive(self, root: str) -> None:
        await self._complete([bytes.fromhex(root)], 0)
        await self._channel.send(b"")

    async def _complete(self, digests: Iterable[bytes], depth: int) -> None:
        missing = await trio.to_thread.run_sync(self._database.select_missing, digests)
        for start in range(0, len(missing), BATCH_BLOCKS_MAX):
            if depth > DEPTH_MAX:
                raise BadMessage("the tree is too large")
            blocks = await self._channel.request_blocks(missing[start : start + BATCH_BLOCKS_MAX])
            if links := [link for block in blocks for link in block.links]:
                await self._complete(links, depth + 1)
            await trio.to_thread.run_sync(self._store, blocks)

    def _store(self, blocks: Iterable[Block]) -> None:
        for block in blocks:
            self._database.put(block)
        if self._channel.received_bytes - self._flushed >= FLUSH_BYTES:
            self._database.flush()
            self._flushed = self._channel.received_bytes
