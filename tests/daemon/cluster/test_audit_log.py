"""Tests for the audit log of the jobs that ran on this machine."""

from dataclasses import replace
from pathlib import Path

import pytest

from coterie.actions.runner.jobs.contexts import JobAttempt, JobConfig
from coterie.actions.runner.jobs.job_request import JobRequest
from coterie.cluster import audit_log
from coterie.cluster.audit_log import JobAuditLog, ServedJob
from coterie.node.peer.artifact_store import BlobArtifactStore
from coterie.sandbox.workspace import Workspace
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from support.runner_harness import RunnerHarness, make_single_job_workflow


@pytest.fixture
def job_request(tmp_path: Path) -> JobRequest:
    harness = RunnerHarness(tmp_path)
    task = harness.make_task(make_single_job_workflow("- run: 'true'"))
    submission = decode_submission_untrusted(harness.blobs.get_path(task.plan).read_bytes())
    config = JobConfig(
        JobAttempt.from_task(task), submission, Workspace(tmp_path), "here", {}, {"TOKEN": "s3cret", "EMPTY": ""}
    )
    return JobRequest(
        config, submission.plan.jobs[0], None, BlobArtifactStore(harness.blobs, task.run), harness.log, lambda *_: None
    )


def test_records_secret_names_but_not_their_values(tmp_path: Path, job_request: JobRequest) -> None:
    file = tmp_path / "jobs"
    jobs = JobAuditLog(file, lambda: 1_000)
    jobs.record(job_request)
    task, at = job_request.config.task, "1970-01-01T00:00:01.000Z"
    origin = ("test.yml", "push", "me/it", "refs/heads/main")
    expected = ServedJob(at, task.run, "it", 1, task.owners, *origin, ("TOKEN",))
    assert JobAuditLog(file, lambda: 2_000).list_recent("", 9) == (expected,)
    assert (jobs.read_start_time(), jobs.list_recent("1970-01-01T00:00:01.001Z", 9)) == (at, ())
    assert b"s3cret" not in file.read_bytes()


def test_a_torn_line_does_not_affect_other_entries(tmp_path: Path, job_request: JobRequest) -> None:
    file = tmp_path / "jobs"
    JobAuditLog(file, lambda: 1_000).record(job_request)
    file.write_bytes(file.read_bytes() + b'{"at": "19')
    jobs = JobAuditLog(file, lambda: 2_000)
    jobs.record(job_request)
    assert [job.at[-5:] for job in jobs.list_recent("", 9)] == ["2.000Z"[-5:], "1.000Z"[-5:]]


def test_a_full_log_drops_its_older_half_and_updates_its_start_time(
    tmp_path: Path, job_request: JobRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit_log, "BYTES_MAX", 10_000)
    clock = iter(range(0, 1_000_000, 1_000))
    jobs = JobAuditLog(tmp_path / "jobs", lambda: next(clock))
    for attempt in range(1, 101):
        jobs.record(
            replace(
                job_request, config=replace(job_request.config, task=replace(job_request.config.task, attempt=attempt))
            )
        )
        assert (tmp_path / "jobs").stat().st_size <= 10_000
    entries = jobs.list_recent("", 1000)
    assert [job.attempt for job in entries] == list(range(100, 100 - len(entries), -1))
    assert jobs.read_start_time() == entries[-1].at
