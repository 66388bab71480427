"""The contract of `Daemon`, including its secrets, variables and environments, and of `OverviewQueries`."""

from dataclasses import dataclass, replace
from typing import Literal

import pytest

from coterie.cluster.interface import Daemon
from coterie.cluster.overview.overview import OverviewQueries, OverviewService
from coterie.cluster.overview.run_index import RunFilter
from coterie.cluster.requests import RerunRequest
from coterie.cluster.secrets.views import EnvironmentView
from coterie_protocols.errors import NotFound
from support.fake_daemon import RUN, RUN_2, FakeDaemon, make_job_view, make_run_view
from support.fake_overview import FakeOverview
from support.service_harness import REQUEST, ServiceHarness

UNKNOWN_RUN = "0000"


@dataclass(frozen=True)
class Subject:
    """The services of a daemon that has two queued runs."""

    daemon: Daemon
    overview: OverviewQueries
    older: str
    newer: str


@pytest.fixture
async def subject(harness: ServiceHarness | None) -> Subject:
    if harness is None:
        fake = FakeDaemon()
        fake.run_views = {
            run_id: make_run_view(run_id, "queued", (make_job_view("build", "queued"),)) for run_id in (RUN, RUN_2)
        }
        return Subject(fake, FakeOverview(fake), RUN, RUN_2)
    older = await harness.service.submit(REQUEST)
    harness.peer_harness.wall_ms += 1000
    newer = await harness.service.submit(REQUEST)
    return Subject(harness.service, OverviewService(harness.service), older.run, newer.run)


async def test_runs_are_listed_newest_first_and_found_by_prefix(subject: Subject) -> None:
    assert [view.run for view in subject.daemon.list_runs(10)] == [subject.newer, subject.older]
    assert [view.run for view in subject.daemon.list_runs(1)] == [subject.newer]
    view = subject.daemon.run(subject.older[:8])
    assert (view.run, view.status, view.ended_at) == (subject.older, "queued", None)


async def test_every_operation_rejects_an_unknown_run(subject: Subject) -> None:
    daemon, overview = subject.daemon, subject.overview
    for query in (daemon.run, overview.explain):
        with pytest.raises(NotFound):
            query(UNKNOWN_RUN)
    for call in (
        lambda: daemon.list_artifacts(UNKNOWN_RUN),
        lambda: daemon.fetch_steps(UNKNOWN_RUN, False),
        lambda: daemon.cancel(UNKNOWN_RUN, ""),
        lambda: daemon.set_pinned(UNKNOWN_RUN, True),
        lambda: daemon.free_run(UNKNOWN_RUN),
        lambda: daemon.rerun(UNKNOWN_RUN, RerunRequest()),
        lambda: daemon.approve(UNKNOWN_RUN, None, False, ""),
        lambda: overview.get_row(UNKNOWN_RUN),
        lambda: overview.list_rows(RunFilter(), UNKNOWN_RUN, 10),
    ):
        with pytest.raises(NotFound):
            await call()


async def test_unknown_jobs_and_artifacts_are_not_found(subject: Subject) -> None:
    daemon = subject.daemon
    assert await daemon.list_artifacts(subject.older) == ()
    for stream in (
        daemon.open_artifact(subject.older, "missing"),
        daemon.open_log(subject.older, "missing", None, 0, False),
    ):
        with pytest.raises(NotFound):
            async with stream:
                pass


async def test_cancel_ends_a_run_and_leaves_an_ended_run_unchanged(subject: Subject) -> None:
    cancelled = await subject.daemon.cancel(subject.older, "obsolete")
    assert cancelled.status == "cancelled"
    assert cancelled.ended_at is not None
    assert subject.daemon.run(subject.older) == cancelled
    assert await subject.daemon.cancel(subject.older, "again") == cancelled
    assert subject.daemon.run(subject.newer).status == "queued"


async def test_rerun_creates_the_next_attempt(subject: Subject) -> None:
    await subject.daemon.cancel(subject.older, "")
    rerun = await subject.daemon.rerun(subject.older, RerunRequest())
    assert (rerun.rerun_of, rerun.run_attempt) == (subject.older, 2)
    assert subject.daemon.run(rerun.run).rerun_of == subject.older


async def test_set_pinned_resolves_the_prefix(subject: Subject) -> None:
    assert (await subject.daemon.set_pinned(subject.older[:8], True)).run == subject.older


async def test_the_local_peer_is_the_first_member(subject: Subject) -> None:
    status, members = subject.daemon.get_status(), subject.daemon.list_members()
    assert (members[0].peer, members[0].state) == (status.peer, "self")
    assert len(members) == status.members
    assert subject.daemon.get_clock().digest == status.digest


@pytest.mark.parametrize(("kind", "visible_value"), [("secrets", None), ("variables", "new")])
async def test_names_ignore_case_and_secret_values_are_hidden(
    subject: Subject, kind: Literal["secrets", "variables"], visible_value: str | None
) -> None:
    values = subject.daemon.get_value_store(kind)
    values.set("token", "prod", "old")
    values.set("Token", "prod", "new")
    assert [(view.name, view.environment, view.value) for view in values.list()] == [("TOKEN", "prod", visible_value)]
    with pytest.raises(NotFound):
        values.remove("token", "")
    values.remove("token", "prod")
    assert values.list() == ()


async def test_environment_names_ignore_case(subject: Subject) -> None:
    environments = subject.daemon.environments
    environments.set(EnvironmentView("Production", "", ("release",), (), ()))
    replacement = environments.set(EnvironmentView("production", "", ("main",), (), ()))
    assert environments.list() == (replacement,)
    environments.remove("PRODUCTION")
    with pytest.raises(NotFound):
        environments.remove("production")


async def test_overview_rows_are_paginated(subject: Subject) -> None:
    first = await subject.overview.list_rows(RunFilter(), "", 1)
    assert ([row.run for row in first.rows], first.next) == ([subject.newer], subject.newer)
    second = await subject.overview.list_rows(RunFilter(), subject.newer, 1)
    assert ([row.run for row in second.rows], second.next) == ([subject.older], None)
    assert replace(await subject.overview.get_row(subject.older[:8]), inputs=None) == second.rows[0]  # not in lists


async def test_overview_filters_ignore_case_and_match_ids(subject: Subject) -> None:
    workflow = (await subject.overview.get_row(subject.older)).workflow
    for run_filter, expected in (
        (RunFilter(status="failure"), []),
        (RunFilter(status="queued", workflow=workflow.upper()), [subject.newer, subject.older]),
        (RunFilter(text=subject.older[:8].upper()), [subject.older]),
    ):
        assert [row.run for row in (await subject.overview.list_rows(run_filter, "", 10)).rows] == expected


async def test_overview_reports_queued_jobs(subject: Subject) -> None:
    snapshot = await subject.overview.get_snapshot()
    assert (snapshot.running, snapshot.failed) == ((), ())
    assert {row.run for row in snapshot.waiting} == {subject.older, subject.newer}
    assert set(snapshot.totals) == {"machines", "free", "draining", "away", "running", "failed", "waiting", "paused"}
    assert subject.overview.explain(subject.older[:8]).run == subject.older
