"""Tests for `http` steps."""

import json
from collections.abc import Mapping
from email.utils import formatdate
from typing import Any

import httpx
import pytest

from coterie.engine.failures import Classifier, ConfigurationFailure, StepFailed, ValidationFailure
from coterie.engine.model import Json, StepSpec
from coterie.engine.settings import EngineSettings
from coterie.engine.steps.factory import StepExecutorFactory
from coterie.engine.steps.proxies import should_bypass_proxy
from support.fake_web_server import FakeWebServer, HttpRequest, Reply, serve_fake_web
from support.step_harness import BACKENDS, StepHarness, run_with_step_harness

JSON = {"Content-Type": "application/json; charset=utf-8"}


def ask(
    config: Mapping[str, Json], *replies: Reply, backend: str = "asyncio", path: str = "/"
) -> tuple[Any, FakeWebServer]:
    """Run an `http` step, and return its result and the fake server that recorded the requests."""
    left = list(replies)

    async def scenario(stage: StepHarness) -> tuple[Any, FakeWebServer]:
        async with serve_fake_web(lambda _: left.pop(0)) as web:
            return await stage.execute("http", {"url": web.url + path, **config}), web

    return run_with_step_harness(scenario, backend)


def failure(*replies: Reply, **config: Json) -> StepFailed:
    with pytest.raises(StepFailed) as caught:
        ask(config, *replies)
    return caught.value


@pytest.mark.parametrize("backend", BACKENDS)
def test_json_is_returned_as_data_and_text_as_text(backend: str) -> None:
    assert ask({}, Reply(200, JSON, (b'{"a": ', b"[1]}")), backend=backend)[0] == {"a": [1]}
    plain = Reply(200, {"Content-Type": "text/plain; charset=latin-1"}, ("é".encode("latin-1"),))
    assert ask({}, plain, backend=backend)[0] == "é"
    odd = Reply(200, {"Content-Type": "text/plain; charset=klingon"}, (b"x",))
    assert ask({}, odd, backend=backend)[0] == "x"
    assert ask({}, Reply(204), backend=backend)[0] is None
    assert ask({}, Reply(200, {"Content-Type": "image/png"}, (b"\xff\x00",)), backend=backend)[0] == {"base64": "/wA="}


def test_result_format_is_configurable() -> None:
    body = Reply(200, {"Content-Type": "text/plain", "X-Page": "2"}, (b"[1, 2]",))
    assert ask({"result": "json"}, body)[0] == [1, 2]
    assert ask({"result": "text"}, Reply(200, JSON, (b"[1]",)))[0] == "[1]"
    full, web = ask({"result": "full"}, body)
    assert full["status"] == 200
    assert full["headers"]["x-page"] == "2"
    assert full["body"] == "[1, 2]"
    assert full["url"] == web.url + "/"


def test_request_matches_the_config() -> None:
    config = {
        "method": "PUT",
        "query": {"q": "a b", "n": 3, "on": True, "many": [1, 2], "none": None},
        "headers": {"X-Number": 5},
        "json": {"é": [1.5, None]},
    }
    _, web = ask(config, Reply(), path="/p?fixed=1")
    requested = web.requests[0]
    assert requested.method == "PUT"
    assert requested.target == "/p?fixed=1&q=a+b&n=3&on=true&many=1&many=2"
    assert requested.headers["x-number"] == "5"
    assert requested.headers["content-type"] == "application/json"
    assert json.loads(requested.body) == {"é": [1.5, None]}


def test_bodies_of_other_kinds() -> None:
    _, web = ask({"method": "POST", "form": {"a": "x y", "b": False}}, Reply())
    assert web.requests[0].body == b"a=x+y&b=false"
    assert web.requests[0].headers["content-type"] == "application/x-www-form-urlencoded"
    _, web = ask({"method": "POST", "body": "häh", "headers": {"content-type": "text/x"}}, Reply())
    assert web.requests[0].body == "häh".encode()
    assert web.requests[0].headers["content-type"] == "text/x"


