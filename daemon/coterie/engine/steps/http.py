"""`type: http` steps, which send an HTTP request, and the HTTP client that all steps share."""

import base64
import json as json_text
import re
from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from http.cookiejar import CookieJar, DefaultCookiePolicy
from typing import Any, ClassVar, Final, Literal

import anyio
import httpx
from anyio.abc import TaskStatus
from pydantic import BaseModel, ConfigDict, Field, field_validator, model_validator

from coterie.engine.error_classes import read_retry_after
from coterie.engine.failures import ErrorClass, StepFailed, ValidationFailure, classify_http_status
from coterie.engine.model import Json
from coterie.engine.settings import EngineSettings
from coterie.engine.steps.executor import StepCall, StepExecutor
from coterie.engine.steps.proxies import build_proxy_mounts
from coterie.formats.quantities import PositiveDuration, Size
from coterie.system.wall_clock import unix_ms

BODY_BYTES_MAX: Final = 16 * 1024 * 1024
SAFE_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS"})
"""Methods without side effects, which need no idempotency key (RFC 9110, 9.2.1)."""

Text = str | int | float | bool
Status = int | Literal["1xx", "2xx", "3xx", "4xx", "5xx"]

_JSON_TYPE: Final = re.compile(r"application/([\w.+-]+\+)?json")
_TEXT_TYPE: Final = re.compile(r"text/|application/(xml|javascript|x-www-form-urlencoded|yaml|[\w.-]+\+xml)")
CONNECTIONS_MAX: Final = 100
IDLE_CONNECTIONS_MAX: Final = 20
IDLE_TIMEOUT_S: Final = 30.0
REDIRECTS_MAX: Final = 10
ERROR_BODY_BYTES_MAX: Final = 16 * 1024
"""Maximum number of bytes of an error response's body to read for the failure details."""

USER_AGENT: Final = "coterie"


