"""Tests for the WebSocket transport, including invalid clients and a TLS proxy."""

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
from coterie.node.network.addresses import split_multiaddr
from coterie.node.network.transport.websocket import PINGS_MAX, WebSocket

pytestmark = pytest.mark.libp2p

WEB = replace(SETTINGS, listen=("/ip4/127.0.0.1/tcp/0/ws",))


class TestOverWebSocket(NetworkContract):
    """The `Network` contract tests, between two peers that listen only on WebSocket."""

    @pytest.fixture
    async def pair(self) -> AsyncGenerator[NodePair]:
        """Yield two connected peers."""
        async with open_libp2p_node(1, WEB) as left, open_libp2p_node(2, WEB) as right:
            await connect(left, right)
            yield NodePair(left, right)


def get_port(node: Libp2pNode) -> int:
    """Return the node's WebSocket port."""
    address = split_multiaddr(node.network.addresses()[0])
    assert address[4:] == ["ws"]
    return int(address[3])


@pytest.mark.parametrize(
    "payload",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"GET / HTTP/1.1\r\n" + b"A: b\r\n" * 20_000,
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"\xff" * 5000,
        b"GET / HTTP/1.1\r\nHost: \xff\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: x\r\nConnection: \xff\r\n\r\n",
    ],
)
async def test_invalid_upgrade_request_is_disconnected(payload: bytes) -> None:
    async with open_libp2p_node(1, WEB) as node, open_libp2p_node(2, WEB) as member:
        await connect(node, member)
        with trio.fail_after(DEADLINE_S), suppress(trio.BrokenResourceError):
            async with await trio.open_tcp_stream("127.0.0.1", get_port(node)) as stream:
                await stream.send_all(payload)
                await stream.send_eof()
                while await stream.receive_some():
                    pass
        assert member.network.post(node.peer, b"still there?")
        await node.wait_until(lambda: node.get_frames() == [b"still there?"])


@pytest.mark.parametrize("event", [Ping(), TextMessage(data="hello"), BytesMessage(data=b"x")])
async def test_client_that_sends_only_pings_text_or_tiny_messages_is_disconnected(event: Event) -> None:
    async with open_libp2p_node(1, WEB) as node:
        with trio.fail_after(DEADLINE_S):
            client = WebSocket(await trio.open_tcp_stream("127.0.0.1", get_port(node)), ConnectionType.CLIENT)
            await client.request_upgrade("here")
            for _ in range(PINGS_MAX + 10):
                with suppress(ConnectionClosedError):
                    await client._send(event)
            with suppress(ConnectionClosedError):
                while await client.read():
                    pass
            await client.close()


async def test_killed_peer_is_disconnected_immediately() -> None:
    async with open_libp2p_node(1, WEB) as node, open_hostile_peer(2) as visitor:
        connection = await visitor.dial(node)
        await poll_until(lambda: bool(node.network.connected()))
        connection.muxed_conn.secured_conn.conn.read_writer.read_write_closer.stream.stream.socket.close()
        with trio.fail_after(2.0):
            while node.network.connected():  # noqa: ASYNC110
                await trio.sleep(0.01)


async def test_peer_is_reachable_behind_a_tls_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    authority = trustme.CA()
    server_context, client_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context()
    authority.issue_cert("localhost").configure_cert(server_context)
    authority.configure_trust(client_context)
    monkeypatch.setattr(ssl, "create_default_context", lambda: client_context)
    async with open_libp2p_node(1, WEB) as node, open_libp2p_node(2) as visitor, trio.open_nursery() as nursery:

        async def pass_on(client: trio.SSLStream[trio.SocketStream]) -> None:
            async with client, await trio.open_tcp_stream("127.0.0.1", get_port(node)) as peer:
                async with trio.open_nursery() as both:
                    both.start_soon(copy, client, peer, both.cancel_scope)
                    both.start_soon(copy, peer, client, both.cancel_scope)

        server = await nursery.start(partial(trio.serve_ssl_over_tcp, pass_on, 0, server_context, host="127.0.0.1"))
        port = server[0].transport_listener.socket.getsockname()[1]
        visitor.network.keep_connected(node.peer, [f"/dns4/localhost/tcp/{port}/wss"])
        await wait_until_connected(visitor, node)
        assert visitor.network.post(node.peer, bytes(100_000))
        await node.wait_until(lambda: node.get_frames() == [bytes(100_000)])
        nursery.cancel_scope.cancel()


async def copy(source: trio.abc.Stream, target: trio.abc.Stream, cancel_scope: trio.CancelScope) -> None:
    """Copy until either stream closes, then cancel `cancel_scope`."""
    with suppress(trio.BrokenResourceError):
        while data := await source.receive_some(65536):
            await target.send_all(data)
    cancel_scope.cancel()


async def test_closing_in_a_cancelled_task_releases_the_socket() -> None:
    near, far = map(trio.SocketStream, trio.socket.socketpair())
    client = WebSocket(near, ConnectionType.CLIENT)
    async with near, far:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(WebSocket(far, ConnectionType.SERVER).accept_upgrade)
            await client.request_upgrade("here")
        with trio.CancelScope() as scope:
            scope.cancel()
            await client.close()
        assert near.socket.fileno() == -1
