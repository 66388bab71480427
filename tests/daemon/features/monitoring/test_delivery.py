"""Tests for delivering notifications to local fakes: signing, escaping, and keeping secrets out of errors."""

import json
import logging  # noqa: TID251
import socket
from contextlib import asynccontextmanager
from unittest.mock import Mock
from urllib.parse import unquote_plus

import pytest
import trio

from coterie.features.monitoring.notifications import delivery
from coterie.features.monitoring.notifications.delivery import DeliveryError, send_notification
from coterie.features.monitoring.notifications.notification import (
    ChangeSummary,
    build_change_notification,
    build_test_notification,
)
from coterie.features.monitoring.notifications.targets import INSTALL_HINT, parse_target
from coterie.forge.client.api import http_client
from coterie.forge.sync.webhook import is_signed
from coterie_protocols.errors import UserError
from support.fake_web_server import HttpRequest, Reply, serve_fake_web

TOKEN = "abcdefghijk"
TEST = build_test_notification("1" * 32, "home", "desk")


@asynccontextmanager
async def serve_replies(*replies: Reply):
    """Serve `replies` in order, repeating the last one."""
    remaining = [*replies]

    def answer(_: HttpRequest) -> Reply:
        return remaining.pop(0) if len(remaining) > 1 else remaining[0]

    async with serve_fake_web(answer) as web:
        yield web


async def test_a_webhook_gets_a_signed_document():
    async with serve_replies(Reply(204)) as web:
        assert await send_notification(parse_target(f"{web.url}/{TOKEN}", "hush"), TEST) == "204 No Content"
    (request,) = web.requests
    assert is_signed(b"hush", request.headers, request.body)
    assert request.headers["x-coterie-delivery"] == TEST.id
    document = json.loads(request.body)
    assert [document[key] for key in ("schema", "kind", "coterie", "machine")] == [
        "coterie.notification/1",
        "test",
        "home",
        "desk",
    ]


async def test_a_webhook_without_a_secret_is_not_signed():
    async with serve_replies(Reply()) as web:
        await send_notification(parse_target(f"{web.url}/{TOKEN}", ""), TEST)
    assert "x-hub-signature-256" not in web.requests[0].headers


async def test_debug_logs_never_contain_the_target_url(caplog):
    caplog.set_level(logging.DEBUG)
    caplog.set_level(logging.DEBUG, "httpx")  # A daemon in another test may have silenced this logger.
    async with serve_replies(Reply()) as web:
        await send_notification(parse_target(f"{web.url}/{TOKEN}", "hush"), TEST)
        async with http_client() as http:
            await http.get(f"{web.url}/of-others")
    assert "/of-others" in caplog.text
    assert TOKEN not in caplog.text


async def test_transient_errors_are_retried_but_rejections_are_not(autojump_clock, monkeypatch):
    monkeypatch.setattr(delivery, "RETRY_DELAY_S", 0.0)
    async with serve_replies(Reply(503), Reply()) as web:
        assert await send_notification(parse_target(web.url, ""), TEST) == "200 OK"
    async with serve_replies(Reply(404, {"content-type": "text/plain"}, (f"no hook /{TOKEN} here\n".encode(),))) as web:
        with pytest.raises(DeliveryError) as caught:
            await send_notification(parse_target(f"{web.url}/{TOKEN}", ""), TEST)
    assert caught.value.message == "responded with 404 Not Found: no hook /… here"
    assert len(web.requests) == 1


async def test_a_signed_message_follows_no_redirect():
    async with serve_replies(Reply()) as other, serve_replies(Reply(307, {"location": other.url})) as web:
        with pytest.raises(DeliveryError) as caught:
            await send_notification(parse_target(web.url, "hush"), TEST)
    assert "the URL has moved: update it" in caught.value.hint
    assert not other.requests


async def test_an_unresponsive_service_times_out(monkeypatch):
    monkeypatch.setattr(delivery, "REQUEST_S_MAX", 0.1)
    monkeypatch.setattr(delivery, "RETRY_DELAY_S", 0.0)
    listener = await trio.open_tcp_listeners(0, host="127.0.0.1")
    port = listener[0].socket.getsockname()[1]
    with pytest.raises(DeliveryError, match="no response within"):
        await send_notification(parse_target(f"http://127.0.0.1:{port}", ""), TEST)
    await listener[0].aclose()


def make_failure_notification(title: str):
    change = ChangeSummary("failed", title, "ci.yml", "", "refs/heads/main", "push", "r" * 26, None, "coterie status r")
    return build_change_notification("2" * 32, "home", "desk", [change], 0, 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("scheme", "key", "title"),
    [
        ("json", "title", "**@\u200beveryone** [x]\u200b(http://b.example) failed on main"),
        (
            "mmost",
            "text",
            r"\*\*@\u200beveryone\*\* \[x\]\u200b(http://b.example) failed on main".replace(r"\u200b", "\u200b"),
        ),
    ],
)
async def test_apprise_text_has_markup_and_mentions_escaped(scheme, key, title):
    async with serve_replies(Reply()) as web:
        target = parse_target(f"{web.url.replace('http', scheme)}/{TOKEN}", "")
        assert (
            await send_notification(target, make_failure_notification("**@everyone** [x](http://b.example)")) == "sent"
        )
    text = json.loads(web.requests[0].body)[key]
    assert text.splitlines()[0] == title


