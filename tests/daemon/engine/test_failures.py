"""Tests for error classification."""

import asyncio  # noqa: TID251 - user code raises its errors
import email.message
import errno
import json
import re
import socket
import ssl
import subprocess
import sys
import urllib.error
from typing import Any

import anyio
import httpx
import jsonschema
import pydantic
import pytest
import trio

from coterie.engine.failures import (
    CAUSES_MAX,
    DETAIL_CHARACTERS_MAX,
    MESSAGE_CHARACTERS_MAX,
    RETRY_AFTER_S_MAX,
    Classifier,
    ConfigurationFailure,
    ErrorClass,
    ExitFailed,
    Failure,
    StepFailed,
    TemporaryFailure,
)
from coterie_protocols.errors import InvalidWorkflow, NotAllowed, NotFound, TryLater, UserError

NOW_S = 1_795_284_000.0  # Sat, 21 Nov 2026 18:00:00 GMT


def classify(error: BaseException, classifier: Classifier | None = None) -> ErrorClass:
    return (classifier or Classifier()).classify(error, NOW_S).error_class


class RequestsConnectionError(OSError):
    """A stand-in for an error class of `requests`, which need not be installed."""


RequestsConnectionError.__module__, RequestsConnectionError.__qualname__ = "requests.exceptions", "ConnectionError"


class RequestsResponse:
    """A fake `requests.Response`, which is falsy for error statuses."""

    def __init__(self, status_code: int) -> None:
        self.status_code = status_code
        self.headers: dict[str, str] = {}

    def __bool__(self) -> bool:
        return self.status_code < 400


class RequestsHTTPError(OSError):
    """A fake `requests.HTTPError`."""

    def __init__(self, response: RequestsResponse) -> None:
        self.response = response


def raise_and_catch(error: BaseException, cause: BaseException | None = None) -> BaseException:
    try:
        raise error from cause
    except BaseException as caught:  # noqa: BLE001
        return caught


def make_pydantic_error() -> Exception:
    try:
        pydantic.TypeAdapter(int).validate_python("x")
    except pydantic.ValidationError as error:
        return error
    raise AssertionError


def make_json_error() -> Exception:
    try:
        json.loads("{")
    except json.JSONDecodeError as error:
        return error
    raise AssertionError


@pytest.mark.parametrize(
    ("error", "error_class"),
    [
        (ConnectionRefusedError("no"), "connection"),
        (BrokenPipeError(), "connection"),
        (socket.gaierror(socket.EAI_NONAME, "unknown"), "connection"),
        (OSError(errno.EHOSTUNREACH, "no route"), "connection"),
        (httpx.ConnectError("no"), "connection"),
        (RequestsConnectionError("no"), "connection"),
        (urllib.error.URLError("no"), "connection"),
        (trio.BrokenResourceError(), "connection"),
        (anyio.EndOfStream(), "connection"),
        (ssl.SSLError("bad record"), "connection"),
        (asyncio.IncompleteReadError(b"", 4), "connection"),
        (TimeoutError(), "timeout"),
        (OSError(errno.ETIMEDOUT, "slow"), "timeout"),
        (httpx.ReadTimeout("slow"), "timeout"),
        (trio.TooSlowError(), "timeout"),
        (subprocess.TimeoutExpired("sleep", 1.0), "timeout"),
        (OSError(errno.ENOSPC, "full"), "temporary"),
        (OSError(errno.EMFILE, "many files"), "temporary"),
        (BlockingIOError(errno.EAGAIN, "busy"), "temporary"),
        (TryLater("full"), "temporary"),
        (PermissionError(errno.EACCES, "no"), "permission"),
        (NotAllowed("no"), "permission"),
        (make_json_error(), "validation"),
        (make_pydantic_error(), "validation"),
        (jsonschema.ValidationError("no"), "validation"),
        (UnicodeDecodeError("utf-8", b"x", 0, 1, "no"), "validation"),
        (NotFound("no"), "validation"),
        (ModuleNotFoundError("no"), "configuration"),
        (NameError("x"), "configuration"),
        (httpx.UnsupportedProtocol("gopher"), "configuration"),
        (ssl.SSLCertVerificationError("self-signed"), "configuration"),
        (jsonschema.SchemaError("no"), "configuration"),
        (UserError("no"), "configuration"),
        (InvalidWorkflow("no"), "configuration"),
        (asyncio.CancelledError(), "cancelled"),
        (subprocess.CalledProcessError(75, "x"), "temporary"),
        (subprocess.CalledProcessError(-9, "x"), "failure"),
        (ExitFailed("ended with 124", 124), "timeout"),
        (StepFailed("no", "authentication"), "authentication"),
        (RuntimeError("boom"), "failure"),
        (ValueError("boom"), "failure"),
        (OSError("no number"), "failure"),
        (FileNotFoundError(errno.ENOENT, "no"), "failure"),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, BaseException) else value,
)
def test_known_errors(error: BaseException, error_class: ErrorClass) -> None:
    assert classify(error) == error_class


