"""The guarantees of a list, with the real dispatcher, pilots, journal and reader."""

from collections import Counter
from dataclasses import replace
from itertools import accumulate
from random import Random

import pytest
import trio

from coterie.cluster.repair.run_blobs import RunBlobs
from coterie.features.items.journal import committer
from coterie.features.items.ledger.leases import Verdict
from coterie.features.items.ledger.ledger import Ledger
from coterie.features.items.pilot.pilot import KILLED_EXIT_CODE
from coterie.lists.plan import Plan
from simulation.faults import Crash, Partition, Pause, Restart
from simulation.items import CLIENT, FETCH_S, Behavior, ItemSwarm, MortalSaves, name_workers
from simulation.job_state import wait_until
from simulation.lists import START_S

pytestmark = pytest.mark.slow

SEEDS = [*range(3), *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(3, 12))]
BUNCHING_S = 0.1
"""How much closer together the network can bring two starts."""
FOREVER_S = 10_000


@pytest.fixture(autouse=True)
def small_segments(monkeypatch):
    monkeypatch.setattr(committer, "TAIL_BYTES_MAX", 4000)


def check_results(world):
    """Each item has one result, which is that of a try that ran to its end and was not retried."""
    plan = world.plan
    assert sorted(row.position for row, _ in world.results) == list(range(plan.total))
    directories = {}
    for row, _ in world.results:
        assert row.item == f"item {row.position}"
        if row.error:
            assert row.tries == plan.retries + 1, row
        if row.exit_code == KILLED_EXIT_CODE:
            continue
        source = world.tries[int(world.outputs[row.position])]
        assert source.position == row.position
        assert source.machine == row.machine
        assert world.opened is None or world.opened.issuperset(source.opened)
        assert source.verdict is (Verdict.FAILED if row.error else Verdict.SUCCEEDED)
        if plan.is_grouped:
            assert directories.setdefault(row.position // plan.batch_size, source.directory) is source.directory
    assert world.status == ("failure" if any(row.error for row, _ in world.results) else "success")
    has_killed = any(row.exit_code == KILLED_EXIT_CODE for row, _ in world.results)
    assert (world.opened is None) == has_killed


def check_commits(world):
    """The client has seen the final results, in their order, and nothing else."""
    assert list(dict.fromkeys(world.seen)) == world.results


def count_peak(tries):
    steps = sorted([*((item.started_s, 1) for item in tries), *((item.ended_s, -1) for item in tries)])
    return max(accumulate(step for _, step in steps))


def check_totals(world):
    if world.plan.jobs:
        assert count_peak(world.tries) <= world.plan.jobs
    if world.plan.rate:
        delays = [item.started_s - number / world.plan.rate for number, item in enumerate(world.tries)]
        for delay, greatest in zip(delays, accumulate(delays, max), strict=True):
            assert delay >= greatest - BUNCHING_S


def build_random_world(directory, seed, faults=()):
    """Its list takes about a minute, and has tries that are short, long, failing and large."""
    rng = Random(seed)
    plan = Plan(total=120, retries=rng.choice((0, 2)), **[{"jobs": 5}, {"rate": 2.5}, {}][seed % 3])
    if seed % 6 in (0, 4):
        plan = replace(plan, batch_size=4, is_grouped=True)
    world = ItemSwarm(directory, plan, seed=seed, faults=faults)

    def behave(position, number, machine):
        chance = Random(f"{seed}/{position}/{number}")
        takes_s = chance.choice((0.02, 0.02, 1, 3, 6)) * chance.uniform(0.5, 1.5)
        is_archived = not plan.is_grouped and chance.random() < 0.1
        return Behavior(takes_s, fails=chance.random() < 0.1, padding=chance.choice((0, 300)), is_archived=is_archived)

    world.behave = behave
    return world


async def strike_in_turn(world, rng, build_fault):
    """Strike the dispatcher's machine, then any machine, and so on. Only one is affected at a time."""
    for aims_at_dispatcher in (True, False, True):
        await trio.sleep(rng.uniform(3, 8))
        machine = world.list_dispatchers()[-1].machine if aims_at_dispatcher else rng.choice(world.workers)
        await world.strike(build_fault(machine))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("is_at_most_once", [True, False])
def test_no_item_starts_twice_at_most_once_but_some_do_otherwise(tmp_path, seed, is_at_most_once):
    """The loss of the dispatcher would end such a run, so only the pilots' machines are struck."""
    rng = Random(f"{seed}/faults")
    world = ItemSwarm(tmp_path, Plan(total=300, is_at_most_once=is_at_most_once), seed=seed)
    world.behave = lambda position, number, machine: Behavior(Random(f"{seed}/{position}").choice((0.05, 2, 6)))

    async def strike_pilots():
        for fault in (Crash, Pause, Restart):
            await trio.sleep(rng.uniform(3, 8))
            machine = rng.choice(sorted(set(world.workers) - {world.list_dispatchers()[-1].machine}))
            await world.strike(fault(machine, 0, 20))

    world.run(strike_pilots)

    positions = [started.position for started in world.tries]
    assert (len(positions) == len(set(positions))) == is_at_most_once
    assert len(world.results) > 250
    assert world.status == ("failure" if is_at_most_once else "success")


def build_world_with_inputs(directory, seed):
    return ItemSwarm(directory, Plan(total=120, pack_starts=tuple(range(120))), seed=seed)


@pytest.mark.parametrize("seed", SEEDS)
def test_items_go_where_their_inputs_are_also_after_the_dispatcher_is_lost(tmp_path, seed):
    world = build_world_with_inputs(tmp_path, seed)
    for position in range(120):
        world.inputs[Random(position).choice(world.workers)].add(position)

    async def restart_dispatcher():
        await trio.sleep(5)
        await world.strike(Restart(world.list_dispatchers()[-1].machine, 0, 1))

    world.run(restart_dispatcher)

    check_results(world)
    check_commits(world)
    assert len(world.list_dispatchers()) > 1
    assert sum(map(len, world.inputs.values())) < 120 * 1.25  # a machine that has finished its share helps the others


def test_the_next_input_arrives_while_an_item_runs(tmp_path):
    world = build_world_with_inputs(tmp_path, 0)
    world.run()
    check_results(world)
    assert sum(map(len, world.inputs.values())) == 120
    assert world.tries[-1].ended_s - world.tries[0].started_s < 120 / (2 * len(world.workers)) * (1 + FETCH_S / 2)


@pytest.mark.parametrize("seed", SEEDS)
def test_crashes_change_no_committed_result_and_exceed_no_total(tmp_path, seed):
    rng = Random(f"{seed}/faults")
    world = build_random_world(tmp_path, seed)

    def build_fault(machine):
        down_s = rng.choice((1, 20))
        return rng.choice((Crash(machine, 0, down_s), Crash(machine, 0, 20, notice_s=8), Restart(machine, 0, down_s)))

    world.run(lambda: strike_in_turn(world, rng, build_fault))

    assert len(world.list_dispatchers()) > 1
    check_results(world)
    check_commits(world)
    check_totals(world)


@pytest.mark.parametrize("seed", SEEDS)
def test_pauses_change_no_committed_result(tmp_path, seed):
    rng = Random(f"{seed}/faults")
    world = build_random_world(tmp_path, seed)

    def build_fault(machine):
        return Pause(machine, 0, rng.choice((3, 14, 40)), steps=rng.randrange(200), disconnects=rng.random() < 0.5)

    async def scene():
        with trio.CancelScope(shield=True):  # a pause has to end by itself
            await strike_in_turn(world, rng, build_fault)

    world.run(scene)

    check_results(world)
    check_commits(world)


@pytest.mark.parametrize("seed", SEEDS)
def test_each_item_has_one_result_after_partitions(tmp_path, seed):
    rng = Random(f"{seed}/faults")
    names = [*name_workers(4), CLIENT]
    faults = []
    healed_s = START_S
    for _ in range(2):
        side = frozenset(rng.sample(names, 2))
        cut_s = healed_s + rng.uniform(2, 10)
        healed_s = cut_s + rng.choice((3, 20, 90))
        faults.append(Partition(side, frozenset(names) - side, cut_s, healed_s))
    world = build_random_world(tmp_path, seed, faults)

    world.run()

    check_results(world)


@pytest.mark.parametrize("seen", [1, 30])
def test_results_outlive_the_dispatchers_machine(tmp_path, seen):
    world = ItemSwarm(tmp_path, Plan(total=60))
    world.behave = lambda position, *_: Behavior(padding=300, is_archived=position % 7 == 0)

    async def scene():
        await wait_until(lambda: len(world.seen) >= seen)
        await world.strike(Crash(world.list_dispatchers()[0].machine, 0, FOREVER_S))

    world.run(scene, settles=False)

    check_results(world)
    check_commits(world)


def test_a_dispatcher_that_has_lost_the_journal_learns_again_what_the_pilots_have_opened(tmp_path, monkeypatch):
    async def find_nothing(*_):
        return None

    monkeypatch.setattr(MortalSaves, "restore", find_nothing)
    world = ItemSwarm(tmp_path, Plan(total=60))

    async def scene():
        await wait_until(lambda: len(world.seen) >= 30)
        await world.strike(Crash(world.list_dispatchers()[0].machine, 0, FOREVER_S))

    world.run(scene, settles=False)

    assert len(world.list_dispatchers()) == 2
    check_results(world)


def test_the_last_results_are_not_shown_until_the_dispatcher_has_ended(tmp_path):
    """Until then only its manifest has them, which no successor can find."""
    world = ItemSwarm(tmp_path, Plan(total=8))
    world.behave = lambda _, __, machine: Behavior(5 if machine == world.list_dispatchers()[0].machine else 1)

    async def crash_once():
        if len(world.list_dispatchers()) == 1:
            await trio.sleep(2)
            world.swarm.machines[world.list_dispatchers()[0].machine].kill()
            await trio.sleep_forever()

    world.before_result = crash_once
    world.run()

    assert len(world.list_dispatchers()) == 2
    check_results(world)
    check_commits(world)


@pytest.mark.parametrize("jobs", [0, 3, 8, 20])
def test_jobs_is_reached_even_above_the_slots(tmp_path, jobs):
    expected = jobs or 8
    world = ItemSwarm(tmp_path, Plan(total=10 * expected, jobs=jobs))

    world.run()

    check_results(world)
    assert len(world.tries) == world.plan.total
    assert count_peak(world.tries) == expected
    assert world.ended_s - world.tries[0].started_s < 13


@pytest.mark.parametrize("rate", [0.5, 40])
def test_rate_is_reached(tmp_path, rate):
    world = ItemSwarm(tmp_path, Plan(total=int(10 * rate) + 1, rate=rate))
    world.behave = lambda *_: Behavior(0.05)

    world.run()

    check_results(world)
    check_totals(world)
    assert world.tries[-1].started_s - world.tries[0].started_s == pytest.approx(10, abs=0.3)


@pytest.mark.parametrize("batch_size", [0, 3])
def test_only_the_item_that_kills_its_pilot_fails(tmp_path, batch_size):
    world = ItemSwarm(tmp_path, Plan(total=30, batch_size=batch_size, is_grouped=bool(batch_size)), machines=2, slots=3)
    world.behave = lambda position, *_: Behavior(0.7, kills=True) if position == 10 else Behavior()

    world.run()

    check_results(world)
    assert [row.position for row, _ in world.results if row.error] == [10]


@pytest.mark.parametrize("loses_dispatcher", [False, True])
@pytest.mark.parametrize("seed", range(2))
def test_no_item_starts_after_one_has_left_files(tmp_path, seed, loses_dispatcher):
    """The running items finish, and neither retries nor a limit of failures make the run succeed."""
    world = ItemSwarm(tmp_path, Plan(total=100, retries=2, failures_max=50), seed=seed)
    world.behave = lambda position, *_: Behavior(1, leaves_files=True) if position == 3 else Behavior(40)

    async def scene():
        await wait_until(lambda: any(row.left_advice for row, _ in world.seen))
        if loses_dispatcher:
            await world.strike(Crash(world.list_dispatchers()[0].machine, 0, FOREVER_S))

    world.run(scene, settles=False)

    [leaving] = [started for started in world.tries if started.position == 3]
    assert max(started.started_s for started in world.tries) < leaving.ended_s + BUNCHING_S
    assert world.status == "failure"
    assert {row.position for row, _ in world.results} == {each.position for each in world.tries if each.verdict}
    assert not any(row.is_final for row, _ in world.results)


def test_a_machine_that_cannot_set_up_is_named_and_fails_nothing(tmp_path):
    world = ItemSwarm(tmp_path, Plan(total=30))
    world.broken = {"m1"}

    world.run()

    check_results(world)
    assert world.notices == ["set aside: m1: the program is missing"]


def test_lanes_that_outnumber_the_slots_keep_them_busy(tmp_path, monkeypatch):
    """A pilot keeps the lanes that it has opened while it was the only one."""
    monkeypatch.setattr(Ledger, "lanes_per_slot", property(lambda _: 3 if world.now() < START_S + 1 else 1))
    world = ItemSwarm(tmp_path, Plan(total=80, jobs=8))

    world.run()

    assert world.ended_s - world.tries[0].started_s < 13


@pytest.mark.parametrize("seed", range(3))
def test_no_slot_is_shared_if_jobs_is_the_number_of_slots(tmp_path, seed):
    world = ItemSwarm(tmp_path, Plan(total=24, jobs=8), seed=seed)

    world.run()

    assert {count_peak([item for item in world.tries if item.machine == name]) for name in world.workers} == {2}


def test_results_that_no_other_machine_takes_are_reported(tmp_path, monkeypatch):
    async def decline(*_):
        return False

    monkeypatch.setattr(RunBlobs, "copy", decline)
    world = ItemSwarm(tmp_path, Plan(total=100))

    world.run()

    [dispatcher] = world.list_dispatchers()
    assert world.notices == [f"some results are only on {dispatcher.machine} until another machine can take a copy"]


def test_the_list_fails_if_no_machine_can_set_up(tmp_path):
    world = ItemSwarm(tmp_path, Plan(total=30))
    world.broken = set(world.workers)

    world.run()

    assert world.status == "failure"
    assert not world.results


@pytest.mark.parametrize("machines", [8, pytest.param(50, marks=pytest.mark.nightly)])
def test_many_machines_fill_their_slots_and_repeat_only_what_the_lost_one_ran(tmp_path, machines):
    slots = 16 * machines
    world = ItemSwarm(tmp_path, Plan(total=3 * slots), machines=machines, slots=16)
    world.behave = lambda position, *_: Behavior(Random(position).uniform(4, 6))

    async def scene():
        await wait_until(lambda: len(world.seen) >= slots)
        await world.strike(Crash(world.list_dispatchers()[0].machine, 0, FOREVER_S))

    world.run(scene, settles=False)

    check_results(world)
    check_commits(world)
    assert count_peak(world.tries) == slots
    starts = Counter(item.position for item in world.tries)
    lost = world.list_dispatchers()[0].machine
    repeated = {position for position, count in starts.items() if count > 1}
    assert repeated <= {item.position for item in world.tries if item.machine == lost}
