"""Runs jobs that have their own container engine."""

import os
from pathlib import Path

import pytest

from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.container_engine import require_container_engine
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

TIMEOUT_S = 180
SAVE_BUSYBOX = (
    '(mkdir -p /tmp/root/bin && cd /tmp/root/bin && cp "$(command -v busybox)" . && '
    "for name in $(./busybox --list); do test -e $name || ln -s busybox $name; done)"
)
"""A command that creates the files of a base image in /tmp/root."""
NEEDS_JOB_ENGINE = [
    pytest.mark.skipif(os.geteuid() != 0, reason="the tests set up both kinds of users"),
    *map(pytest.mark.needs_tool, ("podman", "crun", "slirp4netns", "nft", "docker", "docker-compose", "newuidmap")),
]


def make_harness(directory: Path, level: str = "bwrap", **isolation) -> RunnerHarness:
    require_container_engine()
    directory.mkdir(exist_ok=True)
    settings = RunnerSettings(
        env=filter_environment(os.environ),
        grace=SHORT_GRACE,
        isolation=IsolationSettings(level, **isolation),
        image_dir=directory.parent / "images",
    )
    return RunnerHarness(directory, settings)


async def run(harness: RunnerHarness, steps: str, job: str = "", files: dict[str, str] | None = None) -> TaskResult:
    workflow = make_single_job_workflow("- uses: actions/checkout@v5\n" + steps.strip("\n"), job=job)
    task = harness.make_task(workflow, source=harness.store_tree(files or {"file": ""}))
    return await harness.run(task, TIMEOUT_S)


def set_git_metadata(monkeypatch: pytest.MonkeyPatch, **fields: str) -> None:
    """Change the repository or the ref of the following jobs."""
    monkeypatch.setattr("support.runner_harness.RunMetadata", lambda **git: RunMetadata(**git | fields))
