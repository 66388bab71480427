"""Fuzz tests for every protocol of the adapter. Set `COTERIE_FUZZ_ROUNDS` for a longer run."""

import os
import random
import struct
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Any, cast

import pytest
import trio
from google.protobuf.message import Message
from hypothesis import given
from hypothesis import strategies as st
from libp2p.host.autonat.pb import autonat_pb2
from libp2p.io.exceptions import IOException
from libp2p.peer.id import ID
from libp2p.pubsub.pb import rpc_pb2
from libp2p.relay.circuit_v2.pb import circuit_pb2, dcutr_pb2
from libp2p.utils import encode_varint_prefixed
from structlog.testing import capture_logs

from contracts.hostile_peer import HostilePeer, open_hostile_peer, write_raw_frames
from contracts.libp2p_node import SETTINGS, Libp2pNode, connect, open_libp2p_node
from coterie.node.network.addresses import Multiaddr
from coterie.node.network.bitswap.messages import PROTOCOL as BITSWAP_PROTOCOL
from coterie.node.network.bitswap.messages import Want, encode_responses, encode_wants
from coterie.node.network.host.gating import REQUIRED_TRUST
from coterie.node.network.messaging.frames import FRAMES_PROTOCOL
from coterie.node.network.messaging.framing import FrameReader, StreamBroken, encode_frame
from coterie.node.network.messaging.gossip import derive_topic
from coterie.node.network.transport.connection import get_transport
from coterie_protocols.errors import BadMessage

if TYPE_CHECKING:
    from libp2p.abc import INetStream

ROUNDS = int(os.environ.get("COTERIE_FUZZ_ROUNDS", "60"))
PROTOCOLS = ("", *REQUIRED_TRUST)
MESSAGES: Mapping[str, type[Message]] = {
    "/libp2p/autonat/1.0.0": autonat_pb2.Message,
    "/libp2p/circuit/relay/0.2.0/hop": circuit_pb2.HopMessage,
    "/libp2p/circuit/relay/0.2.0/stop": circuit_pb2.StopMessage,
    "/libp2p/dcutr": dcutr_pb2.HolePunch,
}
LINES = (b"/multistream/1.0.0\n", b"ls\n", b"na\n", b"/coterie/frames/1\n", b"\xff\xfe\n", b"\n", b"no newline")


