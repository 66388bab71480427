"""Tests that secrets are masked in the texts that the runner shortens or writes itself."""

from pathlib import Path

import pytest

from coterie.actions.runner.jobs.contexts import JobAttempt
from coterie.actions.runner.runs.job_evaluator import JobEvaluator
from coterie.actions.runner.runs.workflow_instance import RunValues, WorkflowInstance
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.tasks.step_records import (
    LOCATION_CHARS_MAX,
    MESSAGE_CHARS_MAX,
    decode_steps_untrusted,
)
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.runner_harness import RunnerHarness

SECRET = "correct-horse-battery"
CALLER = """
on: push
jobs:
  call:
    uses: ./.github/workflows/called.yml
    secrets: {KEY: "${{ format(secrets.KEY) }}"}
"""
CALLED = "on: {workflow_call: {secrets: {KEY: {}}}}\njobs: {it: {runs-on: any, steps: [run: 'true']}}"


async def test_an_annotation_is_masked_before_it_is_shortened(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    location, message = ("x" * (limit - 10) + SECRET for limit in (LOCATION_CHARS_MAX, MESSAGE_CHARS_MAX))
    result = await harness.run_steps(
        f"- run: |\n    echo ::add-mask::{SECRET}\n    echo ::error title={location},file={location}::{message}"
    )
    [job] = decode_steps_untrusted(harness.blobs.read_bytes(result.steps))
    [annotation] = [item for step in job.steps for item in step.annotations]
    assert [text.lstrip("x") for text in (annotation.message, annotation.title, annotation.file)] == ["***"] * 3


def test_an_error_in_the_secrets_of_a_call_is_masked(tmp_path: Path) -> None:
    harness, files = RunnerHarness(tmp_path), {"./.github/workflows/called.yml": CALLED}
    plan = plan_workflow("test.yml", CALLER, event="push", files=files)
    values = RunValues({"": {"KEY": f'{{"password": "{SECRET}"}}'}})
    workflow = WorkflowInstance(Submission(plan, "push", {}, {}, RunMetadata(), files), values)
    evaluator = JobEvaluator(JobAttempt("run", "call", 1, "claim"), harness.jobs)
    with pytest.raises(UserError, match=r"format string is invalid: \*\*\*$"):
        evaluator.open_call(workflow, plan.jobs[0], "call")
