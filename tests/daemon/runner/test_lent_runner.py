"""`coterie/runner`: a runner program of another service in the sandbox of a job."""

import base64
import json
import os
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.runner.actions.action_sources import ActionSources
from coterie.runner.jobs.job_runner import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings
from support.fake_forge.runner_program import install_fake_runner
from support.fake_forge.scale_set import FakeScaleSet
from support.fake_forge.scale_set_server import serve_fake_scale_set
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow


def bench(tmp_path: Path, program: Path | None) -> RunnerHarness:
    shown = (program,) if program else ()
    settings = RunnerSettings(
        env=filter_environment(os.environ),
        grace=SHORT_GRACE,
        actions=ActionSources(runner_dir=program),
        isolation=IsolationSettings("auto", shown=shown),
    )
    return RunnerHarness(tmp_path, settings)


def steps(secret: str, kind: str = "github") -> str:
    return f"- uses: coterie/runner@v1\n  with: {{kind: {kind}, secret: '{secret}'}}\n"


def secret_for(double: FakeScaleSet, name: str) -> str:
    """The configuration of a runner that the double knows."""
    double.capacity = 1
    double.handle_request("POST", "/tenant/123/_apis/runtime/runnerscalesets/1/generatejitconfig", {}, {"name": name})
    return base64.b64encode(json.dumps({"url": double.url, "name": name}).encode()).decode()


async def test_a_runner_takes_one_job_and_ends(tmp_path: Path) -> None:
    program = install_fake_runner(tmp_path / "program")
    with serve_fake_scale_set() as double:
        it, secret = bench(tmp_path, program), secret_for(double, "one")
        [job] = double.queue_jobs()
        result = await it.run_steps(steps(secret))
        assert result.status == "success", it.log.text
        assert job.runners == ["one"]
    assert "completed with result: Succeeded" in it.log.text
    assert not (program / "bin" / "written-by-the-job").exists()


@pytest.mark.parametrize("code", [1, 2, 3, 4, 5, 7])
async def test_each_exit_code_but_zero_fails_with_a_reason(tmp_path: Path, code: int) -> None:
    program = install_fake_runner(tmp_path / "program", code)
    with serve_fake_scale_set() as double:
        result = await bench(tmp_path, program).run_steps(steps(secret_for(double, "one")))
    assert result.status == "failure"
    assert f"ended with {code}" in result.reason
    assert ("too old" in result.reason) == (code == 7)


async def test_a_second_machine_does_not_use_a_registration_again(tmp_path: Path) -> None:
    it = bench(tmp_path, install_fake_runner(tmp_path / "program"))
    result = await it.run(replace(it.make_task(make_single_job_workflow(steps("x"))), attempt=2))
    assert "a registration is good for one" in result.reason


async def test_a_machine_without_the_program_says_which_setting_is_missing(tmp_path: Path) -> None:
    assert "`runner_dir`" in (await bench(tmp_path, None).run_steps(steps("x"))).reason
    (tmp_path / "empty").mkdir()
    assert "no run.sh" in (await bench(tmp_path, tmp_path / "empty").run_steps(steps("x"))).reason


async def test_the_runner_of_gitea_is_started_with_its_registration(tmp_path: Path) -> None:
    (tmp_path / "program").mkdir()
    script = tmp_path / "program" / "act_runner"
    script.write_text('#!/bin/sh\necho "$1 with $(cat .runner)"\n')
    script.chmod(0o755)
    it = bench(tmp_path, tmp_path / "program")
    result = await it.run_steps(steps('{"uuid": "u"}', "gitea"))
    assert result.status == "success", it.log.text
    assert 'daemon with {"uuid": "u"}' in it.log.text
