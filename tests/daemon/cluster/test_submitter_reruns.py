"""Tests that a member with only the `submit` role cannot use a rerun to influence a poller's runs or their results."""

from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.cluster.repository_records import save_repository
from coterie.cluster.requests import RerunRequest
from coterie.cluster.runs.lineage import list_causers
from coterie_protocols.clock.ops import Rerun, RunId
from coterie_protocols.scheduling.runs.run_numbers import to_numeric_id
from coterie_protocols.scheduling.triggers.workflow_starter import format_activity_key
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.workflow.authority.job_access import FULL_CACHE_ACCESS
from daemon.cluster.test_debug_runs import PLAIN, poll
from daemon.cluster.test_rerun_authority import resolve_authority
from daemon.cluster.test_shared_values import ADMIN, APP, FETCHED, SUBMITTER, Member, Team
from protocols.builders import key

REQUESTS = {"": RerunRequest(), "secret": RerunRequest(secrets={"TOKEN": "mine"}), "debug": RerunRequest(pause_s=60)}


async def start_first_run(team: Team, *, is_polled: bool = True) -> tuple[RunId, bytes]:
    """Return a finished run of the admin, and its plan."""
    team.version = VERSION
    async with team.start(ADMIN) as admin:
        await save_repository(admin.harness.service.peer.node, APP)
        if is_polled:
            first = await poll(admin, PLAIN)
        else:
            await admin.harness.service.cancel(first := await admin.submit(PLAIN), "")
        return first, read_plan(admin, first)


def read_plan(member: Member, run: RunId) -> bytes:
    return member.harness.blobs.read_bytes(member.harness.peer_harness.replica.runs.get(run).submission.op.plan)


async def rerun_and_cancel(member: Member, run: RunId, plan: bytes, change: str) -> RunId:
    """Rerun with one of the REQUESTS, or write what a modified release could."""
    service = member.harness.service
    member.harness.blobs.put(plan)
    if change in REQUESTS:
        rerun = RunId((await service.rerun(run, REQUESTS[change])).run)
    else:
        op = member.harness.peer_harness.replica.runs.get(run).submission.op
        previous = run if change == "source" else RunId("f" * len(run))
        rerun = await service.peer.node.submit(
            replace(op, source=op.plan, trigger_key=None, rerun=Rerun(previous, 2, first=run))
        )
    await service.cancel(rerun, "")
    return rerun


@pytest.mark.parametrize("change", ["", "secret", "debug", "source", "unknown predecessor"])
async def test_a_reported_rerun_restores_no_cache_that_a_submitter_can_save(
    tmp_path: Path, change: str, autojump_clock: MockClock
) -> None:
    team = Team(tmp_path)
    first, plan = await start_first_run(team)
    async with team.start(SUBMITTER) as submitter:
        rerun = resolve_authority(submitter, await rerun_and_cancel(submitter, first, plan, change))
        original, submitted = (resolve_authority(submitter, run) for run in (first, await submitter.submit(PLAIN)))
    assert set(original.cache_scopes).isdisjoint(submitted.cache_scopes)
    if change == "unknown predecessor":  # anyone may have chosen its files
        assert rerun.cache_scopes[0] not in (*original.cache_scopes, *submitted.cache_scopes)
        assert rerun.cache_scopes[1::2] == submitted.cache_scopes[1::2]
    else:
        assert rerun.cache_scopes == (submitted if change else original).cache_scopes
    assert not rerun.is_fetched
    if not change:
        assert rerun.cache_access == rerun.limit_cache_access(FULL_CACHE_ACCESS) == {"restore"}


async def test_a_plan_cannot_claim_the_caches_of_a_fetched_run(tmp_path: Path, autojump_clock: MockClock) -> None:
    team = Team(tmp_path)
    await start_first_run(team)
    async with team.start(SUBMITTER) as submitter:
        claim = replace(PLAIN, git=PLAIN.git.with_repeated_fetch(True))
        forged, plain = await submitter.submit(claim), await submitter.submit(PLAIN)
        assert resolve_authority(submitter, forged) == resolve_authority(submitter, plain)


@pytest.mark.parametrize("change", ["secret", "debug", "source", "unknown predecessor"])
async def test_a_submitters_rerun_cannot_replace_the_artifacts_of_a_fetched_run(
    tmp_path: Path, change: str, autojump_clock: MockClock
) -> None:
    team = Team(tmp_path)
    first, plan = await start_first_run(team)
    async with team.start(SUBMITTER) as submitter:
        await rerun_and_cancel(submitter, first, plan, change)
    async with team.start(ADMIN) as admin:
        runs, reader = admin.harness.peer_harness.replica.runs, await admin.submit(PLAIN, FETCHED)
        assert runs.find_for_job(reader, str(to_numeric_id(first))).id == first
        newest = await rerun_and_cancel(admin, first, plan, "")
        assert runs.find_for_job(reader, str(to_numeric_id(first))).id == newest


@pytest.mark.parametrize("change", ["", "debug"])
async def test_a_workflow_run_reads_the_attempt_that_started_it(
    tmp_path: Path, change: str, autojump_clock: MockClock
) -> None:
    team = Team(tmp_path)
    first, plan = await start_first_run(team, is_polled=False)
    async with team.start(SUBMITTER) as submitter:
        rerun = await rerun_and_cancel(submitter, first, plan, change)
    async with team.start(ADMIN) as admin:
        runs, trigger = admin.harness.peer_harness.replica.runs, format_activity_key("deploy", first, "completed")
        follower = await admin.harness.service.peer.node.submit(
            await admin.harness.submitter.build_op(PLAIN, None, trigger)
        )
        assert runs.find_for_job(follower, str(to_numeric_id(first))).id == first
        assert runs.find_for_job(await admin.submit(PLAIN), str(to_numeric_id(first))).id == (
            first if change else rerun
        )


async def test_an_admins_rerun_does_not_hide_who_changed_the_files(tmp_path: Path, autojump_clock: MockClock) -> None:
    team = Team(tmp_path)
    first, plan = await start_first_run(team)
    async with team.start(SUBMITTER) as submitter:
        forged = await rerun_and_cancel(submitter, first, plan, "source")
    async with team.start(ADMIN) as admin:
        replica = admin.harness.peer_harness.replica
        for previous, members in ((forged, {ADMIN, SUBMITTER}), (first, {ADMIN})):
            rerun = replica.runs.get(await rerun_and_cancel(admin, previous, plan, ""))
            assert set(list_causers(rerun, replica)) == {key(member).peer_id for member in members}


async def test_a_member_that_only_submits_saves_no_cache_that_another_members_run_restores(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team = Team(tmp_path)
    first, plan = await start_first_run(team, is_polled=False)
    async with team.start(SUBMITTER) as submitter:
        submitter.harness.blobs.put(plan)
        others = resolve_authority(submitter, first).cache_scopes
        own = resolve_authority(submitter, await submitter.submit(PLAIN)).cache_scopes
    assert own[0] not in others
    assert own[1::2] == others


async def test_a_rerun_whose_first_attempt_is_gone_does_not_count_as_a_pollers(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team = Team(tmp_path)
    first, plan = await start_first_run(team, is_polled=False)
    async with team.start(ADMIN) as admin:
        orphan = await rerun_and_cancel(admin, first, plan, "unknown predecessor")
        others = resolve_authority(admin, first).cache_scopes
        assert resolve_authority(admin, await rerun_and_cancel(admin, first, plan, "")).cache_scopes == others
        own = resolve_authority(admin, orphan).cache_scopes
    assert own[0] not in others
    assert own[1::2] == others
