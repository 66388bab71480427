"""Tests for the compression of fetch responses and for their negotiation, between real hosts."""

from collections.abc import AsyncGenerator
from dataclasses import replace
from random import Random

import pytest
import trio

from contracts.libp2p_node import SETTINGS, Libp2pNode, connect, open_libp2p_node
from contracts.network_contract import DEADLINE_S, fetch_all
from coterie.node.network.host import inbound_streams
from coterie.node.network.messaging import stream_pool
from coterie.node.network.messaging.compression import BatchCodec
from coterie.node.network.messaging.fetches import (
    CHUNK,
    END,
    FETCH_PROTOCOL,
    UNCOMPRESSED_FETCH_PROTOCOL,
)
from coterie.node.network.messaging.framing import FrameReader, encode_frame, open_stream, write
from coterie.node.ports.network import Unreachable

pytestmark = pytest.mark.libp2p

TEXT = b"".join(b"line %d\n" % number for number in range(100_000))
NOISE = Random(1).randbytes(1_000_000)


def serve(server: Libp2pNode, content: bytes) -> None:
    async def respond(_: bytes) -> AsyncGenerator[bytes]:
        yield content

    server.responder = respond


@pytest.mark.parametrize(
    ("content", "bytes_max"),
    [(TEXT, len(TEXT) / 4), (NOISE, 1.001 * len(NOISE)), (NOISE + TEXT + NOISE, 2 * len(NOISE) + len(TEXT) / 2)],
    ids=["text", "noise", "mixed"],
)
async def test_response_is_compressed_where_that_helps(content: bytes, bytes_max: float) -> None:
    async with open_libp2p_node(1) as server, open_libp2p_node(2) as client:
        await connect(server, client)
        serve(server, content)
        assert await fetch_all(client.network, server.peer, b"x") == content
        assert client.libp2p.counters().fetch_bytes_in < bytes_max


async def test_rate_limit_applies_to_the_compressed_bytes() -> None:
    settings = replace(SETTINGS, transfer_bytes_per_s_max=10_000)
    async with open_libp2p_node(1, settings) as server, open_libp2p_node(2, settings) as client:
        await connect(server, client)
        serve(server, bytes(4_000_000))
        with trio.fail_after(DEADLINE_S):
            assert await fetch_all(client.network, server.peer, b"x") == bytes(4_000_000)


async def test_older_server_is_asked_with_the_older_protocol() -> None:
    async with open_libp2p_node(1) as server, open_libp2p_node(2) as client:
        del server.libp2p.components.host.multiselect.handlers[FETCH_PROTOCOL]
        await connect(server, client)
        serve(server, TEXT)
        for _ in range(2):
            assert await fetch_all(client.network, server.peer, b"x") == TEXT
        assert client.libp2p.counters().fetch_bytes_in >= 2 * len(TEXT)


async def test_older_client_gets_only_the_frames_that_it_knows() -> None:
    async with open_libp2p_node(1) as server, open_libp2p_node(2) as client:
        await connect(server, client)
        serve(server, TEXT)
        link = client.libp2p.components.connections.get_session(server.peer).rank_links()[0]
        stream = await open_stream(link.connection, UNCOMPRESSED_FETCH_PROTOCOL, DEADLINE_S)
        await write(stream, encode_frame(b"x"), DEADLINE_S)
        reader, content = FrameReader(stream, SETTINGS.chunk_bytes_max + 1, DEADLINE_S), b""
        while (frame := await reader.read_frame(DEADLINE_S)).startswith(CHUNK):
            content += frame[1:]
        assert frame.startswith(END)
        assert content == TEXT


async def test_second_request_does_not_wait_for_the_negotiation(monkeypatch: pytest.MonkeyPatch) -> None:
    has_request, write_line = list[bool](), inbound_streams._write_line

    async def observe(stream, line: bytes) -> None:
        if line.startswith(FETCH_PROTOCOL.encode()):
            muxed = stream.muxed_stream
            has_request.append(bool(muxed.conn.stream_buffers[muxed.stream_id]))
        await write_line(stream, line)

    monkeypatch.setattr(inbound_streams, "_write_line", observe)
    monkeypatch.setattr(stream_pool, "IDLE_STREAMS_MAX", 0)
    async with open_libp2p_node(1) as server, open_libp2p_node(2) as client:
        await connect(server, client)
        serve(server, b"response")
        for request in (b"first", b"second"):
            assert await fetch_all(client.network, server.peer, request) == b"response"
    assert has_request == [False, True]


@pytest.mark.parametrize("idle_streams", [0, 1])
async def test_former_member_is_not_served_although_it_skips_the_negotiation(
    monkeypatch: pytest.MonkeyPatch, idle_streams: int
) -> None:
    monkeypatch.setattr(stream_pool, "IDLE_STREAMS_MAX", idle_streams)
    async with open_libp2p_node(1) as server, open_libp2p_node(2) as client:
        await connect(server, client)
        serve(server, b"response")
        await fetch_all(client.network, server.peer, b"first")
        server.non_members.add(client.peer)
        with pytest.raises(Unreachable):
            await fetch_all(client.network, server.peer, b"second")
        assert len(server.requests) == 1


async def test_malformed_batch_fails_the_fetch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(BatchCodec, "compress", lambda *_: b"garbage")
    async with open_libp2p_node(1) as server, open_libp2p_node(2) as client:
        await connect(server, client)
        serve(server, TEXT)
        with pytest.raises(Unreachable, match="sent an invalid response"):
            await fetch_all(client.network, server.peer, b"x")
