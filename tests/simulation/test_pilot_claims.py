"""Members claim the dispatchers and pilots of lists, share their slots with them, and end them together."""

from collections import Counter
from dataclasses import replace
from itertools import pairwise
from random import Random

import pytest
import trio

from coterie.cluster.diagnosis.waiting import find_blocked_jobs
from coterie.cluster.view_builders import build_run_view
from coterie_protocols.clock.ops import Rerun, RunId, Status
from coterie_protocols.names import FORMATS_LABEL
from coterie_protocols.policy import ALLOW_ALL, DeniedByPolicy
from coterie_protocols.resources import GIB, MachineStatus, Resources
from coterie_protocols.scheduling.claims.open_tasks import PASSED_OVER_S_MAX
from coterie_protocols.scheduling.lists.due_pilots import BORROWERS_MAX
from coterie_protocols.scheduling.lists.loan import Loan
from coterie_protocols.scheduling.lists.shares import TURN_S
from coterie_protocols.scheduling.lists.slotless_claimer import DISPATCHERS_MAX
from coterie_protocols.scheduling.tasks.task import TaskView
from coterie_protocols.stimuli import DrainRequested, MachineMeasured, OfferChanged, TaskResult
from coterie_protocols.sync.messages import MEMBER_VERSION_MIN
from simulation.faults import Crash, Restart
from simulation.lists import DISPATCHER, LATENCY_S_MAX, PILOTS, START_S, ListSwarm
from simulation.swarm import Member
from simulation.test_spread import list_members
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow

MEMORY = Resources(memory=8 * GIB)
STAGGER_S = 0.5


def list_machines(count: int, slots: int) -> list[Member]:
    return [replace(member, machine=MachineStatus(MEMORY, MEMORY)) for member in list_members(count, slots)]


def list_pilots(lists: ListSwarm, id: RunId) -> list[TaskView]:
    runs = lists.get_node().runs
    run = runs.get(id)
    assert run is not None
    return [runs.get_task(run, spec.id) for spec in run.specs.values() if spec.job == PILOTS]


@pytest.mark.parametrize("pilots", [3, 19])
@pytest.mark.parametrize("seed", [*range(3), *mark_nightly(range(3, 50))])
def test_every_machine_sets_up_once_and_lends_all_slots(pilots: int, seed: int) -> None:
    lists = ListSwarm(list_machines(3, 4), seed)

    async def scene() -> None:
        run = await lists.submit_list(lists.build_list(pilots))
        await trio.sleep(3)
        set_ups = lists.list_uses("set-up", run)
        assert sorted(use.machine for use in set_ups) == ["founder", "m1", "m2"]
        assert max(use.started_s for use in set_ups) < START_S + STAGGER_S
        assert lists.count_running("item", run) == {"founder": 4, "m1": 4, "m2": 4}
        assert set(lists.get_node().capacity.count_free_slots().values()) == {4}

    lists.run(scene)


@pytest.mark.parametrize("status", ["success", "failure"])
def test_pilots_end_with_their_dispatcher_and_no_claims_collide(status: Status) -> None:
    lists = ListSwarm(list_machines(3, 2))

    async def scene() -> None:
        id = await lists.submit_list(lists.build_list(21), items=12, status=status)
        await lists.wait_for_end(id)
        (dispatcher,) = lists.list_uses("dispatcher", id)
        assert lists.now() < dispatcher.ended_s + 10 * LATENCY_S_MAX
        pilots, run = list_pilots(lists, id), lists.get_node().runs.get(id)
        assert run is not None
        assert {(pilot.status, pilot.reason) for pilot in pilots} == {(status, "")}
        spares = [pilot for pilot in pilots if pilot.done and pilot.done.op.log is None]
        assert len(spares) == 18
        authors = {claim.author for pilot in spares for claim in run.get_claims(pilot.spec.id)}
        assert authors == {lists.get_node(dispatcher.machine).me}

    lists.run(scene)


def test_protected_pilots_end_with_their_dispatcher() -> None:
    lists = ListSwarm(list_machines(3, 2))

    async def scene() -> None:
        run = await lists.submit_list(replace(lists.build_list(8), guarantee="at-most-once"), items=12)
        await lists.wait_for_end(run)
        assert len(lists.list_uses("set-up", run)) == 3
        assert {(pilot.status, pilot.reason) for pilot in list_pilots(lists, run)} == {("success", "")}

    lists.run(scene)


