"""Answers of an API, and what its refusals mean for the person who has to do something about them."""

import json
import re
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import urljoin

from coterie_protocols.errors import UserError

MESSAGE_CHARS_MAX: Final = 500
_EXIT_CODES: Final = {401: 4, 403: 4, 404: 5, 410: 5, 0: 75, 429: 75, 500: 75, 502: 75, 503: 75, 504: 75}
_CODES: Final = {4: "not-allowed", 5: "not-found", 75: "try-later"}
_NO_TOKEN: Final = "sign in by `gh auth login`, or set GH_TOKEN; docs/github.md names the variables for other hosts"
_LINK: Final = re.compile(r'<([^<>]+)>((?:\s*;\s*[^;,"=]+(?:="[^"]*"|=[^;,"]*)?)*)')


@dataclass(frozen=True, slots=True)
class Answer:
    """One answer. The names of headers are in lower case."""

    status: int
    url: str
    headers: Mapping[str, str] = field(default_factory=dict[str, str])
    body: bytes = b""
    is_unchanged: bool = False
    """The server said 304: this is the answer of before, and cost nothing of the limit."""

    def json(self) -> Any:
        """The document in the body, None without one. Raises ApiError where it is none."""
        try:
            return json.loads(self.body) if self.body.strip() else None
        except ValueError:
            raise self.odd() from None

    def document(self) -> dict[str, Any]:
        """The object in the body. Raises ApiError where there is something else."""
        told = self.json()
        if not isinstance(told, dict):
            raise self.odd()
        return told

    @contextmanager
    def read(self) -> Generator[Any]:
        """The document, for the block that reads it. Raises ApiError where that finds another form than it expects."""
        document = self.json()
        try:
            yield document
        except (LookupError, TypeError, ValueError, AttributeError):
            raise self.odd() from None

    def odd(self) -> "ApiError":
        """The error for an answer that has not the form which the API promises."""
        return ApiError(f"{self.url} answers as no such API does", "is this the address of the API?", self)

    def link(self, relation: str) -> str:
        """The URL of the `next`, `last` ... page; empty without one."""
        for url, parameters in _LINK.findall(self.headers.get("link", "")):
            if re.search(rf'rel="?(?:[^"]*\s)?{relation}\b', parameters):
                return str(urljoin(self.url, url))
        return ""


@dataclass(frozen=True, slots=True)
class GraphQLAnswer:
    """The result of a query, and what went wrong with parts of it: either may stand beside the other."""

    data: Mapping[str, Any]
    errors: tuple[Mapping[str, Any], ...]
    answer: Answer


class ApiError(UserError):
    """The API refused a request; `answer` is what it said, None where it could not be reached."""

    code = "github"

    def __init__(self, message: str, hint: str = "", answer: Answer | None = None) -> None:
        super().__init__(message, hint)
        self.answer = answer
        self.status = answer.status if answer else 0
        self.exit_code = _EXIT_CODES.get(self.status, 1)
        self.code = _CODES.get(self.exit_code, "github")


def is_for_others(error: UserError) -> bool:
    """Is the token not valid, or lacks a right, or may not see what is asked for? That of another member may do."""
    return isinstance(error, ApiError) and error.status in (401, 403, 404)


class Unreachable(ApiError):
    """No answer came."""

    def __init__(self, url: str, error: Exception) -> None:
        said = str(error) or type(error).__name__
        super().__init__(
            f"{url} cannot be reached: {said}",
            "check the network, and the address: it begins with http:// where there is no TLS",
        )


class Limited(ApiError):
    """The API wants no more requests before `wait_s` seconds have passed."""

    def __init__(self, message: str, wait_s: float, answer: Answer | None = None) -> None:
        super().__init__(message, "the limit counts for all programs that use the same token", answer)
        self.wait_s = wait_s
        self.exit_code, self.code = 75, "try-later"


class OwnerRefused(ApiError):
    """The host answers, but not about this owner."""


class NoSuchOwner(OwnerRefused):
    """Nobody has that name, or the token may not see them."""

    def __init__(self, host: str, name: str) -> None:
        super().__init__(f"{host} has no user or organisation {name}", "check the name", Answer(404, host))


def refusal(method: str, answer: Answer, token_source: str) -> ApiError:
    """The error that an answer of 400 or more stands for."""
    said = message_of(answer)
    told = f"{method} {answer.url.partition('?')[0]}: {answer.status}{f' {said}' if said else ''}"
    return ApiError(told, _hint(answer, token_source), answer)


def message_of(answer: Answer) -> str:
    """Quotes the server in its own words, with the errors that it lists; empty without any."""
    try:
        document = json.loads(answer.body)
    except ValueError:
        return ""
    if not isinstance(document, dict):
        return ""
    listed = document.get("errors")
    errors = [_text_of(error) for error in listed] if isinstance(listed, list) else []
    said = ": ".join(filter(None, [str(document.get("message") or ""), ", ".join(filter(None, errors))]))
    return said[:MESSAGE_CHARS_MAX]


def _text_of(error: object) -> str:
    if not isinstance(error, dict):
        return str(error)
    return str(error.get("message") or " ".join(str(error[key]) for key in ("field", "code") if error.get(key)))


def _hint(answer: Answer, token_source: str) -> str:
    if approve := re.search(r"required;\s*url=(\S+)", answer.headers.get("x-github-sso", "")):
        return f"the organisation wants single sign-on: approve the token at {approve[1]}"
    if answer.status == 401:
        return f"the token from {token_source} is not valid any more: renew it" if token_source else _NO_TOKEN
    needed = answer.headers.get("x-accepted-github-permissions") or answer.headers.get("x-accepted-oauth-scopes")
    if answer.status == 403 and token_source:
        return f"the token from {token_source} lacks a right{f': {needed}' if needed else ''}"
    if answer.status in (403, 404):
        return "check the name; the token may not see it" if token_source else "without a token only public things show"
    return ""
