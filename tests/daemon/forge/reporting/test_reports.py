from dataclasses import replace

import pytest

from coterie.cluster.views import JobStepsView, JobTestsView, JobView, RunView, StepView
from coterie.forge.hosts import parse_host
from coterie.forge.reporting.commit_runs import Commit
from coterie.forge.reporting.reports import (
    SUMMARIZED_JOBS_MIN,
    build_reports,
    merge_reports,
    strip_cause,
)
from coterie.forge.reporting.summaries import format_summary
from coterie_protocols.scheduling.tasks.step_records import Annotation, FailedTest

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


def report_job(**job):
    (report,) = build_reports(replace(RUN, jobs=(replace(JOB, **job),)), COMMIT, {"12D3KooWAnna": "anna"})
    return report.state, report.description


@pytest.mark.parametrize(
    ("job", "state", "description"),
    [
        ({}, "success", "success after 2 min 5 s on anna"),
        ({"status": "running", "ended_at": None}, "pending", "pending; coterie status bafybafybafy"),
        ({"status": "skipped", "peer": None, "started_at": None}, "success", "skipped"),
        (
            {"status": "failure", "reason": "step 2 failed"},
            "failure",
            "failure after 2 min 5 s on anna: step 2 failed; coterie logs bafybafybafy",
        ),
        ({"status": "cancelled", "peer": None, "started_at": None}, "error", "cancelled"),
    ],
)
def test_each_job_status_maps_to_a_github_state(job, state, description):
    assert report_job(**job) == (state, description)


def test_a_pending_status_stays_the_same_until_its_job_ends():
    queued = {"status": "queued", "peer": None, "started_at": None, "ended_at": None}
    assert report_job(**queued, reason="all slots are taken") == report_job(status="running", ended_at=None)


def test_a_job_waiting_for_approval_names_the_command():
    report = report_job(status="waiting", peer=None, started_at=None, environments=("production",))
    assert report == ("pending", "pending; starts after an approval for production; coterie status bafybafybafy")


def test_a_long_reason_is_truncated_to_the_github_limit():
    _, description = report_job(status="failure", reason="so " * 100)
    assert len(description) == 140
    assert description.endswith("…; coterie logs bafybafybafy")


def make_jobs(count, **changes):
    return tuple(replace(JOB, id=f"test ({number})", **changes) for number in range(count))


def test_a_growing_matrix_loses_no_name():
    small, large = (
        {report.context for report in build_reports(replace(RUN, jobs=make_jobs(count)), COMMIT, {})}
        for count in (SUMMARIZED_JOBS_MIN - 1, SUMMARIZED_JOBS_MIN)
    )
    assert large == {*small, "coterie: ci.yml / test (20)", "coterie: ci.yml"}


@pytest.mark.parametrize(("quotes_output", "cause"), [(True, "error: 42"), (False, "step 'Test' failed")])
def test_a_failed_call_names_the_cause_of_its_job(quotes_output, cause):
    call, job = (replace(JOB, id=name, job=name, status="failure", reason="exit code 1") for name in ("a", "a / b"))
    step = StepView(1, "Test", "failure", "failure", "", "", "exit code 1", (), None, cause="error: 42")
    [report] = build_reports(replace(RUN, jobs=(call, job)), COMMIT, {})
    description = report.with_cause([JobStepsView("a / b", (step,), "")], quotes_output=quotes_output).description
    assert description == f"failure: {cause}; coterie logs bafybafybafy"
    assert strip_cause(description) == strip_cause(report.description)


@pytest.mark.parametrize(
    ("quotes_output", "cause"), [(True, "sum and 1 more failed: 1 != 2"), (False, "2 tests in step 'Test' failed")]
)
def test_failed_tests_change_only_the_cause(quotes_output, cause):
    step = StepView(1, "Test", "failure", "failure", "", "", "exit code 1", (), None, cause="error: 42")
    steps = [JobStepsView(JOB.id, (step,), "", JobTestsView(0, 2, 0, (FailedTest("", "sum", "1 != 2\nmore", ""),), ""))]
    [report] = build_reports(replace(RUN, jobs=(replace(JOB, status="failure", reason="exit code 1"),)), COMMIT, {})
    description = report.with_cause(steps, quotes_output=quotes_output).description
    assert description.endswith(f": {cause}; coterie logs bafybafybafy")
    assert strip_cause(description) == strip_cause(report.description)


def test_a_summary_lists_failed_tests_only_where_output_may_be_quoted():
    steps = [JobStepsView(JOB.id, (), "", JobTestsView(0, 1, 0, (FailedTest("", "sum", "1 != 2", ""),), ""))]
    assert "1 != 2" not in format_summary(RUN, steps, COMMIT, GITHUB)
    assert "sum failed: 1 != 2" in format_summary(RUN, steps, COMMIT, GITHUB, quotes_output=True)


@pytest.mark.parametrize(
    ("results", "expected"),
    [
        ([("branch", "failure"), ("tag", "skipped")], "failure"),
        ([("branch", "failure"), ("tag", "success")], "failure"),
        ([("branch", "failure"), ("tag", "running")], "failure"),
        ([("branch", "success"), ("tag", "running")], "running"),
        ([("branch", "success"), ("tag", "skipped")], "success"),
        ([("pull", "failure"), ("pull", "skipped")], "failure"),
        ([("pull", "failure"), ("pull", "success")], "success"),
        ([("pull", "cancelled"), ("pull", "running")], "running"),
    ],
)
def test_the_runs_of_a_commit_share_one_status_per_job(results, expected):
    runs = [(trigger, replace(RUN, jobs=(replace(JOB, status=status),))) for trigger, status in results]
    [merged] = merge_reports((trigger, build_reports(run, COMMIT, {})) for trigger, run in runs)
    assert merged.status == expected


