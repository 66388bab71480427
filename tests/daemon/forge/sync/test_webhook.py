"""Tests that the webhook accepts only signed deliveries, and each only once."""

import hashlib
import hmac
import json
from collections.abc import AsyncIterator, Mapping
from typing import Any

import httpx
import pytest
import trio
import trio.testing

from coterie.actions.runner.service.http import (
    UNTRUSTED_CONNECTION_S_MAX,
    UNTRUSTED_CONNECTIONS_MAX,
    HttpRequest,
    ToolkitHttpError,
)
from coterie.forge.events.pushers import read_webhook_pushers
from coterie.forge.sync.webhook import WebhookServer, is_signed

SECRET = b"It's a Secret to Everybody"
PUSH = {"ref": "refs/heads/main", "repository": {"full_name": "acme/app"}}


def sign(body: bytes, secret: bytes = SECRET) -> str:
    return hmac.new(secret, body, hashlib.sha256).hexdigest()


def make_delivery(
    payload: object, number: int = 1, event: str = "push", **headers: str
) -> tuple[bytes, dict[str, str]]:
    body = payload if isinstance(payload, bytes) else json.dumps(payload).encode()
    signed = {"x-hub-signature-256": f"sha256={sign(body)}", "x-github-event": event}
    return body, {**signed, "x-github-delivery": str(number), **headers}


def make_request(body: bytes, headers: Mapping[str, str], method: str = "POST") -> HttpRequest:
    async def chunks() -> AsyncIterator[bytes]:
        yield body[:5]
        yield body[5:]

    return HttpRequest(method, "/", {}, headers, chunks())


async def fail_on_push(_: Mapping[str, Any]) -> None:
    raise AssertionError("no push should be handled")


def test_the_signature_matches_the_github_example() -> None:
    expected = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17"
    assert is_signed(SECRET, {"x-hub-signature-256": f"sha256={expected}"}, b"Hello, World!")
    assert is_signed(SECRET, {"x-gitea-signature": expected}, b"Hello, World!")
    assert not is_signed(SECRET, {"x-hub-signature-256": f"sha256={expected}"}, b"Hello, World")
    assert not is_signed(SECRET, {"x-hub-signature-256": "sha256=é"}, b"Hello, World!")
    assert not is_signed(SECRET, {}, b"Hello, World!")


@pytest.mark.parametrize(
    ("payload", "headers", "method", "status"),
    [
        (PUSH, {"x-hub-signature-256": ""}, "POST", 401),
        (PUSH, {"x-hub-signature-256": f"sha256={sign(b'x')}"}, "POST", 401),
        (PUSH, {}, "GET", 401),
        (b"payload=%7B%7D", {}, "POST", 400),
        (b"[]", {}, "POST", 400),
        ({"repository": "acme/app"}, {}, "POST", 400),
    ],
)
async def test_unsigned_and_malformed_deliveries_are_rejected(
    payload: object, headers: dict[str, str], method: str, status: int
) -> None:
    hook = WebhookServer(SECRET, fail_on_push, lambda: 1)
    body, request_headers = make_delivery(payload, **headers)
    with pytest.raises(ToolkitHttpError) as raised:
        await hook.handle_request(make_request(body, request_headers, method))
    assert raised.value.status == status


async def test_each_push_is_handled_once_over_http() -> None:
    pushed: list[Any] = []
    arrived = trio.Event()

    async def record_push(payload: Mapping[str, Any]) -> None:
        pushed.append(payload)
        arrived.set()

    hook = WebhookServer(SECRET, record_push, lambda: 7)
    async with trio.open_nursery() as nursery:
        port = await nursery.start(hook.run, "127.0.0.1", 0)
        async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}") as http:
            for number, event in ((1, "push"), (1, "push"), (2, "ping")):
                body, headers = make_delivery(PUSH, number, event)
                response = await http.post("/", content=body, headers=headers)
                assert response.status_code == 202
            assert (await http.post("/", content=b"{}")).status_code == 401
        with trio.fail_after(60):
            await arrived.wait()
        nursery.cancel_scope.cancel()
    assert pushed == [PUSH]
    assert (hook.accepted, hook.rejected, hook.last_ms) == (3, 1, 7)


@pytest.mark.parametrize("is_handled_first", [False, True])
async def test_a_replay_under_another_id_names_no_pusher(nursery: trio.Nursery, is_handled_first: bool) -> None:
    pushers, push = list[object](), {**PUSH, "after": "b" * 40, "sender": {"login": "alice"}}

    async def record(payload: Mapping[str, Any]) -> None:
        assert payload["repository"] == PUSH["repository"]
        pushers.append([reported.login for reported in read_webhook_pushers(payload).values()])

    hook = WebhookServer(SECRET, record, lambda: 1)
    await nursery.start(hook.run, "127.0.0.1", 0)
    for number in (1, 2):
        await hook.handle_request(make_request(*make_delivery(push, number)))
        if is_handled_first or number == 2:
            await trio.testing.wait_all_tasks_blocked()
    assert pushers == ([["alice"], []] if is_handled_first else [["alice"]])


async def is_closed(stream: trio.SocketStream) -> bool:
    async with stream:
        try:
            return await stream.receive_some() == b""
        except trio.BrokenResourceError:
            return True


@pytest.mark.parametrize(
    "data",
    [
        b"POST //[ HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n",
        b"POST http://[x]:y/ HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n",
        b"POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\nzz\r\n",
        b"HEAD /?a=%ff%00 HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\nconnection: upgrade\r\nupgrade: x\r\n\r\n",
        b"CONNECT a:1 HTTP/1.1\r\nhost: a\r\n\r\n",
        b"\0\r\n\r\n",
    ],
)
async def test_a_malformed_request_affects_only_its_connection(data: bytes) -> None:
    hook = WebhookServer(SECRET, fail_on_push, lambda: 1)
    async with trio.open_nursery() as nursery:
        port = await nursery.start(hook.run, "127.0.0.1", 0)
        async with await trio.open_tcp_stream("127.0.0.1", port) as client:
            await client.send_all(data)
            await client.send_eof()
            with trio.fail_after(10):
                while await client.receive_some():
                    pass
        async with httpx.AsyncClient() as http:
            assert (await http.post(f"http://127.0.0.1:{port}/", content=b"{}")).status_code == 401
        nursery.cancel_scope.cancel()


async def test_idle_connections_are_displaced_and_time_out(mock_clock: trio.testing.MockClock) -> None:
    hook = WebhookServer(SECRET, fail_on_push, lambda: 1)
    async with trio.open_nursery() as nursery:
        port = await nursery.start(hook.run, "127.0.0.1", 0)
        clients = [await trio.open_tcp_stream("127.0.0.1", port) for _ in range(UNTRUSTED_CONNECTIONS_MAX)]
        await trio.testing.wait_all_tasks_blocked(0.05)
        async with httpx.AsyncClient() as http:
            assert (await http.post(f"http://127.0.0.1:{port}/", content=b"{}")).status_code == 401
        assert await is_closed(clients.pop(0)), "the request displaced the oldest idle connection"
        mock_clock.jump(UNTRUSTED_CONNECTION_S_MAX + 1)
        assert [await is_closed(client) for client in clients] == [True] * len(clients)
        nursery.cancel_scope.cancel()
