"""The HTTP connection to a daemon's control socket. It uses only the standard library, for fast startup."""

import http.client
import io
import json
import os
import socket
import stat
import sys
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager, nullcontext, suppress
from pathlib import Path
from struct import pack
from time import monotonic
from typing import TYPE_CHECKING, Any, NamedTuple, cast
from urllib.parse import quote, unquote, urlencode

from coterie.system.descriptors import CONTROL_BYTES, decode_descriptor, encode_descriptor
from coterie.system.locations import (
    JOB_SOCKET_VARIABLE,
    JOB_TOKEN_VARIABLE,
    SYSTEM_SOCKET,
    SYSTEM_UNITS,
    UNIT_NAME,
    parse_remote_socket,
    shorten_socket_path,
)
from coterie_protocols.errors import TryLater, UserError

if TYPE_CHECKING:
    from coterie.client.calls.tunnel import Tunnel

Document = dict[str, Any]
"""A JSON object of any shape. The responses that clients read have types in the `documents` modules."""
Body = Mapping[str, object]

REQUEST_TIMEOUT_S = 30.0
CONNECT_TIMEOUT_S = 10
STREAM_TIMEOUT_S = 45.0  # three heartbeats of /v1/events
TIMEOUT_S_MIN = 0.001  # 0 would make the socket non-blocking
RESPONSE_BYTES_MAX = 64 * 1024 * 1024
CHUNK_BYTES = 64 * 1024
SIZE_HEADER = "coterie-blob-bytes"
DESCRIPTOR_HEADER = "coterie-descriptor"
"""See `coterie.api.descriptors`."""
FILE_CHUNK_BYTES = 1024 * 1024
OLDEST_DAEMON = (0, 7)
"""The oldest release whose responses a client can read."""
RESTART_HINT = "restart it with this release: `coterie down` and `coterie up -d`, or `coterie service install`"
_ROUTES_OF_ANY_RELEASE = frozenset({"/v1/stop", "/v1/members/drain"})
"""The requests with which an upgrade replaces a daemon, however old it is."""
_JSON_HEADERS = {"Content-Type": "application/json"}
_RUN_AS_OWNER_HINT = "run the command as the daemon's user or as root"


class DaemonNotRunning(UserError):
    """The control socket is not reachable."""

    code = "no-daemon"
    exit_code = 69


class DaemonTooOld(UserError):
    """The daemon runs a release that lacks what the client needs."""

    def __init__(self, problem: str, remote: object = None) -> None:
        super().__init__(problem, "upgrade it: coterie peer upgrade HOST" if remote else RESTART_HINT)


def build_no_job_access_error() -> DaemonNotRunning:
    return DaemonNotRunning(
        "this job cannot reach the coterie: jobs from forks or Dependabot, steps in containers, shadow runs and "
        "local runs have no credential",
        "submit tasks from a trusted job that a daemon runs, outside a container",
    )


class RequestRejected(UserError):
    """The daemon rejected a request. `problem` is the complete RFC 9457 problem document."""

    def __init__(self, problem: Document) -> None:
        super().__init__(str(problem.get("detail", "the daemon rejected the request")), str(problem.get("hint", "")))
        if self.message.endswith(("Unexpected keyword argument", "Extra inputs are not permitted")):
            self.hint = "the running daemon may be too old for this request; upgrade it, and run: coterie restart"
        self.problem = problem
        self.code = str(problem.get("code", "internal"))
        self.exit_code = int(problem.get("exit_code", 70))


class OptionalRoute:
    """Ends a block quietly if the daemon responds with 404: it lacks the object, or the feature that has the route."""

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        return isinstance(error, RequestRejected) and error.problem.get("status") == http.client.NOT_FOUND


class StreamEnded(TryLater):
    """A stream was interrupted because the daemon stopped or is overloaded."""


class _Descriptor(NamedTuple):
    """Takes the place of a request's body."""

    number: int


class _Response(http.client.HTTPResponse):
    passed_file: io.FileIO | None = None
    """Takes the place of the body."""
    channel: socket.socket | None = None  # for changing the timeout while reading

    def __init__(self, sock: socket.socket, *args: Any, **kwargs: Any) -> None:
        super().__init__(sock, *args, **kwargs)
        self.channel = sock


