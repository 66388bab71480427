"""Tests for `ai` steps against a fake language model server."""

import json
from collections.abc import Mapping
from typing import Any

import pytest

from coterie.engine.failures import Classifier, StepFailed, ValidationFailure
from coterie.engine.model import Json, StepSpec
from coterie.engine.settings import EngineSettings
from coterie.engine.steps.ai_response import EVENT_CHARS_MAX, BudgetUsedUp, EventStream, EventTooLarge
from coterie.engine.steps.factory import StepExecutorFactory
from support.fake_web_server import FakeWebServer, HttpRequest, Reply, serve_fake_web
from support.step_harness import BACKENDS, StepHarness, run_with_step_harness

USAGE = {"prompt_tokens": 10, "completion_tokens": 5, "total_tokens": 15}
STREAM = {"Content-Type": "text/event-stream; charset=utf-8"}
ASK: Mapping[str, Json] = {"model": "tiny", "prompt": "Say hello"}
COLOUR = {
    "type": "object",
    "properties": {"name": {"type": "string"}, "red": {"type": "integer", "minimum": 0, "maximum": 255}},
    "required": ["name", "red"],
    "additionalProperties": False,
}


def event(value: Any) -> bytes:
    return f"data: {json.dumps(value)}\n\n".encode()


def make_chunk(text: str) -> bytes:
    return event({"model": "tiny-1", "choices": [{"delta": {"content": text}}]})


def streamed(*texts: str, usage: Json = USAGE) -> Reply:
    end = event({"choices": [{"delta": {}, "finish_reason": "stop"}]}) + event({"choices": [], "usage": usage})
    return Reply(200, STREAM, (*map(make_chunk, texts), end, b"data: [DONE]\n\n"))


def whole(text: str, usage: Json = USAGE) -> Reply:
    choice = {"message": {"role": "assistant", "content": text}, "finish_reason": "stop"}
    body = json.dumps({"model": "tiny-1", "choices": [choice], "usage": usage}).encode()
    return Reply(200, {"Content-Type": "application/json"}, (body,))


def ask(
    config: Mapping[str, Json], *replies: Reply, backend: str = "asyncio", env: Mapping[str, str] | None = None
) -> tuple[Any, FakeWebServer, StepHarness]:
    left = list(replies)

    async def scenario(stage: StepHarness) -> tuple[Any, FakeWebServer, StepHarness]:
        async with serve_fake_web(lambda _: left.pop(0)) as web:
            result = await stage.execute("ai", {"base_url": web.url + "/v1", **ASK, **config})
        return result, web, stage

    return run_with_step_harness(scenario, backend, EngineSettings(env=env or {}))


def failure(*replies: Reply, **config: Json) -> StepFailed:
    with pytest.raises(StepFailed) as caught:
        ask(config, *replies)
    return caught.value


def parse_body(requested: HttpRequest) -> dict[str, Any]:
    body: dict[str, Any] = json.loads(requested.body)
    return body


@pytest.mark.parametrize("backend", BACKENDS)
def test_each_streamed_chunk_is_a_heartbeat(backend: str) -> None:
    result, web, stage = ask({}, streamed("Hel", "lo"), backend=backend)
    assert result == {
        "text": "Hello",
        "model": "tiny-1",
        "finish_reason": "stop",
        "usage": {**USAGE, "requests": 1, "estimated": False},
    }
    assert stage.reports.progress == ["Hel", "lo"]
    requested = web.requests[0]
    assert requested.target == "/v1/chat/completions"
    assert parse_body(requested) == {
        "model": "tiny",
        "messages": [{"role": "user", "content": "Say hello"}],
        "stream": True,
        "stream_options": {"include_usage": True},
    }


def test_stream_may_be_split_anywhere() -> None:
    joined = b"".join(streamed("grün", "e\nWiese").chunks).replace(b"\n\n", b"\r\n\r\n")
    cut = Reply(200, STREAM, tuple(joined[at : at + 1] for at in range(len(joined))))
    assert ask({}, cut)[0]["text"] == "grüne\nWiese"


