"""Tests the connection limits of the server for run links and sign-in, on a real socket."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import httpx
import pytest
import trio
from trio.testing import open_stream_to_socket_listener

from coterie.dashboard.web import server
from support.web_harness import URL, WebHarness, fake_oauth_forge  # noqa: F401

TIMEOUT_S = 8.0
"""Shorter than the times after which the server gives up on an idle connection or an unfinished body."""


@pytest.fixture
async def web(tmp_path: Path) -> AsyncIterator[WebHarness]:
    async with WebHarness(tmp_path, slots=0).start() as harness:
        yield harness


@pytest.fixture
async def listener(web: WebHarness, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch) -> trio.SocketListener:
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 2)
    [opened] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(web.server.serve, web.forward, [opened])
    return opened


async def test_links_and_people_displace_only_their_own_connections(
    web: WebHarness, listener: trio.SocketListener
) -> None:
    run = await web.push()
    await web.sign_in()
    cookie = "; ".join(map("=".join, web.browser.cookies.items()))

    async def read_until(stream: trio.SocketStream, text: str) -> bool:
        """Return False if the server closes the connection first."""
        received = b""
        while text.encode() not in received and (chunk := await stream.receive_some()):
            received += chunk
        return text.encode() in received

    async def open_feed(base: str, cookie: str) -> trio.SocketStream:
        stream = await stack.enter_async_context(await open_stream_to_socket_listener(listener))
        await stream.send_all(f"GET {base}/v1/feed HTTP/1.1\r\nhost: a\r\ncookie: a=b; {cookie}c=d\r\n\r\n".encode())
        assert await read_until(stream, "retry:")
        return stream

    with trio.fail_after(TIMEOUT_S):
        async with AsyncExitStack() as stack:
            people = [await open_feed("", f"{cookie}; ") for _ in range(3)]
            links = [await open_feed(web.links.get_url(run).removeprefix(URL), "") for _ in range(3)]
            await web.service.cancel(run, "")
            assert [await read_until(feed, run) for feed in (*people, *links)] == [False, True, True] * 2


async def test_http2_is_refused_before_a_body_is_read(web: WebHarness, listener: trio.SocketListener) -> None:
    statuses = []

    async def send(message) -> None:
        statuses.append(message.get("status"))

    with trio.fail_after(TIMEOUT_S):
        async with httpx.AsyncClient(http1=False, http2=True, trust_env=False, verify=False) as client:
            assert (await client.get(f"http://127.0.0.1:{listener.socket.getsockname()[1]}/")).status_code == 505
        await web.app({"type": "http", "http_version": "2", "method": "POST", "path": "/"}, trio.sleep_forever, send)
    assert statuses[0] == 505