class _UnixConnection(http.client.HTTPConnection):
    response_class = _Response

    def __init__(self, path: Path, timeout_s: float) -> None:
        super().__init__("localhost", timeout=timeout_s, blocksize=CHUNK_BYTES)
        self._path = path
        self.descriptor: int | None = None
        """It is sent with the next bytes."""

    def send(self, data: Any) -> None:
        if self.descriptor is not None:
            data = data[self.sock.sendmsg([data], encode_descriptor(self.descriptor)) :]
            self.descriptor = None
        super().send(data)

    def receive_file(self) -> io.FileIO | None:
        """Return the file that accompanies the response. Reading the response would discard it."""
        _, control, _, _ = self.sock.recvmsg(1, CONTROL_BYTES, socket.MSG_PEEK | socket.MSG_CMSG_CLOEXEC)
        descriptor = decode_descriptor(control)
        return None if descriptor is None else io.FileIO(descriptor)

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        # Only a blocking socket waits when the listen backlog is full. See EAGAIN in connect(2) and unix(7).
        self.sock.setblocking(True)
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, pack("ll", CONNECT_TIMEOUT_S, 0))
        try:
            with shorten_socket_path(self._path) as address:
                self.sock.connect(address)
        except OSError:
            self.sock.close()
            raise
        self.sock.settimeout(self.timeout)


