"""A machine looks at the plan itself before it runs a job, and at the actions that other actions use."""

from pathlib import Path

import pytest

from coterie.runner.actions.action_sources import ActionSources
from coterie.runner.jobs.job_runner import JobRequest, RunnerSettings, filter_environment
from coterie_protocols.policy import DeniedByPolicy, Policy
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

OUTER = "runs: {using: composite, steps: [{uses: evil/inner@v1}]}\n"


def _bench(folder: Path, policy: Policy, began: list[JobRequest]) -> RunnerHarness:
    (folder / "outer").mkdir()
    (folder / "outer" / "action.yml").write_text(OUTER)
    actions = ActionSources(overrides={"acme/outer@v1": folder / "outer"}, url="")
    settings = RunnerSettings(
        env=filter_environment({}), grace=SHORT_GRACE, actions=actions, policy=policy, on_job=began.append
    )
    return RunnerHarness(folder, settings)


@pytest.mark.parametrize(
    ("policy", "why"),
    [
        (Policy(repositories=("github.com/acme/*",)), "the repository me/it is not among"),
        (Policy(refs=("refs/tags/*",)), "the ref refs/heads/main is not among"),
        (Policy(events=("schedule",)), "the event push is not among"),
        (Policy(actions=("actions/*",)), "the action acme/outer@v1 is not among"),
        (Policy(actions=("acme/*",)), "the action evil/inner@v1 is not among"),
    ],
)
async def test_what_the_plan_has_and_the_policy_refuses_is_left_to_others(
    tmp_path: Path, policy: Policy, why: str
) -> None:
    bench = _bench(tmp_path, policy, [])
    with pytest.raises(DeniedByPolicy, match=why):
        await bench.run_steps("- run: echo began\n- uses: acme/outer@v1\n")
    assert "began" not in bench.log.lines


async def test_an_action_that_turns_up_in_the_workspace_fails_its_step(tmp_path: Path) -> None:
    bench = _bench(tmp_path, Policy(actions=("actions/*",)), [])
    result = await bench.run_with_files({"mine/action.yml": OUTER}, "- uses: ./mine")
    assert (result.status, "evil/inner@v1 is not among `actions`" in result.reason) == ("failure", True)


async def test_who_submitted_and_for_which_labels_is_not_asked_of_the_plan(tmp_path: Path) -> None:
    began: list[JobRequest] = []
    policy = Policy(submitters=("another",), labels=("gpu",))
    bench = _bench(tmp_path, policy, began)
    assert (await bench.run(bench.make_task(make_single_job_workflow("- run: 'true'")))).status == "success"
    assert [work.job.id for work in began] == ["it"]
