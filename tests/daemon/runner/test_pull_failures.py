"""Tests pulls that are interrupted, or whose registry fails, with the real Podman and registry."""

import json
import shutil
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import trio

from support.image_registry import serve_registry
from support.job_engine import NEEDS_JOB_ENGINE, TIMEOUT_S, make_harness, run

pytestmark = NEEDS_JOB_ENGINE
STALL = 0


class Front(ThreadingHTTPServer):
    """Answers requests for manifests with the statuses in `faults`, and then redirects them to the registry."""

    def __init__(self, registry: str) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.registry, self.faults, self.closing = registry, list[int](), threading.Event()
        self.image = f"localhost:{self.server_port}/app:1"


class _Handler(BaseHTTPRequestHandler):
    server: Front

    def handle(self) -> None:
        if self.rfile.peek(1).startswith(b"G"):  # Podman tries TLS first
            super().handle()

    def do_GET(self) -> None:
        status = self.server.faults.pop(0) if self.server.faults and "/manifests/" in self.path else 307
        if status == STALL:
            self.server.closing.wait(TIMEOUT_S)
            return
        self.send_response(status)
        self.send_header("Location", f"http://{self.server.registry}{self.path}")
        self.end_headers()


@pytest.fixture
def front(tmp_path: Path) -> Iterator[Front]:
    with serve_registry(tmp_path / "registry") as registry, Front(registry.address) as server:
        registry.push("app")
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.closing.set()
        server.shutdown()


async def test_a_pull_is_repeated_after_a_server_error(
    tmp_path: Path, front: Front, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.runner.containers.pulls.RETRY_DELAYS_S", (0, 0))
    harness, steps = make_harness(tmp_path / "runner"), f"- {{uses: 'docker://{front.image}', with: {{args: env}}}}"
    front.faults = [500] * 5
    assert "Check its registry" in (await run(harness, steps)).reason
    assert "logins" not in harness.log.text
    assert (await run(harness, steps)).status == "success", harness.log.text


async def test_a_stalled_update_uses_the_stored_image_and_leaves_no_files(
    tmp_path: Path, front: Front, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness, steps = make_harness(tmp_path / "runner"), f"- {{uses: 'docker://{front.image}', with: {{args: env}}}}"
    assert (await run(harness, steps)).status == "success", harness.log.text
    monkeypatch.setattr("coterie.runner.containers.images.TAG_AGE_MS_MAX", 0)
    monkeypatch.setattr("coterie.runner.containers.images.REFRESH_S_MAX", 2)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    front.faults = [STALL]
    assert (await run(harness, steps)).status == "success", harness.log.text
    assert "the stored image is used" in harness.log.text
    assert not list(await trio.Path(tmp_path).glob("*storage*"))


async def test_a_step_does_not_get_the_partial_layer_of_an_interrupted_pull(tmp_path: Path, front: Front) -> None:
    harness = make_harness(tmp_path / "runner")
    await run(harness, f"- {{uses: 'docker://{front.image}', with: {{args: env}}}}")
    files = await trio.Path(tmp_path).glob("images/*/storage/*-layers/layers.json")
    [file] = (file for file in map(Path, files) if "id" in file.read_text())
    [layer], storage = json.loads(file.read_text()), file.parent.parent
    file.write_text(json.dumps([{"id": layer["id"], "flags": {"incomplete": True}}]))
    next(storage.glob("*-images/images.json")).unlink()
    shutil.rmtree(next(storage.rglob("bin")))
    assert (await run(harness, f"- run: docker run {front.image} true")).status == "success", harness.log.text
