"""Tests that `run.jsonl` is read back as it was written."""

from pathlib import Path

import pytest

from coterie.actions.runner.output.step_records import StepResult
from coterie.app.local.request import RunRequest
from coterie.app.local.store.run_file import SavedJob, SavedRun, load_run
from coterie_protocols.errors import NotFound
from coterie_protocols.scheduling.tasks.step_records import Annotation


@pytest.fixture
def run(tmp_path: Path) -> SavedRun:
    """A run whose job `test` failed in the first attempt and is running in the second."""
    run = SavedRun(tmp_path, "1", RunRequest("ci.yml", str(tmp_path)))
    run.record_attempt()
    run.record_job_start("test", "1-1.log")
    error = Annotation("error", "assertion failed", file="app.py", line=3)
    step = StepResult(("pytest",), "main", "Run tests", "failure", "failure", annotations=(error,))
    run.record_job_result(SavedJob("test", "test", "failure", log="1-1.log", steps=[step]))
    run.record_job_result(SavedJob("deploy", "deploy", "skipped"))
    run.record_status("failure")
    run.attempt, run.status = 2, None
    run.record_attempt()
    run.record_job_start("test", "2-1.log")
    return run


def test_loaded_run_equals_the_written_run(run: SavedRun) -> None:
    assert load_run(run.directory) == run


def test_new_attempt_drops_the_jobs_that_were_running(run: SavedRun) -> None:
    run.attempt = 3
    run.record_attempt()
    assert load_run(run.directory).running == {}


@pytest.mark.parametrize(("attempt", "name"), [(None, "2-1.log"), (2, "2-1.log"), (1, "1-1.log")])
def test_log_is_found_by_attempt(run: SavedRun, attempt: int | None, name: str) -> None:
    assert load_run(run.directory).find_log("test", attempt) == run.directory / "logs" / name


@pytest.mark.parametrize(("job", "attempt"), [("deploy", None), ("test", 3), ("unknown", None)])
def test_job_that_did_not_run_has_no_log(run: SavedRun, job: str, attempt: int | None) -> None:
    with pytest.raises(NotFound):
        load_run(run.directory).find_log(job, attempt)


@pytest.mark.parametrize("partial", [b'{"job": {"id": "te', '{"job": {"id": "ä'.encode()[:-1]])
def test_run_with_a_partial_last_line_can_be_resumed(run: SavedRun, partial: bytes) -> None:
    path = run.directory / "run.jsonl"
    path.write_bytes(path.read_bytes() + partial)
    assert load_run(run.directory) == run
    run.attempt = 3
    run.record_attempt()
    assert load_run(run.directory).attempt == 3


def test_attempt_that_an_earlier_release_appended_to_a_partial_line_is_read(run: SavedRun) -> None:
    path = run.directory / "run.jsonl"
    *earlier, attempt, job_start = path.read_bytes().splitlines(keepends=True)
    path.write_bytes(b"".join([*earlier, b'{"job": {"id', attempt, job_start]))
    assert load_run(run.directory) == run
