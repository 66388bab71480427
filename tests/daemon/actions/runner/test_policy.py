"""Tests that a runner checks its policy against the plan, including nested actions, before it runs a job."""

from pathlib import Path

import pytest

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.jobs.job_request import JobRequest
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie_protocols.policy import DeniedByPolicy, Policy
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

OUTER = "runs: {using: composite, steps: [{uses: evil/inner@v1}]}\n"


def _make_harness(directory: Path, policy: Policy, requests: list[JobRequest]) -> RunnerHarness:
    (directory / "outer").mkdir()
    (directory / "outer" / "action.yml").write_text(OUTER)
    actions = ActionSources(overrides={"acme/outer@v1": directory / "outer"}, url="")
    settings = RunnerSettings(
        env=filter_environment({}), grace=SHORT_GRACE, actions=actions, policy=policy, on_job=requests.append
    )
    return RunnerHarness(directory, settings)


@pytest.mark.parametrize(
    ("policy", "reason"),
    [
        (Policy(repositories=("github.com/acme/*",)), "the repository me/it is not allowed by"),
        (Policy(refs=("refs/tags/*",)), "the ref refs/heads/main is not allowed by"),
        (Policy(events=("schedule",)), "the event push is not allowed by"),
        (Policy(actions=("actions/*",)), "the action acme/outer@v1 is not allowed by"),
        (Policy(actions=("acme/*",)), "the action evil/inner@v1 is not allowed by"),
    ],
)
async def test_plan_that_violates_the_policy_is_denied(tmp_path: Path, policy: Policy, reason: str) -> None:
    harness = _make_harness(tmp_path, policy, [])
    with pytest.raises(DeniedByPolicy, match=reason):
        await harness.run_steps("- run: echo started\n- uses: acme/outer@v1\n")
    assert "started" not in harness.log.lines


@pytest.mark.slow
async def test_denied_action_inside_a_local_action_fails_its_step(tmp_path: Path) -> None:
    harness = _make_harness(tmp_path, Policy(actions=("actions/*",)), [])
    result = await harness.run_with_files({"mine/action.yml": OUTER}, "- uses: ./mine")
    assert (result.status, "evil/inner@v1 is not allowed by `actions`" in result.reason) == ("failure", True)


async def test_submitter_and_labels_are_not_checked_against_the_plan(tmp_path: Path) -> None:
    requests: list[JobRequest] = []
    policy = Policy(submitters=("another",), labels=("gpu",))
    harness = _make_harness(tmp_path, policy, requests)
    assert (await harness.run(harness.make_task(make_single_job_workflow("- run: 'true'")))).status == "success"
    assert [request.job.id for request in requests] == ["it"]