@pytest.mark.parametrize(
    ("address", "markup"),
    [
        ("workflows://teams.invalid/abcd/efgh", "[x](http://b.example)"),
        ("zulip://bot@zulip/abcdefghijklmnopqrstuvwxyz012345/stream", "[x](http://b.example)"),
        ("zulip://bot@zulip/abcdefghijklmnopqrstuvwxyz012345/stream", "[x]: http://b.example"),
        ("synology://chat.invalid/abcd", "<http://b.example|click>"),
        ("synology://chat.invalid/abcd", "<http://[fd00::1]:8080/|click>"),
        ("zulip://bot@zulip/abcdefghijklmnopqrstuvwxyz012345/stream", "http://[fd00::1](http://b.example)"),
        ("hassio://home.invalid/abcd", "<img src=x alt=hello>"),
        ("feishu://abc123", "<at user_id='all'>"),
        ("lark://abcd-1234", "<at user_id='all'>"),
    ],
)
@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # from the modules that Apprise imports
def test_markup_that_apprise_passes_on_is_escaped(address, markup, monkeypatch):
    from coterie.features.monitoring.notifications.apprise_process import send_message  # Apprise is slow to import

    request = Mock(return_value=Mock(status_code=200, content=b"{}"))
    monkeypatch.setattr("requests.Session.request", request)
    assert send_message({"address": address, "title": markup, "message": markup, "is_bad_news": True}) == ""
    data = request.call_args.kwargs["data"]
    payload = str(json.loads(unquote_plus(data.removeprefix("payload="))) if isinstance(data, str) else data)
    assert markup[-5:-2] in payload
    assert markup not in payload.replace("\\'", "'")


@pytest.mark.parametrize("url", ["http://[fd00::1]:8080/runs/abcd", "https://[fd00::1]/runs/abcd"])
@pytest.mark.parametrize("scheme", ["json", "mmost"])
@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # from the modules that Apprise imports
def test_a_link_with_an_ipv6_address_is_not_escaped(scheme, url, monkeypatch):
    from coterie.features.monitoring.notifications.apprise_process import send_message  # Apprise is slow to import

    request = Mock(return_value=Mock(status_code=200, content=b"{}"))
    monkeypatch.setattr("requests.Session.request", request)
    address = f"{scheme}://chat.invalid/{TOKEN}"
    assert send_message({"address": address, "title": "failed", "message": url, "is_bad_news": True}) == ""
    assert url in request.call_args.kwargs["data"]


@pytest.mark.slow
async def test_an_apprise_error_omits_the_url():
    async with serve_replies(Reply(403)) as web:
        with pytest.raises(DeliveryError) as caught:
            await send_notification(parse_target(f"{web.url.replace('http', 'mmost')}/{TOKEN}", ""), TEST)
    assert "403" in caught.value.message
    assert TOKEN not in caught.value.message
    with pytest.raises(DeliveryError, match="does not support this URL"):
        await send_notification(parse_target("nosuch://x", ""), TEST)


async def test_a_failure_to_start_apprise_affects_only_that_message(monkeypatch):
    monkeypatch.setattr("sys.executable", "/nonexistent/python")
    with pytest.raises(DeliveryError, match="cannot start Apprise: No such file"):
        await send_notification(parse_target("slack://a/b/c"), TEST)


@pytest.mark.parametrize("host", ["xn--a", "a" * 70, "exa mple"])
async def test_an_invalid_host_name_affects_only_that_message(host, monkeypatch):
    monkeypatch.setattr(delivery, "RETRY_DELAY_S", 0.0)
    with pytest.raises(UserError):
        await send_notification(parse_target(f"http://{host}/{TOKEN}"), TEST)


async def test_a_connection_error_omits_the_token(monkeypatch):
    monkeypatch.setattr(delivery, "RETRY_DELAY_S", 0.0)
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))  # Reserve the port without listening on it.
        with pytest.raises(DeliveryError, match="connection failed: ") as caught:
            await send_notification(parse_target(f"http://127.0.0.1:{silent.getsockname()[1]}/{TOKEN}"), TEST)
    assert TOKEN not in caught.value.message


async def test_a_missing_apprise_library_gives_an_install_hint(monkeypatch):
    monkeypatch.setattr("coterie.features.monitoring.notifications.targets.find_spec", lambda name: None)
    for address in ("slack://a/b/c", "https://hooks.slack.com/services/a/b/c"):
        with pytest.raises(UserError) as caught:
            await send_notification(parse_target(address, ""), TEST)
        assert caught.value.hint == INSTALL_HINT
    assert parse_target("https://alerts.example.com", "").problem is None
