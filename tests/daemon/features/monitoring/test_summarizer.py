"""Tests for the summary of a failed run: the step, its error annotation or last log lines, and a command."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from coterie.cluster.overview.commits import CommitInfo
from coterie.cluster.views import JobStepsView, JobTestsView, StepView
from coterie.features.monitoring.notifications.notification import JOBS_MAX, build_change_notification
from coterie.features.monitoring.notifications.result_changes import ResultChange, WorkflowSubject
from coterie.features.monitoring.notifications.summarizer import LINES_MAX, ChangeSummarizer
from coterie_protocols.clock.ops import RunId
from coterie_protocols.scheduling.tasks.step_records import Annotation, FailedTest
from support.fake_daemon import RUN, T0, T1, FakeDaemon, make_job_view, make_run_view

EXITED = "Process completed with exit code 3."
SUBJECT = WorkflowSubject("github.com/acme/app", ".github/workflows/ci.yml", "refs/heads/main", "push")
OLDER = "2026-11-21T11:59:00.000Z"


async def summarize(*jobs, annotations=(), log=(), result="failed", tests=None, **changes):
    """Summarize a run whose jobs each have one step."""
    daemon = FakeDaemon()
    daemon.run_views = {RUN: replace(make_run_view(RUN, "failure", jobs), **changes)}
    step = StepView(1, "Test", "failure", "failure", T0, T1, EXITED, annotations, "")
    daemon.job_steps = tuple(JobStepsView(job.id, (step,), "", tests) for job in jobs)
    daemon.job_logs = {job.id: "".join(f"{line}\n" for line in log).encode() for job in jobs}
    return await ChangeSummarizer(daemon, lambda peer: "desk").summarize(ResultChange(SUBJECT, RunId(RUN), result))


async def test_an_error_with_a_file_takes_precedence():
    exited, named = Annotation("error", EXITED), Annotation("error", "unused\nimport", file="src/a.py", line=7)
    (failed,) = (await summarize(make_job_view("lint", "failure"), annotations=(exited, named))).jobs
    assert (failed.step, failed.reason, failed.file, failed.line) == ("Test", "unused import", "src/a.py", 7)
    assert (failed.machine, failed.lines) == ("desk", ())
    assert failed.command == "coterie logs abcdefghijkl lint"


@pytest.mark.parametrize(("placement", "prefix"), [("job", ""), ("run", "test (1, 2) | ")])
async def test_without_a_located_error_the_last_log_lines_are_shown(placement, prefix):
    printed = [f"line {number}" for number in range(20)] + ["\x1b[31mred\x1b[0m \u202eback", f"##[error]{EXITED}"]
    log = [
        f"{OLDER} {prefix}an earlier step",
        *(f"{T0} {prefix}{line}" for line in ("##[group]Run it", "##[endgroup]")),
    ]
    log += [f"{T1} {prefix}{line}" for line in printed]
    change = await summarize(
        make_job_view("test (1, 2)", "failure"),
        annotations=(Annotation("error", EXITED),),
        log=log,
        placement=placement,
    )
    (failed,) = change.jobs
    assert (failed.reason, failed.file) == (EXITED, "")
    assert failed.lines == (*(f"line {number}" for number in range(21 - LINES_MAX, 20)), "red back")
    assert failed.command == "coterie logs abcdefghijkl 'test (1, 2)'"


async def test_failed_tests_take_the_place_of_log_lines():
    tests = JobTestsView(0, 3, 0, (FailedTest("", "sum\x1b[2J", "1 != 2\nmore", ""),), "")
    change = await summarize(make_job_view("test", "failure"), log=[f"{T1} noise"], tests=tests)
    message = build_change_notification("id", "office", "desk", [change], 0, 0).message
    assert ": 3 tests failed\n| sum failed: 1 != 2\n| and 2 more failed tests\n" in message
    assert "noise" not in message


async def test_people_are_not_told_to_run_a_command():
    daemon, change = FakeDaemon(), ResultChange(SUBJECT, RunId(RUN), "approval", job="deploy")
    job = replace(make_job_view("deploy", "waiting"), approvers=("team:git.example.org/acme/ops",))
    daemon.run_views = {RUN: make_run_view(RUN, "running", (job,))}
    summary = await ChangeSummarizer(daemon, lambda peer: "desk").summarize(change)
    assert "approval by @acme/ops\n" in build_change_notification("1", "home", "desk", [summary], 0, 0).message
    assert summary.command == "coterie status abcdefghijkl"


async def test_only_the_first_failed_jobs_are_summarized():
    jobs = [make_job_view(f"test{number}", "failure", reason="lost") for number in range(JOBS_MAX + 2)]
    change = await summarize(*jobs, make_job_view("fine"))
    assert (len(change.jobs), change.jobs_left_out) == (JOBS_MAX, 2)
    message = build_change_notification("1", "home", "desk", [change], 0, 0).message
    assert "2 more jobs failed: coterie status abcdefghijkl" in message


async def test_a_job_that_never_ran_shows_its_reason():
    lost = replace(make_job_view("test", "failure"), peer=None, reason="abandoned after 20 unfinished attempts")
    daemon = FakeDaemon()
    daemon.run_views = {RUN: make_run_view(RUN, "failure", (lost,))}
    change = await ChangeSummarizer(daemon, lambda peer: "desk").summarize(ResultChange(SUBJECT, RunId(RUN), "failed"))
    assert (
        "job test: abandoned after 20 unfinished attempts\n"
        in build_change_notification("1", "home", "desk", [change], 0, 0).message
    )


async def test_a_fixed_workflow_needs_no_explanation():
    change = await summarize(make_job_view("test"), result="fixed")
    assert (change.heading, change.jobs) == ("acme/app: ci.yml is fixed on main", ())


@pytest.mark.parametrize(
    ("commit", "heading"),
    [
        (CommitInfo(title="Round\r\nBcc: \x1b[2Jall", pull_request=7), "failed on pull request #7: Round Bcc: all"),
        (CommitInfo(), "failed on pull request #7"),
    ],
)
@pytest.mark.parametrize("prefix", ["", "Rollback of "])
async def test_a_pull_request_is_named_by_its_number_and_title(commit, heading, prefix):
    daemon, subject = FakeDaemon(), SUBJECT._replace(ref="refs/pull/7/merge")
    daemon.run_views = {RUN: replace(make_run_view(RUN, "failure", ()), event="pull_request", workflow="CI")}
    details = Mock(fetch_commit=AsyncMock(return_value=commit), get_url=str, is_rollback=lambda _: bool(prefix))
    change = await ChangeSummarizer(daemon, str, details).summarize(ResultChange(subject, RunId(RUN), "failed"))
    assert build_change_notification("1", "home", "desk", [change], 0, 0).title == f"acme/app: {prefix}CI {heading}"
