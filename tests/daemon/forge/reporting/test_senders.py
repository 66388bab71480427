"""Tests that send reports to the fake forge, which validates them against GitHub's API description."""

from contextlib import asynccontextmanager
from dataclasses import replace

import httpx
import pytest

from coterie.cluster.views import JobStepsView, StepView
from coterie.forge.client.responses import ApiError
from coterie.forge.hosts import Owner, parse_host
from coterie.forge.reporting.accounts import ReportingAccounts
from coterie.forge.reporting.commit_runs import Commit
from coterie.forge.reporting.reports import build_reports
from coterie.forge.reporting.senders import CommitReport
from coterie_protocols.scheduling.tasks.step_records import Annotation
from daemon.forge.reporting.test_reports import JOB, RUN
from support.fake_forge.apps import create_app
from support.fake_forge.forge import FakeForge

SHA = "a" * 40
FAILED = replace(JOB, status="failure", reason="step 2 failed")
LINT = Annotation("error", "unused import", file="src/app.py", line=12)


@pytest.fixture
def github():
    forge = FakeForge()
    forge.state.push("acme/app", {"a": "b"})
    yield forge
    assert forge.validation_errors == []


@pytest.fixture
def repo(github):
    return github.state.repos["acme/app"]


@asynccontextmanager
async def open_accounts(github, app=None, **environment):
    variables = {**github.get_environment(), **environment}
    host = replace(parse_host(github.url, variables), name="github.com")
    async with httpx.AsyncClient(transport=github.make_transport(), headers={"User-Agent": "test"}) as http:
        yield ReportingAccounts(http, {"GH_TOKEN": "token", **environment}, app), Owner(host, "acme")


def make_report(job=JOB, *annotations, run=RUN):
    commit = Commit("github.com", "acme/app", SHA, "acme/app:.github/workflows/ci.yml")
    times = ("2026-05-04T10:00:00.000Z",) * 2
    steps = [JobStepsView(job.id, (StepView(1, "lint", "failure", "failure", *times, "", annotations, None),), "")]
    run = replace(run, jobs=(job,), status=job.status if job.ended_at else "running", ended_at=job.ended_at)

    async def fetch_steps(_):
        return steps

    return CommitReport(commit, build_reports(run, commit, {}), fetch_steps)


async def send(context, report):
    open_accounts, owner = context
    sender = await open_accounts.get_sender(owner, report.commit)
    await sender.send(report)


async def test_a_status_is_sent_once_and_again_when_it_changes(github, repo, autojump_clock):
    async with open_accounts(github) as context:
        running = make_report(replace(JOB, status="running", ended_at=None))
        await send(context, running)
        await send(context, running)
        await send(context, make_report())
    assert [status["state"] for status in repo.statuses] == ["pending", "success"]
    assert repo.statuses[0]["context"] == "coterie: ci.yml / test (3.12)"
    assert repo.comments == []


async def test_a_failure_links_to_a_comment_that_names_the_line(github, repo, autojump_clock):
    async with open_accounts(github) as context:
        await send(context, make_report(FAILED, LINT))
        await send(
            context, make_report(replace(FAILED, reason="step 3 failed", ended_at="2026-05-04T11:00:00.000Z"), LINT)
        )
    [comment] = repo.comments
    assert f"/acme/app/blob/{SHA}/src/app.py#L12" in comment["body"]
    assert "step 3 failed" in comment["body"]
    assert repo.statuses[-1]["target_url"] == comment["html_url"]


@pytest.mark.parametrize("has_login", [True, False])
async def test_a_strangers_comment_with_the_marker_is_not_adopted(github, repo, autojump_clock, has_login):
    async with open_accounts(github) as context:
        await send(context, make_report(FAILED, LINT))
        [copy] = repo.comments
        copy["user"] = {**copy["user"], "login": "stranger", "type": "User"}
        body = copy["body"]
        if not has_login:
            del github.routes["GET /user"]
        await send(context, make_report(replace(FAILED, reason="step 3 failed", ended_at="2026-05-04T11:00:00.000Z")))
    assert copy["body"] == body
    assert repo.statuses[-1]["target_url"] == repo.comments[1]["html_url"]