def test_mutating_requests_carry_the_idempotency_key() -> None:
    assert ask({"method": "POST"}, Reply())[1].requests[0].headers["idempotency-key"] == "ex-1/it"
    own = ask({"method": "DELETE", "headers": {"Idempotency-Key": "mine"}}, Reply())[1]
    assert own.requests[0].headers["idempotency-key"] == "mine"
    assert "idempotency-key" not in ask({}, Reply())[1].requests[0].headers


@pytest.mark.parametrize(
    ("status", "error_class"),
    [
        (500, "server"),
        (503, "server"),
        (429, "temporary"),
        (401, "authentication"),
        (403, "permission"),
        (404, "validation"),
    ],
)
def test_status_determines_the_error_class(status: int, error_class: str) -> None:
    error = failure(Reply(status, {}, (b"why not",)))
    assert Classifier().classify(error, 0.0).error_class == error_class
    assert "GET http://127.0.0.1:" in str(error)
    assert f"returned {status}" in str(error)
    assert error.detail == "why not"


def test_error_omits_query_and_password() -> None:
    async def scenario(stage: StepHarness) -> None:
        async with serve_fake_web(lambda _: Reply(500)) as web:
            url = web.url.replace("http://", "http://ada:secret@") + "/x?token=secret"
            await stage.execute("http", {"url": url})

    with pytest.raises(StepFailed) as caught:
        run_with_step_harness(scenario, "trio")
    assert "secret" not in str(caught.value)


def test_retry_after_date_uses_the_server_clock() -> None:
    assert failure(Reply(503, {"Retry-After": "7"})).retry_after_s == 7
    dates = {"Date": formatdate(1_000_000, usegmt=True), "Retry-After": formatdate(1_000_030, usegmt=True)}
    assert failure(Reply(429, dates)).retry_after_s == 30
    without_date = failure(Reply(429, {"Retry-After": formatdate(1_000_030, usegmt=True)}))
    assert without_date.retry_after_s == 0, "long past by our own clock"
    assert failure(Reply(429, {"Retry-After": "soon"})).retry_after_s is None


def test_success_statuses_are_configurable() -> None:
    assert ask({"expect_status": [404, "2xx"]}, Reply(404, JSON, (b"1",)))[0] == 1
    assert failure(Reply(201), expect_status=200).error_class == "validation"


def test_body_size_is_limited_while_streaming() -> None:
    with pytest.raises(ValidationFailure, match="exceeds 1000 bytes"):
        ask({"max_bytes": "1kB"}, Reply(200, {}, (b"x" * 600, b"x" * 600)))


def test_every_chunk_is_a_heartbeat() -> None:
    async def scenario(stage: StepHarness) -> list[str]:
        async with serve_fake_web(lambda _: Reply(200, {}, (b"ab", b"cd"))) as web:
            await stage.execute("http", {"url": web.url})
        return stage.reports.progress

    assert run_with_step_harness(scenario, "trio")[-1] == "4 bytes"


def test_invalid_json_error_quotes_the_body() -> None:
    error = failure(Reply(200, JSON, (b"<html>",)))
    assert error.error_class == "validation"
    assert error.detail == "<html>"


def test_redirects_are_followed_a_few_times() -> None:
    assert ask({}, Reply(302, {"Location": "/next"}), Reply(200, JSON, (b"3",)))[0] == 3
    assert failure(Reply(302, {"Location": "/next"}), follow_redirects=False).error_class == "configuration"
    with pytest.raises(Exception, match="maximum allowed redirects"):
        ask({}, *[Reply(302, {"Location": "/"})] * 20)


def test_broken_connection_is_retryable() -> None:
    with pytest.raises(Exception) as caught:
        ask({}, Reply(200, {}, (b"half",), is_truncated=True))
    assert Classifier().classify(caught.value, 0.0).error_class == "connection"


def test_no_cookies_are_kept_between_steps() -> None:
    async def scenario(stage: StepHarness) -> list[HttpRequest]:
        async with serve_fake_web(lambda _: Reply(200, {"Set-Cookie": "session=1"})) as web:
            await stage.execute("http", {"url": web.url})
            await stage.execute("http", {"url": web.url})
            return web.requests

    assert all("cookie" not in requested.headers for requested in run_with_step_harness(scenario, "asyncio"))


