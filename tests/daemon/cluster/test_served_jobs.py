"""Tests the list of the members whose jobs ran here, and how far back it goes."""

from dataclasses import replace
from pathlib import Path

import pytest

from coterie.cluster import audit_log
from coterie.cluster.audit_log import JobAuditLog, ServedJob
from coterie.peer.artifact_store import BlobArtifactStore
from coterie.runner.jobs.contexts import JobAttempt, JobConfig
from coterie.runner.jobs.job_runner import JobRequest
from coterie.sandbox.workspace import Workspace
from coterie_protocols.workflow.document import decode_submission_untrusted
from support.runner_harness import RunnerHarness, make_single_job_workflow


@pytest.fixture
def work(tmp_path: Path) -> JobRequest:
    bench = RunnerHarness(tmp_path)
    task = bench.make_task(make_single_job_workflow("- run: 'true'"))
    submission = decode_submission_untrusted(bench.blobs.get_path(task.plan).read_bytes())
    setting = JobConfig(
        JobAttempt.from_task(task), submission, Workspace(tmp_path), "here", {}, {"TOKEN": "s3cret", "EMPTY": ""}
    )
    return JobRequest(
        setting, submission.plan.jobs[0], None, BlobArtifactStore(bench.blobs, task.run), bench.log, lambda *_: None
    )


def test_a_job_is_kept_with_the_names_of_its_secrets_alone(tmp_path: Path, work: JobRequest) -> None:
    file = tmp_path / "jobs"
    jobs = JobAuditLog(file, lambda: 1_000)
    jobs.record(work)
    task, at = work.config.task, "1970-01-01T00:00:01.000Z"
    told = ("test.yml", "push", "me/it", "refs/heads/main")
    kept = ServedJob(at, task.run, "it", 1, task.owners, *told, ("TOKEN",))
    assert JobAuditLog(file, lambda: 2_000).list_recent("", 9) == (kept,)
    assert (jobs.read_start_time(), jobs.list_recent("1970-01-01T00:00:01.001Z", 9)) == (at, ())
    assert b"s3cret" not in file.read_bytes()


def test_a_torn_line_costs_no_other(tmp_path: Path, work: JobRequest) -> None:
    file = tmp_path / "jobs"
    JobAuditLog(file, lambda: 1_000).record(work)
    file.write_bytes(file.read_bytes() + b'{"at": "19')
    jobs = JobAuditLog(file, lambda: 2_000)
    jobs.record(work)
    assert [job.at[-5:] for job in jobs.list_recent("", 9)] == ["2.000Z"[-5:], "1.000Z"[-5:]]


def test_the_older_half_makes_room_and_the_log_says_so(
    tmp_path: Path, work: JobRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit_log, "BYTES_MAX", 10_000)
    now = iter(range(0, 1_000_000, 1_000))
    jobs = JobAuditLog(tmp_path / "jobs", lambda: next(now))
    for attempt in range(1, 101):
        jobs.record(replace(work, config=replace(work.config, task=replace(work.config.task, attempt=attempt))))
        assert (tmp_path / "jobs").stat().st_size <= 10_000
    kept = jobs.list_recent("", 1000)
    assert [job.attempt for job in kept] == list(range(100, 100 - len(kept), -1))
    assert jobs.read_start_time() == kept[-1].at
