"""Serves `FakeScaleSet` on a free port of 127.0.0.1 in background threads.

Tests may modify its state while daemons and commands send requests.
"""

import json
import threading
from collections.abc import Generator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from support.fake_forge.scale_set import FakeScaleSet, ServiceError


def _make_handler(fake: FakeScaleSet) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def _serve(self) -> None:
            request_body = self.rfile.read(int(self.headers.get("content-length", 0)))
            headers = {name.lower(): value for name, value in self.headers.items()}
            with fake.changed:
                fake.requests.append(f"{self.command} {self.path}")
                try:
                    status, response = fake.handle_request(
                        self.command, self.path, headers, json.loads(request_body or b"null")
                    )
                except AssertionError as error:
                    fake.validation_errors.append(str(error))
                    status, response = 500, {"message": str(error)}
                except ServiceError as service_error:
                    kind = (
                        f"GitHub.Actions.WebApi.{service_error.kind}, GitHub.Actions.WebApi"
                        if service_error.kind
                        else ""
                    )
                    status, response = service_error.status, {"message": "refused", "typeName": kind}
            body = b"" if response is None else json.dumps(response).encode()
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_POST = do_PATCH = do_DELETE = _serve

        def log_message(self, format: str, *args: object) -> None:
            """Suppress request logging. The fake records all requests."""

    return Handler


class _Server(ThreadingHTTPServer):
    daemon_threads = True

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore clients that disconnect during a long poll."""


@contextmanager
def serve_fake_scale_set(**options: Any) -> Generator[FakeScaleSet]:
    """Serve a fake scale set within the context. Fail on exit if any exchange violated the API description."""
    fake = FakeScaleSet(**options)
    server = _Server(("127.0.0.1", 0), _make_handler(fake))
    fake.url = f"http://127.0.0.1:{server.server_port}"
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02})
    thread.start()
    try:
        yield fake
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
    assert not fake.validation_errors, fake.validation_errors
