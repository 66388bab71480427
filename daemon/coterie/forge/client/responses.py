"""Forge API responses, and the conversion of error responses into actionable errors."""

import json
import re
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import datetime
from email.utils import parsedate_to_datetime
from typing import Any, Final
from urllib.parse import urljoin

from coterie_protocols.errors import UserError

APP_SOURCE: Final = "the GitHub App"
"""The `source` of an App's tokens."""
MESSAGE_CHARS_MAX: Final = 500
_EXIT_CODES: Final = {401: 4, 403: 4, 404: 5, 410: 5, 0: 75, 429: 75, 500: 75, 502: 75, 503: 75, 504: 75}
_CODES: Final = {4: "not-allowed", 5: "not-found", 75: "try-later"}
_NO_TOKEN_HINT: Final = (
    "sign in with `gh auth login` or set GH_TOKEN; see docs/guides/repositories.md for the variables for other hosts"
)
STORED_TOKEN: Final = "`coterie repository add --with-token`"
SHARED_TOKEN: Final = "`coterie repository add --shared --with-token`"
"""The sources of the tokens that a command has stored."""
_LINK: Final = re.compile(r'<([^<>]+)>((?:\s*;\s*[^;,"=]+(?:="[^"]*"|=[^;,"]*)?)*)')


@dataclass(frozen=True, slots=True)
class ApiResponse:
    """An HTTP response from a forge API. Header names are in lower case."""

    status: int
    url: str
    headers: Mapping[str, str] = field(default_factory=dict[str, str])
    body: bytes = b""
    is_unchanged: bool = False
    """True if the server returned 304 and the body comes from the cache.

    Such a request does not count against the rate limit.
    """

    def find_token_expiry(self, within_s: float) -> datetime | None:
        """Return when the request's token expires, if GitHub says that it does within that time by its own clock."""
        text = self.headers.get("github-authentication-token-expiration", "").replace(" UTC", " +0000")
        try:
            expiry, now = datetime.strptime(text, "%Y-%m-%d %H:%M:%S %z"), parsedate_to_datetime(self.headers["date"])
        except (KeyError, ValueError):
            return None
        return expiry if expiry.timestamp() - now.timestamp() < within_s else None

    def json(self) -> Any:
        """Parse the body as JSON, or return None if it is empty. Raise ApiError if it is invalid."""
        try:
            return json.loads(self.body) if self.body.strip() else None
        except (ValueError, RecursionError):
            raise self.build_format_error() from None

    def json_object(self) -> dict[str, Any]:
        """Parse the body as a JSON object. Raise ApiError if it is anything else."""
        document = self.json()
        if not isinstance(document, dict):
            raise self.build_format_error()
        return document

    @contextmanager
    def read(self) -> Generator[Any]:
        """Yield the parsed body, and convert lookup and type errors in the `with` block to ApiError."""
        document = self.json()
        try:
            yield document
        except (LookupError, TypeError, ValueError, AttributeError):
            raise self.build_format_error() from None

    def build_format_error(self) -> "ApiError":
        """Return the error for a response that does not have the documented format."""
        return ApiError(f"unexpected response format from {self.url}", "check that this is the URL of the API", self)

    def count_pages(self) -> int:
        """Return the number of pages of the list that this response starts, according to `X-Total-Count`."""
        total = self.headers.get("x-total-count", "")
        items = self.json() if total.isdecimal() else None
        return -(-int(total) // len(items)) if isinstance(items, list) and items else 1

    def find_link(self, relation: str) -> str:
        """Return the URL for a `Link` relation such as `next` or `last`, or an empty string if there is none."""
        for url, parameters in _LINK.findall(self.headers.get("link", "")):
            if re.search(rf'rel="?(?:[^"]*\s)?{relation}\b', parameters):
                return str(urljoin(self.url, url))
        return ""


@dataclass(frozen=True, slots=True)
class GraphQLResponse:
    """The result of a GraphQL query. A partial result has both data and errors."""

    data: Mapping[str, Any]
    errors: tuple[Mapping[str, Any], ...]
    response: ApiResponse


class ApiError(UserError):
    """A failed API request. `response` is None if the server could not be reached."""

    code = "github"

    def __init__(self, message: str, hint: str = "", response: ApiResponse | None = None) -> None:
        super().__init__(message, hint)
        self.response = response
        self.status = response.status if response else 0
        self.exit_code = _EXIT_CODES.get(self.status, 1)
        self.code = _CODES.get(self.exit_code, "github")


def is_access_error(error: UserError) -> bool:
    """Return whether the token is invalid, lacks a permission or cannot see the resource.

    Another member's token may still work in these cases.
    """
    return isinstance(error, ApiError) and error.status in (401, 403, 404)


def is_temporary(error: UserError) -> bool:
    """Return whether the forge was unreachable, failed or limited the rate. It may still answer another member."""
    is_server_error = isinstance(error, ApiError) and error.status >= 500
    return is_server_error or isinstance(error, ForgeUnreachable | RateLimited)


def is_denied(error: ApiError) -> bool:
    """Return whether the forge lacks a feature or hides it from the token, so that trying again is pointless."""
    return error.status in (403, 404) and not isinstance(error, RateLimited)


class ForgeUnreachable(ApiError):
    """No response was received."""

    def __init__(self, url: str, error: Exception) -> None:
        reason = str(error) or type(error).__name__
        tls_hint = "; use http:// if the server does not support TLS" if url.startswith("https://") else ""
        super().__init__(f"cannot reach {url}: {reason}", f"check the network and the URL{tls_hint}")


class RateLimited(ApiError):
    """The rate limit was exceeded. No request may be sent for `wait_s` seconds."""

    def __init__(self, message: str, wait_s: float, response: ApiResponse | None = None) -> None:
        super().__init__(message, "the rate limit is shared by all programs that use the same token", response)
        self.wait_s = wait_s
        self.exit_code, self.code = 75, "try-later"


class OwnerUnavailable(ApiError):
    """The host is reachable, but rejects requests about this owner."""


class NoSuchOwner(OwnerUnavailable):
    """The owner does not exist or is not visible to the token."""

    def __init__(self, host: str, name: str) -> None:
        super().__init__(f"user or organization {name} not found on {host}", "check the name", ApiResponse(404, host))


def build_api_error(method: str, response: ApiResponse, token_source: str) -> ApiError:
    """Return the error for a response with status 400 or above."""
    server_message = extract_error_message(response)
    message = (
        f"{method} {response.url.partition('?')[0]}: {response.status}{f' {server_message}' if server_message else ''}"
    )
    return ApiError(message, _build_hint(response, token_source), response)


def extract_error_message(response: ApiResponse) -> str:
    """Return the server's error message and the errors that it lists, or an empty string if there are none."""
    try:
        document = json.loads(response.body)
    except (ValueError, RecursionError):
        return ""
    if not isinstance(document, dict):
        return ""
    raw_errors = document.get("errors")
    errors = [_format_error(error) for error in raw_errors] if isinstance(raw_errors, list) else []
    message = ": ".join(filter(None, [str(document.get("message") or ""), ", ".join(filter(None, errors))]))
    return message[:MESSAGE_CHARS_MAX]


def _format_error(error: object) -> str:
    if not isinstance(error, dict):
        return str(error)
    return str(error.get("message") or " ".join(str(error[key]) for key in ("field", "code") if error.get(key)))


def _build_hint(response: ApiResponse, token_source: str) -> str:
    if sso_match := re.search(r"required;\s*url=(\S+)", response.headers.get("x-github-sso", "")):
        return f"the organization requires single sign-on: authorize the token at {sso_match[1]}"
    if response.status == 401 and token_source == APP_SOURCE:
        return f"check that {APP_SOURCE} is still installed, and is not suspended"
    if response.status == 401 and token_source:
        command = SHARED_TOKEN if token_source == SHARED_TOKEN else STORED_TOKEN
        return f"the token from {token_source} is wrong or no longer valid: renew it, or replace it with {command}"
    if response.status == 401:
        return _NO_TOKEN_HINT
    required = response.headers.get("x-accepted-github-permissions") or response.headers.get("x-accepted-oauth-scopes")
    if response.status == 403 and token_source:
        lack = f"lacks a permission{f': {required}' if required else ''}"
        if token_source == APP_SOURCE:
            return f"{APP_SOURCE} {lack}; add it in the App's settings, and accept the change for the installation"
        return f"the token from {token_source} {lack}"
    if response.status in (403, 404):
        return (
            "check the name and the token's access"
            if token_source
            else "only public resources are visible without a token"
        )
    return ""