class Connection:
    """A connection to one daemon. Any call may raise `DaemonNotRunning`, `RequestRejected` or another UserError."""

    def __init__(self, path: Path, tried: tuple[Path, ...] = ()) -> None:
        self.path = path
        self.remote = parse_remote_socket(path)
        self.on_warning: Callable[[str], None] = lambda _: None
        """Called with the warning that the daemon attaches to a response, if any."""
        self._tried = tried or (path,)
        self.is_job_socket = os.fspath(path) == os.environ.get(JOB_SOCKET_VARIABLE)
        """Whether this process is a job step, which may only submit worker tasks and read those of its run."""
        self.checks_release = False
        """Whether the next request must first make sure that the daemon is not older than OLDEST_DAEMON."""
        self.passes_descriptors = False
        """Whether that check has shown that descriptors reach the daemon."""
        self.away_since: float | None = None
        """The monotonic time since which a `WaitingClient` has been waiting for the daemon, if it is."""
        token = os.environ.get(JOB_TOKEN_VARIABLE, "") if self.is_job_socket else ""
        self._credentials = {"Authorization": f"Bearer {token}"} if token else {}

    @property
    def address(self) -> str:
        """The value of `--socket` that leads to this daemon."""
        return str(self.remote or self.path)

    @property
    def tunnel(self) -> "Tunnel | None":
        if self.remote is None:
            return None
        from coterie.client.calls.tunnel import get_tunnel  # slow to import

        return get_tunnel(self.remote)

    def get(self, path: str, /, *, timeout_s: float = REQUEST_TIMEOUT_S, **query: object) -> Any:
        """Return the JSON document of a route. Annotate the result with the document type of the route's view.

        Pass each variable segment of `path` through `quote_segment`. Query parameters that are None are omitted.
        """
        return self._call("GET", add_query(path, query), timeout_s=timeout_s)

    def post(
        self, path: str, body: Body | None = None, /, *, timeout_s: float = REQUEST_TIMEOUT_S, **query: object
    ) -> Any:
        """Like `get`, with a JSON body, which is an empty object by default."""
        return self._call("POST", add_query(path, query), json.dumps(body or {}).encode(), _JSON_HEADERS, timeout_s)

    def put(self, path: str, body: Body | None = None, /, **query: object) -> Any:
        """Like `get`, with an optional JSON body."""
        if body is None:
            return self._call("PUT", add_query(path, query))
        return self._call("PUT", add_query(path, query), json.dumps(body).encode(), _JSON_HEADERS)

    def delete(self, path: str, /, **query: object) -> Any:
        """Like `get`."""
        return self._call("DELETE", add_query(path, query))

    def post_stream(self, path: str, chunks: Iterable[bytes], timeout_s: float, query: Mapping[str, object]) -> Any:
        """Like `post`, with a body of any size."""
        return self._call(
            "POST", add_query(path, query), chunks, {"Content-Type": "application/octet-stream"}, timeout_s
        )

    def post_file(self, path: str, file: Path, timeout_s: float, media_type: str = "application/octet-stream") -> Any:
        """Like `post`, with the content of a file. Raise OSError."""
        with file.open("rb") as body:
            headers = {"Content-Type": media_type}
            if self.passes_descriptors:
                headers[DESCRIPTOR_HEADER] = "body"
                return self._call("POST", path, _Descriptor(body.fileno()), headers, timeout_s)
            headers["Content-Length"] = str(os.fstat(body.fileno()).st_size)
            return self._call("POST", path, body, headers, timeout_s)

    def get_stream(self, path: str, timeout_s: float, query: Mapping[str, object]) -> Generator[bytes]:
        """Like `get`, for a response of any size."""
        return self._stream(add_query(path, query), timeout_s)

    def get_bytes(self, path: str, timeout_s: float, query: Mapping[str, object]) -> bytes:
        """Like `get_stream`, for a response that is of use only as a whole."""
        body = io.BytesIO()  # unlike a join, it does not need tens of megabytes twice
        body.writelines(self.get_stream(path, timeout_s, query))
        return body.getvalue()

    def open_tunnel(self, target: str) -> tuple[socket.socket, str]:
        """Send a CONNECT request, and return a socket that leads to its target. The caller closes it.

        Also return the limit at which a public relay ends the tunnel, or an empty string.
        """
        with self._request("CONNECT", target) as response:
            assert response.channel is not None
            return response.channel.dup(), response.getheader("coterie-relay-limit", "")

    def _get_text(self, target: str, **query: object) -> str:
        """Return a response body as text."""
        with self._request("GET", add_query(target, query)) as response:
            return _read_body(response).decode()

    def _events(self, target: str, within_s: float | None = None) -> Generator[tuple[str, Document]]:
        """Yield server-sent events as (event, document) until the daemon ends the stream.

        Raise TimeoutError after `within_s` seconds, and StreamEnded if the daemon's heartbeats stop.
        """
        deadline = None if within_s is None else monotonic() + within_s
        timeout_s = STREAM_TIMEOUT_S if within_s is None else _clamp_timeout(within_s)
        with self._open("GET", target, timeout_s=timeout_s) as response:
            try:
                yield from _iter_server_sent_events(response, deadline)
            except TimeoutError:
                if deadline is not None and monotonic() >= deadline:
                    raise
                raise self._build_stopped_error() from None

    def _log(self, target: str, attempt: int | None, follow: bool, offset: int) -> Generator[bytes]:
        """Stream a log from byte `offset`. With `follow`, reconnect at the current offset after an idle timeout."""
        while True:
            query = {"offset": offset, "follow": follow, "attempt": attempt}
            try:
                with self._open("GET", add_query(target, query), timeout_s=STREAM_TIMEOUT_S) as response:
                    for chunk in iter_chunks(response):
                        offset += len(chunk)
                        yield chunk
                    return
            except TimeoutError:
                if not follow:
                    raise StreamEnded("the daemon stopped sending the log", "try again in a moment") from None

    def _stream(self, target: str, timeout_s: float) -> Generator[bytes]:
        """Stream a response body. `timeout_s` applies to each chunk."""
        headers = {DESCRIPTOR_HEADER: "accepted"} if self.passes_descriptors else None
        with self._request("GET", target, None, headers, timeout_s) as response:
            yield from iter_chunks(response)

    def _check_release(self, timeout_s: float) -> None:
        """Raise DaemonTooOld before a request that the daemon could misread, or answer with missing fields."""
        try:
            # Before 0.8.0, only the status has the version. It is slower, and unavailable until admission.
            health = self._probe("/v1/health", timeout_s)
            version = str(health.get("version") or self._probe("/v1/status", timeout_s).get("version", ""))
        except RequestRejected:
            return  # the caller's own request reports the reason
        if tuple(map(int, version.split(".")[:2])) < OLDEST_DAEMON:
            raise DaemonTooOld(f"the daemon runs release {version}, which is too old for this client", self.remote)
        self.checks_release = False
        self.passes_descriptors = bool(health.get("has_descriptor"))

    def _probe(self, route: str, timeout_s: float) -> Document:
        with open(os.devnull, "rb") as file:
            body = None if self.remote else _Descriptor(file.fileno())
            with self._send("GET", route, body, None, timeout_s) as response:
                return _read_document(response)

    def _build_unreachable_error(self, error: OSError) -> DaemonNotRunning:
        if self.is_job_socket:
            return build_no_job_access_error()
        if isinstance(error, PermissionError):
            return DaemonNotRunning(
                f"permission denied for the daemon's socket {self.path}", _format_access_hint(self.path)
            )
        paths = " and ".join(str(path) for path in self._tried)
        is_service = SYSTEM_SOCKET in self._tried and (SYSTEM_UNITS / UNIT_NAME).exists()
        start_command = "sudo coterie service install" if is_service else "coterie up -d"
        hint = f"start it with `{start_command}`, or specify its socket with --socket PATH"
        if sys.platform != "linux":
            hint = "set COTERIE_SOCKET=ssh://HOST, or set up a machine with `coterie peer add HOST`"
        return DaemonNotRunning(f"no daemon is listening on {paths}", hint)

    def _build_stopped_error(self) -> StreamEnded:
        hint = f"check whether it is running: coterie --socket {self.address} status"
        return self._explain_by_ssh() or StreamEnded("the daemon has stopped", hint)

    def _explain_by_ssh(self) -> StreamEnded | None:
        error = self.tunnel.explain_failure() if self.tunnel is not None else None
        return None if error is None else StreamEnded(error.message, error.hint)

    def _locate_socket(self) -> Path:
        try:
            return self.path if self.tunnel is None else self.tunnel.open()
        except UserError as error:
            raise DaemonNotRunning(error.message, error.hint) from None

    def _call(
        self,
        method: str,
        target: str,
        body: Any = None,
        headers: Mapping[str, str] | None = None,
        timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> Any:
        with self._request(method, target, body, headers, timeout_s) as response:
            return _read_document(response)

    @contextmanager
    def _request(
        self,
        method: str,
        target: str,
        body: Any = None,
        headers: Mapping[str, str] | None = None,
        timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> Generator[_Response]:
        try:
            with self._open(method, target, body, headers, timeout_s) as response:
                yield response
        except TimeoutError:
            raise self._explain_by_ssh() or TryLater(
                f"the daemon on {self.address} did not respond within {timeout_s:g} s", "check its log, or try again"
            ) from None

    @contextmanager
    def _open(
        self,
        method: str,
        target: str,
        body: Any = None,
        headers: Mapping[str, str] | None = None,
        timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> Generator[_Response]:
        if self.is_job_socket and not target.startswith("/v1/tasks"):
            # The daemon would reject the request. This error lets commands fall back to the job's local runs.
            raise DaemonNotRunning(
                "job steps may only submit worker tasks and read the tasks of their own run",
                "run the command outside a job",
            )
        if self.checks_release and target.partition("?")[0] not in _ROUTES_OF_ANY_RELEASE:
            self._check_release(timeout_s)
        with self._send(method, target, body, headers, timeout_s) as response:
            yield response

    @contextmanager
    def _send(
        self, method: str, target: str, body: Any, headers: Mapping[str, str] | None, timeout_s: float
    ) -> Generator[_Response]:
        with closing(_UnixConnection(self._locate_socket(), timeout_s)) as connection:
            try:
                connection.connect()
            except OSError as error:
                raise self._explain_by_ssh() or self._build_unreachable_error(error) from None
            try:
                with _exchange(connection, method, target, body, {**self._credentials, **(headers or {})}) as response:
                    if warning := response.headers.get("Coterie-Warning"):
                        self.on_warning(unquote(warning))
                    if response.status >= 400:
                        raise RequestRejected(_read_document(response))
                    yield response
            except TimeoutError:
                raise
            except (http.client.HTTPException, ConnectionError) as error:
                error_name = type(error).__name__
                raise self._explain_by_ssh() or StreamEnded(
                    f"the daemon on {self.address} closed the connection ({error_name})", "check its log"
                ) from None


@contextmanager
def _exchange(
    connection: _UnixConnection, method: str, target: str, body: Any, headers: Mapping[str, str]
) -> Generator[_Response]:
    if isinstance(body, _Descriptor):
        connection.descriptor = body.number
        body = None
    # The daemon rejects an oversized body before reading all of it. Its response contains the reason.
    with suppress(BrokenPipeError, ConnectionResetError):
        connection.request(method, target, body, dict(headers))
    file = connection.receive_file() if DESCRIPTOR_HEADER in headers else None
    with file or nullcontext():
        response = cast("_Response", connection.getresponse())
        if file is None and DESCRIPTOR_HEADER in response.headers:
            raise UserError("cannot receive a file from the daemon", "raise the limit of open files: ulimit -n")
        response.passed_file = file
        yield response


def _format_access_hint(path: Path) -> str:
    """Return a hint on how this user can get access to the socket."""
    import grp  # imported here to keep command startup fast
    import pwd

    try:
        socket_stat = path.stat()
        group, user = grp.getgrgid(socket_stat.st_gid), pwd.getpwuid(os.geteuid()).pw_name
    except (OSError, KeyError):
        return _RUN_AS_OWNER_HINT
    if not socket_stat.st_mode & stat.S_IWGRP:
        return _RUN_AS_OWNER_HINT
    if user in group.gr_mem:
        return f"log in again: this session started before you were added to the group {group.gr_name}"
    return f"join its group with `sudo usermod -aG {group.gr_name} {user}` and log in again, or run the command as root"


def _read_document(response: http.client.HTTPResponse) -> Document:
    raw = _read_body(response)
    try:
        value: object = json.loads(raw)
    except ValueError:
        value = None
    if not isinstance(value, dict):
        return {"detail": f"the socket does not belong to a Coterie daemon (HTTP {response.status})", "exit_code": 69}
    return value  # json.loads makes string keys


def _read_body(response: http.client.HTTPResponse) -> bytes:
    raw = response.read(RESPONSE_BYTES_MAX)
    if response.length:  # truncated, or larger than the limit
        raise http.client.IncompleteRead(raw, response.length)
    return raw


def iter_chunks(response: _Response) -> Iterator[bytes]:
    """Yield the response body in chunks as they arrive."""
    while response.passed_file and (chunk := response.passed_file.read(FILE_CHUNK_BYTES)):
        yield chunk
    while chunk := response.read1(CHUNK_BYTES):  # raises IncompleteRead if a chunked body is interrupted
        yield chunk
    if response.length:  # a body with a Content-Length just ends
        raise http.client.IncompleteRead(b"", response.length)


def iter_lines(chunks: Iterable[bytes]) -> Iterator[str]:
    """Yield each line as soon as it is complete, replacing invalid UTF-8."""
    partial_line = b""
    for chunk in chunks:
        *lines, partial_line = (partial_line + chunk).split(b"\n")
        yield from (line.decode(errors="replace") for line in lines)
    if partial_line:
        yield partial_line.decode(errors="replace")


def _iter_server_sent_events(response: _Response, deadline: float | None) -> Iterator[tuple[str, Document]]:
    event, data = "message", ""
    while raw := _read_line(response, deadline):
        line = raw.decode().rstrip("\r\n")
        if line.startswith("event: "):
            event = line.removeprefix("event: ")
        elif line.startswith("data: "):
            data += line.removeprefix("data: ")
        elif not line and data:
            yield event, json.loads(data)
            event, data = "message", ""


def _read_line(response: _Response, deadline: float | None) -> bytes:
    if deadline is not None and response.channel is not None:
        remaining_s = deadline - monotonic()
        if remaining_s <= 0:
            raise TimeoutError
        response.channel.settimeout(_clamp_timeout(remaining_s))
    return response.readline()


def _clamp_timeout(seconds: float) -> float:
    return min(max(seconds, TIMEOUT_S_MIN), STREAM_TIMEOUT_S)


def quote_segment(text: str) -> str:
    """Percent-encode text as a single URL path segment."""
    return quote(text, safe="")


def add_query(target: str, query: Mapping[str, object]) -> str:
    """Append the parameters that are not None as a query string. Booleans become `true` and `false`."""
    booleans = {True: "true", False: "false"}
    parameters = {
        key: booleans[value] if isinstance(value, bool) else value for key, value in query.items() if value is not None
    }
    return f"{target}?{urlencode(parameters)}" if parameters else target
