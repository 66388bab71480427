"""Fuzz tests for the reader of Noise records. py-libp2p's own reader and writer, as in older releases, are the peer."""

from contextlib import suppress
from typing import Any, cast

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.security.noise.io import MAX_PLAINTEXT_LENGTH, NoiseTransportReadWriter
from noise.connection import NoiseConnection

from coterie.node.network.transport.records import NoiseRecords

OVERHEAD_BYTES = 18
MESSAGES = st.lists(st.binary(min_size=1, max_size=40), min_size=1, max_size=8)
READ_AHEAD = st.sampled_from((0, 7, 1000))


class Wire:
    """Returns what was written, in reads of at most `read_bytes_max`, and then EOF."""

    def __init__(self, read_bytes_max: int = 1 << 20) -> None:
        self.data = bytearray()
        self.writes = 0
        self._read_bytes_max = read_bytes_max

    async def write(self, data: bytes) -> None:
        self.data += data
        self.writes += 1

    async def read(self, n: int) -> bytes:
        data = bytes(self.data[: min(n, self._read_bytes_max)])
        del self.data[: len(data)]
        return data


def open_sessions(wire: Wire) -> tuple[NoiseTransportReadWriter, NoiseTransportReadWriter]:
    sender, receiver = (NoiseConnection.from_name(b"Noise_NN_25519_ChaChaPoly_SHA256") for _ in range(2))
    sender.set_as_initiator()
    receiver.set_as_responder()
    sender.start_handshake()
    receiver.start_handshake()
    receiver.read_message(sender.write_message())
    sender.read_message(receiver.write_message())
    return NoiseTransportReadWriter(cast(Any, wire), sender), NoiseTransportReadWriter(cast(Any, wire), receiver)


async def send(wire: Wire, messages: list[bytes]) -> NoiseRecords:
    sender, receiver = open_sessions(wire)
    for message in messages:
        await sender.write_msg(message)
    return NoiseRecords(receiver)


async def read_until_failure(records: NoiseRecords, read_ahead_bytes: int) -> list[bytes]:
    """Return the messages before the first failure, and check that the reader does not continue after it."""
    messages = []
    with suppress(ConnectionClosedError):
        while True:
            messages.append(await records.read(read_ahead_bytes))
    with pytest.raises(ConnectionClosedError):
        await records.read(read_ahead_bytes)
    return messages


def count_records_before(messages: list[bytes], position: int) -> int:
    ends = [sum(len(message) + OVERHEAD_BYTES for message in messages[: index + 1]) for index in range(len(messages))]
    return sum(end <= position for end in ends)


@given(messages=MESSAGES, read_bytes_max=st.integers(1, 200), read_ahead_bytes=READ_AHEAD)
def test_messages_survive_any_chunking(messages: list[bytes], read_bytes_max: int, read_ahead_bytes: int) -> None:
    async def transfer() -> list[bytes]:
        return await read_until_failure(await send(Wire(read_bytes_max), messages), read_ahead_bytes)

    assert trio.run(transfer) == messages


@given(messages=MESSAGES, position=st.integers(0, 500), mask=st.integers(0, 255), read_ahead_bytes=READ_AHEAD)
def test_nothing_is_read_after_a_flipped_byte_or_a_cut(
    messages: list[bytes], position: int, mask: int, read_ahead_bytes: int
) -> None:
    """A `mask` of 0 stands for a cut."""
    position %= sum(len(message) + OVERHEAD_BYTES for message in messages)

    async def transfer() -> list[bytes]:
        wire = Wire()
        records = await send(wire, messages)
        if mask:
            wire.data[position] ^= mask
        else:
            del wire.data[position:]
        return await read_until_failure(records, read_ahead_bytes)

    assert trio.run(transfer) == messages[: count_records_before(messages, position)]


@given(garbage=st.binary(max_size=60), read_ahead_bytes=READ_AHEAD)
def test_nothing_is_read_after_an_inserted_record(garbage: bytes, read_ahead_bytes: int) -> None:
    async def transfer() -> list[bytes]:
        wire = Wire()
        records = await send(wire, [b"authentic"])
        wire.data[:0] = len(garbage).to_bytes(2, "big") + garbage
        return await read_until_failure(records, read_ahead_bytes)

    assert trio.run(transfer) == []


async def test_empty_record_ends_the_connection() -> None:
    assert await read_until_failure(await send(Wire(), [b"one", b"", b"two"]), 1000) == [b"one"]


async def test_reader_takes_only_its_record_unless_it_may_read_ahead() -> None:
    wire = Wire()
    records = await send(wire, [b"1", b"2", b"3"])
    assert await records.read(0) == b"1"
    assert len(wire.data) == 2 * (1 + OVERHEAD_BYTES)
    assert await records.read(1000) == b"2"
    assert not wire.data


async def test_library_reads_the_records_of_one_write() -> None:
    wire, messages = Wire(), [bytes(MAX_PLAINTEXT_LENGTH), b"short", bytes(MAX_PLAINTEXT_LENGTH)]
    sender, receiver = open_sessions(wire)
    await NoiseRecords(sender).write(messages)
    assert wire.writes == 1
    assert [await receiver.read_msg() for _ in messages] == messages
