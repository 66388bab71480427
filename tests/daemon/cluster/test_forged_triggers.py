"""A member with only the `submit` role can name any trigger, workflow or attempt, but displaces no poller's run."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from trio.testing import MockClock

from coterie.cluster.requests import TriggerRequest
from coterie.cluster.runs.fork_requests import find_rejection, find_request_key
from coterie.cluster.triggers.automatic_runs import TriggerLauncher
from coterie.forge.reporting.commit_runs import find_commit, list_commit_runs
from coterie.forge.repositories.commit_workflows import CommitWorkflows
from coterie_protocols.clock.ops import MS_MAX, Cancel, Claim, Done, Register, Rerun, TriggerKey, Unregister
from coterie_protocols.clock.submission import ForgeOrder
from coterie_protocols.effects import StartWorkflow
from daemon.cluster.test_debug_runs import PLAIN, SHA, get_op
from daemon.cluster.test_delegation import write_ended
from daemon.cluster.test_rerun_authority import copy_blobs, poll_in_new_team, rerun
from daemon.cluster.test_shared_values import ADMIN, APP, DEPLOY, FETCHED, SUBMITTER, WORKER
from protocols.builders import key, run_of

TRIGGER = TriggerKey("app-id/ci.yml", f"push/refs/tags/v1/{'b' * 40}")


@pytest.mark.parametrize(("author", "count"), [(SUBMITTER, 1), (WORKER, 2)])
async def test_a_run_without_a_provenance_is_reported_only_if_a_poller_started_it(
    tmp_path: Path, author: int, count: int, autojump_clock: MockClock
) -> None:
    team, first = await poll_in_new_team(tmp_path, {})
    async with team.start(author) as member:
        op, replica = get_op(member.harness, first), member.harness.peer_harness.replica
        trigger = replace(op.trigger_key, key=f"{op.trigger_key.key}/2")
        facts = replace(op.facts, provenance=None, repository=APP.name)
        await write_ended(member, replace(op, source=op.plan, trigger_key=trigger, facts=facts))
        queries = replica.runs, replica.coterie.repositories
        assert len(list_commit_runs(find_commit(replica.runs.get(first), *queries), *queries)) == count


@pytest.mark.parametrize(("author", "is_duplicate"), [(SUBMITTER, False), (WORKER, True)])
async def test_only_a_pollers_run_can_take_the_place_of_an_event(
    tmp_path: Path, author: int, is_duplicate: bool, autojump_clock: MockClock
) -> None:
    team, first = await poll_in_new_team(tmp_path, {})
    async with team.start(author) as member:
        op = replace(get_op(member.harness, first), trigger_key=TRIGGER)
        await member.harness.service.peer.node.submit(op)
    async with team.start(ADMIN) as admin:
        workflows = SimpleNamespace(starter=admin.harness.service.peer, _build_trigger_key=lambda *_: TRIGGER)
        has_run = CommitWorkflows._has_run(workflows, "ci.yml", None)
    polled = run_of(team.history.write(ADMIN, replace(op, forge_order=ForgeOrder())))
    async with team.start(WORKER) as worker:
        invalidation = worker.harness.peer_harness.replica.runs.get(polled).invalidation
    assert (has_run, bool(invalidation)) == (is_duplicate, is_duplicate)


async def test_registering_a_workflows_name_gives_no_right_to_cancel_its_events(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team, first = await poll_in_new_team(tmp_path, {})
    async with team.start(ADMIN) as admin:
        op = replace(get_op(admin.harness, first), trigger_key=TRIGGER, forge_order=ForgeOrder())
    team.history.write(SUBMITTER, Register(TRIGGER.workflow, op.plan, None, ("issues",), ()))
    team.history.write(SUBMITTER, Unregister(TRIGGER.workflow))
    polled = run_of(team.history.write(ADMIN, op))
    async with team.start(WORKER) as worker:
        runs = worker.harness.peer_harness.replica.runs
        assert runs.get_owners(runs.get(polled)) == (key(ADMIN).peer_id,)


@pytest.mark.parametrize(("author", "is_started"), [(SUBMITTER, False), (WORKER, True)])
async def test_a_due_schedule_does_not_start_the_files_of_a_submitter_that_replaces_it(
    tmp_path: Path, author: int, is_started: bool, autojump_clock: MockClock
) -> None:
    team, first = await poll_in_new_team(tmp_path, {})
    async with team.start(ADMIN) as admin:
        plan = get_op(admin.harness, first).plan
    register = Register("nightly", plan, None, ("schedule",), (("0 0 1 1 *", ""),), shared=True)
    team.history.write(author, register)
    async with team.start(ADMIN) as admin:
        submitter = SimpleNamespace(node=admin.harness.service.peer.node, submit=AsyncMock())
        start = StartWorkflow(register, key(ADMIN).peer_id, TriggerKey("nightly", "due"), "schedule", "0 0 1 1 *")
        await TriggerLauncher(submitter, AsyncMock(), Mock(), AsyncMock()).launch(start)
    assert submitter.submit.called == is_started


@pytest.mark.parametrize(("author", "is_dispatched"), [(SUBMITTER, False), (WORKER, True)])
async def test_only_a_pollers_registration_can_name_the_file_to_dispatch(
    tmp_path: Path, author: int, is_dispatched: bool, autojump_clock: MockClock
) -> None:
    team, first = await poll_in_new_team(tmp_path, {})
    async with team.start(author) as member:
        await member.harness.registry.ensure_registered("docs", PLAIN, None, shared=True, provenance=FETCHED)
    copy_blobs(tmp_path, author, ADMIN)
    async with team.start(ADMIN) as admin:
        dispatcher = SimpleNamespace(dispatch=AsyncMock(return_value=first))
        (outcome,) = await admin.harness.trigger(TriggerRequest("workflow_dispatch"), dispatcher)
    assert (dispatcher.dispatch.called, outcome.run is not None) == (is_dispatched, is_dispatched)


@pytest.mark.parametrize(("author", "is_rejected"), [(SUBMITTER, False), (WORKER, True)])
async def test_only_a_pollers_request_can_reject_a_commit(
    tmp_path: Path, author: int, is_rejected: bool, autojump_clock: MockClock
) -> None:
    team, first = await poll_in_new_team(tmp_path, {})
    async with team.start(author) as member:
        op, replica = get_op(member.harness, first), member.harness.peer_harness.replica
        op = replace(op, facts=replace(op.facts, provenance=replace(FETCHED, pull_request=1)))
        await write_ended(member, replace(op, trigger_key=find_request_key(replica.runs, APP.id, 1, SHA)))
    trigger = TriggerKey(TRIGGER.workflow, f"pull_request_target/1/opened/{SHA}")
    run = run_of(team.history.write(ADMIN, replace(op, event="pull_request_target", trigger_key=trigger)))
    async with team.start(WORKER) as worker:
        replica = worker.harness.peer_harness.replica
        assert (find_rejection(replica.runs.get(run), replica, None) is not None) == is_rejected


async def test_a_rerun_of_an_unfinished_run_cannot_repeat_its_deployment(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team, ended = await poll_in_new_team(tmp_path, {}, DEPLOY + "  lint: {runs-on: nowhere, steps: [run: 'true']}\n")
    async with team.start(ADMIN) as admin:
        op = replace(get_op(admin.harness, ended), trigger_key=None)
    first = run_of(team.history.write(ADMIN, op))
    tasks = tuple(replace(task, protected=False) for task in op.tasks)
    forged = run_of(team.history.write(SUBMITTER, replace(op, tasks=tasks, rerun=Rerun(first, 2, job="lint"))))

    async def is_faithful() -> bool:
        async with team.start(SUBMITTER) as submitter:
            runs = submitter.harness.peer_harness.replica.runs
            return runs.is_faithful_rerun(runs.get(forged))

    while_unfinished = await is_faithful()
    claim = team.history.write(WORKER, Claim(forged, "deploy", 1, None, {}))
    team.history.write(WORKER, Done(forged, "deploy", 1, claim.cid, "success", {}, op.plan, 1, 2, ""))
    team.history.write(ADMIN, Cancel(first, ""))
    assert (while_unfinished, await is_faithful()) == (False, False)


async def test_a_reported_rerun_chooses_neither_its_run_id_nor_the_last_attempt(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team, first = await poll_in_new_team(tmp_path, {})
    async with team.start(SUBMITTER) as submitter:
        op = replace(get_op(submitter.harness, first), trigger_key=None)
        runs, other = submitter.harness.peer_harness.replica.runs, await submitter.submit(PLAIN)
        reruns = (Rerun(first, 2, first=first), Rerun(first, 3, first=other), Rerun(first, MS_MAX, first=first))
        ended = [await write_ended(submitter, replace(op, rerun=item)) for item in reruns]
        assert [runs.is_faithful_rerun(runs.get(run)) for run in ended] == [True, False, False]
    async with team.start(ADMIN) as admin:
        assert get_op(admin.harness, await rerun(admin, first)).rerun.attempt == 4
