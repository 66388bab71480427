"""A server of Python package indexes. The module of each package says in `ORIGIN` where it comes from."""

import base64
import hashlib
import os
import threading
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http import HTTPStatus
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

PASSWORD = "marked-index-password"
GUARDED = "guarded"
"""The index that needs the login `ann` with PASSWORD."""
STORE = "store"
"""The index that answers 403 for what it lacks, like an object store."""


class _Handler(SimpleHTTPRequestHandler):
    def send_head(self):
        login = "Basic " + base64.b64encode(f"ann:{PASSWORD}".encode()).decode()
        if self.path.startswith(f"/{GUARDED}") and self.headers["Authorization"] != login:
            return self.send_error(HTTPStatus.UNAUTHORIZED)
        if self.path.startswith(f"/{STORE}") and not os.path.exists(self.translate_path(self.path)):
            return self.send_error(HTTPStatus.FORBIDDEN)
        return super().send_head()

    def log_message(self, *_) -> None:
        pass


class Indexes:
    def __init__(self, top: Path, port: int) -> None:
        self.top = top
        self.port = port

    def url(self, index: str, *, with_login: bool = False) -> str:
        return f"http://{f'ann:{PASSWORD}@' * with_login}127.0.0.1:{self.port}/{index}"

    def publish(self, index: str, name: str, version: str = "1.0", origin: str = "") -> Path:
        """Return the wheel."""
        directory = self.top / index / name
        directory.mkdir(parents=True, exist_ok=True)
        path = directory / f"{name}-{version}-py3-none-any.whl"
        info = f"{name}-{version}.dist-info"
        with zipfile.ZipFile(path, "w") as wheel:
            wheel.writestr(f"{name}.py", f"ORIGIN = {origin or f'{index} {version}'!r}\n")
            wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
            wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
            wheel.writestr(f"{info}/RECORD", f"{name}.py,,\n{info}/METADATA,,\n{info}/WHEEL,,\n{info}/RECORD,,\n")
        links = (f'<a href="{file.name}#sha256={digest(file)}">{file.name}</a>' for file in directory.glob("*.whl"))
        (directory / "index.html").write_text("<!DOCTYPE html>\n" + "\n".join(links))
        return path


def digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


@contextmanager
def serve_indexes(top: Path) -> Iterator[Indexes]:
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(_Handler, directory=str(top))) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield Indexes(top, server.server_port)
        finally:
            server.shutdown()
            thread.join()


def forget_indexes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave pip and uv without the settings of the machine that runs the tests."""
    for name in [name for name in os.environ if name.startswith(("PIP_", "UV_", "VIRTUAL_ENV"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