@pytest.mark.parametrize(
    ("runs", "expected"),
    [
        ([("push", {"a": "failure", "b": "success"})], "failure"),
        ([("push", {"a": "running", "b": "success"})], "running"),
        ([("push", {"a": "success", "b": "skipped"})], "success"),
        ([("push", {"a": "failure", "b": "success"}), ("pull", {"a": "success", "b": "success"})], "failure"),
        ([("one workflow", {"a": "failure"}), ("another", {"a": "success"})], "failure"),
        ([("pull", {"a": "failure", "b": "skipped"}), ("pull", {"a": "skipped", "b": "success"})], "failure"),
        ([("pull", {"a": "failure", "b": "success"}), ("pull", {"a": "success", "b": "skipped"})], "success"),
        ([("pull", {"a": "failure"}), ("pull", {"renamed": "success"})], "success"),
    ],
)
def test_jobs_that_share_a_name_show_their_worst_result(runs, expected):
    def report(results):
        jobs = tuple(replace(JOB, id=id_, status=status) for id_, status in results.items())
        return build_reports(replace(RUN, jobs=jobs), COMMIT, {}, dict.fromkeys(results, "Tests"))

    [merged] = merge_reports((trigger, report(results)) for trigger, results in runs)
    assert merged.status == expected


def test_names_that_differ_in_case_show_the_same_result():
    run = replace(RUN, jobs=(replace(JOB, id="a", status="failure"), replace(JOB, id="b")))
    merged = merge_reports([("push", build_reports(run, COMMIT, {}, {"a": "Tests", "b": "tests"}))])
    assert {report.context: report.state for report in merged} == {"Tests": "failure", "tests": "failure"}


def make_summary(*annotations, host=GITHUB, **job):
    times = ("2026-05-04T10:00:00.000Z",) * 2
    step = StepView(1, "lint", "failure", "failure", *times, "", annotations, None)
    run = replace(RUN, jobs=(replace(JOB, **job),))
    return format_summary(run, [JobStepsView("test", (step,), "")], COMMIT, host)


def test_a_summary_links_each_annotation_to_its_line():
    markdown = make_summary(Annotation("error", "unused import", file="src/my app.py", line=12))
    assert f"(https://github.com/acme/app/blob/{'a' * 40}/src/my%20app.py#L12)" in markdown


def test_gitea_links_use_the_gitea_url_format():
    gitea = replace(GITHUB, kind="gitea", web="https://git.example.org")
    markdown = make_summary(Annotation("error", "unused import", file="a.py", line=1), host=gitea)
    assert f"(https://git.example.org/acme/app/src/commit/{'a' * 40}/a.py#L1)" in markdown


def test_user_text_cannot_inject_markup_or_mentions():
    markdown = make_summary(
        Annotation("warning", "```\n@anna <script>\n````", title="[x](http://evil)"),
        id="a | b `@anna`",
        reason="@bob\n#1",
    )
    outside, inside = markdown.split("`````", 1)[0], markdown.split("`````")[1]
    assert inside == "\n```\n@anna <script>\n````\n"
    assert "`[x](http://evil)`" in outside
    assert "| `a \\| b '@anna'` | success | `@bob #1` |" in outside


def test_a_failure_comes_before_the_cancellations_that_it_caused():
    statuses, times = {"a": "cancelled", "b": "failure"}, ("2026-05-04T10:00:00.000Z",) * 2
    run = replace(RUN, jobs=tuple(replace(JOB, id=job, status=status) for job, status in statuses.items()))
    steps = [
        JobStepsView(job, (StepView(1, "", status, status, *times, "", (Annotation("error", f"<{job}>"),), None),), "")
        for job, status in statuses.items()
    ]
    markdown = format_summary(run, steps, COMMIT, GITHUB)
    assert markdown.index("<b>") < markdown.index("<a>")


def test_errors_come_before_warnings():
    markdown = make_summary(Annotation("warning", "later"), Annotation("error", "first"))
    assert markdown.index("first") < markdown.index("later")


@pytest.mark.parametrize(("missing_voters", "is_labelled"), [(("b",), True), ((), False)])
def test_a_result_that_waits_for_a_quorum_is_labelled(missing_voters, is_labelled):
    run = replace(RUN, finality="provisional", missing_voters=missing_voters)
    [report] = build_reports(run, COMMIT, {})
    assert report.description.startswith("(provisional) success") == is_labelled


def test_escape_sequences_do_not_reach_the_forge():
    job = replace(JOB, id="\x1b[1mtest", status="failure", reason="step \x1b]0;title\x07\x1b[31mred\u202e\x00 failed")
    run = replace(RUN, jobs=(job,))
    (report,) = build_reports(run, COMMIT, {})
    assert (report.context, ": step red failed;" in report.description) == ("coterie: ci.yml / test", True)
    assert "| `test` | failure | `step red failed` |" in format_summary(run, (), COMMIT, GITHUB)
