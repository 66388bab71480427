from dataclasses import replace

import pytest

from coterie.cluster.views import JobStepsView, JobView, RunView, StepView
from coterie.forge.hosts import parse_host
from coterie.forge.reporting.reports import JOBS_MAX, Commit, build_reports, format_summary
from coterie_protocols.scheduling.step_records import Annotation

GITHUB = parse_host("https://github.com", {})
COMMIT = Commit("github.com", "acme/app", "a" * 40, "acme/app:.github/workflows/ci.yml")
JOB = JobView(
    id="test (3.12)",
    job="test",
    status="success",
    peer="12D3KooWAnna",
    attempt=1,
    started_at="2026-05-04T10:00:00.000Z",
    ended_at="2026-05-04T10:02:05.000Z",
    needs=(),
    labels=("ubuntu-latest",),
    step=None,
    reason="",
    log=None,
    outputs={},
)
RUN = RunView(
    run="bafy" * 10,
    status="failure",
    workflow="CI",
    event="push",
    submitter="12D3KooWAnna",
    priority=3.0,
    placement="job",
    submitted_at="2026-05-04T10:00:00.000Z",
    ended_at="2026-05-04T10:02:05.000Z",
    jobs=(JOB,),
)


def said(**job):
    (report,) = build_reports(replace(RUN, jobs=(replace(JOB, **job),)), COMMIT, {"12D3KooWAnna": "anna"})
    return report.state, report.description


@pytest.mark.parametrize(
    ("job", "state", "description"),
    [
        ({}, "success", "success after 2 min 5 s on anna"),
        ({"status": "running", "ended_at": None}, "pending", "running on anna"),
        ({"status": "skipped", "peer": None, "started_at": None}, "success", "skipped"),
        ({"status": "failure", "reason": "step 2 failed"}, "failure", "failure after 2 min 5 s on anna: step 2 failed"),
        ({"status": "cancelled", "peer": None, "started_at": None}, "error", "cancelled"),
    ],
)
def test_each_end_of_a_job_has_a_state_that_github_knows(job, state, description):
    assert said(**job) == (state, description)


def test_the_changing_reasons_of_a_queued_job_are_no_news():
    waits = {"status": "queued", "peer": None, "started_at": None, "ended_at": None}
    assert said(**waits, reason="all slots are taken") == said(**waits, reason="nobody offers gpu")


def test_a_job_that_waits_for_an_approval_says_by_whom():
    told = said(status="waiting", peer=None, started_at=None, reason="needs approval by anna", approvers=("x",))
    assert told == ("pending", "waiting: needs approval by anna")


def test_a_long_reason_is_cut_to_what_github_takes():
    _, description = said(status="failure", reason="so " * 100)
    assert len(description) == 140
    assert description.endswith("…")


def test_a_run_of_many_jobs_is_reported_as_a_whole():
    (report,) = build_reports(replace(RUN, jobs=(JOB,) * (JOBS_MAX + 1)), COMMIT, {})
    assert (report.context, report.state) == ("coterie: ci.yml", "failure")
    assert report.description.startswith(f"{JOBS_MAX + 1} of {JOBS_MAX + 1} jobs have ended")


def summary(*annotations, host=GITHUB, **job):
    times = ("2026-05-04T10:00:00.000Z",) * 2
    step = StepView(1, "lint", "failure", "failure", *times, "", annotations, None)
    run = replace(RUN, jobs=(replace(JOB, **job),))
    return format_summary(run, [JobStepsView("test", (step,), "")], COMMIT, host)


def test_a_summary_links_each_annotation_to_its_line():
    told = summary(Annotation("error", "unused import", file="src/my app.py", line=12))
    assert f"(https://github.com/acme/app/blob/{'a' * 40}/src/my%20app.py#L12)" in told


def test_gitea_has_its_lines_at_another_address():
    gitea = replace(GITHUB, kind="gitea", web="https://git.example.org")
    told = summary(Annotation("error", "unused import", file="a.py", line=1), host=gitea)
    assert f"(https://git.example.org/acme/app/src/commit/{'a' * 40}/a.py#L1)" in told


def test_text_of_users_is_no_markup_and_notifies_nobody():
    told = summary(
        Annotation("warning", "```\n@anna <script>\n````", title="[x](http://evil)"),
        id="a | b `@anna`",
        reason="@bob\n#1",
    )
    outside, inside = told.split("`````", 1)[0], told.split("`````")[1]
    assert inside == "\n```\n@anna <script>\n````\n"
    assert "`[x](http://evil)`" in outside
    assert "| `a \\| b '@anna'` | success | `@bob #1` |" in outside


def test_errors_come_before_warnings():
    told = summary(Annotation("warning", "later"), Annotation("error", "first"))
    assert told.index("first") < told.index("later")