def test_a_cancelled_list_returns_its_slots() -> None:
    lists = ListSwarm(list_machines(2, 2))

    async def scene() -> None:
        run = await lists.submit_list(lists.build_list(8))
        await trio.sleep(2)
        assert lists.get_node("m1").local.loan.lent == 2
        await lists.get_node().cancel(run, "not needed")
        await trio.sleep(1)
        assert lists.get_node("m1").local.loan.lent == 0

    lists.run(scene)


def test_draining_recalls_the_loan() -> None:
    lists = ListSwarm(list_machines(1, 2))

    async def scene() -> None:
        node = lists.get_node()
        await lists.submit_list(lists.build_list(8), item_s=5)
        await trio.sleep(2)
        await node._request(lambda request: DrainRequested(request, node.me, on=True))
        assert node.local.is_winding_down
        assert (node.local.loan.offered, node.local.loan.lent) == (0, 2)
        await trio.sleep(5)
        assert node.local.loan.lent == 0

    lists.run(scene)


def test_closed_pilots_record_their_inputs() -> None:
    lists = ListSwarm(list_machines(1, 1))

    async def scene() -> None:
        op = lists.build_list(3)
        first = replace(op.tasks[0], id="first", job="first", labels=())
        id = await lists.submit_list(
            replace(op, tasks=(first, *(replace(task, needs=("first",)) for task in op.tasks))), items=1
        )
        await lists.wait_for_end(id)
        run = lists.get_node().runs.get(id)
        assert run is not None
        (inputs,) = {done.op.inputs for done in lists.get_node().runs.get_results(run) if done.op.task != "first"}
        assert inputs

    lists.run(scene)


def test_a_busy_machine_dispatches_at_once_and_closes_its_spares() -> None:
    lists = ListSwarm(list_machines(1, 1))

    async def scene() -> None:
        await lists.submit_jobs(1, 100)
        runs = [await lists.submit_list(lists.build_list(2)) for _ in range(DISPATCHERS_MAX + 1)]
        await trio.sleep(0.1)
        assert sum(len(lists.list_uses("dispatcher", run)) for run in runs) == DISPATCHERS_MAX
        assert len(lists.get_node().local.jobs) == 1
        lists.finish(runs[0])
        await trio.sleep(0.1)
        assert {pilot.status for pilot in list_pilots(lists, runs[0])} == {"success"}
        assert lists.list_uses("dispatcher", runs[-1])

    lists.run(scene)


def test_the_number_of_borrowers_is_limited() -> None:
    lists = ListSwarm(list_machines(1, 4))

    async def scene() -> None:
        for _ in range(BORROWERS_MAX + 2):
            await lists.submit_list(lists.build_list(2))
        await trio.sleep(20)
        assert sum(use.kind == "set-up" for use in lists.uses) == BORROWERS_MAX

    lists.run(scene)


@pytest.mark.parametrize("labels", [(), ("memory-2gb",)])
def test_a_job_waits_for_one_item_and_takes_one_slot(labels: tuple[str, ...]) -> None:
    lists = ListSwarm(list_machines(1, 4))

    async def scene() -> None:
        run = await lists.submit_list(lists.build_list(20, labels), item_s=5)
        await trio.sleep(7)
        job = await lists.submit_jobs(1, 20)
        await trio.sleep(5)
        assert lists.count_running("job", job).total() == 1
        assert lists.count_running("item", run).total() == 3
        await trio.sleep(25)
        assert lists.count_running("item", run).total() == 4
        assert len(lists.list_uses("set-up", run)) == (5 if labels else 1)

    lists.run(scene)


def test_only_as_many_pilots_yield_as_a_job_needs() -> None:
    lists = ListSwarm(list_machines(1, 8))

    async def scene() -> None:
        run = await lists.submit_list(lists.build_list(20, ("memory-2gb",)), item_s=5)
        await trio.sleep(7)
        job = await lists.submit_jobs(1, 20, ("memory-3gb",))
        await trio.sleep(5)
        assert lists.count_running("job", job).total() == 1
        assert lists.count_running("item", run).total() == 2
        assert len(lists.list_uses("set-up", run)) == 4

    lists.run(scene)