class HttpConfig(BaseModel):
    """The configuration of an `http` step."""

    model_config = ConfigDict(extra="forbid")

    method: Literal["GET", "HEAD", "OPTIONS", "POST", "PUT", "PATCH", "DELETE"] = Field(
        "GET", description="The HTTP method."
    )
    url: str = Field(description="An absolute http or https URL.")
    headers: dict[str, Text] = Field(default_factory=dict, description="The request headers.")
    query: dict[str, Text | list[Text] | None] = Field(
        default_factory=dict, description="Parameters to add to the URL's query string."
    )
    json_: Any = Field(None, alias="json", description="A request body to send as JSON.")
    body: str | None = Field(None, description="A request body to send unchanged, encoded as UTF-8.")
    form: dict[str, Text] | None = Field(None, description="A request body to send as a URL-encoded form.")
    expect_status: Status | list[Status] = Field(
        "2xx", description="The status codes that count as success: a code (200), a class (2xx), or a list of them."
    )
    result: Literal["auto", "json", "text", "full"] = Field(
        "auto",
        description=(
            "What the step returns: the response body as JSON (json), as text (text) or decoded by its content "
            "type (auto); or the status, headers, url and body (full)."
        ),
    )
    max_bytes: Size = Field(BODY_BYTES_MAX, description="The maximum size of the response body after decompression.")
    follow_redirects: bool = Field(True, description="Whether to follow redirects, up to 10.")
    connect_timeout: PositiveDuration = Field(10.0, description="The timeout for connecting to the server.")
    read_timeout: PositiveDuration = Field(60.0, description="The maximum time to wait for data from the server.")

    @field_validator("url")
    @classmethod
    def _validate_url(cls, url: str) -> str:
        try:
            parsed = httpx.URL(url)
        except httpx.InvalidURL as error:
            raise ValueError(f"is not a valid URL: {error}") from None
        if parsed.scheme not in ("http", "https") or not parsed.host:
            raise ValueError(f"should start with http:// or https:// and a host, not {url!r}")
        return url

    @field_validator("headers")
    @classmethod
    def _validate_headers(cls, headers: dict[str, Text]) -> dict[str, Text]:
        for name, value in headers.items():
            if not re.fullmatch(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+", name):
                raise ValueError(f"has an invalid header name: {name!r}")
            if re.search(r"[\r\n\0]", str(value)):
                raise ValueError(f"has a line break in the value of header '{name}'")
        return headers

    @model_validator(mode="after")
    def _validate_body(self) -> "HttpConfig":
        bodies = [
            name for name in ("json", "body", "form") if getattr(self, "json_" if name == "json" else name) is not None
        ]
        if len(bodies) > 1:
            raise ValueError(f"'{bodies[0]}' and '{bodies[1]}' are both set, but a request can have only one body")
        if bodies and self.method in ("GET", "HEAD", "OPTIONS"):
            raise ValueError(
                f"'{bodies[0]}' is set, but a {self.method} request has no body; did you mean 'method: POST'?"
            )
        return self

    def build_request(self, idempotency_key: str) -> dict[str, Any]:
        """Build the argument for `HttpClient.stream`."""
        headers = {name: _format_value(value) for name, value in self.headers.items()}
        header_names = {name.lower() for name in headers}
        if self.method not in SAFE_METHODS and "idempotency-key" not in header_names:
            headers["Idempotency-Key"] = idempotency_key
        request: dict[str, Any] = {
            "method": self.method,
            "url": httpx.URL(self.url).copy_merge_params(_build_query(self.query)) if self.query else self.url,
            "follow_redirects": self.follow_redirects,
            "timeout": build_timeout(self.connect_timeout, self.read_timeout),
        }
        if self.json_ is not None:
            request["content"] = json_text.dumps(self.json_, ensure_ascii=False, allow_nan=False).encode()
            headers = headers if "content-type" in header_names else {**headers, "Content-Type": "application/json"}
        elif self.body is not None:
            request["content"] = self.body.encode()
        elif self.form is not None:
            request["data"] = {name: _format_value(value) for name, value in self.form.items()}
        return {**request, "headers": headers}

    def is_expected_status(self, status: int) -> bool:
        """Return whether a status code counts as success."""
        expected = self.expect_status if isinstance(self.expect_status, list) else [self.expect_status]
        return status in expected or f"{status // 100}xx" in expected


class HttpExecutor(StepExecutor[HttpConfig]):
    """Sends one request. An unexpected status raises StepFailed, with the delay from Retry-After if present."""

    config_model: ClassVar[type[BaseModel]] = HttpConfig

    async def execute(self, call: StepCall[HttpConfig]) -> Json:
        """Send the request and return the part of the response that `result` selects."""
        config = call.config
        client = await self.services.resources.get(HttpClient)
        async with client.stream(config.build_request(call.idempotency_key)) as response:
            if not config.is_expected_status(response.status_code):
                raise await build_http_failure(response)
            body = await _read_body(response, config.max_bytes, call)
        return _build_result(config, response, body)


async def _read_body(response: httpx.Response, bytes_max: int, call: StepCall[HttpConfig]) -> bytes:
    body = bytearray()
    async for chunk in response.aiter_bytes():
        body += chunk
        if len(body) > bytes_max:
            raise ValidationFailure(f"the response exceeds {bytes_max} bytes (max_bytes)", detail="")
        call.progress(f"{len(body)} bytes")
    return bytes(body)


def _build_result(config: HttpConfig, response: httpx.Response, body: bytes) -> Json:
    match config.result:
        case "json":
            return _decode_json(body)
        case "text":
            return _decode_text(response, body)
        case "auto":
            return _decode_by_content_type(response, body)
        case "full":
            return {
                "status": response.status_code,
                "headers": dict(response.headers),
                "url": str(response.url),
                "body": _decode_by_content_type(response, body),
            }


def _decode_by_content_type(response: httpx.Response, body: bytes) -> Json:
    content_type = response.headers.get("Content-Type", "").lower()
    if not body:
        return None
    if _JSON_TYPE.match(content_type):
        return _decode_json(body)
    if _TEXT_TYPE.match(content_type) or not content_type:
        return _decode_text(response, body)
    return {"base64": base64.b64encode(body).decode()}


def _decode_json(body: bytes) -> Json:
    try:
        return json_text.loads(body)
    except (ValueError, RecursionError) as error:
        raise ValidationFailure(
            f"the response is not valid JSON: {error}", body[:2000].decode("utf-8", "replace")
        ) from None


def _decode_text(response: httpx.Response, body: bytes) -> str:
    try:
        return body.decode(response.charset_encoding or "utf-8", "replace")
    except LookupError:  # unknown charset
        return body.decode("utf-8", "replace")


def _format_value(value: Text) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _build_query(query: Mapping[str, Text | list[Text] | None]) -> httpx.QueryParams:
    pairs: list[tuple[str, Text | None]] = []
    for name, value in query.items():
        values = value if isinstance(value, list) else [] if value is None else [value]
        pairs += [(name, _format_value(item)) for item in values]
    return httpx.QueryParams(pairs)


class HttpClient:
    """A shared connection pool. It stores no cookies, so that workflows cannot see each other's sessions.

    TLS certificates are verified. Proxies come from the engine's `env` (`HTTPS_PROXY`, `HTTP_PROXY`, `NO_PROXY`).
    """

    def __init__(self, settings: EngineSettings) -> None:
        self.settings = settings
        self._client: httpx.AsyncClient | None = None

    async def run(self, *, task_status: TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        """Open the pool, and close it when cancelled."""
        verify = httpx.create_ssl_context()
        limits = httpx.Limits(
            max_connections=CONNECTIONS_MAX,
            max_keepalive_connections=IDLE_CONNECTIONS_MAX,
            keepalive_expiry=IDLE_TIMEOUT_S,
        )
        async with httpx.AsyncClient(
            verify=verify,
            limits=limits,
            max_redirects=REDIRECTS_MAX,
            trust_env=False,
            cookies=CookieJar(DefaultCookiePolicy(allowed_domains=[])),
            headers={"User-Agent": USER_AGENT},
            mounts=build_proxy_mounts(self.settings.env, limits, verify),
        ) as client:
            self._client = client
            task_status.started()
            await anyio.sleep_forever()

    @asynccontextmanager
    async def stream(self, request: dict[str, Any]) -> AsyncGenerator[httpx.Response]:
        """Send a request and yield the response with its body unread. `request` is passed to `AsyncClient.stream`."""
        assert self._client is not None, "the client must be started before it is used"
        async with self._client.stream(**request) as response:
            yield response


def build_timeout(connect_s: float, read_s: float) -> httpx.Timeout:
    """Build the timeouts for connecting and for each read or write. The step's timeout limits the total time."""
    return httpx.Timeout(connect=connect_s, read=read_s, write=read_s, pool=None)


async def build_http_failure(response: httpx.Response, error_class: ErrorClass | None = None) -> StepFailed:
    """Build the failure for an unexpected response, including the start of its body and its Retry-After delay."""
    body = await _read_error_body(response)
    status = f"{response.status_code} {response.reason_phrase}".strip()
    url = response.request.url.copy_with(query=None, username=None, password=None)
    if error_class is None:
        error_class = classify_http_status(response.status_code) if response.status_code >= 300 else "validation"
    return StepFailed(
        f"{response.request.method} {url} returned {status}",
        error_class,
        read_retry_after(response.headers, unix_ms() / 1000),
        detail=body,
    )


async def _read_error_body(response: httpx.Response) -> str:
    body = bytearray()
    try:
        async for chunk in response.aiter_bytes():
            body += chunk
            if len(body) > ERROR_BODY_BYTES_MAX:
                break
    except httpx.TransportError as error:
        return f"(cannot read the response body: {error})"
    return bytes(body[:ERROR_BODY_BYTES_MAX]).decode("utf-8", "replace")
