"""Tests for dialing members through the proxy in HTTPS_PROXY."""

from collections.abc import AsyncGenerator
from dataclasses import replace
from functools import partial
from typing import Any, cast

import pytest
import trio

from contracts.libp2p_node import SETTINGS, make_node_key, open_libp2p_node, wait_until_connected
from contracts.network_contract import poll_until
from coterie.node.network.connections import dialer
from coterie.node.network.connections.proxy_dialer import ProxyDialer
from coterie.node.network.http_proxy import HttpProxy, ProxyError, read_proxy
from coterie_protocols.errors import UserError
from support.connect_proxy import USER_INFO, ConnectProxy

pytestmark = pytest.mark.libp2p

PEER = make_node_key(1).peer_id
NAME = "relay.invalid"


@pytest.fixture
async def server(monkeypatch: pytest.MonkeyPatch) -> AsyncGenerator[tuple[ConnectProxy, int]]:
    """Yield a proxy and its port. Only the proxy can resolve names."""

    async def fail_to_resolve(*_: object) -> None:
        raise OSError("cannot resolve the name")

    monkeypatch.setattr(dialer, "resolve_host", fail_to_resolve)
    monkeypatch.setattr("coterie.node.network.transport.websocket.resolve_host", fail_to_resolve)
    proxy = ConnectProxy({})
    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, proxy.handle, 0, host="127.0.0.1"))
        yield proxy, listener.socket.getsockname()[1]
        nursery.cancel_scope.cancel()


def make_settings(url: str) -> Any:
    return replace(SETTINGS, proxy=read_proxy({"HTTPS_PROXY": url}), proxy_delay_s=0.0, dns_server="127.0.0.1:9")


@pytest.mark.slow
@pytest.mark.parametrize("suffix", ["", "/ws"])
async def test_member_is_reached_through_the_proxy(server: tuple[ConnectProxy, int], suffix: str) -> None:
    proxy, port = server
    async with (
        open_libp2p_node(1, replace(SETTINGS, listen=(f"/ip4/127.0.0.1/tcp/0{suffix}",))) as relay,
        open_libp2p_node(2, make_settings(f"http://{USER_INFO}@127.0.0.1:{port}")) as node,
    ):
        proxy.servers = {f"{NAME}:443": ("127.0.0.1", relay.libp2p.ports()[0])}
        node.network.keep_connected(relay.peer, [f"/dns/{NAME}/tcp/443{suffix}"])
        await wait_until_connected(node, relay)
        assert await node.network.send(relay.peer, b"hello")
        await relay.wait_until(lambda: relay.get_frames() == [b"hello"])
        await poll_until(lambda: node.libp2p.report().connections.paths[0].rtt_s)
        (path,) = node.libp2p.report().connections.paths
        assert (path.route, path.is_proxied) == ("direct", True)


async def test_a_proxied_dial_is_reported_before_it_has_ended(server: tuple[ConnectProxy, int]) -> None:
    async with open_libp2p_node(2, replace(make_settings(f"127.0.0.1:{server[1]}"), proxy_delay_s=600.0)) as node:
        node.network.keep_connected(PEER, [f"/dns/{NAME}/tcp/443"])
        await poll_until(lambda: "cannot resolve the name" in str(node.libp2p.report().connections.unreached))
        (unreached,) = node.libp2p.report().connections.unreached
        assert [(dial.is_proxied, bool(dial.error)) for dial in unreached.dials] == [(False, True), (True, False)]


@pytest.mark.parametrize(("user_info", "status"), [(USER_INFO, "403"), ("ann:s3cret", "407")])
async def test_refusal_is_reported_without_credentials(
    server: tuple[ConnectProxy, int], user_info: str, status: str
) -> None:
    settings = make_settings(f"{user_info}@127.0.0.1:{server[1]}")
    async with open_libp2p_node(2, settings) as node:
        node.network.keep_connected(PEER, [f"/dns/{NAME}/tcp/7411"])
        await poll_until(lambda: f"127.0.0.1:{server[1]} returned status {status}" in str(node.libp2p.report()))
        for text in (str(node.libp2p.report()), repr(settings)):
            assert "s3cret" not in text
            assert settings.proxy.authorization.decode() not in text


@pytest.mark.parametrize("response", [b"", b"SSH-2.0 s3cret\r\n\r\n", b"HTTP/1.1 200 OK\r\nX: " + b"x" * 17_000])
async def test_invalid_response_is_an_error(response: bytes) -> None:
    async def respond(stream: trio.SocketStream) -> None:
        await stream.receive_some()
        await stream.send_all(response)

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, respond, 0, host="127.0.0.1"))
        with pytest.raises(
            ProxyError, match=r"^the proxy 127\.0\.0\.1:\d+ (sent no HTTP response|closed the connection)$"
        ):
            await HttpProxy("127.0.0.1", listener.socket.getsockname()[1]).open_tunnel(NAME, 443)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("url", ["socks5://ann:s3cret@p:1", "http://ann:s3cret", "http://ann:12/s3cret@p", "http://["])
def test_unusable_proxy_is_rejected_without_quoting_it(url: str) -> None:
    with pytest.raises(UserError) as caught:
        read_proxy({"https_proxy": url})
    assert "s3cret" not in f"{caught.value.message} {caught.value.hint}"


def test_credentials_need_not_be_utf_8() -> None:
    assert read_proxy({"https_proxy": "http://a:\udce9@p"}) == read_proxy({"https_proxy": "http://a:%E9@p"})


@pytest.mark.parametrize(
    ("address", "is_proxied"),
    [
        ("/ip4/9.9.9.9/tcp/443", True),
        ("/dns/relay.example.org/tcp/443/wss", True),
        ("/dns/ci.corp.example/tcp/443", False),
        ("/ip4/9.9.8.8/tcp/443", False),
        ("/ip4/192.168.1.2/tcp/443", False),
        ("/ip4/127.0.0.1/tcp/443", False),
        ("/dns/localhost/tcp/443", False),
        (f"/ip4/9.9.9.9/tcp/443/p2p/{PEER}/p2p-circuit", False),
    ],
)
def test_only_public_addresses_of_members_are_proxied(address: str, is_proxied: bool) -> None:
    proxy = read_proxy({"HTTPS_PROXY": "proxy.invalid:3128", "NO_PROXY": ".corp.example, 9.9.8.0/24"})
    assert proxy is not None
    proxy_dialer = ProxyDialer(proxy, cast(Any, None), {PEER}.__contains__)
    assert proxy_dialer.can_dial(PEER, address) == is_proxied
    assert not proxy_dialer.can_dial(make_node_key(2).peer_id, address)
