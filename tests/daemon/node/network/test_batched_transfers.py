"""Tests for the frames that are written and delivered in batches, between real hosts."""

import os
import random
import socket
from collections.abc import AsyncGenerator
from contextlib import suppress
from itertools import pairwise
from typing import Any, cast

import pytest
import trio

from contracts.hostile_peer import open_hostile_peer, write_raw_frames
from contracts.libp2p_node import Libp2pNode, connect, open_libp2p_node, wait_until_connected
from contracts.network_contract import DEADLINE_S, fetch_all
from coterie.node.network.messaging.frames import FRAMES_PROTOCOL
from coterie.node.network.messaging.framing import encode_frame, open_stream
from coterie.node.network.transport import muxer
from coterie.node.network.transport.connection import iter_layers, read_free_send_bytes
from coterie.node.network.transport.muxer import FRAME_DATA_BYTES, _encode_data_header
from coterie.node.network.transport.records import NoiseRecords
from coterie.node.ports.network import Unreachable

pytestmark = pytest.mark.libp2p

CONTENT = os.urandom(4_000_000)


async def send_content(_: bytes) -> AsyncGenerator[bytes]:
    yield CONTENT


@pytest.mark.parametrize(("free_bytes", "frames_max"), [(0, 1), (3 * FRAME_DATA_BYTES, 3)])
async def test_write_has_only_the_frames_that_the_kernel_accepts_at_once(
    monkeypatch: pytest.MonkeyPatch, free_bytes: int, frames_max: int
) -> None:
    counts, write = [], NoiseRecords.write

    async def count_frames(records: NoiseRecords, frames: list[bytes]) -> None:
        counts.append(len(frames))
        await write(records, frames)

    monkeypatch.setattr(NoiseRecords, "write", count_frames)
    monkeypatch.setattr(muxer, "read_free_send_bytes", lambda _: free_bytes)
    async with open_libp2p_node(1) as server, open_libp2p_node(2) as client:
        await connect(server, client)
        server.responder = send_content
        assert await fetch_all(client.network, server.peer, b"x") == CONTENT
    assert max(counts) == frames_max


async def test_full_or_closed_socket_has_no_free_space() -> None:
    async with open_libp2p_node(1) as node, open_hostile_peer(2) as visitor:
        muxed = (await visitor.dial(node)).muxed_conn
        assert read_free_send_bytes(muxed) > 0
        (tcp,) = (layer for layer in iter_layers(muxed) if isinstance(layer, trio.SocketStream))
        # Without a checkpoint, the node cannot read.
        with socket.socket(fileno=os.dup(tcp.socket.fileno())) as duplicate, suppress(BlockingIOError):
            while True:
                duplicate.send(CONTENT, socket.MSG_DONTWAIT)
        assert read_free_send_bytes(muxed) == 0
        tcp.socket.close()
        assert read_free_send_bytes(muxed) == 0


@pytest.mark.parametrize("seed", range(3))
async def test_frames_arrive_however_records_divide_them(seed: int) -> None:
    """Other implementations do not align frames with records. Each body here looks like a data frame itself."""
    rng = random.Random(seed)
    async with open_libp2p_node(1) as node, open_hostile_peer(2) as visitor:
        connection = await visitor.dial(node)
        stream = await open_stream(connection, FRAMES_PROTOCOL, DEADLINE_S)
        stream_id = cast(Any, stream).muxed_stream.stream_id

        def encode_data(body: bytes) -> bytes:
            return _encode_data_header(stream_id, len(body)) + body

        messages = [encode_data(rng.randbytes(rng.randrange(1, 20))) for _ in range(100)]
        data, cuts = b"", {0}
        for message in messages:
            for body in (encode_frame(message)[: -len(message)], message):
                frame = encode_data(body)
                boundaries = (0, len(frame) - len(body), rng.randrange(len(frame)))
                cuts |= {len(data) + boundary for boundary in boundaries if rng.random() < 0.5}
                data += frame
        records = NoiseRecords(cast(Any, connection.muxed_conn).secured_conn.conn)
        async with cast(Any, connection.muxed_conn)._write_lock:  # a ping must not interrupt a frame
            await records.write(data[start:end] for start, end in pairwise(sorted({*cuts, len(data)})))
        await write_raw_frames(connection, encode_data(encode_frame(b"end")))
        await node.wait_until(lambda: b"end" in node.get_frames())
        assert node.get_frames() == [*messages, b"end"]


async def test_removal_ends_a_transfer_at_full_speed() -> None:
    has_ended = trio.Event()

    async def send_forever(_: bytes) -> AsyncGenerator[bytes]:
        try:
            while True:
                yield CONTENT
        finally:
            has_ended.set()

    async def fetch() -> None:
        async with client.network.fetch(server.peer, b"x") as chunks:
            await anext(chunks)
            server.non_members.add(client.peer)
            await server.network.dismiss(client.peer, ())
            async for _ in chunks:
                pass

    async with open_libp2p_node(1) as server, open_libp2p_node(2) as client:
        await connect(server, client)
        server.responder = send_forever
        with trio.fail_after(DEADLINE_S):
            with pytest.raises(Unreachable, match="aborted the response"):
                await fetch()
            await has_ended.wait()


async def connect_through_faulty_link(
    client: Libp2pNode, server: Libp2pNode, nursery: trio.Nursery, fault: str
) -> None:
    """Connect through a proxy that damages the server's data once half of `CONTENT` has passed."""
    port = int(server.network.addresses()[0].rpartition("/")[2])

    async def forward(source: trio.SocketStream, target: trio.SocketStream) -> None:
        intact_bytes = len(CONTENT) // 2
        async with target:
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                async for received in source:
                    data = bytearray(received)
                    if 0 <= intact_bytes < len(data):
                        if fault == "cut":
                            return
                        data[intact_bytes] ^= 1
                    intact_bytes -= len(data)
                    await target.send_all(data)

    async def proxy(near: trio.SocketStream) -> None:
        async with near, await trio.open_tcp_stream("127.0.0.1", port) as far, trio.open_nursery() as directions:
            directions.start_soon(forward, near, far)
            directions.start_soon(forward, far, near)

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    await nursery.start(trio.serve_listeners, proxy, [listener])
    client.network.keep_connected(server.peer, [f"/ip4/127.0.0.1/tcp/{listener.socket.getsockname()[1]}"])
    await wait_until_connected(client, server)


@pytest.mark.parametrize("fault", ["flip", "cut"])
async def test_damaged_response_fails_and_yields_only_intact_data(fault: str) -> None:
    received = bytearray()

    async def fetch() -> None:
        async with client.network.fetch(server.peer, b"x") as chunks:
            async for chunk in chunks:
                received.extend(chunk)

    async with open_libp2p_node(1) as server, open_libp2p_node(2) as client, trio.open_nursery() as nursery:
        await connect_through_faulty_link(client, server, nursery, fault)
        server.responder = send_content
        with pytest.raises(Unreachable, match="aborted the response"):
            await fetch()
        nursery.cancel_scope.cancel()
    assert 0 < len(received) <= len(CONTENT) // 2
    assert CONTENT.startswith(received)
