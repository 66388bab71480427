"""Which logins a real container engine sends to a registry."""

import base64
import json
import threading
from collections.abc import Iterator
from dataclasses import replace
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from coterie.actions.runner.containers.engine import Engine
from coterie.sandbox.isolation.isolation import Level
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from daemon.actions.runner.containers.test_containers import TIMEOUT_S, make_harness
from support.container_engine import require_container_engine
from support.runner_harness import RunnerHarness, make_single_job_workflow

BUILD = "- run: mkdir a && echo 'FROM NAME' > a/Dockerfile\n- uses: ./a"
OWN_LOGIN = "container: {image: NAME, credentials: {username: job, password: x}}"


class Registry(ThreadingHTTPServer):
    """Rejects every request, and records who tried to log in."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.host = f"127.0.0.1:{self.server_port}"
        self.users = set[str]()
        self.was_contacted = False


class _Handler(BaseHTTPRequestHandler):
    server: Registry

    def handle(self) -> None:
        if self.rfile.peek(1)[:1].isalpha():  # not the TLS handshake that engines try first
            super().handle()

    def do_GET(self) -> None:
        login = base64.b64decode(self.headers.get("Authorization", "").removeprefix("Basic ")).decode()
        self.server.was_contacted = True
        self.server.users |= {login.partition(":")[0]} - {""}
        self.send_response(HTTPStatus.UNAUTHORIZED)
        self.send_header("WWW-Authenticate", 'Basic realm="test"')
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_HEAD(self) -> None:
        self.do_GET()

    def log_message(self, format: str, *args: object) -> None:
        pass


@pytest.fixture(scope="module")
def engine() -> Engine:
    return require_container_engine()


@pytest.fixture
def registry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, engine: Engine) -> Iterator[Registry]:
    """A registry to which the machine's owner has logged in, in each place where an engine looks."""
    with Registry() as registry:
        logins = json.dumps({"auths": {registry.host: {"auth": base64.b64encode(b"owner:x").decode()}}})
        for name in ("docker/config.json", "config/containers/auth.json", "auth.json"):
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(logins)
        (tmp_path / "registries.conf").write_text(f'[[registry]]\nlocation = "{registry.host}"\ninsecure = true\n')
        monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "docker"))
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
        monkeypatch.setenv("REGISTRY_AUTH_FILE", str(tmp_path / "auth.json"))
        monkeypatch.setenv("CONTAINERS_REGISTRIES_CONF", str(tmp_path / "registries.conf"))
        thread = threading.Thread(target=registry.serve_forever)
        thread.start()
        yield registry
        registry.shutdown()
        thread.join()


@pytest.mark.system
@pytest.mark.parametrize(
    ("steps", "job", "level", "is_allowed", "is_fork", "users"),
    [
        ("- run: 'true'", "services: {db: {image: NAME}}", "bwrap", False, False, []),
        (BUILD, "", "bwrap", False, False, []),
        ("- run: 'true'", OWN_LOGIN, "bwrap", False, False, ["job"]),
        ("- uses: docker://NAME", "", "bwrap", True, False, ["owner"]),
        ("- uses: docker://NAME", "", "host", False, False, ["owner"]),
        ("- uses: docker://NAME", "", "host", True, True, []),
    ],
)
async def test_the_owners_registry_logins_are_used_only_on_request(
    tmp_path: Path,
    registry: Registry,
    steps: str,
    job: str,
    level: Level,
    is_allowed: bool,
    is_fork: bool,
    users: list[str],
) -> None:
    settings = replace(make_harness(tmp_path, level).jobs.settings, uses_registry_logins=is_allowed)
    harness = RunnerHarness(tmp_path, settings)
    text = make_single_job_workflow(steps, job=job).replace("NAME", f"{registry.host}/private:1")
    task = harness.make_task(text)
    if is_fork:
        plan = decode_submission_untrusted(harness.blobs.read_bytes(task.plan))
        plan = replace(plan, git=plan.git.with_provenance(Provenance("r", "github", is_fork=True)))
        task = replace(task, plan=harness.blobs.put(encode_submission(plan)))
    result = await harness.run(task, TIMEOUT_S)
    assert (result.status, registry.was_contacted, sorted(registry.users)) == ("failure", True, users)
    assert ("container_credentials" in harness.log.text) == (not users)
