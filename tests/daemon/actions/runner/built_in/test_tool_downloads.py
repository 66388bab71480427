"""Tests how the setup actions download Node.js, Go and Java, against a local server."""

import base64
import hashlib
import io
import json
import os
import shutil
import tarfile
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from coterie.actions.runner.job_helpers.setup import tool_setup
from coterie.actions.runner.job_helpers.tools.node import Node
from coterie.actions.runner.jobs.package_mirrors import read_package_mirrors
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.system.machine import get_architecture
from coterie_protocols.errors import UserError
from support.runner_harness import SHORT_GRACE, RunnerHarness

GO_SCRIPT = 'if [ $1 = env ]; then echo $HOME/go; else echo "go version go{} linux"; fi'


@dataclass
class Mirror:
    url: str = ""
    files: dict[str, bytes] = field(default_factory=dict[str, bytes])
    requests: list[tuple[str, str | None]] = field(default_factory=list[tuple[str, str | None]])

    def add_archive(self, path: str, program: str, script: str) -> str:
        """Serve an archive with one program, and return its checksum."""
        content, buffer = f"#!/bin/sh\n{script}\n".encode(), io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w:gz") as archive:
            member = tarfile.TarInfo(f"top/bin/{program}")
            member.size, member.mode = len(content), 0o755
            archive.addfile(member, io.BytesIO(content))
        self.files[path] = buffer.getvalue()
        return hashlib.sha256(self.files[path]).hexdigest()

    def add_json(self, path: str, document: object) -> None:
        self.files[path] = json.dumps(document).encode()


def publish_releases(mirror: Mirror) -> None:
    platform, node_index, go_index = f"linux-{get_architecture()}", list[object](), list[object]()
    for version, lts in (("99.1.0", False), ("98.2.0", "Zinc"), ("98.0.0", False), ("96.3.0", "Yttrium")):
        name = f"node-v{version}-{platform}.tar.gz"
        checksum = mirror.add_archive(f"/node/v{version}/{name}", "node", f"echo v{version}")
        mirror.files[f"/node/v{version}/SHASUMS256.txt"] = f"{checksum}  {name}\n".encode()
        node_index.append({"version": f"v{version}", "lts": lts, "files": [platform]})
    mirror.add_json("/node/index.json", node_index)
    for version in ("1.100rc1", "1.99.2", "1.99.1", "1.98.7"):
        name = f"go{version}.{platform.replace('x64', 'amd64')}.tar.gz"
        checksum = mirror.add_archive(f"/go/{name}", "go", GO_SCRIPT.format(version))
        go_index.append({"version": f"go{version}", "files": [{"filename": name, "sha256": checksum}]})
    mirror.add_json("/go/", go_index)
    mirror.add_json("/java/v3/info/available_releases", {"available_releases": [8, 99]})
    checksum = mirror.add_archive("/jdk.tar.gz", "javac", "echo javac 99.0.2")
    package = {"link": f"{mirror.url}/jdk.tar.gz", "checksum": checksum}
    release = {"version_data": {"major": 99, "minor": 0, "security": 2}, "binaries": [{"package": package}]}
    mirror.add_json("/java/v3/assets/feature_releases/99/ga", [release])


@pytest.fixture
def mirror(monkeypatch: pytest.MonkeyPatch) -> Iterator[Mirror]:
    mirror = Mirror()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            mirror.requests.append((self.path, self.headers["Authorization"]))
            content = mirror.files.get(self.path.partition("?")[0])
            self.send_response(404 if content is None else 200)
            self.end_headers()
            self.wfile.write(content or b"")

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        mirror.url = f"http://127.0.0.1:{server.server_port}"
        publish_releases(mirror)
        variables = {"NODEJS_ORG_MIRROR": "node", "GO_DOWNLOAD_BASE_URL": "go", "ADOPTIUM_API_URL": "java"}
        for name, path in variables.items():
            monkeypatch.setenv(name, f"{mirror.url}/{path}")
        monkeypatch.setenv("GOTOOLCHAIN", "auto")  # restored after the test, since querying Go changes it
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield mirror
        server.shutdown()


