"""Serves the metrics on a TCP port, since Prometheus reads no Unix sockets. Who has the token may read them alone."""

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

from coterie.runner.service.http import HttpRequest, Response, serve_strangers
from coterie.system.disk import write_file_durably
from coterie_protocols.errors import UserError

TOKEN_FILE: Final = "metrics.token"
TOKEN_BYTES: Final = 32
TOKEN_CHARS_MIN: Final = 16
PATH: Final = "/metrics"
_CLOSE: Final = {"connection": "close"}
"""Each look has a connection of its own: most are a quarter of a minute apart."""
_NO_TOKEN: Final = Response(
    401, {"www-authenticate": "Bearer", **_CLOSE}, b"the token of this daemon's metrics is wanted\n"
)
_NOT_HERE: Final = Response(404, _CLOSE, b"here is nothing but GET /metrics\n")

log = structlog.get_logger(__name__)


def read_token(file: Path | None, data_dir: Path) -> str:
    """The token in `file`, else that in the data directory, which is made where there is none. Raises UserError."""
    path = file or data_dir / TOKEN_FILE
    if file is None and not path.exists():
        write_file_durably(path, f"{secrets.token_urlsafe(TOKEN_BYTES)}\n".encode(), mode=0o600)
    try:
        token = path.read_text("ascii").strip()
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is not in ASCII"
        raise UserError(f"the token for the metrics cannot be read from {path}: {reason}", _MAKE_ONE) from error
    if len(token) < TOKEN_CHARS_MIN:
        raise UserError(f"the token in {path} has less than {TOKEN_CHARS_MIN} characters", _MAKE_ONE)
    return token


_MAKE_ONE: Final = "make one: openssl rand -hex 32 > FILE; or leave `metrics.token_file` out, and the daemon makes one"


@dataclass(frozen=True, slots=True)
class MetricsPort:
    """The server. `address` is HOST:PORT; `certificate` and `key` are files in PEM, or both None for plain HTTP."""

    address: str
    token: str = field(repr=False)
    exposition: Callable[[], bytes]
    certificate: Path | None = None
    key: Path | None = None

    def check(self) -> None:
        """Raises UserError where the certificate cannot be used."""
        try:
            self._tls()
        except OSError as error:
            reason = error.strerror or str(error)
            raise UserError(
                f"the certificate of the metrics cannot be used: {reason}",
                f"see `metrics` in the settings: {self.certificate} and {self.key}",
            ) from error

    async def run(self, task_status: trio.TaskStatus[int] = trio.TASK_STATUS_IGNORED) -> None:
        """Serves until cancelled; starts with its port. An address that cannot be had is told in the log."""
        host, _, port = self.address.rpartition(":")
        try:
            listeners = await trio.open_tcp_listeners(int(port), host=host.strip("[]"))
        except OSError as error:
            log.warning("nobody can read the metrics", address=self.address, reason=error.strerror)
            task_status.started(0)
            return
        task_status.started(listeners[0].socket.getsockname()[1])
        await serve_strangers(listeners, self.answer, self._secured)

    def _secured(self, stream: trio.SocketStream) -> trio.abc.Stream | None:
        try:
            tls = self._tls()  # anew each time: certificates are renewed while the daemon runs
        except OSError as error:
            log.warning("the certificate of the metrics cannot be used", reason=error.strerror or str(error))
            return None
        return stream if tls is None else trio.SSLStream(stream, tls, server_side=True, https_compatible=True)

    def _tls(self) -> ssl.SSLContext | None:
        if self.certificate is None:
            return None
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(self.certificate, self.key, password="")  # or it would ask at the terminal for one
        return context

    async def answer(self, request: HttpRequest) -> Response:
        """The metrics, for who has the token."""
        told = request.headers.get("authorization", "")
        if not hmac.compare_digest(told.encode(), f"Bearer {self.token}".encode()):
            return _NO_TOKEN
        if (request.method, request.path) != ("GET", PATH):
            return _NOT_HERE
        return Response(200, {"content-type": CONTENT_TYPE_LATEST, **_CLOSE}, self.exposition())
