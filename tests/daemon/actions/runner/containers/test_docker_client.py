"""Tests that the Docker client in steps has the user's daemon and plugins, and that other clients work."""

import hashlib
import json
import sys
from pathlib import Path

import pytest

from coterie.actions.runner.containers.docker_client import find_daemon_variables
from support.image_registry import serve_registry
from support.job_engine import NEEDS_JOB_ENGINE, SAVE_BUSYBOX, make_harness, run

pytestmark = NEEDS_JOB_ENGINE

PLUGIN = """#!/bin/sh
[ "$1" = docker-cli-plugin-metadata ] && exec echo '{"SchemaVersion": "0.1.0", "Vendor": "test"}'
echo "the user's plugin: $*"
"""


@pytest.fixture
def docker_dir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (directory := tmp_path / "user/.docker").mkdir(parents=True)
    (directory / "config.json").write_text("{}")  # Podman fails without it
    monkeypatch.setenv("DOCKER_CONFIG", str(directory))
    for name in ("DOCKER_HOST", "DOCKER_CONTEXT", "CONTAINER_HOST"):
        monkeypatch.delenv(name, raising=False)
    return directory


@pytest.mark.parametrize("level", ["host", "bwrap"])
async def test_steps_get_the_users_plugins_and_only_without_a_sandbox_the_users_daemon(
    tmp_path: Path, docker_dir: Path, monkeypatch: pytest.MonkeyPatch, level: str
) -> None:
    (plugin := docker_dir / "cli-plugins/docker-compose").parent.mkdir()
    plugin.write_text(PLUGIN)
    plugin.chmod(0o755)
    harness = make_harness(tmp_path / "runner", level, hidden=(docker_dir,))
    monkeypatch.setenv("DOCKER_HOST", host := f"unix://{tmp_path}/docker.sock")
    await harness.run_steps(
        '- run: docker compose up && true >~/.docker/cli-plugins/docker-compose && echo "<$DOCKER_HOST>"'
    )
    assert {"the user's plugin: compose up", f"<{host}>" if level == "host" else "<>"} <= set(harness.log.lines)
    assert plugin.read_text() == PLUGIN


def test_the_users_context_selects_the_daemon(docker_dir: Path) -> None:
    (docker_dir / "config.json").write_text('{"currentContext": "rootless"}')
    assert "DOCKER_HOST" not in find_daemon_variables()
    (context := docker_dir / "contexts/meta" / hashlib.sha256(b"rootless").hexdigest()).mkdir(parents=True)
    (context / "meta.json").write_text(json.dumps({"Endpoints": {"docker": {"Host": "unix:///rootless.sock"}}}))
    assert find_daemon_variables()["DOCKER_HOST"] == "unix:///rootless.sock"


SERVER_TEST = """
from urllib.request import urlopen
from testcontainers.core.container import DockerContainer
from testcontainers.core.wait_strategies import LogMessageWaitStrategy

command = "sh -c 'echo served >/page && httpd -p 80 -h / && echo ready && exec sleep 60'"
container = DockerContainer("app").with_command(command).with_exposed_ports(80)
with container.waiting_for(LogMessageWaitStrategy("ready")):
    print(urlopen(f"http://{container.get_container_host_ip()}:{container.get_exposed_port(80)}/page").read())
    print("exec", container.exec("false").exit_code)
"""


@pytest.mark.nightly
async def test_compose_builds_and_testcontainers_serves(tmp_path: Path, docker_dir: Path) -> None:
    steps = f"""
- run: |
    {SAVE_BUSYBOX}
    mv /tmp/root . && DOCKER_BUILDKIT=1 docker compose build
    DOCKER_BUILDKIT=1 docker-compose build
    {sys.executable} server_test.py
    test -z "$(docker ps --all --quiet)"
"""
    files = {
        "Dockerfile": "FROM scratch\nCOPY root /",
        "compose.yml": "services: {app: {image: app, build: .}}",
        "server_test.py": SERVER_TEST,
    }
    harness = make_harness(tmp_path / "runner")
    assert (await run(harness, steps, files=files)).status == "success", harness.log.text
    assert {r"b'served\n'", "exec 1"} <= set(harness.log.lines)