def select(directory: Path, kind: str, request: str, downloaded: str = "", **options: str) -> dict[str, object]:
    return tool_setup.select(kind, str(directory), str(directory), options, request, downloaded.split())


@pytest.mark.parametrize(
    ("kind", "request_", "version"),
    [
        ("node", "latest", "99.1.0"),
        ("node", "lts/*", "98.2.0"),
        ("node", "lts/-1", "96.3.0"),
        ("node", "lts/yttrium", "96.3.0"),
        ("go", "stable", "1.99.2"),
        ("go", "oldstable", "1.98.7"),
        ("go", "1.100.0-rc.1", "1.100.0-rc.1"),
        ("java", "latest", "99.0.2"),
    ],
)
def test_resolves_aliases(mirror: Mirror, tmp_path: Path, kind: str, request_: str, version: str) -> None:
    assert select(tmp_path, kind, request_)["version"] == version


def test_an_earlier_download_is_used_unless_check_latest_is_set(mirror: Mirror, tmp_path: Path) -> None:
    assert select(tmp_path, "node", "98", "98.0.0")["version"] == "98.0.0"
    assert not mirror.requests
    assert select(tmp_path, "node", "98", "98.0.0", **{"check-latest": "True"})["version"] == "98.2.0"


def test_an_alias_that_cannot_be_resolved_gets_a_warning(mirror: Mirror, tmp_path: Path) -> None:
    mirror.files["/go/"] = b"[1]"
    response = select(tmp_path, "go", "stable", "1.97.0")
    assert response["version"] == "1.97.0"
    assert "Using Go 1.97.0, which may not be what" in str(response["warnings"])


@pytest.mark.parametrize(
    ("kind", "request_", "message"),
    [
        ("node", "lts/none", "Unable to find LTS release"),
        ("node", "twenty", "invalid or unsupported Node.js version"),
        ("go", "1.97", "matches no downloadable release"),
        ("java", "97", "cannot be downloaded .*Not Found"),
    ],
)
def test_reports_unavailable_versions(mirror: Mirror, tmp_path: Path, kind: str, request_: str, message: str) -> None:
    with pytest.raises(UserError, match=message):
        select(tmp_path, kind, request_)


@pytest.mark.slow
def test_rejects_a_download_with_the_wrong_checksum(mirror: Mirror, tmp_path: Path) -> None:
    mirror.add_archive("/jdk.tar.gz", "javac", "echo javac 99.0.2 tampered")
    with pytest.raises(UserError, match="does not match its published checksum"):
        tool_setup.install("java", str(tmp_path), str(tmp_path), {}, "99.0.2")
    assert not list(tmp_path.glob("*/*/*"))


