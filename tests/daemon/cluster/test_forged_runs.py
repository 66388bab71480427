"""The fields of a `submit` op are its author's word. They gain a member with only the `submit` role nothing."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from trio.testing import MockClock, wait_all_tasks_blocked

from coterie.cluster.requests import RerunRequest
from coterie_protocols.clock.ops import Rerun
from coterie_protocols.clock.submission import ForgeOrder
from coterie_protocols.clock.transitions import HASH_CHARS
from coterie_protocols.scheduling.authority.approval import Gate
from coterie_protocols.scheduling.finality.deployment_order import is_later_state, list_ref_groups
from daemon.cluster.test_debug_runs import PLAIN, get_op
from daemon.cluster.test_delegation import write_ended
from daemon.cluster.test_rerun_authority import copy_blobs, poll_in_new_team, rerun
from daemon.cluster.test_shared_values import ADMIN, DEPLOY, FETCHED, SUBMITTER, WORKER
from protocols.builders import key, run_of
from support.runner_harness import RunnerHarness, make_single_job_workflow


@pytest.mark.slow
@pytest.mark.parametrize("placement", ["job", "run"])
@pytest.mark.parametrize("is_gate", [True, False])
async def test_a_placeholder_never_runs_steps(tmp_path: Path, placement: Any, is_gate: bool) -> None:
    """An approver claims a conditional gate unasked, whatever its policy says. Other placeholders need no labels."""
    team, _ = await poll_in_new_team(tmp_path, {})
    request = replace(PLAIN, text=make_single_job_workflow("- run: echo steps-ran"), placement=placement)
    labels = Gate(("prod",), (key(WORKER).peer_id,)).to_labels() if is_gate else ()
    async with team.start(SUBMITTER) as submitter:
        op = await submitter.harness.submitter.build_op(request, None)
        forged = replace(op.tasks[0], labels=labels, deferred=True, conditional=True)
        await submitter.harness.service.peer.node.submit(replace(op, tasks=(forged,)))
    copy_blobs(tmp_path, SUBMITTER, WORKER)
    async with team.start(WORKER) as worker:
        peer = worker.harness.peer_harness
        run = peer.replica.runs.all[-1]
        with peer.peer.node.changes.watch() as changes:
            while not (claims := run.get_claims(forged.id)):
                await changes.wait()
        task, plan = peer.replica.runs.describe_attempt(run, claims[0]), worker.harness.blobs.read_bytes(op.plan)
    (directory := tmp_path / "runner").mkdir()
    harness = RunnerHarness(directory)
    result = await harness.run(replace(task, plan=harness.blobs.put(plan)))
    assert (result.status, "steps-ran" in harness.log.text) == ("failure", False)


MATRIX = PLAIN.text + (
    "  test: {needs: deploy, runs-on: nowhere, steps: [run: 'false'], "
    "strategy: {matrix: '${{ fromJSON(needs.deploy.outputs.matrix) }}'}}\n"
)


async def test_a_rerun_that_changes_a_task_or_the_event_is_not_reported(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team, first = await poll_in_new_team(tmp_path, {}, MATRIX)
    async with team.start(SUBMITTER) as submitter:
        runs = submitter.harness.peer_harness.replica.runs
        op = replace(get_op(submitter.harness, first), trigger_key=None, rerun=Rerun(first, 2))

        def change(**fields: Any) -> Any:
            return replace(op, tasks=(op.tasks[0], replace(op.tasks[1], **fields)))

        forgeries = {
            "nothing": op,
            "succeeds without its combinations": change(deferred=False),
            "takes the status of another job": change(name="required"),
            "runs on another kind of machine": change(labels=("chosen",)),
            "reports for another event": replace(op, event="pull_request"),
        }
        ended = {name: runs.get(await write_ended(submitter, forged)) for name, forged in forgeries.items()}
        assert [name for name, run in ended.items() if runs.is_faithful_rerun(run)] == ["nothing"]


async def test_a_second_rerun_cannot_hide_an_environment(tmp_path: Path, autojump_clock: MockClock) -> None:
    team, first = await poll_in_new_team(tmp_path, {}, DEPLOY + "  lint: {runs-on: nowhere, steps: [run: 'true']}\n")
    async with team.start(SUBMITTER) as submitter:
        op, runs = get_op(submitter.harness, first), submitter.harness.peer_harness.replica.runs
        tasks = tuple(replace(task, environment="", protected=False) for task in op.tasks)
        op = replace(op, trigger_key=None, tasks=tasks)
        second = await write_ended(submitter, replace(op, rerun=Rerun(first, 2, job="lint")))
        third = await write_ended(submitter, replace(op, rerun=Rerun(second, 3)))
        assert not runs.is_faithful_rerun(runs.get(third))


async def test_a_fetched_rerun_keeps_no_result_of_a_submitters_copy(tmp_path: Path, autojump_clock: MockClock) -> None:
    """Even a rerun of all jobs keeps the expansions of the run that it names."""
    team, first = await poll_in_new_team(tmp_path, {}, MATRIX)
    async with team.start(SUBMITTER) as submitter:
        op = get_op(submitter.harness, first)
        tasks = tuple(replace(task, needs=()) for task in op.tasks)
        forged = await write_ended(submitter, replace(op, trigger_key=None, tasks=tasks, rerun=Rerun(first, 2)))
    async with team.start(ADMIN) as admin:
        again = get_op(admin.harness, await rerun(admin, forged))
        partial = await admin.harness.service.rerun(forged, RerunRequest(failed=True))
        assert (again.facts.provenance, again.rerun.run, again.rerun.attempt) == (FETCHED, first, 3)
        assert not get_op(admin.harness, partial.run).facts.provenance.is_fetched


async def test_a_submitter_cannot_make_its_run_look_harmless(tmp_path: Path, autojump_clock: MockClock) -> None:
    team, _ = await poll_in_new_team(tmp_path, {})
    async with team.start(SUBMITTER) as submitter:
        op = await submitter.harness.submitter.build_op(PLAIN, None)
        forged = await write_ended(submitter, replace(op, facts=replace(op.facts, untrusted="fork")))
        assert submitter.harness.service.run(forged).authority.startswith("files that a machine submitted")


async def test_only_a_poller_gives_a_run_a_place_among_the_deployments_of_a_ref(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    team, first = await poll_in_new_team(tmp_path, {}, DEPLOY)
    async with team.start(ADMIN) as admin:
        op = replace(get_op(admin.harness, first), trigger_key=None)
    for number, position in ((ADMIN, 1), (ADMIN, 2), (SUBMITTER, 3)):
        team.history.write(number, replace(op, forge_order=ForgeOrder("0" * HASH_CHARS, position)))
    async with team.start(WORKER) as worker:
        await wait_all_tasks_blocked()
        runs = worker.harness.peer_harness.replica.runs
        older, newer, forged = (runs.get(run_of(event)) for event in team.history.events[-3:])
        assert [is_later_state(run, older, runs.epoch) for run in (newer, forged)] == [True, False]
        assert [len(list_ref_groups(run, op.tasks[0], (), runs.epoch)) for run in (newer, forged)] == [1, 0]