@pytest.mark.parametrize(
    ("first", "second"), [((), ()), ((), ("memory-1gb",)), (("memory-1gb",), ()), (("memory-2gb",), ("memory-2gb",))]
)
@pytest.mark.parametrize("slots", [4, 3])
def test_two_lists_share_a_machine_and_then_keep_their_slots(
    first: tuple[str, ...], second: tuple[str, ...], slots: int
) -> None:
    lists = ListSwarm(list_machines(1, slots))

    async def scene() -> None:
        runs = [await lists.submit_list(lists.build_list(8, first), item_s=3)]
        await trio.sleep(5)
        runs.append(await lists.submit_list(lists.build_list(8, second), item_s=3))
        await trio.sleep(15)
        settled_s = lists.now()
        await trio.sleep(3 * TURN_S + 0.25)
        assert sorted(lists.count_running("item", run).total() for run in runs) == [slots - 2, 2]
        assert not [use for use in lists.uses if use.kind == "set-up" and use.started_s > settled_s]

    lists.run(scene)


@pytest.mark.parametrize(("slots", "second"), [(4, ("memory-8gb",)), (1, ())])
def test_lists_take_turns_if_only_one_fits(slots: int, second: tuple[str, ...]) -> None:
    lists = ListSwarm(list_machines(1, slots))

    async def scene() -> None:
        await lists.submit_list(lists.build_list(8, ("memory-8gb",)), item_s=3)
        await trio.sleep(5)
        await lists.submit_list(lists.build_list(8, second), item_s=3)
        await trio.sleep(5 * TURN_S)
        items = [use for use in lists.uses if use.kind == "item"]
        changes = [later.started_s for earlier, later in pairwise(items) if earlier.run != later.run]
        assert len(changes) >= 4
        for earlier, later in pairwise(changes):
            assert later - earlier == pytest.approx(TURN_S, abs=5)

    lists.run(scene)


@pytest.mark.parametrize("labels", [(), ("memory-1gb",)])
def test_a_list_regains_a_slot_from_a_long_queue_of_jobs(labels: tuple[str, ...]) -> None:
    lists = ListSwarm(list_machines(1, 2))

    async def scene() -> None:
        run = await lists.submit_list(lists.build_list(4, labels), item_s=5)
        await trio.sleep(2)
        await lists.submit_jobs(60, 25)
        await trio.sleep(PASSED_OVER_S_MAX + 2 * TURN_S)
        starts = [use.started_s for use in lists.list_uses("item", run) if use.started_s > START_S + 2]
        assert starts[0] > START_S + PASSED_OVER_S_MAX
        assert starts[-1] - starts[0] == pytest.approx(TURN_S, abs=6)
        assert not lists.count_running("item", run)

    lists.run(scene)


def test_a_machine_whose_set_up_fails_takes_no_other_pilot() -> None:
    lists = ListSwarm(list_machines(3, 2))
    lists.set_up = lambda machine: TaskResult("failure", reason="no compiler") if machine == "m1" else None

    async def scene() -> None:
        run = await lists.submit_list(lists.build_list(19), items=40)
        await lists.wait_for_end(run)
        assert len(lists.list_uses("set-up", run)) == 3
        results = Counter((pilot.status, pilot.reason) for pilot in list_pilots(lists, run))
        assert results == {("success", ""): 18, ("failure", "no compiler"): 1}

    lists.run(scene)


def test_a_machine_that_declines_a_pilot_declines_its_siblings() -> None:
    lists = ListSwarm(list_machines(2, 2))

    def set_up(machine: str) -> None:
        if machine == "m1":
            raise DeniedByPolicy("the volume is not allowed")

    lists.set_up = set_up

    async def scene() -> None:
        run = await lists.submit_list(lists.build_list(19), items=40)
        await lists.wait_for_end(run)
        assert len(lists.list_uses("set-up", run)) == 2

    lists.run(scene)


@pytest.mark.parametrize(("status", "failed", "job"), [("failure", True, ""), ("success", False, DISPATCHER)])
def test_a_rerun_of_the_dispatcher_gets_fresh_pilots(status: Status, failed: bool, job: str) -> None:
    lists = ListSwarm(list_machines(2, 2))

    async def scene() -> None:
        op = lists.build_list(4)
        first = await lists.submit_list(op, items=4, status=status)
        await lists.wait_for_end(first)
        await trio.sleep(1)
        second = await lists.submit_list(replace(op, rerun=Rerun(first, 2, failed, job)), items=8)
        await lists.wait_for_end(second)
        assert len(lists.list_uses("set-up", second)) == 2

    lists.run(scene)


def test_member_running_counts_only_jobs_with_slots() -> None:
    founder, worker = list_machines(2, 4)
    lists = ListSwarm([replace(founder, slots=0), worker])

    async def scene() -> None:
        node, submitter = lists.get_node("m1"), lists.get_node().me
        await lists.deliver("m1", OfferChanged(frozenset(), 4, ALLOW_ALL, member_queued=1, member_running=3))
        await lists.submit_list(lists.build_list(19))
        await trio.sleep(2)
        assert node.local.count_member_slots(submitter) == 3
        await lists.submit_jobs(1, 10)
        await trio.sleep(2)
        assert node.local.count_member_slots(submitter) == 2
        assert node.local.count_member_slots(node.me) is None

    lists.run(scene)