class FakeStream:
    """A stream that returns the given chunks and then EOF."""

    def __init__(self, chunks: list[bytes]) -> None:
        self._chunks = [chunk for chunk in chunks if chunk]

    async def read(self, n: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        return self._chunks.pop(0) if self._chunks else b""


def split_at(data: bytes, cuts: list[int]) -> list[bytes]:
    """Split `data` at the given offsets, taken modulo its length plus one."""
    edges = [0, *sorted(cut % (len(data) + 1) for cut in cuts), len(data)]
    return [data[start:end] for start, end in pairwise(edges)]


async def read_all_frames(chunks: list[bytes], frame_bytes_max: int) -> tuple[list[bytes], type[Exception] | None]:
    """Return the frames read from `chunks` and the type of the exception that ended reading, if any."""
    reader, frames = FrameReader(cast("INetStream", FakeStream(chunks)), frame_bytes_max, timeout_s=5.0), list[bytes]()
    try:
        while (frame := await reader.read_frame()) is not None:
            frames.append(frame)
    except (StreamBroken, BadMessage) as error:
        return frames, type(error)
    return frames, None


@pytest.mark.slow
@given(frames=st.lists(st.binary(max_size=40)), cuts=st.lists(st.integers(0, 2000)))
def test_frames_survive_any_chunking(frames: list[bytes], cuts: list[int]) -> None:
    chunks = split_at(b"".join(map(encode_frame, frames)), cuts)
    assert trio.run(read_all_frames, chunks, 40) == (frames, None)


@given(frames=st.lists(st.binary(max_size=40), min_size=1), lost=st.integers(1, 43))
def test_truncated_frame_is_never_returned(frames: list[bytes], lost: int) -> None:
    whole = b"".join(map(encode_frame, frames))
    lost = min(lost, len(frames[-1]) + 3)
    assert trio.run(read_all_frames, [whole[: len(whole) - lost]], 40) == (frames[:-1], StreamBroken)


@given(data=st.binary(max_size=200))
def test_reader_raises_only_expected_errors(data: bytes) -> None:
    frames, _ = trio.run(read_all_frames, [data], 64)
    assert all(len(frame) <= 64 for frame in frames)


@given(
    frames=st.lists(st.lists(st.sampled_from(b"\0\1"), max_size=6).map(bytes)),
    garbage=st.binary(max_size=12),
    cuts=st.lists(st.integers(0, 200)),
)
def test_taking_frames_together_equals_reading_each(frames: list[bytes], garbage: bytes, cuts: list[int]) -> None:
    async def read(*, together: bool) -> list[object]:
        """Return the bytes after each prefix, the other frames, and the type of the final error."""
        chunks = split_at(b"".join(map(encode_frame, frames)) + garbage, cuts)
        reader, found = FrameReader(cast("INetStream", FakeStream(chunks)), 5, timeout_s=5.0), list[object]()
        try:
            while (frame := await reader.read_frame()) is not None:
                found += frame[1:] if frame.startswith(b"\0") else [frame]
                if together:
                    found += reader.take_frames(b"\0")
        except (StreamBroken, BadMessage) as error:
            found.append(type(error))
        return found

    assert trio.run(partial(read, together=True)) == trio.run(partial(read, together=False))


def generate_bytes(rng: random.Random, length_max: int = 300) -> bytes:
    """Return random bytes, or one byte repeated."""
    length = rng.choice((0, 1, 2, 4, rng.randrange(length_max)))
    return rng.randbytes(length) if rng.random() < 0.7 else bytes([rng.randrange(256)]) * length


def generate_pubsub_message(rng: random.Random, authors: list[bytes]) -> bytes:
    """Return a pubsub message in which each field may be missing, valid or invalid."""
    rpc = rpc_pb2.RPC()
    for _ in range(rng.randrange(3)):
        publication = rpc.publish.add()
        for name in ("from_id", "seqno", "data", "signature", "key"):
            if rng.random() < 0.7:
                setattr(publication, name, rng.choice((*authors, generate_bytes(rng))))
        publication.topicIDs.extend(rng.choices([derive_topic(SETTINGS.coterie), "another", ""], k=rng.randrange(3)))
    for _ in range(rng.randrange(3)):
        rpc.subscriptions.add(subscribe=rng.random() < 0.5, topicid=rng.choice([derive_topic(SETTINGS.coterie), "x"]))
    if rng.random() < 0.5:
        control: Any = rpc.control
        control.ihave.add(topicID="x", messageIDs=[generate_bytes(rng)])
        control.iwant.add(messageIDs=[generate_bytes(rng), generate_bytes(rng)])
        control.graft.add(topicID=derive_topic(SETTINGS.coterie))
        control.prune.add(topicID=derive_topic(SETTINGS.coterie), backoff=rng.randrange(2**40))
    if rng.random() < 0.2:
        rpc.senderRecord = generate_bytes(rng)
    data = bytearray(rpc.SerializeToString())
    if data and rng.random() < 0.3:
        data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
    return bytes(encode_varint_prefixed(bytes(data)))


def fill_random_fields(rng: random.Random, message: Message, values: list[bytes], depth: int = 3) -> None:
    """Set a random subset of the fields to values of the right type."""
    for field in message.DESCRIPTOR.fields:
        if rng.random() < 0.3:
            continue
        for _ in range(rng.randrange(4) if field.is_repeated else 1):
            if field.message_type is not None:
                inner = getattr(message, field.name)
                inner = inner.add() if field.is_repeated else inner
                inner.SetInParent()
                if depth:
                    fill_random_fields(rng, inner, values, depth - 1)
                continue
            value: object = rng.choice((0, 1, 2, 2**31 - 1))
            if field.enum_type is not None:
                value = rng.choice([enum_value.number for enum_value in field.enum_type.values])
            elif field.type == field.TYPE_BYTES:
                value = rng.choice((*values, generate_bytes(rng)))
            elif field.type == field.TYPE_STRING:
                value = rng.choice(("", "x", "é" * 50))
            if field.is_repeated:
                getattr(message, field.name).append(value)
            else:
                setattr(message, field.name, value)


def generate_input(rng: random.Random, protocol: str, authors: list[bytes]) -> bytes:
    """Return input for `protocol` that is usually superficially valid."""
    if rng.random() < 0.3:
        return generate_bytes(rng)
    if not protocol:
        return b"".join(encode_varint_prefixed(rng.choice((*LINES, generate_bytes(rng)))) for _ in range(3))
    if protocol.startswith("/meshsub"):
        return generate_pubsub_message(rng, authors)
    if protocol.startswith("/coterie"):
        return b"".join(encode_frame(generate_bytes(rng)) for _ in range(3)) + generate_bytes(rng, 8)
    if protocol in MESSAGES:
        messages = [MESSAGES[protocol]() for _ in range(rng.randrange(1, 4))]
        for message in messages:
            fill_random_fields(rng, message, [*authors, Multiaddr("/ip4/127.0.0.1/tcp/9").to_bytes()])
        return b"".join(bytes(encode_varint_prefixed(message.SerializePartialToString())) for message in messages)
    if protocol == BITSWAP_PROTOCOL and rng.random() < 0.5:
        wants = [Want(generate_bytes(rng, 100), rng.choice(("block", "have", "cancel"))) for _ in range(3)]
        return bytes(
            encode_varint_prefixed(encode_wants(wants) + encode_responses([(b"", generate_bytes(rng))], [], [b"x"]))
        )
    return bytes(encode_varint_prefixed(generate_bytes(rng)))


async def send_random_muxer_frames(rng: random.Random, hostile: HostilePeer, victim: Libp2pNode) -> None:
    """Send yamux headers with random types and flags on a new connection."""
    connection = await hostile.dial(victim)
    with suppress(IOException):
        for _ in range(20):
            length = rng.choice((0, 1, 100, 70_000, 2**32 - 1))
            kind, flags, stream = rng.randrange(5), rng.randrange(16), rng.choice((0, 1, 2, 3, 2**32 - 1))
            header = struct.pack("!BBHII", rng.choice((0, 0, 0, 1)), kind, flags, stream, length)
            await write_raw_frames(connection, header + bytes(min(length, 100) if kind == 0 else 0))
    get_transport(connection.muxed_conn).abort()


@pytest.fixture(autouse=True)
def reject_internal_errors():
    """The daemon survives a bug in a stream handler, so only its log reveals one."""
    with capture_logs() as logs:
        yield
    assert not [entry for entry in logs if entry["log_level"] == "error"]


@pytest.mark.slow
@pytest.mark.libp2p
@pytest.mark.parametrize("seed", [1, 2])
async def test_fuzzed_input_affects_only_its_own_connection(seed: int) -> None:
    settings = replace(SETTINGS, faults_max=1_000_000, handshake_burst_max=1e6)
    async with open_libp2p_node(1, settings) as victim, open_libp2p_node(2) as friend, open_hostile_peer(3) as hostile:
        await connect(victim, friend)
        authors = [ID.from_base58(peer).to_bytes() for peer in (victim.peer, friend.peer, hostile.peer)]
        for number in range(ROUNDS):
            rng = random.Random(f"{seed} {number}")  # A separate seed keeps the rounds independent.
            protocol = rng.choice(PROTOCOLS)
            if rng.random() < 0.1:
                await send_random_muxer_frames(rng, hostile, victim)
            else:
                with suppress(StreamBroken):  # The victim may not currently serve the protocol.
                    await hostile.send_raw(victim, protocol, generate_input(rng, protocol, authors))
        assert friend.network.post(victim.peer, b"still there?")
        await victim.wait_until(lambda: b"still there?" in victim.get_frames())
        assert victim.network.post(friend.peer, b"I am")
        await friend.wait_until(lambda: b"I am" in friend.get_frames())
        assert friend.network.connected() == {victim.peer}
        assert len(friend.stimuli) == 2
        await hostile.send_raw(victim, FRAMES_PROTOCOL, encode_frame(b"a stranger"))
        # Confirms that input reaches the handlers.
        await victim.wait_until(lambda: b"a stranger" in victim.get_frames())
