"""Length-prefixed messages on streams: a four-byte prefix for Coterie frames and a varint for libp2p protobufs.

A reader cannot distinguish a muxer reset from a clean close. EOF is therefore accepted only between frames, and
protocols that must detect truncation send an explicit end frame.
"""

from collections.abc import Sequence
from math import inf
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

import trio
from google.protobuf.message import DecodeError, Message
from libp2p.network.connection.swarm_connection import SwarmConn
from libp2p.network.stream.exceptions import StreamEOF
from libp2p.protocol_muxer.multiselect_communicator import MultiselectCommunicator

from coterie.node.network.messaging.multistream import LazyMultiselectClient
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.protobuf import prefix_with_length

if TYPE_CHECKING:
    from libp2p.abc import INetStream
    from libp2p.custom_types import TProtocol

LENGTH_BYTES: Final = 4
READ_BYTES: Final = 64 * 1024
CLOSED_POLL_S: Final = 0.1
"""How often a blocked writer checks whether this side has closed the stream. py-libp2p has no event for that."""
RESET_TIMEOUT_S: Final = 1.0

MESSAGE_BYTES_MAX: Final = 4096
"""The message size limit of the circuit relay and DCUtR specifications."""

LENGTH_BYTES_MAX: Final = 4

M = TypeVar("M", bound=Message)


class StreamBroken(Exception):
    """The stream closed, was reset or stalled. This is not a protocol violation."""


class StreamTimeout(StreamBroken):
    """No data arrived within the timeout."""


def encode_frame(data: bytes) -> bytes:
    """Prefix `data` with its length."""
    return len(data).to_bytes(LENGTH_BYTES, "big") + data


class FrameReader:
    """Reads frames from a stream, buffering at most one frame plus one read."""

    def __init__(
        self, stream: "INetStream", frame_bytes_max: int, timeout_s: float, read_bytes: int = READ_BYTES
    ) -> None:
        """`timeout_s` limits each read within a frame, not the whole frame, so slow connections still work."""
        self._stream = stream
        self._frame_bytes_max = frame_bytes_max
        self._timeout_s = timeout_s
        self._read_bytes = read_bytes
        self._buffer = bytearray()

    def take_frames(self, prefix: bytes) -> bytes:
        """Consume the next frames while they have been read ahead completely and start with `prefix`.

        Return their concatenation, without the prefixes.
        """
        bodies: list[slice] = []
        position = 0
        while self._buffer.startswith(prefix, position + LENGTH_BYTES):
            start = position + LENGTH_BYTES
            length = int.from_bytes(self._buffer[position:start], "big")
            if not len(prefix) <= length <= min(self._frame_bytes_max, len(self._buffer) - start):
                break
            position = start + length
            bodies.append(slice(start + len(prefix), position))
        with memoryview(self._buffer) as view:
            data = b"".join(view[body] for body in bodies)
        del self._buffer[:position]
        return data

    async def read_frame(self, wait_s: float = inf) -> bytes | None:
        """Return the next frame, which must start within `wait_s`, or None at EOF between frames.

        Raise BadMessage if the frame is too long, and StreamBroken if the stream fails.
        """
        if not self._buffer and not await self._fill_buffer(wait_s):
            return None
        length = await self._read_length()
        if length > self._frame_bytes_max:
            raise BadMessage(f"frame too long: {length} bytes")
        return await self._read_exactly(length)

    async def _read_length(self) -> int:
        return int.from_bytes(await self._read_exactly(LENGTH_BYTES), "big")

    async def _read_exactly(self, count: int) -> bytes:
        while len(self._buffer) < count:
            if not await self._fill_buffer(self._timeout_s):
                raise StreamBroken("the stream ended in the middle of a frame")
        result = bytes(self._buffer[:count])
        del self._buffer[:count]
        return result

    async def _fill_buffer(self, wait_s: float) -> bool:
        try:
            with trio.fail_after(wait_s):
                data = await self._stream.read(self._read_bytes)
        except trio.TooSlowError:
            raise StreamTimeout(f"no data received for {wait_s:g} s") from None
        except StreamEOF:
            return False
        except Exception as error:  # py-libp2p raises many unrelated types.
            raise StreamBroken(str(error)) from error
        self._buffer += data
        return bool(data)


async def write(stream: "INetStream", data: bytes, timeout_s: float) -> None:
    """Write all of `data`. Raise StreamBroken on failure, or after `timeout_s` without progress."""
    muxed: Any = cast(Any, stream).muxed_stream
    unsent = memoryview(data)
    try:
        while unsent:
            with trio.fail_after(timeout_s):
                await _wait_for_window(muxed)
                sent_bytes = await muxed.conn.coterie_transport.write_some(muxed, unsent)
            unsent = unsent[sent_bytes:]
    except trio.TooSlowError:
        raise StreamBroken("write timed out: the peer is not reading") from None
    except Exception as error:  # py-libp2p raises many unrelated types.
        raise StreamBroken(str(error)) from error