async def test_commands_that_podman_lacks_work_as_with_docker(tmp_path: Path, docker_dir: Path) -> None:
    steps = f"""
- run: |
    {SAVE_BUSYBOX}
    mv /tmp/root . && echo key >/tmp/key
    tar -cz . | docker build --progress=plain --secret id=key,src=/tmp/key --memory 1g --tag app -
    DOCKER_HOST=unix:///absent docker build . || echo "another daemon: $?"
    docker save app | gzip -1 >/tmp/app.tgz
    docker system prune --all --force
    test -z "$(docker images --quiet app)"
    docker load --input /tmp/app.tgz
    docker image load --quiet </tmp/app.tgz
    echo served-$((40 + 2)) >page && busybox httpd -p 127.0.0.1:8123
    for network in bridge host; do
      docker run --rm --network $network --add-host job:host-gateway app wget -qO- http://job:8123/page
    done
    for network in default host; do
      printf 'FROM app\\nRUN wget -O- http://job:8123/page' |
        docker build --quiet --no-cache --network $network --add-host job=host-gateway -
    done
    busybox httpd -p 8124
    docker run --detach --name web --publish 8125:80 --publish 127.0.0.1:8126:81 app sleep 60
    docker exec web timeout 20 wget -qO- http://172.17.0.1:8124/page
    docker port web && docker container port web 80
    docker port web 82 || echo "not published: $?"
    getent group docker
"""
    files = {"Dockerfile": "FROM scratch\nCOPY --link root /\nRUN --mount=type=secret,id=key test -s /run/secrets/key"}
    harness = make_harness(tmp_path / "runner")
    assert (await run(harness, steps, files=files)).status == "success", harness.log.text
    assert harness.log.text.count("served-42") == 3
    ports = {"80/tcp -> 0.0.0.0:8125", "81/tcp -> 127.0.0.1:8126", "0.0.0.0:8125", "not published: 1"}
    assert ports <= set(harness.log.lines), harness.log.text
    assert "another daemon: 1" in harness.log.lines


async def test_all_tags_of_a_repository_are_pushed(tmp_path: Path, docker_dir: Path) -> None:
    with serve_registry(tmp_path / "registry") as registry:
        image = f"{registry.address}/app"
        steps = f"""
- run: |
    docker build -t {image} -t {image}:1 -t {image}-other:2 -t {image}-private:3 .
    docker push --all-tags {image}
    docker image push {image}-other -q -a
    docker push -a {image}-absent || echo "absent: $?"
"""
        harness = make_harness(tmp_path / "runner")
        result = await run(harness, steps, files={"Dockerfile": "FROM scratch\nCOPY . /"})
    assert result.status == "success", harness.log.text
    assert {tag.name for tag in registry.directory.glob("**/_manifests/tags/*")} == {"latest", "1", "2"}
    assert "absent: 1" in harness.log.lines


@pytest.mark.parametrize(
    "options", ["--ipc=host", "--ulimit memlock=-1:-1 --ulimit nofile=1073741816 --oom-score-adj -500"]
)
async def test_containers_start_with_options_that_assume_a_whole_machine(
    tmp_path: Path, docker_dir: Path, options: str
) -> None:
    with serve_registry(tmp_path / "registry") as registry:
        image, harness = registry.push("app"), make_harness(tmp_path / "runner")
        job = f"services: {{app: {{image: '{image}', command: sleep 60, options: --name app {options}}}}}"
        result = await run(harness, f"- run: podman run --rm {options} {image} true && docker exec app true", job)
    assert result.status == "success", harness.log.text
