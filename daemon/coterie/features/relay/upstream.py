"""Forwarding of a job's HTTP requests to the repository's server."""

import json
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

import httpx

from coterie.actions.runner.service.http import HttpRequest, Response
from coterie.features.relay.grant import RelayError
from coterie.forge.hosts import Host

READ_S_MAX: Final = 600.0
"""A server can be silent for a long time while it prepares a large pack."""
CONNECT_S_MAX: Final = 30.0
JSON_BYTES_MAX: Final = 16 * 1024 * 1024
_REQUEST_HEADERS: Final = (
    *("accept", "accept-encoding", "content-encoding", "content-length", "content-type", "git-protocol"),
    *("if-modified-since", "if-none-match", "range", "user-agent", "x-github-api-version", "graphql-features"),
)
"""Other headers are dropped, because some of them change the method (X-HTTP-Method-Override) or the user (Sudo)."""
_RESPONSE_HEADERS: Final = (
    *("cache-control", "content-disposition", "content-encoding", "content-range", "content-type", "etag"),
    *("last-modified", "link", "location", "retry-after", "www-authenticate", "x-total-count"),
    *(f"x-ratelimit-{name}" for name in ("limit", "remaining", "reset", "resource", "used")),
)
_AMBIGUOUS_PATH: Final = re.compile(r"//|/\s*\.\.?\s*(?:/|$)|[\\\x00-\x1f\x7f]|%[0-9a-fA-F]{2}|^[^/]")
_HTTPS_SERVER: Final = re.compile(r"https://([a-z0-9.:-]+)/")
_RESERVED_PARAMETERS: Final = frozenset({"sudo", "token", "access_token", "_method", "callback"})
"""They change the user or the method, or wrap the answer in JavaScript, which the relay could not filter."""


@dataclass(frozen=True, slots=True)
class Upstream:
    """The sender of one request's upstream calls. `resources` is closed once the job has received the response."""

    http: httpx.AsyncClient
    resources: AsyncExitStack

    async def forward(
        self,
        request: HttpRequest,
        base_url: str,
        path: str,
        authorization: str,
        body: AsyncIterator[bytes] | bytes | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Response:
        """Forward a request to `path` under `base_url`, and stream the response. Redirects are left to the job.

        A `body` of bytes is JSON that replaces both the request's body and its query.
        """
        require_unambiguous_path(path)  # it may have been derived from the request's path since that was checked
        sent = {"accept-encoding": "identity"}
        sent |= {name: request.headers[name] for name in _REQUEST_HEADERS if name in request.headers}
        query = parse_qsl(request.raw_query, keep_blank_values=True)
        query = [(name, value) for name, value in query if name.lower() not in _RESERVED_PARAMETERS]
        if isinstance(body, bytes):
            sent.pop("content-encoding", None)
            sent, query = sent | {"content-type": "application/json", "content-length": str(len(body))}, []
        elif request.method in ("GET", "HEAD"):
            sent.pop("content-length", None)
        elif body is None:
            body = request.body
        if "/api/" in f"{base_url}/" and not isinstance(body, bytes | None):
            query.append(("sudo", ""))  # takes precedence over the same field in a multipart upload to Gitea
        sent = {
            name: value for name, value in {**sent, **(headers or {}), "authorization": authorization}.items() if value
        }
        return await self._send(
            request.method, f"{base_url}{quote(path)}{'?' if query else ''}{urlencode(query)}", sent, body
        )

    async def follow_download(self, request: HttpRequest, response: Response, host: Host) -> Response:
        """Follow the forge's redirect to a signed download URL on one of its own domains, without any credential.

        A job can choose other targets, for example as the external URL of a release asset, and this machine may be in
        a network that the job cannot reach.
        """
        location = response.headers.get("location", "")
        if request.method != "GET" or response.status != HTTPStatus.FOUND or not _is_download_url(location, host):
            return response
        return await self._send("GET", location, {"accept-encoding": "identity"}, None)

    async def _send(
        self, method: str, url: str, headers: Mapping[str, str], body: AsyncIterator[bytes] | bytes | None
    ) -> Response:
        timeout = httpx.Timeout(READ_S_MAX, connect=CONNECT_S_MAX)
        try:
            # Building the request directly omits the client's cookies, which may hold another job's session.
            outgoing = httpx.Request(
                method, url, headers=headers, content=body, extensions={"timeout": timeout.as_dict()}
            )
            response = await self.http.send(outgoing, stream=True)
        except (httpx.RequestError, httpx.InvalidURL, UnicodeError) as error:
            raise RelayError(f"cannot reach {urlsplit(url).hostname}: {error or type(error).__name__}", 502) from None
        self.resources.push_async_callback(response.aclose)
        received = {name: response.headers[name] for name in _RESPONSE_HEADERS if name in response.headers}
        return Response(response.status_code, received, _RawBody(response))


def require_unambiguous_path(path: str) -> None:
    """Raise RelayError if a client, a proxy or the forge could normalize a decoded path into another one."""
    if _AMBIGUOUS_PATH.search(path):
        raise RelayError("invalid path", 400)


def _is_download_url(url: str, host: Host) -> bool:
    server = urlsplit(host.web).netloc.lower()
    domains = (server, *host.dialect.download_domains)
    match = _HTTPS_SERVER.match(url)
    return match is not None and any(f".{match[1]}".endswith(f".{domain}") for domain in domains)


async def read_body(response: Response) -> bytes:
    """Return the body of a response. Raise RelayError if it is too large."""
    if isinstance(response.body, bytes):
        return response.body
    assert isinstance(response.body, AsyncIterator)
    data = bytearray()
    async for chunk in response.body:
        data += chunk
        if len(data) > JSON_BYTES_MAX:
            raise RelayError(f"the forge's answer exceeds {JSON_BYTES_MAX} bytes; request a smaller page", 502)
    return bytes(data)


async def read_json(response: Response) -> dict[str, Any]:
    """Parse the JSON object in a forwarded response. Raise RelayError if it has none."""
    data = await read_body(response)
    with suppress(ValueError, RecursionError):
        if isinstance(document := json.loads(data), dict):
            return document
    raise RelayError(f"the forge answered with status {response.status} and no JSON", max(response.status, 400))


class _RawBody(AsyncIterator[bytes]):
    def __init__(self, response: httpx.Response) -> None:
        self._chunks = response.aiter_raw()

    async def __anext__(self) -> bytes:
        try:
            return await anext(self._chunks)
        except httpx.RequestError as error:
            raise ConnectionError(str(error)) from error