@pytest.mark.parametrize("labels", [(), ("memory-1gb",)])
def test_a_paused_machine_recalls_everything(labels: tuple[str, ...]) -> None:
    lists = ListSwarm(list_machines(1, 2))

    async def scene() -> None:
        run = await lists.submit_list(lists.build_list(4, labels))
        for reason, items in (("on battery", 0), ("", 2)):
            await trio.sleep(2)
            await lists.deliver("founder", MachineMeasured(MachineStatus(MEMORY, MEMORY, pause_reason=reason)))
            await trio.sleep(1.9)
            assert lists.count_running("item", run).total() == items

    lists.run(scene)


def test_spares_are_no_waiting_jobs() -> None:
    lists = ListSwarm(list_machines(1, 2))

    async def scene() -> None:
        node = lists.get_node()
        for labels, blocked in (((), 0), (("memory-64gb",), 1)):
            run = node.runs.get(await lists.submit_list(lists.build_list(19, labels)))
            assert run is not None
            await trio.sleep(2)
            jobs = build_run_view(node, run, {}).jobs
            assert len(find_blocked_jobs(jobs)) == blocked
            assert sum(bool(job.refused_by) for job in jobs) == blocked
        assert len(node.capacity.get_demand([node.me])) == 1

    lists.run(scene)


def test_nobody_waits_for_a_member_that_lacks_the_formats() -> None:
    members = list_machines(3, 2)
    lists = ListSwarm([*members[:2], replace(members[2], version=MEMBER_VERSION_MIN)])

    async def scene() -> None:
        op = lists.build_list(2)
        tasks = tuple(replace(task, labels=(*task.labels, FORMATS_LABEL)) for task in op.tasks)
        for _ in range(4):
            submitted_s = lists.now()
            run = await lists.submit_list(replace(op, tasks=tasks), items=8)
            await lists.wait_for_end(run)
            starts = [*lists.list_uses("dispatcher", run), *lists.list_uses("set-up", run)]
            assert len(starts) == 3
            assert max(use.started_s for use in starts) < submitted_s + STAGGER_S
            await trio.sleep(1)

    lists.run(scene)


def test_the_pilot_of_a_lost_machine_ends_although_no_slot_is_free() -> None:
    lists = ListSwarm(list_machines(2, 1), faults=[Crash("m1", START_S + 3, 200)])

    async def scene() -> None:
        run = await lists.submit_list(lists.build_list(2))
        await trio.sleep(30)
        await lists.submit_jobs(1, 100)
        await trio.sleep(5)
        lists.finish(run)
        await trio.sleep(1)
        assert {pilot.status for pilot in list_pilots(lists, run)} == {"success"}
        await trio.sleep(200)

    lists.run(scene)


@pytest.mark.parametrize("seed", [*range(3), *mark_nightly(range(3, 200))])
def test_no_machine_is_oversubscribed_while_machines_crash_and_restart(seed: int) -> None:
    rng = Random(seed)
    faults = [Crash("m1", START_S + rng.uniform(0, 40), 25), Restart("m2", START_S + rng.uniform(0, 40), 5)]
    lists = ListSwarm(list_machines(4, rng.randint(1, 4)), seed, faults)

    async def scene() -> None:
        runs: list[RunId] = []
        for _ in range(8):
            labels = rng.choice([(), (), ("memory-2gb",), ("memory-6gb",)])
            if rng.random() < 0.5:
                runs.append(await lists.submit_list(lists.build_list(10, labels), 40, rng.uniform(0.2, 3)))
            else:
                runs.append(await lists.submit_jobs(rng.randint(1, 5), rng.uniform(1, 10), labels))
            await trio.sleep(rng.uniform(0, 8))
        for id in runs:
            await lists.wait_for_end(id)
            run = lists.get_node().runs.get(id)
            assert run is not None
            assert lists.get_node().runs.get_status(run) == "success"
        await lists.swarm.until(START_S + 70)

    lists.run(scene)


def test_a_report_counts_only_under_the_offer_that_the_shell_saw() -> None:
    seen = Loan().offer(4).offer(3)
    assert seen.apply_report(seen.serial, 2).lent == 3
    assert seen.offer(1).apply_report(seen.serial, 2).lent == 4
