"""Tests the `coterie/runner` action, which runs a forge's self-hosted runner in the job sandbox."""

import base64
import json
import os
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings
from support.fake_forge.runner_program import install_fake_runner
from support.fake_forge.scale_set import FakeScaleSet
from support.fake_forge.scale_set_server import serve_fake_scale_set
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

pytestmark = pytest.mark.slow


def make_harness(tmp_path: Path, program: Path | None) -> RunnerHarness:
    visible_paths = (program,) if program else ()
    settings = RunnerSettings(
        env=filter_environment(os.environ),
        grace=SHORT_GRACE,
        actions=ActionSources(runner_dir=program),
        isolation=IsolationSettings("auto", shown=visible_paths),
    )
    return RunnerHarness(tmp_path, settings)


def make_steps(secret: str, kind: str = "github") -> str:
    return f"- uses: coterie/runner@v1\n  with: {{kind: {kind}, secret: '{secret}'}}\n"


def register_runner(scale_set: FakeScaleSet, name: str) -> str:
    """Register a runner with the fake scale set and return its configuration."""
    scale_set.capacity = 1
    scale_set.handle_request(
        "POST", "/tenant/123/_apis/runtime/runnerscalesets/1/generatejitconfig", {}, {"name": name}
    )
    return base64.b64encode(json.dumps({"url": scale_set.url, "name": name}).encode()).decode()


async def test_runner_executes_one_job_and_exits(tmp_path: Path) -> None:
    program = install_fake_runner(tmp_path / "program")
    with serve_fake_scale_set() as scale_set:
        harness, secret = make_harness(tmp_path, program), register_runner(scale_set, "one")
        [job] = scale_set.queue_jobs()
        result = await harness.run_steps(make_steps(secret))
        assert result.status == "success", harness.log.text
        assert job.runners == ["one"]
    assert "completed with result: Succeeded" in harness.log.text
    assert not (program / "bin" / "written-by-the-job").exists()


@pytest.mark.parametrize("code", [1, 2, 3, 4, 5, 7])
async def test_nonzero_exit_code_fails_with_a_reason(tmp_path: Path, code: int) -> None:
    program = install_fake_runner(tmp_path / "program", code)
    with serve_fake_scale_set() as scale_set:
        result = await make_harness(tmp_path, program).run_steps(make_steps(register_runner(scale_set, "one")))
    assert result.status == "failure"
    assert f"exited with code {code}" in result.reason
    assert ("no longer supports this version" in result.reason) == (code == 7)


async def test_second_attempt_does_not_reuse_the_registration(tmp_path: Path) -> None:
    harness = make_harness(tmp_path, install_fake_runner(tmp_path / "program"))
    result = await harness.run(replace(harness.make_task(make_single_job_workflow(make_steps("x"))), attempt=2))
    assert "a registration can be used only once" in result.reason


async def test_missing_runner_program_names_the_setting(tmp_path: Path) -> None:
    assert "`runner_dir`" in (await make_harness(tmp_path, None).run_steps(make_steps("x"))).reason
    (tmp_path / "empty").mkdir()
    assert "run.sh not found" in (await make_harness(tmp_path, tmp_path / "empty").run_steps(make_steps("x"))).reason


async def test_gitea_runner_starts_with_its_registration(tmp_path: Path) -> None:
    (tmp_path / "program").mkdir()
    script = tmp_path / "program" / "act_runner"
    script.write_text('#!/bin/sh\necho "$1 with $(cat .runner)"\n')
    script.chmod(0o755)
    harness = make_harness(tmp_path, tmp_path / "program")
    result = await harness.run_steps(make_steps('{"uuid": "u"}', "gitea"))
    assert result.status == "success", harness.log.text
    assert 'daemon with {"uuid": "u"}' in harness.log.text