async def test_a_token_without_comment_permission_still_reports(github, repo, autojump_clock):
    del github.routes["POST /repos/{owner}/{repo}/commits/{commit_sha}/comments"]  # The route now returns 404.
    async with open_accounts(github) as context:
        await send(context, make_report(FAILED, LINT))
    assert [status["state"] for status in repo.statuses] == ["failure"]
    assert "target_url" not in repo.statuses[0]


async def test_neither_a_success_nor_a_user_who_opted_out_gets_a_comment(github, repo, autojump_clock):
    async with open_accounts(github) as context:
        await send(context, make_report(JOB, replace(LINT, level="warning")))
        context[0].has_comments = False
        await send(context, make_report(FAILED, LINT))
    assert (len(repo.statuses), repo.comments) == (2, [])


@pytest.mark.parametrize(
    ("required", "state"), [("coterie: ci.yml / test (3.12)", "error"), ("lint", "success"), (None, "error")]
)
async def test_a_job_that_could_not_run_satisfies_no_required_check(github, repo, required, state, autojump_clock):
    repo.protection = [{"context": required, "app_id": None}]
    if required is None:
        del github.routes["GET /repos/{owner}/{repo}/branches"]
    report = make_report()
    async with open_accounts(github) as context:
        await send(context, replace(report, reports=[replace(report.reports[0], is_incomplete=True)]))
    assert [status["state"] for status in repo.statuses] == [state]


@pytest.fixture
def app(github):
    return create_app(github)


async def test_a_check_run_says_while_its_deployment_waits_for_a_quorum(github, repo, app, autojump_clock):
    reasons = ["", *(f"waiting for a quorum; unreachable voters: {names}" for names in ("a, b", "b", "b")), ""]
    async with open_accounts(github, app) as context:
        for reason in reasons:
            await send(
                context, make_report(replace(JOB, status="waiting", ended_at=None, is_protected=True, reason=reason))
            )
            [check] = repo.checks
            assert check["output"]["title"].startswith(reason or "pending")
    assert [request.method for request in github.requests].count("PATCH") == 3


async def test_an_app_leaves_a_check_run_of_actions_with_the_same_name_alone(github, repo, app, autojump_clock):
    report = make_report(FAILED, LINT)
    theirs = {"id": 1, "name": report.reports[0].context, "head_sha": report.commit.sha, "status": "in_progress"}
    repo.checks.append(theirs | {"app": {"slug": "github-actions"}})
    async with open_accounts(github, app) as context:
        await send(context, report)
    assert [check.get("conclusion") for check in repo.checks] == [None, "failure"]


async def test_an_app_writes_checks_with_annotations_on_their_lines(github, repo, app, autojump_clock):
    async with open_accounts(github, app) as context:
        await send(context, make_report(replace(JOB, status="queued", started_at=None, ended_at=None)))
        await send(context, make_report(FAILED, LINT, Annotation("notice", "no place")))
    [check] = repo.checks
    assert (check["status"], check["conclusion"]) == ("completed", "failure")
    location = {"path": "src/app.py", "start_line": 12, "end_line": 12, "annotation_level": "failure"}
    assert check["output"]["annotations"] == [{**location, "message": "unused import"}]


