"""Runs the predictions of a dry run on a machine that is described instead of probed."""

from collections.abc import Callable
from pathlib import Path

import pytest

from coterie.actions.runner.jobs.runner_settings import RunnerSettings
from coterie.features.prediction.machine import Machine
from coterie.features.prediction.preflight import Capabilities, InspectedJob, find_obstacles
from coterie.sandbox.isolation.isolation import Confinement, Isolation
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.runner_harness import make_single_job_workflow

FILES = {
    "ci/up.sh": '#!/usr/bin/env bash\n. ci/lib.sh\ncase "$1" in\n  a|b) docker ps ;;\n  (docker) : ;;\nesac',
    "ci/lib.sh": "bash ci/up.sh",
    "ci/tool.py": "#!/usr/bin/python3\ndocker = 1",
    "web/package.json": '{"scripts": {"up": "docker ps", "test": "echo docker"}}',
    "Makefile": "ENGINE ?= docker\nall: test\ntest:\n\t@echo docker\nup: image\nimage:\n\t@$(ENGINE) build .\n",
    "act/action.yml": """
inputs: {images: {default: 'false'}}
runs: {using: composite, steps: [{if: inputs.images == 'true', shell: bash, run: '${{ github.action_path }}/run'}]}
""",
    "web/Dockerfile": "FROM alpine\nRUN true",
    "web/new.Dockerfile": "FROM alpine\nRUN <<EOF\ntrue\nEOF",
    "uv/Dockerfile": "FROM alpine\nWORKDIR /app\nRUN --mount=type=cache,target=/c \\\n --mount=src=a,target=a true",
    "uv/compose.yml": "services: {app: {build: .}}",
    "uv/platforms.yml": """
services: {both: {build: {platforms: [linux/amd64, linux/amd64/v2]}}, arm: {platform: linux/arm64}}
""",
    "uv/inherited": "FROM golang\nRUN --mount=target=. tool --network=none",
    "uv/secret": "FROM alpine\nRUN --mount=type=secret,id=a,env=A true",
    "web/app.Dockerfile": "FROM alpine\nCOPY --chown=1 --parents . /",
    "web/compose.yml": """
x-app: &app {build: {dockerfile: app.Dockerfile}}
services: {app: {<<: *app}, db: {build: .}, tool: {profiles: [tools], build: {dockerfile: new.Dockerfile}}}
""",
    "ci/compose.yml": """
services: {a: {build: {secrets: [key]}}, b: {links: ["a:other"]}, c: {links: [a, "b:b"]}, d: {init: true}}
""",
    "ci/root.yml": "services: {a: {build: {privileged: true}}, b: {build: {privileged: false}}}",
    "upper/compose.yml": "services: {a: {image: Acme/app}}",
    "upper/Dockerfile": "FROM Acme/app",
    "act/run": "#!/bin/sh\ndocker ps",
}
Predict = Callable[..., list[str]]


def make_predictor(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Predict:
    """Return the problems of a job on a machine that has only bash and docker, and no overlay, engine or packages."""
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(Machine, "has_program", lambda _, name: name in ("bash", "docker"))
    monkeypatch.setattr("coterie.actions.runner.containers.docker_client._SYSTEM_PLUGIN_DIRS", ())
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setattr(Machine, "can_switch_users", False)
    monkeypatch.setattr(Machine, "podman_version", (4, 3, 1))

    def predict(
        steps: str, job: str = "", level: str = "landlock", on: str = "push", token_fix: str = "", **facts: object
    ) -> list[str]:
        machine = Machine(RunnerSettings(), "")
        vars(machine).update(_isolation=Isolation(Confinement(level)), packages={"curl"}, docker_error="", **facts)
        text = make_single_job_workflow(steps, job=job).replace("on: push", f"on: {on}", 1)
        plan = plan_workflow("ci.yml", text, event="push")
        submission = Submission(plan, "push", {}, {}, RunMetadata(ref="refs/heads/main"), {"ci.yml": text})
        capabilities = Capabilities(lambda _: (), False, (), machine, "", token_fix)
        obstacles = find_obstacles([InspectedJob("it", plan.jobs[0], submission)], capabilities, tmp_path)
        return [item.problem.rpartition(": ")[0] + "?" * item.is_conditional for item in obstacles]

    return predict


def run(script: str) -> str:
    return "- run: |\n" + "".join(f"    {line}\n" for line in script.splitlines())