def test_comments_and_other_fields_of_a_stream_are_left_out() -> None:
    pieces = (b"\xef\xbb\xbf: keep-alive\n\ndata:\n\nevent: x\nid: 1\n", make_chunk("Hi"), b"\n\n", b"data: [DONE]\n\n")
    assert ask({}, Reply(200, STREAM, pieces))[0]["text"] == "Hi"


def test_supports_non_streaming_servers() -> None:
    assert ask({}, whole("Hello"))[0]["text"] == "Hello"
    result, web, _ = ask({"stream": False, "temperature": 0, "max_tokens": 7, "extra": {"seed": 1}}, whole("Hello"))
    assert result["usage"]["total_tokens"] == 15
    assert parse_body(web.requests[0]) == {
        "model": "tiny",
        "messages": [{"role": "user", "content": "Say hello"}],
        "stream": False,
        "temperature": 0,
        "max_tokens": 7,
        "seed": 1,
    }


def test_accepts_messages_or_prompt_with_system() -> None:
    messages = [{"role": "system", "content": "s"}, {"role": "user", "content": [{"type": "text", "text": "t"}]}]
    _, web, _ = ask({"prompt": None, "messages": messages}, streamed("x"))
    assert parse_body(web.requests[0])["messages"] == messages
    _, web, _ = ask({"system": "be kind", "extra": {"stream_options": None}}, streamed("x"))
    assert parse_body(web.requests[0])["messages"][0] == {"role": "system", "content": "be kind"}
    assert "stream_options" not in parse_body(web.requests[0])


def test_the_key_comes_from_the_environment_of_the_engine() -> None:
    _, web, _ = ask({"api_key_env": "MY_KEY"}, streamed("x"), env={"MY_KEY": "s3cret\n"})
    assert web.requests[0].headers["authorization"] == "Bearer s3cret"
    assert "authorization" not in ask({}, streamed("x"))[1].requests[0].headers
    error = failure(api_key_env="MY_KEY")
    assert error.error_class == "configuration"
    assert "MY_KEY" in str(error)


def test_valid_response_is_returned_as_data() -> None:
    result, web, _ = ask({"json_schema": COLOUR}, streamed('{"name": "rust",', ' "red": 183}'))
    assert result["data"] == {"name": "rust", "red": 183}
    assert "text" not in result
    sent = parse_body(web.requests[0])["response_format"]
    assert sent == {"type": "json_schema", "json_schema": {"name": "answer", "schema": COLOUR}}


def test_invalid_response_is_requested_again_with_the_error() -> None:
    replies = (
        whole("Sure! It is rust."),
        whole('{"name": "rust", "red": 300}'),
        whole('```json\n{"name": "a", "red": 1}\n```'),
    )
    result, web, stage = ask({"json_schema": COLOUR}, *replies)
    assert result["data"] == {"name": "a", "red": 1}
    assert result["usage"]["requests"] == 3
    assert result["usage"]["total_tokens"] == 45
    last = parse_body(web.requests[2])["messages"]
    assert [message["role"] for message in last] == ["user", "assistant", "user", "assistant", "user"]
    assert "red: 300 is greater than the maximum of 255" in last[-1]["content"]
    assert "it is not JSON" in stage.reports.lines[0]
    keys = [requested.headers["idempotency-key"] for requested in web.requests]
    assert keys == ["ex-1/it/1", "ex-1/it/3", "ex-1/it/5"]


def test_fails_permanently_after_schema_attempts() -> None:
    error = failure(whole("no"), whole("never"), json_schema=COLOUR, schema_attempts=2)
    assert isinstance(error, ValidationFailure)
    assert str(error).startswith("none of 2 responses matches the schema: it is not JSON")
    assert error.detail == "never"


@pytest.mark.parametrize("backend", BACKENDS)
def test_truncated_stream_is_a_connection_error(backend: str) -> None:
    with pytest.raises(Exception) as torn:
        ask({}, Reply(200, STREAM, (make_chunk("Hel"),), is_truncated=True), backend=backend)
    assert Classifier().classify(torn.value, 0.0).error_class == "connection"
    error = failure(Reply(200, STREAM, (make_chunk("Hel"),)))
    assert error.error_class == "connection"
    assert error.detail == "Hel"


