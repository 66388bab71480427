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

from coterie.features.monitoring.notifications.notification import Notification
from coterie.features.monitoring.notifications.targets import NotificationTarget
from coterie.forge.client.api import http_client
from coterie.forge.sync.webhook import compute_signature
from coterie.formats.secret_url import redact_url_parts
from coterie_protocols.backoff import compute_backoff
from coterie_protocols.errors import UserError

REQUEST_S_MAX: Final = 10.0
PROCESS_S_MAX: Final = 45.0
ATTEMPTS_MAX: Final = 3
RETRY_DELAY_S: Final = 2.0
"""The delay before the first retry. It doubles for the next one."""
RESPONSE_CHARS_MAX: Final = 200
APPRISE_MODULE: Final = "coterie.features.monitoring.notifications.apprise_process"
_IS_SECRET: Final = ContextVar("is_secret", default=False)
"""Whether the current task is requesting a secret URL, which httpx must not log."""
logging.getLogger("httpx").addFilter(lambda _: not _IS_SECRET.get())
_TRANSIENT_STATUSES: Final = frozenset((408, 425, 429, 500, 502, 503, 504))


class DeliveryError(UserError):
    """A target did not accept a message. `is_transient` is true if an immediate retry may succeed."""

    def __init__(self, message: str, hint: str = "", *, is_transient: bool = False) -> None:
        super().__init__(message, hint)
        self.is_transient = is_transient


async def send_notification(target: NotificationTarget, message: Notification) -> str:
    """Send a message, with retries, and return the response status.

    Raise UserError on failure. Secrets are redacted from the error.
    """
    if target.problem is not None:
        raise target.problem
    if target.is_webhook:
        return await retry_request(partial(_post, target, message))
    return await _send_with_apprise(target, message)


async def retry_request(request: Callable[[], Awaitable[str]]) -> str:
    """Call `request` and return its result, retrying after transient errors. Raise DeliveryError on failure."""
    for attempt in range(1, ATTEMPTS_MAX):
        try:
            return await request()
        except DeliveryError as error:
            if not error.is_transient:
                raise
        await trio.sleep(compute_backoff(attempt - 1, RETRY_DELAY_S))
    return await request()


async def _post(target: NotificationTarget, message: Notification) -> str:
    body = message.as_json()
    headers = {"content-type": "application/json", "x-coterie-delivery": message.id}
    if target.secret:
        headers["x-hub-signature-256"] = f"sha256={compute_signature(target.secret.encode(), body)}"
    return await send_request("POST", target.address, headers, body)


async def send_request(method: str, address: str, headers: dict[str, str], body: bytes) -> str:
    """Send one request and return the status line of a successful response. Raise DeliveryError on failure."""
    context_token = _IS_SECRET.set(True)
    try:
        with trio.fail_after(REQUEST_S_MAX):
            async with http_client() as http, http.stream(method, address, headers=headers, content=body) as response:
                detail = "" if response.is_success else await _read_error_text(response)
    except trio.TooSlowError:
        raise DeliveryError(f"no response within {REQUEST_S_MAX:.0f} s", is_transient=True) from None
    except (httpx.HTTPError, httpx.InvalidURL, OSError, ValueError) as error:  # includes invalid host names
        message = redact_url_parts(str(error), address) or type(error).__name__
        raise DeliveryError(f"connection failed: {message}", is_transient=True) from None
    finally:
        _IS_SECRET.reset(context_token)
    status_line = f"{response.status_code} {httpx.codes.get_reason_phrase(response.status_code)}".strip()
    if response.is_success:
        return status_line
    message = f"responded with {status_line}{f': {detail}' if (detail := redact_url_parts(detail, address)) else ''}"
    hint = "the URL has moved: update it in the settings" if response.is_redirect else ""
    raise DeliveryError(message, hint, is_transient=response.status_code in _TRANSIENT_STATUSES)


async def _read_error_text(response: httpx.Response) -> str:
    """Return the start of an error response's body, unless it is HTML."""
    if "html" in response.headers.get("content-type", ""):
        return ""
    body = b""
    async for chunk in response.aiter_bytes(RESPONSE_CHARS_MAX):
        body += chunk
        if len(body) >= RESPONSE_CHARS_MAX:
            break
    return " ".join(body.decode(errors="replace").split())[:RESPONSE_CHARS_MAX]


async def _send_with_apprise(target: NotificationTarget, message: Notification) -> str:
    payload = {
        "address": target.address,
        "title": message.title,
        "message": message.message,
        "is_bad_news": message.is_bad_news,
    }
    with trio.move_on_after(PROCESS_S_MAX):
        if problem := await _run_apprise(json.dumps(payload).encode()):
            raise DeliveryError(redact_url_parts(problem, target.address)[:RESPONSE_CHARS_MAX])
        return "sent"
    raise DeliveryError(f"no response within {PROCESS_S_MAX:.0f} s")


async def _run_apprise(payload: bytes) -> str:
    """Run the Apprise subprocess. Return its error description, or an empty string on success."""
    command = [sys.executable, "-P", "-m", APPRISE_MODULE]
    try:
        process = await trio.run_process(command, stdin=payload, capture_stdout=True, capture_stderr=True, check=False)
    except OSError as error:
        return f"cannot start Apprise: {error.strerror}"
    if process.returncode:
        return (process.stderr.decode(errors="replace").strip().splitlines() or ["Apprise was killed"])[-1]
    return str(json.loads(process.stdout)["problem"])