def test_the_npm_registry_needs_no_npm(mirror: Mirror, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def publish(name: str, version: str, program: str, script: str) -> None:
        mirror.add_archive(path := f"/npm/{name}/-/{name}-{version}.tgz", program, script)
        integrity = f"sha512-{base64.b64encode(hashlib.sha512(mirror.files[path]).digest()).decode()}"
        mirror.add_json(f"/npm/{name}", {"versions": {version: {"dist": {"integrity": integrity}}}})

    package = f"node-linux-{get_architecture()}"
    publish(package, "98.2.0", "node", 'if [ "$1" = --version ]; then echo v98.2.0; else exec /bin/sh "$@"; fi')
    publish("npm", "11.1.0", "npm-cli.js", 'echo "$5" >"$4/bin/npm"')
    del mirror.files["/node/index.json"]
    for name in ("tar", "gzip"):
        (tmp_path / name).symlink_to(shutil.which(name))
    scope = mirror.url.removeprefix("http:")
    (tmp_path / "npmrc").write_text(f"registry={mirror.url}/npm/\n{scope}/npm/:_authToken=it\n//other/:_authToken=no")
    for name in [name for name in os.environ if name.lower() == "npm_config_registry"]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("NPM_CONFIG_GLOBALCONFIG", str(tmp_path / "npmrc"))
    monkeypatch.setenv("PATH", str(tmp_path))

    directory = tool_setup.install("node", str(tmp_path), str(tmp_path / "tools"), {}, "98.2.0")["directory"]
    assert Path(directory, "bin/npm").read_text() == "npm@11\n"
    assert all((token == "Bearer it") == path.startswith("/npm") for path, token in mirror.requests)
    mirror.add_archive(f"/npm/{package}/-/{package}-98.2.0.tgz", "node", "echo v98.2.0 tampered")
    with pytest.raises(UserError, match="does not match its published checksum"):
        tool_setup.install("node", str(tmp_path), str(tmp_path / "other"), {}, "98.2.0")
    publish(package, "98.2.0", "node", "exit 127")
    with pytest.raises(UserError, match="the build does not run in the job's image"):
        tool_setup.install("node", str(tmp_path), str(tmp_path / "other"), {"image": ""}, "98.2.0")


@pytest.mark.slow
async def test_missing_tools_are_downloaded_once(mirror: Mirror, tmp_path: Path) -> None:
    mirrors = read_package_mirrors(os.environ, tmp_path)
    harness = RunnerHarness(tmp_path, RunnerSettings(env=filter_environment({}), mirrors=mirrors, grace=SHORT_GRACE))
    steps = f"""
- {{uses: actions/setup-node@v4, with: {{node-version: 98, mirror: "{mirror.url}/node", mirror-token: Bearer it}}}}
- run: printf 'module it\\ngo 1.98\\ntoolchain go1.99.1\\n' >go.mod
- {{uses: actions/setup-go@v6, with: {{go-version-file: go.mod, cache: false}}}}
- {{uses: actions/setup-java@v4, with: {{java-version: 99, distribution: zulu, server-id: "a&b"}}}}
- run: |
    [ "$(node) $(go version) $("$JAVA_HOME/bin/javac")" = "v98.2.0 go version go1.99.1 linux javac 99.0.2" ]
    grep -F '<id>a&amp;b</id><username>${{env.GITHUB_ACTOR}}' ~/.m2/settings.xml
    grep -F "<jdkHome>$JAVA_HOME" ~/.m2/toolchains.xml
"""
    assert (await harness.run_steps(steps)).status == "success", harness.log.text
    assert "instead of the distribution 'zulu'" in harness.log.text
    assert all((token == "Bearer it") == path.startswith("/node") for path, token in mirror.requests)
    mirror.requests.clear()
    assert (await harness.run_steps(steps)).status == "success", harness.log.text
    assert not mirror.requests


@pytest.mark.slow
async def test_an_action_gets_the_node_that_it_declares(mirror, tmp_path, monkeypatch) -> None:
    name = f"node-v24.99.0-linux-{get_architecture()}.tar.gz"
    checksum = mirror.add_archive(f"/node/v24.99.0/{name}", "node", "echo v24.99.0")
    mirror.files["/node/v24.99.0/SHASUMS256.txt"] = f"{checksum}  {name}\n".encode()
    mirror.add_json(
        "/node/index.json", [{"version": "v24.99.0", "lts": False, "files": [f"linux-{get_architecture()}"]}]
    )
    monkeypatch.setattr(Node, "dir_globs", ())
    (old := tmp_path / "node").write_text("#!/bin/sh\necho v18.0.0\n")
    old.chmod(0o755)
    settings = RunnerSettings(
        env={"PATH": f"{tmp_path}:/usr/bin:/bin"},
        mirrors=read_package_mirrors(os.environ, tmp_path),
    )
    harness, files = RunnerHarness(tmp_path, settings), {"a/action.yml": "runs: {using: node24, main: a}", "a/a": ""}
    assert (await harness.run_with_files(files, "- uses: ./a")).status == "success", harness.log.text
    assert [line for line in harness.log.lines if line.startswith("v")] == ["v24.99.0"]