@pytest.mark.parametrize(
    ("status", "error_class"), [(401, "authentication"), (403, "permission"), (422, "validation"), (502, "server")]
)
def test_http_client_errors_are_classified_by_status(status: int, error_class: ErrorClass) -> None:
    request = httpx.Request("GET", "http://localhost/")
    httpx_error = httpx.HTTPStatusError("no", request=request, response=httpx.Response(status))
    requests_error = RequestsHTTPError(RequestsResponse(status))
    urllib_error = urllib.error.HTTPError("http://localhost/", status, "no", email.message.Message(), None)
    for error in (httpx_error, requests_error, urllib_error):
        assert classify(error) == error_class
    urllib_error.close()


@pytest.mark.parametrize(
    ("header", "seconds"),
    [("7", 7.0), ("Sat, 21 Nov 2026 18:00:30 GMT", 30.0), ("x", None), (None, None), ("99999999", RETRY_AFTER_S_MAX)],
)
def test_retry_after_of_a_response(header: str | None, seconds: float | None) -> None:
    headers = {} if header is None else {"retry-after": header}
    response = httpx.Response(429, headers=headers)
    error = httpx.HTTPStatusError("no", request=httpx.Request("GET", "http://localhost/"), response=response)
    failure = Classifier().classify(raise_and_catch(RuntimeError("could not fetch"), error), NOW_S)
    assert (failure.error_class, failure.retry_after_s) == ("temporary", seconds)
    assert failure.message == "could not fetch"


@pytest.mark.parametrize(("requested", "expected"), [(5.0, 5.0), (-5.0, 0.0), (1e9, RETRY_AFTER_S_MAX), (None, None)])
def test_retry_after_of_a_step(requested: float | None, expected: float | None) -> None:
    assert Classifier().classify(TemporaryFailure("busy", requested), NOW_S).retry_after_s == expected


def test_object_with_headers_but_no_status_is_not_a_response() -> None:
    class Odd(Exception):
        headers: dict[str, str] = {}  # noqa: RUF012
        status = "late"
        code = 7

    assert classify(Odd()) == "failure"


class Flaky(Exception):
    """An error from a user's library."""


class Flakier(Flaky):
    """A subclass of `Flaky`."""


def test_user_rules_apply_first_and_in_order() -> None:
    classifier = Classifier()
    classifier.add(Flakier, "connection")
    classifier.add((Flaky, KeyError), "temporary")
    classifier.add(lambda error: "quota" in str(error), "permission")
    classifier.add(3, "validation")
    classifier.add(r"database is (locked|busy)", "temporary")
    classifier.add(re.compile("OUT OF MEMORY", re.IGNORECASE), "configuration")
    assert classify(Flakier(), classifier) == "connection"
    assert classify(Flaky(), classifier) == "temporary"
    assert classify(KeyError(), classifier) == "temporary"
    assert classify(TimeoutError("quota"), classifier) == "permission"
    assert classify(ExitFailed("ended", 3), classifier) == "validation"
    assert classify(subprocess.CalledProcessError(3, "x"), classifier) == "validation"
    assert classify(RuntimeError("the database is busy"), classifier) == "temporary"
    assert classify(ExitFailed("ended", 1, detail="fatal: out of memory"), classifier) == "configuration"
    assert classify(RuntimeError("boom"), classifier) == "failure"


def test_cli_exit_code_is_not_treated_as_a_step_exit_code() -> None:
    classifier = Classifier()
    classifier.add(UserError("no").exit_code, "temporary")
    assert classify(UserError("no"), classifier) == "configuration"


def test_a_rule_also_sees_causes_and_members() -> None:
    classifier = Classifier()
    classifier.add(Flaky, "temporary")
    assert classify(raise_and_catch(RuntimeError("wrapped"), Flaky()), classifier) == "temporary"
    assert classify(ExceptionGroup("some", [Flaky()]), classifier) == "temporary"
    classifier.add(ExceptionGroup, "configuration")
    assert classify(ExceptionGroup("some", [Flaky()]), classifier) == "configuration"


def test_rejects_a_rule_for_an_unknown_class() -> None:
    unknown: Any = "flaky"
    with pytest.raises(UserError, match="unknown error class 'flaky'") as caught:
        Classifier().add(Flaky, unknown)
    assert "temporary" in caught.value.hint


def test_a_rule_that_fails_does_not_hide_the_error() -> None:
    classifier = Classifier()
    classifier.add(lambda error: bool(error.args[7]), "temporary")
    classifier.add(ValueError, "validation")
    failure = classifier.classify(ValueError("boom"), NOW_S)
    assert (failure.error_class, failure.message) == ("validation", "boom")
    assert "A classifier rule for 'temporary' errors raised IndexError" in failure.detail


