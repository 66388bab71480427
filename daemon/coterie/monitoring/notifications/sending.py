"""Message delivery: a signed HTTP request for webhooks, and Apprise for all other targets."""

import json
import logging  # noqa: TID251 - filters httpx's logger
import sys
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from functools import partial
from typing import Final

import httpx
import trio

from coterie.forge.api import http_client
from coterie.forge.sync.webhook import signature
from coterie.formats.secret_url import without_secret
from coterie.monitoring.notifications.notification import Notification
from coterie.monitoring.notifications.targets import Target
from coterie_protocols.backoff import compute_backoff
from coterie_protocols.errors import UserError

REQUEST_S_MAX: Final = 10.0
PROCESS_S_MAX: Final = 45.0
TRIES: Final = 3
PAUSE_S: Final = 2.0
"""The delay before the first retry. It doubles for the next one."""
ANSWER_CHARS_MAX: Final = 200
APPRISE: Final = "coterie.monitoring.notifications.apprise_process"
_IS_SECRET: Final = ContextVar("is_secret", default=False)
"""Whether the current task is requesting a secret URL, which httpx must not log."""
logging.getLogger("httpx").addFilter(lambda _: not _IS_SECRET.get())
_PASSING: Final = frozenset((408, 425, 429, 500, 502, 503, 504))


class NotSent(UserError):
    """A target did not accept a message. `is_transient` is true if an immediate retry may succeed."""

    def __init__(self, message: str, hint: str = "", *, may_pass: bool = False) -> None:
        super().__init__(message, hint)
        self.may_pass = may_pass


async def send(target: Target, message: Notification) -> str:
    """Send a message, with retries, and return the response status. Raise UserError, with secrets redacted."""
    if target.problem is not None:
        raise target.problem
    if target.is_webhook:
        return await tried(partial(_post, target, message))
    return await _by_apprise(target, message)


async def tried(request: Callable[[], Awaitable[str]]) -> str:
    """Call `request` and return its result, retrying after transient errors. Raise DeliveryError on failure."""
    for attempt in range(1, TRIES):
        try:
            return await request()
        except NotSent as error:
            if not error.may_pass:
                raise
        await trio.sleep(compute_backoff(attempt - 1, PAUSE_S))
    return await request()


async def _post(target: Target, message: Notification) -> str:
    body = message.as_json()
    headers = {"content-type": "application/json", "x-coterie-delivery": message.id}
    if target.secret:
        headers["x-hub-signature-256"] = f"sha256={signature(target.secret.encode(), body)}"
    return await request("POST", target.address, headers, body)


async def request(method: str, address: str, headers: dict[str, str], body: bytes) -> str:
    """Send one request and return the status line of a successful response. Raise DeliveryError on failure."""
    context_token = _IS_SECRET.set(True)
    try:
        with trio.fail_after(REQUEST_S_MAX):
            async with http_client() as http, http.stream(method, address, headers=headers, content=body) as response:
                detail = "" if response.is_success else await _beginning(response)
    except trio.TooSlowError:
        raise NotSent(f"no response within {REQUEST_S_MAX:.0f} s", may_pass=True) from None
    except (httpx.HTTPError, httpx.InvalidURL, OSError, ValueError) as error:  # includes invalid host names
        message = without_secret(str(error), address) or type(error).__name__
        raise NotSent(f"connection failed: {message}", may_pass=True) from None
    finally:
        _IS_SECRET.reset(context_token)
    status_line = f"{response.status_code} {httpx.codes.get_reason_phrase(response.status_code)}".strip()
    if response.is_success:
        return status_line
    message = f"responded with {status_line}{f': {detail}' if (detail := without_secret(detail, address)) else ''}"
    hint = "the URL has moved: update it in the settings" if response.is_redirect else ""
    raise NotSent(message, hint, may_pass=response.status_code in _PASSING)


async def _beginning(response: httpx.Response) -> str:
    """Return the start of an error response's body, unless it is HTML."""
    if "html" in response.headers.get("content-type", ""):
        return ""
    body = b""
    async for chunk in response.aiter_bytes(ANSWER_CHARS_MAX):
        body += chunk
        if len(body) >= ANSWER_CHARS_MAX:
            break
    return " ".join(body.decode(errors="replace").split())[:ANSWER_CHARS_MAX]


async def _by_apprise(target: Target, message: Notification) -> str:
    payload = {
        "address": target.address,
        "title": message.title,
        "message": message.message,
        "is_bad_news": message.is_bad_news,
    }
    with trio.move_on_after(PROCESS_S_MAX):
        if problem := await _problem_of_apprise(json.dumps(payload).encode()):
            raise NotSent(without_secret(problem, target.address)[:ANSWER_CHARS_MAX])
        return "sent"
    raise NotSent(f"no response within {PROCESS_S_MAX:.0f} s")


async def _problem_of_apprise(payload: bytes) -> str:
    """Run the Apprise subprocess. Return its error description, or an empty string on success."""
    command = [sys.executable, "-P", "-m", APPRISE]
    try:
        process = await trio.run_process(command, stdin=payload, capture_stdout=True, capture_stderr=True, check=False)
    except OSError as error:
        return f"cannot start Apprise: {error.strerror}"
    if process.returncode:
        return (process.stderr.decode(errors="replace").strip().splitlines() or ["Apprise was killed"])[-1]
    return str(json.loads(process.stdout)["problem"])
