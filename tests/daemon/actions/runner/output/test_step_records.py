"""Tests the document that records the results of a task's steps."""

from pathlib import Path
from typing import Any

import pytest

from coterie.actions.runner.output.step_records import SUMMARIES_CHARS_MAX, StepRecords, StepResult
from coterie_protocols.scheduling.tasks.step_records import (
    SUMMARY_CHARS_MAX,
    Annotation,
    StepRecord,
    decode_steps_untrusted,
)
from support.runner_harness import RunnerHarness, make_single_job_workflow


def decode_records(records: StepRecords) -> dict[str, tuple[StepRecord, ...]]:
    document = records.serialize()
    assert document is not None
    return {job.id: job.steps for job in decode_steps_untrusted(document)}


def test_composite_action_aggregates_its_inner_steps() -> None:
    records = StepRecords(lambda: 10_000)
    assert records.serialize() is None
    errors = tuple(Annotation("error", f"e{number}") for number in range(7))
    for number in (1, 2):
        records.record(
            "a", StepResult(("use", f"inner{number}"), "main", "x", "success", "success", 0.5, "", errors, "# in\n")
        )
    records.record("b", StepResult(("s",), "main", "Run y", "failure", "success", 0.25, "why", (), ""))
    records.record("a", StepResult(("use",), "main", "Use it", "success", "success", 1.5, "", (), "# out"))
    steps = decode_records(records)
    assert [len(item) for item in steps.values()] == [1, 1]
    [step] = steps["a"]
    assert (step.name, step.started_ms, step.ended_ms) == ("Use it", 8500, 10_000)
    assert step.summary == "# in\n# in\n# out"
    assert [item.message for item in step.annotations] == ["e0", "e1", "e2", "e3", "e4", "e5", "e6", "e0", "e1", "e2"]
    assert steps["b"] == (StepRecord(1, "Run y", "failure", "success", 9750, 10_000, "why"),)


def test_usage_of_nested_steps_is_aggregated() -> None:
    records = StepRecords(lambda: 0)
    for path, cpu_ms, peak_memory in ((("use", "a"), 100, 9000), (("use", "b"), 50, 4000), (("use",), 0, 0)):
        records.record(
            "job", StepResult(path, "main", "x", "success", "success", cpu_ms=cpu_ms, peak_memory=peak_memory)
        )
    [step] = decode_records(records)["job"]
    assert (step.cpu_ms, step.peak_memory) == (150, 9000)


def test_nested_steps_of_a_background_step_are_not_attributed_to_another_step() -> None:
    records = StepRecords(lambda: 0)
    records.record("job", StepResult(("use", "a"), "main", "x", "failure", "failure", cause="boom"))
    records.record("job", StepResult(("other",), "main", "Other", "success", "success"))
    records.record("job", StepResult(("use",), "main", "Use", "failure", "failure"))
    assert [step.cause for step in decode_records(records)["job"]] == ["", "boom"]


def test_concurrent_steps_with_the_same_title_keep_their_start_times() -> None:
    records = StepRecords(iter([100, 500, 900, 1000]).__next__)
    records.record_start("job", "x")
    records.record_start("job", "x")
    records.record("job", StepResult(("a",), "main", "x", "success", "success", 0.795))
    records.record("job", StepResult(("b",), "main", "x", "success", "success", 0.495))
    assert [step.started_ms for step in decode_records(records)["job"]] == [100, 500]


def test_summaries_are_bounded() -> None:
    records = StepRecords(lambda: 0)
    for _ in range(40):
        records.record("a", StepResult(("s",), "main", "x", "success", "success", 0.0, "", (), "x" * SUMMARY_CHARS_MAX))
    assert sum(len(step.summary) for step in decode_records(records)["a"]) == SUMMARIES_CHARS_MAX


STEPS = """
- run: |
    echo '::warning file=a.py,line=3,title=Careful::mind the gap'
    echo '# Results' >>$GITHUB_STEP_SUMMARY
- run: |
    truncate -s 2M $GITHUB_STEP_SUMMARY
    printf 'NODE_OPTIONS=x\\nA=1\\n' >>$GITHUB_ENV
    echo nonsense >>$GITHUB_STATE
- run: echo never
- run: echo "A is $A"
  if: always()
"""


@pytest.mark.parametrize("placement", ["job", "run"])
async def test_task_result_references_the_step_records(tmp_path: Path, placement: Any) -> None:
    harness = RunnerHarness(tmp_path)
    result = await harness.run(harness.make_task(make_single_job_workflow(STEPS), placement=placement))
    assert result.steps is not None
    [job] = decode_steps_untrusted(harness.blobs.get_path(result.steps).read_bytes())
    assert job.id == "it"
    first, second, third, last = job.steps
    assert first.summary == "# Results\n"
    assert first.annotations == (Annotation("warning", "mind the gap", "Careful", "a.py", 3),)
    assert [step.conclusion for step in job.steps] == ["success", "failure", "skipped", "success"]
    assert [annotation.message.partition("got 2048k")[0] for annotation in second.annotations] == [
        "Can't store NODE_OPTIONS output parameter using '$GITHUB_ENV' command.",
        "$GITHUB_STEP_SUMMARY upload aborted, supports content up to a size of 1024k, ",
        "Unable to process file command 'state' successfully.",
        "Invalid format 'nonsense'",
    ]
    assert third.reason
    assert last.ended_ms >= last.started_ms >= first.ended_ms
    assert any(line.endswith("A is 1") for line in harness.log.lines), (
        "an invalid environment file must not discard the others"
    )


@pytest.mark.parametrize("step", ["- run: exit 1", "- {run: 'true', if: \"fromJSON('{')\"}"])
async def test_failed_step_starts_before_its_heading(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """Readers select a step's lines by time, so a delay after its end must not shift its start."""
    now_ms = 1_000_000

    def summarize_slowly(_: object) -> str:
        nonlocal now_ms
        now_ms += 60_000
        return ""

    monkeypatch.setattr("support.runner_harness.get_wall_ms", lambda: now_ms)
    monkeypatch.setattr("coterie.actions.runner.steps.step_run.summarize_failure", summarize_slowly)
    harness = RunnerHarness(tmp_path)
    result = await harness.run(harness.make_task(make_single_job_workflow(step)))
    (job,) = decode_steps_untrusted(harness.blobs.get_path(result.steps).read_bytes())
    assert [(record.conclusion, record.started_ms) for record in job.steps] == [("failure", 1_000_000)]
