"""Tests the connection limits of the server for run links and sign-in, on a real socket."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio
from trio.testing import open_stream_to_socket_listener, wait_all_tasks_blocked

from coterie.features.people.web import server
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
    nursery.start_soon(web.server.serve, web.api, [opened])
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


async def test_clients_that_have_left_do_not_use_up_the_connections(
    web: WebHarness, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing reads from a connection while a pipelined request waits, so its stream does not notice a disconnect."""
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 1)
    monkeypatch.setattr(server._Listener, "connections_max", 2)
    [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(web.server.serve, web.api, [listener])
    link = web.links.get_url(await web.push()).removeprefix(URL)
    for _ in range(4):
        async with await open_stream_to_socket_listener(listener) as stream:
            await stream.send_all(f"GET {link}/v1/feed HTTP/1.1\r\nhost: a\r\n\r\n".encode() * 2)
            assert (await stream.receive_some()).startswith(b"HTTP/1.1 200")
        await wait_all_tasks_blocked()


async def test_a_stream_does_not_start_for_a_client_that_left_during_its_request(web: WebHarness) -> None:
    link, statuses = web.links.get_url(await web.push()).removeprefix(URL), []
    messages = [{"type": "http.disconnect"}]

    async def receive():
        return messages.pop() if messages else await trio.sleep_forever()

    async def send(message) -> None:
        statuses.append(message.get("status"))
        assert statuses[0] == 400

    scope = {"type": "http", "method": "GET", "path": f"{link}/v1/feed", "query_string": b"", "headers": []}
    with trio.fail_after(TIMEOUT_S):
        await web.app(scope, receive, send)
    assert statuses[0] == 400
