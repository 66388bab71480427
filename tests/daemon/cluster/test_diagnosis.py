"""Tests the diagnosis of failed and waiting jobs."""

import json
from dataclasses import asdict, replace
from typing import Any

import pytest

from coterie.cluster.diagnosis.failures import diagnose_failure, extract_step_output
from coterie.cluster.diagnosis.waiting import (
    explain_skipped,
    explain_waiting,
    find_blocked_jobs,
    is_waiting_for_approval,
)
from coterie.cluster.view_parsers import parse_run, parse_steps
from coterie.cluster.views import JobStepsView, JobView, ObstacleView, RunView, StepView
from coterie_protocols.scheduling.tasks.step_records import Annotation

START, END = "2026-01-01T00:00:01.000Z", "2026-01-01T00:00:02.000Z"
JOB = JobView("test", "test", "failure", None, 1, None, None, (), (), None, "job failed", None, {})
STEP = StepView(2, "Run tests", "failure", "failure", START, END, "exit code 1", (), "")
RUN = RunView("1", "failure", "CI", "push", "", 0.0, "job", START, END, (JOB,))
EXIT_CODE = Annotation("error", "exit code 1")
UNLOCATED = Annotation("error", "no such module")
LOCATED = Annotation("error", "assertion failed", file="app.py", line=3)


def to_document(view: Any) -> Any:
    return json.loads(json.dumps(asdict(view)))


def make_job(job_id: str, status: str, **changes: Any) -> Any:
    return to_document(JOB) | {"id": job_id, "job": job_id.split()[0], "status": status, "reason": ""} | changes


@pytest.mark.parametrize(
    ("annotations", "expected"),
    [
        ((EXIT_CODE, Annotation("warning", "deprecated", file="app.py")), ("exit code 1", "", None)),
        ((EXIT_CODE, Annotation("error", "", file="app.py"), UNLOCATED), ("no such module", "", None)),
        ((UNLOCATED, LOCATED), ("assertion failed", "app.py", 3)),
    ],
)
def test_most_specific_error_is_selected(annotations: tuple[Annotation, ...], expected: tuple[object, ...]) -> None:
    tolerated = replace(STEP, number=1, name="Lint", conclusion="success")
    failure = diagnose_failure(JOB, [JobStepsView("test", (tolerated, replace(STEP, annotations=annotations)), "")])
    assert failure.step_name == "Run tests"
    assert (failure.message, failure.file, failure.line) == expected


def test_failure_without_a_step_uses_the_job_reason() -> None:
    failure = diagnose_failure(JOB, [JobStepsView("other", (STEP,), "")])
    assert (failure.step_name, failure.message) == ("", "job failed")
    assert extract_step_output(RUN, failure, [f"{START} text"]) == []


def test_step_output_excludes_other_jobs_in_a_shared_log() -> None:
    failure = diagnose_failure(JOB, [JobStepsView("test", (STEP,), "")])
    log = ["2026-01-01T00:00:00.000Z test | earlier", f"{START} lint | other", f"{END} test | boom"]
    assert extract_step_output(replace(RUN, placement="run"), failure, log) == ["boom"]


def test_waiting_job_names_unfinished_matrix_combinations() -> None:
    jobs = [make_job("test (a)", "success", ended_at=END), make_job("test (b)", "running")]
    assert explain_waiting(make_job("deploy", "waiting", needs=["test"]), jobs, {}) == "waiting for test (b) (running)"


def test_rejections_take_precedence_over_the_job_reason() -> None:
    job = make_job("test", "queued", reason="busy", refused_by=[{"why": "no GPU", "peers": ["p"], "count": 1}])
    assert explain_waiting(job, [job], {"p": "laptop"}).splitlines()[1:] == ["laptop: no GPU"]


@pytest.mark.parametrize(("status", "expected"), [("failure", "test (failure)"), ("success", "`if`")])
def test_skipped_job_names_the_cause(status: str, expected: str) -> None:
    assert expected in explain_skipped(make_job("deploy", "skipped", needs=["test"]), [make_job("test", status)])


def test_job_that_waits_for_another_job_is_not_blocked() -> None:
    queued = replace(JOB, status="queued")
    assert find_blocked_jobs([queued, replace(JOB, id="b", job="b", status="waiting", needs=("test",))]) == [queued]


@pytest.mark.parametrize(("status", "expected"), [("success", True), ("queued", False), ("running", False)])
def test_run_waits_for_approval_only_if_no_job_is_active(status: str, expected: bool) -> None:
    run = to_document(RUN) | {"jobs": [make_job("test", status), make_job("deploy", "waiting", approvers=["p"])]}
    assert is_waiting_for_approval(run) is expected


def test_documents_of_other_versions_parse_to_the_same_views() -> None:
    run = replace(RUN, jobs=(replace(JOB, needs=("lint",), refused_by=(ObstacleView("no GPU", ("p",), 1),)),))
    document = to_document(run) | {"added_later": 1}
    del document["limits"]
    assert parse_run(document) == run
    record = JobStepsView("test", (replace(STEP, annotations=(LOCATED,)),), "")
    assert parse_steps([to_document(record)]) == [record]