def test_proxies_are_those_of_the_engine() -> None:
    async def scenario(stage: StepHarness) -> str:
        async with serve_fake_web(lambda _: Reply(200, JSON, (b"1",))) as proxy:
            stage.services.resources.settings = EngineSettings(env={"http_proxy": proxy.url, "NO_PROXY": "inside.test"})
            await stage.execute("http", {"url": "http://outside.test/x"})
            return proxy.requests[0].target

    assert run_with_step_harness(scenario, "trio") == "http://outside.test/x"


def test_no_proxy_hosts_bypass_the_proxy() -> None:
    async def scenario(stage: StepHarness) -> tuple[int, int]:
        async with serve_fake_web(lambda _: Reply(200)) as proxy, serve_fake_web(lambda _: Reply(200)) as web:
            env = {"HTTP_PROXY": proxy.url.removeprefix("http://"), "no_proxy": "::1, 127.0.0.0/8"}
            stage.services.resources.settings = EngineSettings(env=env)
            await stage.execute("http", {"url": web.url})
            return len(proxy.requests), len(web.requests)

    assert run_with_step_harness(scenario, "asyncio") == (0, 1)


@pytest.mark.parametrize(
    ("no_proxy", "url", "direct"),
    [
        ("::1", "http://[::1]:8000/", True),
        ("[::1]:8000", "http://[::1]:8000/", True),
        ("fd00::/8", "http://[fd12::1]/", True),
        ("[::1]:80", "http://[::1]:8000/", False),
        ("example.com", "https://example.com/", True),
        ("example.com", "https://api.Example.com/", True),
        (".example.com", "https://api.example.com/", True),
        ("*.example.com", "https://api.example.com/", True),
        ("example.com", "https://badexample.com/", False),
        ("example.com:443", "https://example.com/", True),
        ("example.com:8443", "https://example.com/", False),
        ("localhost 10.0.0.0/8", "http://10.1.2.3/", True),
        ("10.0.0.1", "http://10.0.0.10/", False),
        ("a, *", "http://anything.test/", True),
        (" , .", "http://anything.test/", False),
    ],
)
def test_no_proxy_follows_common_conventions(no_proxy: str, url: str, direct: bool) -> None:
    assert should_bypass_proxy(httpx.URL(url), no_proxy) == direct


def test_invalid_proxy_error_names_the_variable() -> None:
    async def scenario(stage: StepHarness) -> None:
        stage.services.resources.settings = EngineSettings(env={"ALL_PROXY": "ftp://proxy.test"})
        await stage.execute("http", {"url": "http://outside.test"})

    with pytest.raises(ConfigurationFailure, match="ALL_PROXY is not a usable proxy"):
        run_with_step_harness(scenario, "trio")


@pytest.mark.parametrize(
    ("config", "problem"),
    [
        ({}, "'url' is missing"),
        ({"url": "x"}, "'url' should start with http:// or https:// and a host, not 'x'"),
        ({"url": "http://"}, "'url' should start with http:// or https:// and a host, not 'http://'"),
        ({"url": "http://a:port/"}, "'url' is not a valid URL: "),
        ({"url": "http://a", "method": "GO"}, "'method' should be 'GET', 'HEAD', 'OPTIONS', 'POST', 'PUT', 'PATCH'"),
        ({"url": "http://a", "json": 1}, "'json' is set, but a GET request has no body; did you mean 'method: POST'?"),
        ({"url": "http://a", "method": "PUT", "json": 1, "body": ""}, "'json' and 'body' are both set"),
        ({"url": "http://a", "headers": {"A": "b\r\nC: d"}}, "'headers' has a line break in the value of header 'A'"),
        ({"url": "http://a", "headers": {"A b": ""}}, "'headers' has an invalid header name: 'A b'"),
        ({"url": "http://a", "expect_status": "7xx"}, "'expect_status' should be"),
        ({"url": "http://a", "max_bytes": "much"}, "'max_bytes' should be a size such as 512MB or 2GiB, not 'much'"),
        ({"url": "http://a", "queri": {}}, "unknown field 'queri'; did you mean 'query'?"),
    ],
)
def test_rejects_invalid_config(config: Mapping[str, Json], problem: str) -> None:
    reported = StepExecutorFactory.check_step(StepSpec("it", "http", config=config))
    assert len(reported) == 1
    assert reported[0].startswith(problem)
