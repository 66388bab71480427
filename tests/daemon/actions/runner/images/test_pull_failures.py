"""Tests pulls that are interrupted, or whose registry fails, with the real Podman and registry."""

import json
import shutil
import tarfile
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest.mock import AsyncMock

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
    monkeypatch.setattr("coterie.actions.runner.images.pulls.RETRY_DELAYS_S", (0, 0))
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
    monkeypatch.setattr("coterie.actions.runner.images.images.TAG_AGE_MS_MAX", 0)
    monkeypatch.setattr("coterie.actions.runner.images.images.REFRESH_S_MAX", 2)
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


async def test_concurrent_jobs_pull_an_image_once(tmp_path: Path) -> None:
    async def succeed(name: str) -> None:
        harness = make_harness(tmp_path / name)
        result = await run(harness, f"- {{uses: 'docker://{image}', with: {{args: env}}}}")
        assert result.status == "success", harness.log.text

    with serve_registry(tmp_path / "registry") as registry:
        image = registry.push("app")
        async with trio.open_nursery() as nursery:
            for name in "abc":
                nursery.start_soon(succeed, name)
        assert registry.count_downloads() == 2, "the configuration and the layer"


async def test_a_cancelled_pull_finishes_its_layer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def has_layer(text: str) -> bool:
        return any(text in file.read_text() for file in tmp_path.glob("images/*/storage/*-layers/layers.json"))

    monkeypatch.setattr("coterie.actions.runner.images.image_stores.ImageStore.repair", AsyncMock())
    layer = b"".join(tarfile.TarInfo(f"file{number}").tobuf() for number in range(3000)) + bytes(1024)
    with serve_registry(tmp_path / "registry") as registry:
        steps = f"- uses: docker://{registry.push('app', layer=layer)}"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run, make_harness(tmp_path / "runner"), steps)
            with trio.fail_after(TIMEOUT_S):
                while not has_layer('"id"'):  # noqa: ASYNC110 - another process writes the file
                    await trio.sleep(0.005)
            nursery.cancel_scope.cancel()
    assert not has_layer("incomplete")
