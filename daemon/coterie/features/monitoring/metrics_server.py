"""A TCP server for metrics, since Prometheus cannot scrape Unix sockets. Its token grants access to metrics only."""

import hmac
import secrets
import ssl
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import structlog
import trio
from prometheus_client import CONTENT_TYPE_LATEST

from coterie.actions.runner.service.http import HttpRequest, Response, serve_untrusted
from coterie.system.disk import write_file_durably
from coterie_protocols.errors import UserError

TOKEN_FILE: Final = "metrics.token"
TOKEN_BYTES: Final = 32
TOKEN_CHARS_MIN: Final = 16
PATH: Final = "/metrics"
_CLOSE: Final = {"connection": "close"}
"""Each scrape uses a new connection, since scrapes are typically 15 s apart."""
_UNAUTHORIZED: Final = Response(
    401, {"www-authenticate": "Bearer", **_CLOSE}, b"this daemon's metrics token is required\n"
)
_NOT_FOUND: Final = Response(404, _CLOSE, b"only GET /metrics is supported\n")

log = structlog.get_logger(__name__)


def read_token(file: Path | None, data_dir: Path) -> str:
    """Read the token from `file` or, if `file` is None, from the data directory. Raise UserError on failure.

    The token in the data directory is generated on first use.
    """
    path = file or data_dir / TOKEN_FILE
    if file is None and not path.exists():
        write_file_durably(path, f"{secrets.token_urlsafe(TOKEN_BYTES)}\n".encode(), mode=0o600)
    try:
        token = path.read_text("ascii").strip()
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else "the file is not ASCII"
        raise UserError(f"cannot read the metrics token from {path}: {reason}", _TOKEN_HINT) from error
    if len(token) < TOKEN_CHARS_MIN:
        raise UserError(f"the token in {path} is shorter than {TOKEN_CHARS_MIN} characters", _TOKEN_HINT)
    return token


_TOKEN_HINT: Final = "run `openssl rand -hex 32 > FILE`, or unset `metrics.token_file` to let the daemon generate one"


@dataclass(frozen=True, slots=True)
class MetricsServer:
    """The metrics server. `address` is HOST:PORT.

    `certificate` and `key` are PEM files. Both are None for plain HTTP.
    """

    address: str
    token: str = field(repr=False)
    exposition: Callable[[], bytes]
    certificate: Path | None = None
    key: Path | None = None

    def check(self) -> None:
        """Raise UserError if the certificate cannot be loaded."""
        try:
            self._load_tls_context()
        except OSError as error:
            reason = error.strerror or str(error)
            raise UserError(
                f"cannot load the metrics certificate: {reason}",
                f"check the `metrics` settings: {self.certificate} and {self.key}",
            ) from error

    async def run(self, task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled, and report the port through `task_status`.

        If the address cannot be bound, log a warning and report port 0.
        """
        host, _, port = self.address.rpartition(":")
        try:
            listeners = await trio.open_tcp_listeners(int(port), host=host.strip("[]"))
        except OSError as error:
            log.warning("cannot start the metrics server", address=self.address, reason=error.strerror)
            task_status.started(0)
            return
        task_status.started(listeners[0].socket.getsockname()[1])
        await serve_untrusted(listeners, self.handle_request, self._wrap_tls)

    def _wrap_tls(self, stream: trio.SocketStream) -> trio.abc.Stream | None:
        try:
            tls = self._load_tls_context()  # reloaded for each connection, to pick up renewed certificates
        except OSError as error:
            log.warning("cannot load the metrics certificate", reason=error.strerror or str(error))
            return None
        return stream if tls is None else trio.SSLStream(stream, tls, server_side=True, https_compatible=True)

    def _load_tls_context(self) -> ssl.SSLContext | None:
        if self.certificate is None:
            return None
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        # The empty password prevents a terminal prompt.
        context.load_cert_chain(self.certificate, self.key, password="")
        return context

    async def handle_request(self, request: HttpRequest) -> Response:
        """Return the metrics if the request carries the token."""
        authorization = request.headers.get("authorization", "")
        if not hmac.compare_digest(authorization.encode(), f"Bearer {self.token}".encode()):
            return _UNAUTHORIZED
        if (request.method, request.path) != ("GET", PATH):
            return _NOT_FOUND
        return Response(200, {"content-type": CONTENT_TYPE_LATEST, **_CLOSE}, self.exposition())