def test_causes_count_and_mere_context_does_not() -> None:
    assert classify(raise_and_catch(RuntimeError("x"), PermissionError())) == "permission"
    assert classify(raise_and_catch(StepFailed("x"), PermissionError())) == "failure"
    error = RuntimeError()
    try:
        try:
            raise PermissionError
        except PermissionError:
            raise RuntimeError("while cleaning up")  # noqa: B904
    except RuntimeError as caught:
        error = caught
    assert classify(error) == "failure"


def test_cause_chain_depth_is_limited() -> None:
    error: BaseException = PermissionError()
    for _ in range(CAUSES_MAX):
        error = raise_and_catch(RuntimeError(), error)
    assert classify(error) == "permission"
    assert classify(raise_and_catch(RuntimeError(), error)) == "failure"


def test_group_is_classified_by_its_worst_member() -> None:
    assert classify(ExceptionGroup("one", [TimeoutError()])) == "timeout"
    assert classify(ExceptionGroup("two", [TimeoutError(), PermissionError(), ConnectionError()])) == "permission"
    assert classify(ExceptionGroup("two", [TimeoutError(), RuntimeError()])) == "failure"
    assert classify(BaseExceptionGroup("two", [asyncio.CancelledError(), TimeoutError()])) == "timeout"
    nested = BaseExceptionGroup(
        "a", [BaseExceptionGroup("b", [raise_and_catch(RuntimeError(), ImportError())]), TimeoutError()]
    )
    assert classify(nested) == "configuration"


def test_the_traceback_begins_with_the_users_code() -> None:
    engine: dict[str, Any] = {"__name__": "coterie.engine.driver"}
    exec(compile("def call(f):\n    f()\n", "driver.py", "exec"), engine)

    def boom() -> None:
        raise RuntimeError("boom")

    with pytest.raises(RuntimeError) as caught:
        engine["call"](boom)
    caught.value.__traceback__ = caught.value.__traceback__ and caught.value.__traceback__.tb_next
    failure = Classifier().classify(caught.value, NOW_S)
    assert "driver.py" not in failure.detail
    assert failure.detail.startswith("Traceback (most recent call last):")
    assert "in boom" in failure.detail
    assert failure.detail.endswith("RuntimeError: boom")
    assert failure.type_name == "RuntimeError"


def test_engine_only_traceback_is_preserved() -> None:
    engine: dict[str, Any] = {"__name__": "coterie.engine.driver"}
    exec(compile("def fail():\n    raise RuntimeError('boom')\n", "driver.py", "exec"), engine)
    with pytest.raises(RuntimeError) as caught:
        engine["fail"]()
    caught.value.__traceback__ = caught.value.__traceback__ and caught.value.__traceback__.tb_next
    assert "driver.py" in Classifier().classify(caught.value, NOW_S).detail


def test_step_detail_replaces_the_traceback() -> None:
    assert Classifier().classify(raise_and_catch(ExitFailed("it ended", 1, detail="no such table")), NOW_S).detail == (
        "no such table"
    )
    assert Classifier().classify(raise_and_catch(ConfigurationFailure("no", detail="")), NOW_S).detail == ""
    assert "Traceback" in Classifier().classify(raise_and_catch(ConfigurationFailure("no")), NOW_S).detail


def test_texts_are_bounded_and_never_empty() -> None:
    class Broken(Exception):
        def __str__(self) -> str:
            raise KeyError

    failure = Classifier().classify(StepFailed("m" * 10_000, detail="\udcff" + "d" * 100_000), NOW_S)
    assert len(failure.message) == MESSAGE_CHARACTERS_MAX
    assert DETAIL_CHARACTERS_MAX <= len(failure.detail) <= DETAIL_CHARACTERS_MAX + 10
    failure.detail.encode()
    assert Classifier().classify(RuntimeError(), NOW_S).message == "RuntimeError"
    assert Classifier().classify(Broken(), NOW_S).message.endswith("Broken (__str__ raised KeyError)")


def test_json_of_a_failure() -> None:
    failure = Failure("temporary", "busy", "TemporaryFailure", "see below", 3.0)
    assert json.loads(json.dumps(failure.to_json())) == {
        "class": "temporary",
        "message": "busy",
        "type": "TemporaryFailure",
        "detail": "see below",
        "retry_after_s": 3.0,
    }
    assert "retry_after_s" not in Failure("failure", "boom").to_json()


def test_it_imports_no_http_client() -> None:
    code = "import sys, coterie.engine.failures; print('httpx' in sys.modules)"
    result = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=60)
    assert result.stdout == "False\n"
