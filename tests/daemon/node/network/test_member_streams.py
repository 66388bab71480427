"""Byte streams between members, with real hosts on loopback."""

import pytest
import trio

from contracts.libp2p_node import connect, open_libp2p_node

pytestmark = pytest.mark.libp2p


async def test_a_stream_carries_data_in_both_directions_and_names_its_peer() -> None:
    data, echoed, callers = bytes(range(256)) * 4096, bytearray(), []

    async def echo(peer, stream):
        callers.append(peer)
        async for chunk in stream:
            await stream.send_all(chunk)

    async def send(stream):
        await stream.send_all(data)
        await stream.send_eof()

    async with open_libp2p_node(1) as left, open_libp2p_node(2) as right:
        await connect(left, right)
        right.network.streams.register("echo", echo)
        async with left.network.streams.connect(right.peer, "echo") as stream, trio.open_nursery() as nursery:
            nursery.start_soon(send, stream)
            async for chunk in stream:
                echoed += chunk
        async with left.network.streams.connect(right.peer, "unknown") as stream:
            with pytest.raises(trio.BrokenResourceError):
                await stream.receive_some()
    assert (echoed == data, callers) == (True, [left.peer])


async def test_an_unexpected_error_in_a_handler_ends_only_its_stream() -> None:
    async def fail(peer, stream):
        raise OverflowError

    async with open_libp2p_node(1) as left, open_libp2p_node(2) as right:
        await connect(left, right)
        right.network.streams.register("fail", fail)
        async with left.network.streams.connect(right.peer, "fail") as stream:
            with pytest.raises(trio.BrokenResourceError):
                await stream.receive_some()
        assert left.network.post(right.peer, b"next")
        await right.wait_until(lambda: b"next" in right.get_frames())
