"""Secrets and variables reach the steps that name them, and no log; of the daemon's own environment little does."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.runner.jobs.job_runner import SEARCH_PATH, RunnerSettings, filter_environment
from coterie.runner.runner import LocalRunner
from coterie_protocols.effects import StartTask
from coterie_protocols.identity import SigningKey
from coterie_protocols.workflow.document import encode_submission
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.plan import plan_workflow
from coterie_protocols.workflow.sealed_secrets import RANDOM_BYTES, NotARecipient, ScopedValues, seal
from support.runner_harness import SHORT_GRACE, RunnerHarness, get_wall_ms, make_single_job_workflow

WORKER, SUBMITTER, STRANGER = (SigningKey(bytes([number] * 32)) for number in range(3))
SECRETS = {"": {"TOKEN": "general-t0ken", "OTHER": "other-s3cret"}, "prod": {"TOKEN": "pr0d-token"}}
VARIABLES = {"": {"PLACE": "here", "KIND": "any"}, "prod": {"PLACE": "there"}}


def task(
    bench: RunnerHarness,
    workflow: str,
    secrets: ScopedValues = SECRETS,
    environment: str | None = None,
    by: SigningKey = SUBMITTER,
) -> StartTask:
    """The first job, with secrets that SUBMITTER sealed for WORKER."""
    plan = plan_workflow("test.yml", workflow, event="push")
    plan = replace(plan, jobs=tuple(replace(job, environment=environment) for job in plan.jobs))
    sealed = seal(secrets, SUBMITTER.peer_id, [WORKER.peer_id], bytes(RANDOM_BYTES)) if secrets else ""
    submission = Submission(plan, "push", {}, {}, {}, variables=VARIABLES, secrets=sealed)
    given = bench.make_task(workflow)
    return replace(given, plan=bench.blobs.put(encode_submission(submission)), submitter=by.peer_id)


@pytest.fixture
def bench(tmp_path: Path) -> RunnerHarness:
    return bench_of(tmp_path, WORKER)


def bench_of(folder: Path, key: SigningKey) -> RunnerHarness:
    bench = RunnerHarness(folder)
    settings = RunnerSettings(name="here", env=filter_environment(os.environ), grace=SHORT_GRACE)
    bench.runner = LocalRunner(bench.work_dir, bench.blobs, settings, get_wall_ms, key)
    return bench


PRINT = """
- run: |
    echo "length ${#TOKEN} place ${{ vars.PLACE }} kind ${{ vars.kind }} [$TOKEN]"
  env: {TOKEN: "${{ secrets.token }}"}
- run: env | grep -c s3cret || true
"""


async def test_a_step_gets_the_secrets_that_it_names_and_the_log_none(bench: RunnerHarness) -> None:
    result = await bench.run(task(bench, make_single_job_workflow(PRINT)))
    assert result.status == "success", bench.log.text
    assert "length 13 place here kind any [***]" in bench.log.lines
    assert bench.log.lines[-1] == "0"
    assert "t0ken" not in bench.log.text


@pytest.mark.parametrize("environment", ["prod", "PROD"])
async def test_the_values_of_the_environment_come_first(bench: RunnerHarness, environment: str) -> None:
    await bench.run(task(bench, make_single_job_workflow(PRINT), environment=environment))
    assert "length 10 place there kind any [***]" in bench.log.lines


async def test_who_cannot_open_the_secrets_gives_the_task_back(tmp_path: Path) -> None:
    bench = bench_of(tmp_path, STRANGER)
    with pytest.raises(NotARecipient, match="sealed for other peers"):
        await bench.run(task(bench, make_single_job_workflow(PRINT)))
    assert bench.log.lines == []


async def test_secrets_of_another_members_run_are_refused(bench: RunnerHarness) -> None:
    result = await bench.run(task(bench, make_single_job_workflow(PRINT), by=STRANGER))
    assert result.status == "failure"
    assert "by another peer" in result.reason


LEAKS = """
- run: exit 1
  name: "${{ secrets.TOKEN }}"
  continue-on-error: true
- run: |
    printf 'c3 %s' "$TOKEN" | base64
    echo "::error title=$TOKEN::it is $TOKEN"
    echo "# $TOKEN" >>$GITHUB_STEP_SUMMARY
    echo "$TOKEN" >>$GITHUB_ENV
- run: cat ${{ secrets.TOKEN }} ${{ fromJSON(secrets.TOKEN) }}
  if: always()
- uses: ./${{ secrets.TOKEN }}
  if: always()
"""


async def test_a_secret_is_in_nothing_that_leaves_the_runner(bench: RunnerHarness) -> None:
    head = 'env: {TOKEN: "${{ secrets.TOKEN }}"}'
    outputs = 'outputs: {a: "${{ secrets.TOKEN }}", b: "${{ fromJSON(secrets.TOKEN) }}"}'
    result = await bench.run(
        task(
            bench,
            make_single_job_workflow(
                LEAKS.replace("- uses: ./${{ secrets.TOKEN }}\n  if: always()\n", ""), head, outputs
            ),
        )
    )
    assert result.status == "failure"
    assert result.steps is not None
    kept = bench.blobs.get_path(result.steps).read_text()
    assert "# ***" in kept
    told = "\n".join([bench.log.text, kept, repr(result), *bench.reported_steps])
    assert not [part for part in ("t0ken", "general", "dDBrZW4", "Z2VuZXJhbC") if part in told]


PAINTED = r"""
- id: painted
  name: Painted
  run: |
    red=$(printf 'general\033[31m-t0ken') nul='general\0-t0ken'
    printf "log $red $nul\n"
    echo "::error title=$red,file=$red::it is general%0D-t0ken"
    printf "# $red $nul\n" >>$GITHUB_STEP_SUMMARY
    printf "red=$red\n" >>$GITHUB_OUTPUT
"""


async def test_a_secret_with_colours_or_control_characters_inside_is_hidden_too(bench: RunnerHarness) -> None:
    """A terminal would show it whole: it leaves them out."""
    outputs = 'outputs: {red: "${{ steps.painted.outputs.red }}"}'
    result = await bench.run(
        task(bench, make_single_job_workflow(PAINTED, 'env: {TOKEN: "${{ secrets.TOKEN }}"}', outputs))
    )
    assert result.status == "success", bench.log.text
    assert result.steps is not None
    kept = bench.blobs.get_path(result.steps).read_text()
    assert "it is ***" in kept
    assert "log ***\x1b[0m ***" in bench.log.lines
    told = "\n".join([bench.log.text.partition("##[endgroup]")[2], kept, repr(result)])
    assert "t0ken" not in told
    assert not result.outputs


async def test_a_planned_environment_is_a_name_and_no_template(bench: RunnerHarness) -> None:
    """Else the name of a branch or an input would be evaluated."""
    await bench.run(task(bench, make_single_job_workflow(PRINT), environment="${{ format('pr{0}', 'od') }}"))
    assert "length 13 place here kind any [***]" in bench.log.lines


def test_steps_reach_the_network_as_this_machine_does() -> None:
    here = {"HTTPS_PROXY": "http://proxy:3128", "NODE_EXTRA_CA_CERTS": "/etc/ours.pem", "AWS_SECRET_ACCESS_KEY": "x"}
    assert filter_environment(here) == {
        "PATH": SEARCH_PATH,
        "HTTPS_PROXY": "http://proxy:3128",
        "NODE_EXTRA_CA_CERTS": "/etc/ours.pem",
    }
