"""Sends a message to a target: to a webhook by a signed request, to all others by Apprise."""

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
"""Before the second try; doubled before the next."""
ANSWER_CHARS_MAX: Final = 200
APPRISE: Final = "coterie.monitoring.notifications.apprise_process"
_IS_SECRET: Final = ContextVar("is_secret", default=False)
"""Does this task make a request whose address is a secret? httpx tells each in the log."""
logging.getLogger("httpx").addFilter(lambda _: not _IS_SECRET.get())
_PASSING: Final = frozenset((408, 425, 429, 500, 502, 503, 504))


class NotSent(UserError):
    """A target did not take a message; `may_pass` where another try may help at once."""

    def __init__(self, message: str, hint: str = "", *, may_pass: bool = False) -> None:
        super().__init__(message, hint)
        self.may_pass = may_pass


async def send(target: Target, message: Notification) -> str:
    """Sends it, and returns what was answered. Raises UserError, without the target's secret, after some tries."""
    if target.problem is not None:
        raise target.problem
    if target.is_webhook:
        return await tried(partial(_post, target, message))
    return await _by_apprise(target, message)


async def tried(request: Callable[[], Awaitable[str]]) -> str:
    """The answer to a request; one that fails for a reason that may pass is made again. Raises NotSent."""
    for number in range(1, TRIES):
        try:
            return await request()
        except NotSent as error:
            if not error.may_pass:
                raise
        await trio.sleep(compute_backoff(number - 1, PAUSE_S))
    return await request()


async def _post(target: Target, message: Notification) -> str:
    body = message.as_json()
    headers = {"content-type": "application/json", "x-coterie-delivery": message.id}
    if target.secret:
        headers["x-hub-signature-256"] = f"sha256={signature(target.secret.encode(), body)}"
    return await request("POST", target.address, headers, body)


async def request(method: str, address: str, headers: dict[str, str], body: bytes) -> str:
    """Sends one request, and returns the status of a good answer. Raises NotSent."""
    before = _IS_SECRET.set(True)
    try:
        with trio.fail_after(REQUEST_S_MAX):
            async with http_client() as http, http.stream(method, address, headers=headers, content=body) as answer:
                said = "" if answer.is_success else await _beginning(answer)
    except trio.TooSlowError:
        raise NotSent(f"no answer within {REQUEST_S_MAX:.0f} s", may_pass=True) from None
    except (httpx.HTTPError, httpx.InvalidURL, OSError, ValueError) as error:  # also for a host that is no name
        told = without_secret(str(error), address) or type(error).__name__
        raise NotSent(f"cannot be reached: {told}", may_pass=True) from None
    finally:
        _IS_SECRET.reset(before)
    named = f"{answer.status_code} {httpx.codes.get_reason_phrase(answer.status_code)}".strip()
    if answer.is_success:
        return named
    told = f"answers {named}{f': {said}' if (said := without_secret(said, address)) else ''}"
    hint = "it has moved: write the new address into the settings" if answer.is_redirect else ""
    raise NotSent(told, hint, may_pass=answer.status_code in _PASSING)


async def _beginning(answer: httpx.Response) -> str:
    """Reads what a service says of a refusal, if that is text."""
    if "html" in answer.headers.get("content-type", ""):
        return ""
    said = b""
    async for piece in answer.aiter_bytes(ANSWER_CHARS_MAX):
        said += piece
        if len(said) >= ANSWER_CHARS_MAX:
            break
    return " ".join(said.decode(errors="replace").split())[:ANSWER_CHARS_MAX]


async def _by_apprise(target: Target, message: Notification) -> str:
    given = {
        "address": target.address,
        "title": message.title,
        "message": message.message,
        "is_bad_news": message.is_bad_news,
    }
    with trio.move_on_after(PROCESS_S_MAX):
        if problem := await _problem_of_apprise(json.dumps(given).encode()):
            raise NotSent(without_secret(problem, target.address)[:ANSWER_CHARS_MAX])
        return "sent"
    raise NotSent(f"no answer within {PROCESS_S_MAX:.0f} s")


async def _problem_of_apprise(given: bytes) -> str:
    """Runs the process that sends, and returns what it says went wrong."""
    command = [sys.executable, "-P", "-m", APPRISE]
    try:
        ended = await trio.run_process(command, stdin=given, capture_stdout=True, capture_stderr=True, check=False)
    except OSError as error:
        return f"Apprise cannot be started: {error.strerror}"
    if ended.returncode:
        return (ended.stderr.decode(errors="replace").strip().splitlines() or ["Apprise was killed"])[-1]
    return str(json.loads(ended.stdout)["problem"])
