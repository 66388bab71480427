"""Tests the requests that a job's engine corrects because Podman would answer them differently from Docker."""

import sys
from pathlib import Path

import pytest

from support.image_registry import PASSWORD, USER, serve_registry
from support.job_engine import NEEDS_JOB_ENGINE, make_harness, run

pytestmark = NEEDS_JOB_ENGINE

COMPOSE = """
services:
  db:
    image: $IMAGE
    command: httpd -f -h /etc
    hostname: primary
    environment: {LARGE: %s}
    healthcheck: {test: [CMD, sh, -c, "test 'a b' != a"], interval: 1s}
  app: {image: $IMAGE, links: [db], command: wget -q db/hostname}
  aliased: {image: $IMAGE, links: ["db:other"], command: "true"}
""" % ("x" * 100_000)
LATE_EVENTS = """
import docker

client, label = docker.from_env(), "com.docker.compose.project"
image = client.containers.get("service").image
client.containers.run(image, "true", name="before", labels=[label])
client.api.containers()
client.containers.run(image, "true", name="between", labels=[label])
events = client.events(filters={"label": label + "="}, decode=True)
client.containers.run(image, "true", name="after", labels=[label])
assert next(events)["Actor"]["Attributes"]["name"] == "between"
"""
SCRIPTS = {
    "events": f"{sys.executable} events.py",
    "health": "docker compose up --wait db; docker ps | grep -F '(healthy)'; docker compose ps | grep -F '(healthy)'",
    "links": "docker compose run -T app; docker compose run -T aliased 2>&1 | grep 'link is not supported'",
    "options": "docker run --ipc host --shm-size 1g --log-driver local --log-opt max-file=2 $IMAGE true",
    "hostname": "docker compose run -T app wget -q primary/hostname",
    "tmpfs": "docker run --user 927 --tmpfs /a:uid=927,mode=700 --tmpfs /b:gid=9,size=1m $IMAGE touch /a/file",
    "defaults": "docker run --read-only --user 927 $IMAGE sh -ec 'ls /.dockerenv; httpd -p 80'",
    "commit": "docker exec service touch /new; docker commit service copy; docker run copy ls /new",
    "removal": "docker rm -f service; docker rmi $IMAGE; if docker rmi absent; then false; fi",
}


@pytest.mark.parametrize("name", SCRIPTS)
async def test_a_script_passes_as_with_docker(tmp_path: Path, name: str) -> None:
    with serve_registry(tmp_path / "registry") as registry:
        image, harness = registry.push("app"), make_harness(tmp_path / "runner")
        job = f"services: {{app: {{image: '{image}', command: sleep 60, options: --name service}}}}"
        files = {"compose.yml": COMPOSE, "events.py": LATE_EVENTS}
        result = await run(harness, f"- run: export IMAGE={image}; {SCRIPTS[name]}", job, files)
    assert result.status == "success", harness.log.text


BUILDS = r"""
import io, os, socket, subprocess, docker, pytest

client, base = docker.from_env(), os.environ["IMAGE"]

def build(text, **options):
    return client.images.build(fileobj=io.BytesIO(text.encode()), **options)[0].attrs

with pytest.raises(docker.errors.BuildError, match="auth"):
    build(f"FROM {base}")
login = {"username": os.environ["NAME"], "password": os.environ["PASSWORD"]}
client.api._auth_configs.add_auth(base.partition("/")[0], login)
for value in ("1", "-\u00e9 =&"):
    text = f"FROM {base} AS a\nARG V\nENV A=$V\nHEALTHCHECK CMD true\nFROM absent"
    config = build(text, buildargs={"V": value}, labels={"l": value}, target="a", tag="app")["Config"]
    assert f"A={value}" in config["Env"] and config["Labels"]["l"] == value
    assert config["Healthcheck"]["Test"] == ["CMD-SHELL", "true"]
for name in ("arm64", "amd64"):
    assert build("FROM scratch\nCOPY Dockerfile /", platform=f"linux/{name}", quiet=True)["Architecture"] == name
with pytest.raises(docker.errors.BuildError, match=r'"COPY absent /\$V"'):
    build("FROM app\nARG V\nCOPY absent /$V")
assert client.api.post(client.api.base_url + "/build?labels=[1]").status_code == 400

os.mkdir("context")
with open("outside", "w") as file:
    file.write("FROM app")
client.images.build(path="context", dockerfile="../outside")
services = b"services: {other: {build: {context: context, dockerfile: ../outside}}}"
subprocess.run(["docker-compose", "-f", "-", "build"], input=services, check=True)

with socket.create_server(("127.0.0.1", 0)) as server:
    with open("Dockerfile", "w") as file:
        file.write(f"FROM app\nRUN sleep 600 | nc 127.0.0.1 {server.getsockname()[1]}")
    with subprocess.Popen(["docker-compose", "build"]) as compose:
        connection, _ = server.accept()
        compose.kill()
    assert connection.recv(1) == b"", "a build ends with its client"
"""


async def test_builds_through_the_api(tmp_path: Path) -> None:
    with serve_registry(tmp_path / "registry", has_login=True) as registry:
        harness = make_harness(tmp_path / "runner")
        steps = f"- run: IMAGE={registry.push('base')} NAME={USER} PASSWORD={PASSWORD} {sys.executable} builds.py"
        files = {"builds.py": BUILDS, "compose.yml": "services: {app: {build: {network: host}}}"}
        result = await run(harness, steps, files=files)
    assert result.status == "success", harness.log.text
