"""Tests the list of the members whose jobs ran here, and how far back it goes."""

from dataclasses import replace
from pathlib import Path

import pytest

from coterie.cluster import audit_log
from coterie.cluster.audit_log import ServedJob, ServedJobs
from coterie.peer.artifact_store import BlobArtifactStore
from coterie.runner.jobs.contexts import JobAttempt, Setting
from coterie.runner.jobs.job_runner import JobWork
from coterie.sandbox.workspace import Workspace
from coterie_protocols.workflow.document import decode_submission_untrusted
from support.runner_tasks import Bench, one_job


@pytest.fixture
def work(tmp_path: Path) -> JobWork:
    bench = Bench(tmp_path)
    task = bench.task(one_job("- run: 'true'"))
    submission = decode_submission_untrusted(bench.blobs.path(task.plan).read_bytes())
    setting = Setting(
        JobAttempt.of(task), submission, Workspace(tmp_path), "here", {}, {"TOKEN": "s3cret", "EMPTY": ""}
    )
    return JobWork(
        setting, submission.plan.jobs[0], None, BlobArtifactStore(bench.blobs, task.run), bench.log, lambda *_: None
    )


def test_a_job_is_kept_with_the_names_of_its_secrets_alone(tmp_path: Path, work: JobWork) -> None:
    file = tmp_path / "jobs"
    jobs = ServedJobs(file, lambda: 1_000)
    jobs.begin(work)
    task, at = work.setting.task, "1970-01-01T00:00:01.000Z"
    told = ("test.yml", "push", "me/it", "refs/heads/main")
    kept = ServedJob(at, task.run, "it", 1, task.owners, *told, ("TOKEN",))
    assert ServedJobs(file, lambda: 2_000).newest("", 9) == (kept,)
    assert (jobs.kept_since(), jobs.newest("1970-01-01T00:00:01.001Z", 9)) == (at, ())
    assert b"s3cret" not in file.read_bytes()


def test_a_torn_line_costs_no_other(tmp_path: Path, work: JobWork) -> None:
    file = tmp_path / "jobs"
    ServedJobs(file, lambda: 1_000).begin(work)
    file.write_bytes(file.read_bytes() + b'{"at": "19')
    jobs = ServedJobs(file, lambda: 2_000)
    jobs.begin(work)
    assert [job.at[-5:] for job in jobs.newest("", 9)] == ["2.000Z"[-5:], "1.000Z"[-5:]]


def test_the_older_half_makes_room_and_the_log_says_so(
    tmp_path: Path, work: JobWork, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit_log, "BYTES_MAX", 10_000)
    now = iter(range(0, 1_000_000, 1_000))
    jobs = ServedJobs(tmp_path / "jobs", lambda: next(now))
    for attempt in range(1, 101):
        jobs.begin(replace(work, setting=replace(work.setting, task=replace(work.setting.task, attempt=attempt))))
        assert (tmp_path / "jobs").stat().st_size <= 10_000
    kept = jobs.newest("", 1000)
    assert [job.attempt for job in kept] == list(range(100, 100 - len(kept), -1))
    assert jobs.kept_since() == kept[-1].at