@pytest.mark.parametrize(
    ("reply", "reported"),
    [
        (Reply(200, STREAM, (b"data: <html>\n\n",)), "is not JSON"),
        (Reply(200, STREAM, (b"data: [1]\n\n",)), "is not a JSON object"),
        (Reply(200, {"Content-Type": "text/html"}, (b"<html>Log in</html>",)), "is not JSON"),
        (Reply(200, {"Content-Type": "application/json"}, (b'{"choices": []}',)), "has no text"),
        (Reply(200, {"Content-Type": "application/json"}, (b'{"choices": [{"message": 5}]}',)), "has no text"),
    ],
)
def test_malformed_response_is_a_server_error(reply: Reply, reported: str) -> None:
    error = failure(reply)
    assert error.error_class == "server"
    assert reported in str(error)


def test_response_size_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.engine.steps.ai.RESPONSE_CHARS_MAX", 100)
    assert "exceeds 100 characters" in str(failure(streamed("x" * 60, "x" * 60)))
    assert "exceeds 100 bytes" in str(failure(whole("x" * 60)))
    monkeypatch.setattr("coterie.engine.steps.ai_response.EVENT_CHARS_MAX", 50)
    assert "an event exceeds 50 characters" in str(failure(Reply(200, STREAM, (b"data: " + b"x" * 60,))))


def test_errors_in_the_response_are_reported() -> None:
    overloaded = event({"error": {"message": "overloaded", "code": 429}})
    error = failure(Reply(200, STREAM, (make_chunk("Hel"), overloaded)))
    assert str(error) == "the server returned an error: overloaded"
    assert error.error_class == "temporary"
    assert failure(Reply(200, STREAM, (event({"error": "out of memory"}),))).error_class == "server"
    refused = {"choices": [{"message": {"content": None, "refusal": "I will not"}}]}
    error = failure(Reply(200, {"Content-Type": "application/json"}, (json.dumps(refused).encode(),)))
    assert isinstance(error, ValidationFailure)
    too_long = event({"error": {"message": "too long", "type": "invalid_request_error"}})
    assert failure(Reply(200, STREAM, (too_long,))).error_class == "validation"


def test_busy_server_sets_retry_after() -> None:
    error = failure(Reply(429, {"Retry-After": "20"}, (b'{"error": {"message": "slow down"}}',)))
    assert (error.error_class, error.retry_after_s) == ("temporary", 20)
    assert failure(Reply(429, {}, (b'{"error": {"code": "insufficient_quota"}}',))).error_class == "permission"
    assert failure(Reply(401)).error_class == "authentication"


@pytest.mark.parametrize(
    ("budget", "reported"),
    [
        ({"max_requests": 1}, "1 of 1 requests"),
        ({"max_tokens_total": 60}, "15 of 60 tokens"),
        ({"max_cost": 0.012, "price_per_1k_input": 0.5, "price_per_1k_output": 1.0}, "0.01 of 0.012"),
    ],
)
def test_exhausted_budget_fails_permanently(budget: Json, reported: str) -> None:
    error = failure(whole("no"), whole("no"), json_schema=COLOUR, budget=budget)
    assert isinstance(error, BudgetUsedUp)
    assert Classifier().classify(error, 0.0).error_class == "configuration"
    assert reported in str(error)


def test_budget_limits_response_length_and_usage_is_reported() -> None:
    budget = {"max_tokens_total": 100, "max_cost": 1, "price_per_1k_input": 2, "price_per_1k_output": 4}
    result, web, _ = ask({"budget": budget, "max_tokens": 1000}, streamed("x"))
    assert 70 < parse_body(web.requests[0])["max_tokens"] < 100
    assert result["usage"]["cost"] == 0.04


