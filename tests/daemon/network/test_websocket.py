"""Tests the network over WebSocket, and a server that stands open to the web."""

import ssl
from collections.abc import AsyncGenerator
from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest
import trio
import trustme
from libp2p.io.exceptions import ConnectionClosedError
from wsproto import ConnectionType
from wsproto.events import BytesMessage, Event, Ping, TextMessage

from contracts.hostile_peer import open_hostile_peer
from contracts.libp2p_node import SETTINGS, Libp2pNode, connect, open_libp2p_node, wait_until_connected
from contracts.network_contract import DEADLINE_S, NetworkContract, NodePair, poll_until
from coterie.network.addresses import split_multiaddr
from coterie.network.transport.websocket import PINGS_MAX, WebSocket

pytestmark = pytest.mark.libp2p

WEB = replace(SETTINGS, listen=("/ip4/127.0.0.1/tcp/0/ws",))


class TestOverWebSocket(NetworkContract):
    """The contract, between two peers that listen for nothing else."""

    @pytest.fixture
    async def pair(self) -> AsyncGenerator[NodePair]:
        """Connects two peers."""
        async with open_libp2p_node(1, WEB) as left, open_libp2p_node(2, WEB) as right:
            await connect(left, right)
            yield NodePair(left, right)


def port_of(station: Libp2pNode) -> int:
    """The port on which it listens."""
    address = split_multiaddr(station.network.addresses()[0])
    assert address[4:] == ["ws"]
    return int(address[3])


@pytest.mark.parametrize(
    "said",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"GET / HTTP/1.1\r\n" + b"A: b\r\n" * 20_000,
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"\xff" * 5000,
        b"GET / HTTP/1.1\r\nHost: \xff\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: x\r\nConnection: \xff\r\n\r\n",
    ],
)
async def test_who_does_not_speak_it_is_cut_off(said: bytes) -> None:
    async with open_libp2p_node(1, WEB) as station, open_libp2p_node(2, WEB) as friend:
        await connect(station, friend)
        with trio.fail_after(DEADLINE_S), suppress(trio.BrokenResourceError):
            async with await trio.open_tcp_stream("127.0.0.1", port_of(station)) as stream:
                await stream.send_all(said)
                await stream.send_eof()
                while await stream.receive_some():
                    pass
        assert friend.network.post(station.peer, b"still there?")
        await station.wait_until(lambda: station.get_frames() == [b"still there?"])


@pytest.mark.parametrize("event", [Ping(), TextMessage(data="hello"), BytesMessage(data=b"x")])
async def test_who_says_nothing_but_pings_text_or_crumbs_is_cut_off(event: Event) -> None:
    async with open_libp2p_node(1, WEB) as station:
        with trio.fail_after(DEADLINE_S):
            client = WebSocket(await trio.open_tcp_stream("127.0.0.1", port_of(station)), ConnectionType.CLIENT)
            await client.request_upgrade("here")
            for _ in range(PINGS_MAX + 10):
                with suppress(ConnectionClosedError):
                    await client._send(event)
            with suppress(ConnectionClosedError):
                while await client.read():
                    pass
            await client.close()


async def test_a_peer_that_is_killed_is_gone_at_once() -> None:
    async with open_libp2p_node(1, WEB) as station, open_hostile_peer(2) as visitor:
        connection = await visitor.dial(station)
        await poll_until(lambda: bool(station.network.connected()))
        connection.muxed_conn.secured_conn.conn.read_writer.read_write_closer.stream.stream.socket.close()
        with trio.fail_after(2.0):
            while station.network.connected():  # noqa: ASYNC110
                await trio.sleep(0.01)


async def test_a_web_server_with_a_certificate_may_stand_before_a_peer(monkeypatch: pytest.MonkeyPatch) -> None:
    authority = trustme.CA()
    theirs, ours = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context()
    authority.issue_cert("localhost").configure_cert(theirs)
    authority.configure_trust(ours)
    monkeypatch.setattr(ssl, "create_default_context", lambda: ours)
    async with open_libp2p_node(1, WEB) as station, open_libp2p_node(2) as visitor, trio.open_nursery() as nursery:

        async def pass_on(client: trio.SSLStream[trio.SocketStream]) -> None:
            async with client, await trio.open_tcp_stream("127.0.0.1", port_of(station)) as peer:
                async with trio.open_nursery() as both:
                    both.start_soon(copy, client, peer, both.cancel_scope)
                    both.start_soon(copy, peer, client, both.cancel_scope)

        server = await nursery.start(partial(trio.serve_ssl_over_tcp, pass_on, 0, theirs, host="127.0.0.1"))
        port = server[0].transport_listener.socket.getsockname()[1]
        visitor.network.keep_connected(station.peer, [f"/dns4/localhost/tcp/{port}/wss"])
        await wait_until_connected(visitor, station)
        assert visitor.network.post(station.peer, bytes(100_000))
        await station.wait_until(lambda: station.get_frames() == [bytes(100_000)])
        nursery.cancel_scope.cancel()


async def copy(source: trio.abc.Stream, target: trio.abc.Stream, over: trio.CancelScope) -> None:
    """Copies until either has enough."""
    with suppress(trio.BrokenResourceError):
        while data := await source.receive_some(65536):
            await target.send_all(data)
    over.cancel()
