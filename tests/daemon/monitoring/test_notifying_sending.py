"""Messages reach doubles on this machine: signed, escaped for where they go, and without a secret in any answer."""

import json
import logging  # noqa: TID251
import socket
from contextlib import asynccontextmanager

import pytest
import trio

from coterie.forge.api import http_client
from coterie.forge.sync.webhook import is_signed
from coterie.monitoring.notifications import delivery
from coterie.monitoring.notifications.delivery import DeliveryError, send_notification
from coterie.monitoring.notifications.notification import (
    ChangeSummary,
    build_change_notification,
    build_test_notification,
)
from coterie.monitoring.notifications.targets import INSTALL_HINT, parse_target
from coterie_protocols.errors import UserError
from support.fake_web_server import HttpRequest, Reply, serve_fake_web

TOKEN = "abcdefghijk"
TEST = build_test_notification("1" * 32, "home", "desk")


@asynccontextmanager
async def service(*answers: Reply):
    """A service that gives these answers, the last one for ever."""
    left = [*answers]

    def answer(_: HttpRequest) -> Reply:
        return left.pop(0) if len(left) > 1 else left[0]

    async with serve_fake_web(answer) as web:
        yield web


async def test_a_webhook_gets_a_signed_document():
    async with service(Reply(204)) as web:
        assert await send_notification(parse_target(f"{web.url}/{TOKEN}", "hush"), TEST) == "204 No Content"
    (asked,) = web.requests
    assert is_signed(b"hush", asked.headers, asked.body)
    assert asked.headers["x-coterie-delivery"] == TEST.id
    document = json.loads(asked.body)
    assert [document[key] for key in ("schema", "kind", "coterie", "machine")] == [
        "coterie.notification/1",
        "test",
        "home",
        "desk",
    ]


async def test_a_webhook_without_a_secret_is_not_signed():
    async with service(Reply()) as web:
        await send_notification(parse_target(f"{web.url}/{TOKEN}", ""), TEST)
    assert "x-hub-signature-256" not in web.requests[0].headers


async def test_the_log_has_no_address_however_much_it_tells(caplog):
    caplog.set_level(logging.DEBUG)
    caplog.set_level(logging.DEBUG, "httpx")  # which a daemon of another test may have silenced
    async with service(Reply()) as web:
        await send_notification(parse_target(f"{web.url}/{TOKEN}", "hush"), TEST)
        async with http_client() as http:
            await http.get(f"{web.url}/of-others")
    assert "/of-others" in caplog.text
    assert TOKEN not in caplog.text


async def test_what_may_pass_is_tried_again_and_refusals_are_not(autojump_clock, monkeypatch):
    monkeypatch.setattr(delivery, "RETRY_DELAY_S", 0.0)
    async with service(Reply(503), Reply()) as web:
        assert await send_notification(parse_target(web.url, ""), TEST) == "200 OK"
    async with service(Reply(404, {"content-type": "text/plain"}, (f"no hook /{TOKEN} here\n".encode(),))) as web:
        with pytest.raises(DeliveryError) as caught:
            await send_notification(parse_target(f"{web.url}/{TOKEN}", ""), TEST)
    assert caught.value.message == "answers 404 Not Found: no hook /… here"
    assert len(web.requests) == 1


async def test_a_signed_message_follows_no_redirect():
    async with service(Reply()) as other, service(Reply(307, {"location": other.url})) as web:
        with pytest.raises(DeliveryError) as caught:
            await send_notification(parse_target(web.url, "hush"), TEST)
    assert "write the new address" in caught.value.hint
    assert not other.asked


async def test_nobody_waits_for_a_silent_service(monkeypatch):
    monkeypatch.setattr(delivery, "REQUEST_S_MAX", 0.1)
    monkeypatch.setattr(delivery, "RETRY_DELAY_S", 0.0)
    listener = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = listener[0].socket.getsockname()[1]
    with pytest.raises(DeliveryError, match="no answer within"):
        await send_notification(parse_target(f"http://127.0.0.1:{port}", ""), TEST)
    await listener[0].aclose()


def failure(title: str):
    change = ChangeSummary("failed", title, "ci.yml", "", "refs/heads/main", "push", "r" * 26, None, "coterie status r")
    return build_change_notification("2" * 32, "home", "desk", [change], 0, 0)


@pytest.mark.parametrize(
    ("scheme", "key", "title"),
    [
        ("json", "title", "**@\u200beveryone** [x](http://b.example) failed on main"),
        (
            "mmost",
            "text",
            r"\*\*@\u200beveryone\*\* \[x\](http://b.example) failed on main".replace(r"\u200b", "\u200b"),
        ),
    ],
)
async def test_apprise_is_given_text_in_which_nothing_is_markup_and_nobody_is_called(scheme, key, title):
    async with service(Reply()) as web:
        target = parse_target(f"{web.url.replace('http', scheme)}/{TOKEN}", "")
        assert await send_notification(target, failure("**@everyone** [x](http://b.example)")) == "sent"
    told = json.loads(web.requests[0].body)[key]
    assert told.splitlines()[0] == title


async def test_what_apprise_cannot_send_is_told_without_the_address():
    async with service(Reply(403)) as web:
        with pytest.raises(DeliveryError) as caught:
            await send_notification(parse_target(f"{web.url.replace('http', 'mmost')}/{TOKEN}", ""), TEST)
    assert "403" in caught.value.message
    assert TOKEN not in caught.value.message
    with pytest.raises(DeliveryError, match="knows no such address"):
        await send_notification(parse_target("nosuch://x", ""), TEST)


async def test_a_machine_without_room_for_a_process_fails_one_message_alone(monkeypatch):
    monkeypatch.setattr("sys.executable", "/nonexistent/python")
    with pytest.raises(DeliveryError, match="Apprise cannot be started: No such file"):
        await send_notification(parse_target("slack://a/b/c"), TEST)


@pytest.mark.parametrize("host", ["xn--a", "a" * 70, "exa mple"])
async def test_a_host_that_can_have_no_name_costs_one_message(host, monkeypatch):
    monkeypatch.setattr(delivery, "RETRY_DELAY_S", 0.0)
    with pytest.raises(UserError):
        await send_notification(parse_target(f"http://{host}/{TOKEN}"), TEST)


async def test_a_service_that_is_away_is_named_without_its_address(monkeypatch):
    monkeypatch.setattr(delivery, "RETRY_DELAY_S", 0.0)
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))  # nobody listens there, and nobody else can
        with pytest.raises(DeliveryError, match="cannot be reached: ") as caught:
            await send_notification(parse_target(f"http://127.0.0.1:{silent.getsockname()[1]}/{TOKEN}"), TEST)
    assert TOKEN not in caught.value.message


async def test_without_the_library_chats_say_how_to_install_it(monkeypatch):
    monkeypatch.setattr("coterie.monitoring.notifications.targets.find_spec", lambda name: None)
    for address in ("slack://a/b/c", "https://hooks.slack.com/services/a/b/c"):
        with pytest.raises(UserError) as caught:
            await send_notification(parse_target(address, ""), TEST)
        assert caught.value.hint == INSTALL_HINT
    assert parse_target("https://alerts.example.com", "").problem is None
