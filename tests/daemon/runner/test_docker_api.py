"""Tests the requests that a job's engine corrects because Podman would answer them differently from Docker."""

import sys
from pathlib import Path

import pytest

from support.image_registry import serve_registry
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