def is_closed(stream: "INetStream") -> bool:
    """Return whether the peer closed the stream or its connection. Further writes would be lost silently."""
    muxed: Any = cast(Any, stream).muxed_stream
    return bool(muxed.closed or muxed.recv_closed)


def get_send_window(stream: "INetStream") -> int:
    """Return how many more bytes the peer currently allows on the stream."""
    return int(cast(Any, stream).muxed_stream.send_window)


async def _wait_for_window(muxed: Any) -> None:
    """Wait until the send window of a yamux stream is open, or the stream is closed.

    py-libp2p's own wait polls, which limits the throughput, and times out after five seconds, which is too short for a
    slow connection to drain.
    """
    while muxed.send_window <= 0 and not muxed.closed:
        with trio.move_on_after(CLOSED_POLL_S):
            await muxed.conn.coterie_transport.wait_for_frame()


async def open_stream(
    connection: SwarmConn, protocol: str, timeout_s: float, *, older: Sequence[str] = (), early_data: bytes = b""
) -> "INetStream":
    """Open a stream on `connection`, and negotiate `protocol` or an `older` version. Raise StreamBroken on failure.

    `early_data` is sent without waiting for the negotiation, so the peer must be known to support `protocol`.

    The host's `new_stream` is avoided because it falls back to py-libp2p's dialer when there is no connection.
    """
    stream: INetStream | None = None
    try:
        with trio.fail_after(timeout_s):
            stream = await connection.new_stream()
            names = cast("list[TProtocol]", [protocol, *older])
            name = await LazyMultiselectClient(early_data).select_one_of(names, MultiselectCommunicator(stream))
            stream.set_protocol(name)
    except trio.TooSlowError:
        await reset_stream(stream)
        raise StreamBroken(f"timed out negotiating {protocol}") from None
    except BaseException as error:  # Includes cancellation: the caller does not own the stream yet.
        await reset_stream(stream)
        if isinstance(error, Exception):
            raise StreamBroken(str(error)) from error
        raise
    return stream


async def reset_stream(stream: "INetStream | None") -> None:
    """Reset the stream within `RESET_TIMEOUT_S`, even if the task is cancelled."""
    if stream is not None:
        with trio.CancelScope(deadline=trio.current_time() + RESET_TIMEOUT_S, shield=True):
            await stream.reset()


async def close_stream(stream: "INetStream") -> None:
    """Close our side of the stream cleanly, or reset it if it is already broken."""
    try:
        with trio.fail_after(RESET_TIMEOUT_S):
            await stream.close()
    except Exception:  # noqa: BLE001 - any important data has already been acknowledged
        await reset_stream(stream)


class MessageReader(FrameReader):
    """A `FrameReader` for messages with a varint length prefix."""

    async def _read_length(self) -> int:
        length = 0
        for index in range(LENGTH_BYTES_MAX):
            (byte,) = await self._read_exactly(1)
            length |= (byte & 0x7F) << 7 * index
            if byte < 0x80:
                return length
        raise BadMessage("the length prefix is too long")


def encode_message(message: Message) -> bytes:
    """Serialize `message` with a varint length prefix."""
    return prefix_with_length(message.SerializeToString())


async def write_message(stream: "INetStream", message: Message, timeout_s: float) -> None:
    """Write a length-prefixed message. Raise StreamBroken on failure."""
    await write(stream, encode_message(message), timeout_s)


async def read_message(stream: "INetStream", kind: type[M], timeout_s: float) -> M:
    """Read exactly one message, without reading ahead. Raise StreamBroken, or BadMessage if it is malformed."""
    try:
        with trio.fail_after(timeout_s):
            return _decode(kind, await read_delimited(stream, MESSAGE_BYTES_MAX))
    except trio.TooSlowError:
        raise StreamBroken("timed out waiting for a response") from None


async def read_delimited(stream: "INetStream", bytes_max: int) -> bytes:
    """Read one length-prefixed payload, without reading ahead. The caller must apply a timeout.

    Raise BadMessage if it exceeds `bytes_max`, and StreamBroken if the stream fails.
    """
    return await _read_exactly(stream, await _read_varint_length(stream, bytes_max))


async def _read_varint_length(stream: "INetStream", bytes_max: int) -> int:
    length = shift = 0
    while shift < 14:
        byte = (await _read_exactly(stream, 1))[0]
        length |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            break
    else:
        raise BadMessage("message too long")
    if length > bytes_max:
        raise BadMessage(f"message too long: {length} bytes")
    return length


async def _read_exactly(stream: "INetStream", count: int) -> bytes:
    result = bytearray()
    while len(result) < count:
        try:
            data = await stream.read(count - len(result))
        except Exception as error:  # py-libp2p raises many unrelated types.
            raise StreamBroken(str(error) or "the stream ended") from error
        if not data:
            raise StreamBroken("the stream ended")
        result += data
    return bytes(result)


def _decode(kind: type[M], data: bytes) -> M:
    message = kind()
    try:
        message.ParseFromString(data)
    except DecodeError as error:
        raise BadMessage(f"invalid {kind.__name__}: {error}") from error
    return message
