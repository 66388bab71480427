"""Serves a fake forge on a free port of 127.0.0.1, including its repositories for `git clone`.

docs/contributing/tests.md says how to start it by hand.
"""

import shlex
import socket
import threading
from collections.abc import Generator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlsplit

from support.fake_forge.forge import FakeForge
from support.fake_forge.git_server import handle_git_request
from support.fake_forge.rules import ACTIONS_APP_ID
from support.fake_web_server import HttpRequest


class ForgeRequestHandler(BaseHTTPRequestHandler):
    """Handles one keep-alive connection."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    wbufsize = 64 * 1024
    server: "ForgeServer"

    def handle_request(self) -> None:
        """Pass the request to the fake forge or to git."""
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        headers = {name.lower(): value for name, value in self.headers.items()}
        request = HttpRequest(self.command, self.path, headers, body)
        is_git = ".git/" in urlsplit(self.path).path and self.server.forge.state.git_root
        reply = handle_git_request(self.server.forge, request) if is_git else self.server.forge.handle_request(request)
        content = b"".join(reply.chunks)
        self.send_response_only(reply.status)
        for name, value in reply.headers.items():
            self.send_header(name, value)
        if reply.status != 204:
            self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = handle_request

    def log_message(self, *_: Any) -> None:
        """Suppress request logging. The fake records all requests."""


class ForgeServer(ThreadingHTTPServer):
    """The HTTP server of a fake forge. It tracks client connections so that they can be closed on shutdown."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, forge: FakeForge) -> None:
        super().__init__(("127.0.0.1", 0), ForgeRequestHandler)
        self.forge = forge
        self.connections: set[socket.socket] = set()

    def process_request(self, request: Any, client_address: Any) -> None:
        self.connections.add(request)
        super().process_request(request, client_address)

    def shutdown_request(self, request: Any) -> None:
        self.connections.discard(request)
        super().shutdown_request(request)

    def close_connections(self) -> None:
        """Close the keep-alive connections of all clients."""
        for connection in list(self.connections):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)


@contextmanager
def serve_forge(forge: FakeForge) -> Generator[FakeForge]:
    """Serve the forge within the context. Fail on exit if any exchange violated the API description."""
    server = ForgeServer(forge)
    forge.url = f"http://127.0.0.1:{server.server_port}"
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02})
    thread.start()
    try:
        yield forge
    finally:
        server.shutdown()
        thread.join()
        server.close_connections()
        server.server_close()
    assert not forge.validation_errors, "\n".join(forge.validation_errors)


def add_samples(forge: FakeForge) -> None:
    """Create a tagged repository, and one that can be migrated."""
    jobs = "jobs:\n  test:\n    name: Tests\n    runs-on: ubuntu-latest\n    steps: [{run: date}]\n"
    forge.state.push("acme/app", {".github/workflows/scrape.yml": f"on: push\nenv:\n  P2P_TAGS: p2p-only\n{jobs}"})
    workflows = {
        "ci.yml": f"on: [push, pull_request]\n{jobs}",
        "deploy.yml": "on: push\n" + jobs.replace("name: Tests", "environment: production"),
        "windows.yml": "on: push\n" + jobs.replace("Tests", "Windows").replace("ubuntu", "windows"),
    }
    site = forge.state.push("acme/site", {f".github/workflows/{name}": text for name, text in workflows.items()})
    site.protection, site.variables = [{"context": "Tests", "app_id": ACTIONS_APP_ID}], {"": {"REGION": "eu"}}
    site.start_actions("push", site.commit, *workflows)


if __name__ == "__main__":
    with TemporaryDirectory() as directory, suppress(KeyboardInterrupt):
        github = FakeForge()
        github.state.git_root = Path(directory)
        add_samples(github)
        with serve_forge(github):
            for name, value in github.get_environment().items():
                print(f"export {name}={shlex.quote(value)}", flush=True)
            threading.Event().wait()
