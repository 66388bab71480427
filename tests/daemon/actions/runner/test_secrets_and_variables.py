"""Tests that secrets and variables reach only the steps that use them, and that secrets never reach a log."""

from dataclasses import replace
from pathlib import Path

import pytest

from coterie.actions.runner.jobs.runner_settings import SEARCH_PATH, filter_environment
from coterie_protocols.effects import StartTask
from coterie_protocols.errors import NotARecipient
from coterie_protocols.identity import SigningKey
from coterie_protocols.workflow.blobs.document import encode_submission
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.sealed_secrets import RANDOM_BYTES, ScopedValues, seal
from support.runner_harness import RunnerHarness, make_single_job_workflow

WORKER, SUBMITTER, OTHER_PEER = (SigningKey(bytes([number] * 32)) for number in range(3))
SECRETS = {"": {"TOKEN": "general-t0ken", "OTHER": "other-s3cret"}, "prod": {"TOKEN": "pr0d-token"}}
VARIABLES = {"": {"PLACE": "here", "KIND": "any"}, "prod": {"PLACE": "there"}}


def make_sealed_task(
    harness: RunnerHarness,
    workflow: str,
    secrets: ScopedValues = SECRETS,
    environment: str | None = None,
    submitter: SigningKey = SUBMITTER,
) -> StartTask:
    """Return a task for the first job, with secrets that SUBMITTER sealed for WORKER."""
    plan = plan_workflow("test.yml", workflow, event="push")
    plan = replace(plan, jobs=tuple(replace(job, environment=environment) for job in plan.jobs))
    sealed = seal(secrets, SUBMITTER.peer_id, [WORKER.peer_id], bytes(RANDOM_BYTES)) if secrets else ""
    submission = Submission(plan, "push", {}, {}, RunMetadata(), variables=VARIABLES, secrets=sealed)
    base_task = harness.make_task(workflow)
    return replace(base_task, plan=harness.blobs.put(encode_submission(submission)), submitter=submitter.peer_id)


@pytest.fixture
def harness(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path, key=WORKER)


PRINT = """
- run: |
    echo "length ${#TOKEN} place ${{ vars.PLACE }} kind ${{ vars.kind }} [$TOKEN]"
  env: {TOKEN: "${{ secrets.token }}"}
- run: env | grep -c s3cret || true
"""


async def test_step_gets_its_secrets_and_the_log_masks_them(harness: RunnerHarness) -> None:
    result = await harness.run(make_sealed_task(harness, make_single_job_workflow(PRINT)))
    assert result.status == "success", harness.log.text
    assert "length 13 place here kind any [***]" in harness.log.lines
    assert harness.log.lines[-1] == "0"
    assert "t0ken" not in harness.log.text


@pytest.mark.parametrize("environment", ["prod", "PROD"])
async def test_environment_scope_takes_precedence(harness: RunnerHarness, environment: str) -> None:
    await harness.run(make_sealed_task(harness, make_single_job_workflow(PRINT), environment=environment))
    assert "length 10 place there kind any [***]" in harness.log.lines


async def test_worker_that_cannot_unseal_secrets_declines_the_task(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path, key=OTHER_PEER)
    with pytest.raises(NotARecipient, match="sealed for other peers"):
        await harness.run(make_sealed_task(harness, make_single_job_workflow(PRINT)))
    assert harness.log.lines == []


async def test_rejects_secrets_sealed_by_another_submitter(harness: RunnerHarness) -> None:
    result = await harness.run(make_sealed_task(harness, make_single_job_workflow(PRINT), submitter=OTHER_PEER))
    assert result.status == "failure"
    assert "not sealed by the peer that submitted the run" in result.reason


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


async def test_no_runner_output_contains_a_secret(harness: RunnerHarness) -> None:
    head = 'env: {TOKEN: "${{ secrets.TOKEN }}"}'
    outputs = 'outputs: {a: "${{ secrets.TOKEN }}", b: "${{ fromJSON(secrets.TOKEN) }}"}'
    result = await harness.run(
        make_sealed_task(
            harness,
            make_single_job_workflow(
                LEAKS.replace("- uses: ./${{ secrets.TOKEN }}\n  if: always()\n", ""), head, outputs
            ),
        )
    )
    assert result.status == "failure"
    assert result.steps is not None
    records = harness.blobs.get_path(result.steps).read_text()
    assert "# ***" in records
    output = "\n".join([harness.log.text, records, repr(result), *harness.reported_steps])
    assert not [part for part in ("t0ken", "general", "dDBrZW4", "Z2VuZXJhbC") if part in output]


COLORED = r"""
- id: painted
  name: Painted
  run: |
    red=$(printf 'general\033[31m-t0ken') nul='general\0-t0ken'
    printf "log $red $nul\n"
    echo "::error title=$red,file=$red::it is general%0D-t0ken"
    printf "# $red $nul\n" >>$GITHUB_STEP_SUMMARY
    printf "red=$red\n" >>$GITHUB_OUTPUT
"""


async def test_secret_with_embedded_control_characters_is_masked(harness: RunnerHarness) -> None:
    """A terminal does not display these characters, so it would show the whole secret."""
    outputs = 'outputs: {red: "${{ steps.painted.outputs.red }}"}'
    result = await harness.run(
        make_sealed_task(harness, make_single_job_workflow(COLORED, 'env: {TOKEN: "${{ secrets.TOKEN }}"}', outputs))
    )
    assert result.status == "success", harness.log.text
    assert result.steps is not None
    records = harness.blobs.get_path(result.steps).read_text()
    assert "it is ***" in records
    assert "log ***\x1b[0m ***" in harness.log.lines
    after_script = harness.log.text.partition("##[group]Run ")[2].partition("##[endgroup]")[2]
    output = "\n".join([after_script, records, repr(result)])
    assert "t0ken" not in output
    assert not result.outputs


async def test_planned_environment_name_is_not_evaluated(harness: RunnerHarness) -> None:
    """Otherwise a branch name or an input could inject an expression."""
    await harness.run(
        make_sealed_task(harness, make_single_job_workflow(PRINT), environment="${{ format('pr{0}', 'od') }}")
    )
    assert "length 13 place here kind any [***]" in harness.log.lines


def test_proxy_and_certificate_variables_are_passed_to_steps() -> None:
    daemon_env = {
        "HTTPS_PROXY": "http://proxy:3128",
        "NODE_EXTRA_CA_CERTS": "/etc/ours.pem",
        "AWS_SECRET_ACCESS_KEY": "x",
    }
    assert filter_environment(daemon_env) == {
        "PATH": SEARCH_PATH,
        "HTTPS_PROXY": "http://proxy:3128",
        "NODE_EXTRA_CA_CERTS": "/etc/ours.pem",
    }