async def test_only_the_final_write_has_annotations_and_it_has_the_most_severe(github, repo, app, autojump_clock):
    warnings = [replace(LINT, level="warning", line=number, message="long " * 800) for number in range(1, 120)]
    async with open_accounts(github, app) as context:
        await send(context, make_report(replace(JOB, status="running", ended_at=None), *warnings))
        assert repo.checks[0]["output"]["annotations"] == [], "GitHub appends those of each write"
        await send(context, make_report(FAILED, *warnings, LINT))
    sent = [call for call in github.requests if "/check-runs" in call.target and call.method != "GET"]
    assert [call.method for call in sent] == ["POST", "PATCH"]
    output = repo.checks[0]["output"]
    assert [item["annotation_level"] for item in output["annotations"]] == ["failure", *["warning"] * 49]
    assert ("The run page has 70 more" in output["summary"], "truncated" in output["summary"]) == (True, True)


async def test_a_step_name_with_an_emoji_is_reported(github, repo, autojump_clock):
    async with open_accounts(github) as context:
        await send(context, make_report(replace(FAILED, id="test (🐍)", reason="step '🚀 Deploy' failed")))
    assert [status["state"] for status in repo.statuses] == ["failure"]


async def test_a_status_links_to_its_run(github, repo, autojump_clock):
    async with open_accounts(github) as context:
        await send(context, replace(make_report(FAILED), get_run_url="https://ci.example.org/{}".format))
    assert repo.statuses[0]["target_url"] == f"https://ci.example.org/{RUN.run}"


@pytest.mark.parametrize("job", [JOB, FAILED])
async def test_the_status_of_an_expanded_matrix_follows_its_jobs(github, repo, job, autojump_clock):
    async with open_accounts(github) as context:
        await send(context, make_report(replace(JOB, id="test (...)", status="waiting", ended_at=None)))
        await send(context, make_report(job))
    latest = {status["context"]: status["state"] for status in repo.statuses}
    assert latest == {"coterie: ci.yml / test": job.status, "coterie: ci.yml / test (3.12)": job.status}


async def test_a_skipped_job_keeps_the_failure_of_a_pruned_run(github, repo, autojump_clock):
    async with open_accounts(github) as context:
        await send(context, make_report(FAILED))
        await send(context, make_report(replace(JOB, status="skipped")))
    assert [status["state"] for status in repo.statuses] == ["failure"]


async def test_a_rerun_gets_a_new_check_run(github, repo, app, autojump_clock):
    rerun = replace(RUN, run="rerun", rerun_of=RUN.run)
    async with open_accounts(github, app) as context:
        await send(context, make_report(FAILED))
        for _ in range(2):
            await send(context, make_report(replace(JOB, status="running", ended_at=None), run=rerun))
    assert [check["status"] for check in repo.checks] == ["completed", "in_progress"]


async def test_a_check_run_fits_the_limits_of_github(github, repo, app, autojump_clock):
    async with open_accounts(github, app) as context:
        await send(context, make_report(FAILED, *[replace(LINT, title="t" * 300, message="語" * 1000)] * 40))
    assert repo.checks[0]["conclusion"] == "failure"


async def test_a_missing_app_installation_is_reported(github, repo, app, autojump_clock):
    repo.has_app = False
    async with open_accounts(github, app) as context:
        with pytest.raises(ApiError, match="not installed for acme/app"):
            await send(context, make_report())


@pytest.mark.parametrize("as_app", [False, True])
async def test_a_write_needs_permission(github, repo, app, autojump_clock, as_app):
    asked = []
    async with open_accounts(github, app if as_app else None) as context:
        await send(context, make_report())
        await send(context, replace(make_report(FAILED), may_write=lambda _, shown: asked.append(shown.state)))
    assert (asked, len(repo.checks if as_app else repo.statuses), repo.comments) == (["success"], 1, [])


async def test_a_duplicate_leaves_no_cancelled_status_for_a_job_that_the_valid_run_lacks(github, repo, autojump_clock):
    async with open_accounts(github) as context:
        await send(context, make_report(replace(JOB, id="test", status="cancelled")))
        await send(context, replace(make_report(), has_duplicate=True))
    assert {status["context"]: status["state"] for status in repo.statuses} == {
        "coterie: ci.yml / test": "success",
        "coterie: ci.yml / test (3.12)": "success",
    }