def test_token_limit_parameter_can_be_renamed() -> None:
    reported = "Unsupported parameter: 'max_tokens' is not supported. Use 'max_completion_tokens' instead."
    refused = Reply(400, {"Content-Type": "application/json"}, (json.dumps({"error": {"message": reported}}).encode(),))
    replies = [refused, whole("no"), whole('{"name": "red", "red": 255}')]
    result, web, _ = ask({"max_tokens": 7, "json_schema": COLOUR, "budget": {"max_requests": 2}}, *replies)
    assert result["data"]["red"] == 255
    names = ("max_tokens", "max_completion_tokens")
    limits = [[parse_body(requested).get(name) for name in names] for requested in web.requests]
    assert limits == [[7, None], [None, 7], [None, 7]]
    assert "max_completion_tokens" in (failure(refused, refused, max_tokens=7).detail or "")


def test_missing_usage_is_estimated_from_length() -> None:
    result, _, _ = ask({}, streamed("x" * 30, usage=None))
    assert result["usage"]["completion_tokens"] == 10
    assert result["usage"]["estimated"] is True
    assert ask({}, whole("x", usage={"prompt_tokens": "many"}))[0]["usage"]["estimated"] is True


def test_attempts_share_the_budget() -> None:
    async def scenario(stage: StepHarness) -> list[str]:
        reported: list[str] = []
        async with serve_fake_web(lambda _: Reply(200, STREAM, (make_chunk("He"),))) as web:
            for _ in range(3):
                try:
                    config = {"base_url": web.url, **ASK, "budget": {"max_requests": 2}}
                    await stage.execute("ai", config)
                except StepFailed as error:
                    reported.append(type(error).__name__)
        return reported

    assert run_with_step_harness(scenario, "trio") == ["StepFailed", "StepFailed", "BudgetUsedUp"]


@pytest.mark.parametrize(
    ("config", "problem"),
    [
        ({"prompt": None}, "exactly one of 'prompt' and 'messages' must be given"),
        ({"base_url": "localhost"}, "'base_url' should start with http:// or https://, not 'localhost'"),
        ({"json_schema": {"type": "objekt"}}, "'json_schema' is not a valid JSON Schema: type: "),
        (
            {"prompt": None, "messages": [{"role": "user", "content": "x"}], "system": "s"},
            "'system' requires 'prompt'",
        ),
        ({"extra": {"stream": False}}, "'extra' should not contain 'stream', which is a separate field"),
        ({"budget": {"max_cost": 1}}, "'budget': 'max_cost' requires 'price_per_1k_input' or 'price_per_1k_output'"),
        ({"schema_attempts": 0}, "'schema_attempts' should be greater than or equal to 1, not 0"),
        ({"api_key_env": "sk-123"}, "'api_key_env' should match"),
    ],
)
def test_rejects_invalid_config(config: Mapping[str, Json], problem: str) -> None:
    full_config = {"base_url": "http://a/v1/", **ASK, **config}
    reported = StepExecutorFactory.check_step(StepSpec("it", "ai", config=full_config))
    assert len(reported) == 1
    assert reported[0].startswith(problem)


def test_events_are_reassembled_from_chunks() -> None:
    data = "\ufeff: hi\r\ndata: a\rdata:b\n\nid: 1\nevent: x\n\ndata: ü\r\n\r\ndata: rest".encode()
    for size in (1, 2, 3, 7, len(data)):
        stream = EventStream()
        actual = [event for at in range(0, len(data), size) for event in stream.feed(data[at : at + size])]
        assert actual == ["a\nb", "ü"]


def test_one_space_after_the_colon_is_stripped() -> None:
    assert EventStream().feed(b"data:  a\n\ndata\n\ndata:\n\n") == [" a", "", ""]


@pytest.mark.parametrize("piece", [b"data: " + b"x" * 1000, b"data: " + b"x" * 1000 + b"\n", b"x" * 1000])
def test_an_event_is_bounded(piece: bytes) -> None:
    stream = EventStream()
    for _ in range(EVENT_CHARS_MAX // 1010):
        assert stream.feed(piece) == []
    with pytest.raises(EventTooLarge):
        stream.feed(piece * 100)
