"""Files pass between a client and its daemon as descriptors, and as content if the socket is forwarded."""

import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from socketserver import BaseRequestHandler, ThreadingUnixStreamServer
from threading import Thread

import psutil
import pytest
from starlette.requests import Request
from starlette.responses import Response

from coterie.api.descriptors import accepts_descriptor, respond_with_descriptor
from coterie.client.calls.client import RequestRejected, find_client
from coterie.client.calls.connection import DESCRIPTOR_HEADER
from coterie_protocols.errors import UserError
from support import fake_daemon as fake
from support.real_daemon import until

CONTENT = os.urandom(5 * 1024**2 + 1)
TIMEOUT_S = 60.0


@pytest.fixture
def file(tmp_path):
    (tmp_path / "file").write_bytes(CONTENT)
    return tmp_path / "file"


@pytest.fixture
def direct(fake_daemon, tmp_path, file, monkeypatch):
    def add_route(routes) -> None:
        @routes.get("/v1/file", media_type="text/plain")
        async def download(request: Request) -> Response:
            """Return the file."""
            return respond_with_descriptor(file, "text/plain") if accepts_descriptor(request) else Response(CONTENT)

    monkeypatch.setattr(fake, "add_empty_lists", add_route)
    with fake.serve_fake_daemon(fake_daemon, tmp_path, source_bytes_max=len(CONTENT)) as path:
        yield path


@pytest.fixture
def forwarded(direct, tmp_path) -> Iterator[object]:
    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(ConnectionError):
            while data := source.recv(65536):
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    class Handler(BaseRequestHandler):
        def handle(self) -> None:
            with socket.socket(socket.AF_UNIX) as daemon:
                daemon.connect(str(direct))
                responses = Thread(target=copy, args=(daemon, self.request))
                responses.start()
                copy(self.request, daemon)
                responses.join()

    with ThreadingUnixStreamServer(str(tmp_path / "f"), Handler) as server:
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield tmp_path / "f"
        server.shutdown()
        thread.join()


def connect(path):
    client = find_client(path)
    client.health()
    return client


def wait_until_closed(file) -> None:
    """The daemon runs in this process."""
    until(psutil.Process().open_files, lambda files: str(file) not in {each.path for each in files}, TIMEOUT_S)


@pytest.mark.parametrize("way", ["direct", "forwarded"])
def test_a_file_arrives_whole_in_both_directions(request, file, tmp_path, way: str) -> None:
    client = connect(request.getfixturevalue(way))
    assert client.passes_descriptors == (way == "direct")
    assert (tmp_path / "incoming" / f"{client.upload(file)}.tar").read_bytes() == CONTENT
    assert client.get_bytes("/v1/file", TIMEOUT_S, {}) == CONTENT
    wait_until_closed(file)


def test_a_passed_file_has_the_limit_of_a_body(direct, file) -> None:
    file.write_bytes(CONTENT + b"x")
    with pytest.raises(RequestRejected, match="exceeds"):
        connect(direct).upload(file)
    wait_until_closed(file)


def test_a_descriptor_that_no_route_takes_is_closed(direct, file) -> None:
    with pytest.raises(RequestRejected):
        connect(direct).post_file("/v1/nothing", file, TIMEOUT_S)
    wait_until_closed(file)


def test_a_lost_descriptor_is_not_taken_for_an_empty_file(forwarded, file) -> None:
    client = connect(forwarded)
    client.passes_descriptors = True
    with pytest.raises(RequestRejected, match="has not arrived"):
        client.upload(file)
    with pytest.raises(UserError, match="cannot receive a file"):
        client.get_bytes("/v1/file", TIMEOUT_S, {})


def test_a_socket_in_place_of_a_file_is_rejected(direct) -> None:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(TIMEOUT_S)
        connection.connect(str(direct))
        request = f"POST /v1/sources HTTP/1.1\r\nHost: x\r\n{DESCRIPTOR_HEADER}: body\r\nContent-Length: 0\r\n\r\n"
        socket.send_fds(connection, [request.encode()], [connection.fileno()])
        with connection.makefile("rb") as response:
            assert response.readline().startswith(b"HTTP/1.1 400")
