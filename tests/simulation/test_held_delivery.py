"""A machine that loses the quorum during a list delivers nothing that the other side may replace."""

import pytest
import trio

from coterie.lists.plan import Plan
from coterie_protocols.results import HOLD_S_MAX
from coterie_protocols.scheduling.finality import quorum_loss
from simulation.faults import Crash, Partition, Restart
from simulation.items import CLIENT, Behavior, ItemSwarm, name_workers
from simulation.lists import START_S

pytestmark = pytest.mark.slow

FAULT_AT_S = START_S + 30
FOREVER_S = 10_000


def build_world(directory, client: str, faults, *, machines: int = 3) -> ItemSwarm:
    """Every worker votes, and the founder decides a tie."""
    world = ItemSwarm(directory, Plan(total=80), machines=machines, faults=faults)
    world.client = client
    world.copies = world.workers
    world.behave = lambda *_: Behavior(4.0)
    return world


def cut_off(machine: str, from_s: float, to_s: float) -> Partition:
    return Partition(frozenset({machine}), frozenset({*name_workers(3), CLIENT} - {machine}), from_s, to_s)


def measure_hold_s(world: ItemSwarm) -> int:
    """Run the list, and return for how long the client's machine has held it."""
    held_s = 0

    async def sample() -> None:
        nonlocal held_s
        while True:
            await trio.sleep(1)
            held_s += world.is_held()

    world.run(sample, settles=False)
    assert world.status == "success"
    return held_s


@pytest.mark.parametrize(("cut_s", "holds"), [(30, True), (90, True), (90, False)])
def test_a_cut_changes_delivered_results_only_without_the_hold(tmp_path, monkeypatch, cut_s, holds):
    """The first cut makes the client's machine the dispatcher, which then continues alone during the second."""
    if not holds:
        monkeypatch.setattr(quorum_loss, "HOLD_S_MAX", 0.0)
    cuts = [cut_off("m1", START_S - 2, START_S + 2), cut_off("m1", FAULT_AT_S, FAULT_AT_S + cut_s)]
    world = build_world(tmp_path, "m1", cuts)

    world.run()

    assert world.list_dispatchers()[0].machine == "m1"
    assert world.status == "success"
    assert (set(world.seen) == set(world.results)) == holds


@pytest.mark.parametrize("delay_s", [0.0, 0.37, 0.74, 1.11])
def test_an_orderly_stop_holds_nothing(tmp_path, delay_s):
    """Its announcement races with the end of the connection, which can start a hold for an instant."""
    world = build_world(tmp_path, "m1", [Restart("founder", FAULT_AT_S + delay_s, FOREVER_S)], machines=2)
    assert measure_hold_s(world) <= 1


def test_a_hold_has_a_limit(tmp_path):
    world = build_world(tmp_path, "m1", [Crash("founder", FAULT_AT_S, FOREVER_S)], machines=2)
    assert measure_hold_s(world) == pytest.approx(HOLD_S_MAX, abs=2)


def test_a_machine_that_does_not_vote_holds_too_until_it_has_caught_up(tmp_path):
    world = build_world(tmp_path, CLIENT, [cut_off(CLIENT, START_S + 5, START_S + 15)])
    assert 20 <= measure_hold_s(world) < 45


@pytest.mark.parametrize(
    ("client", "fault", "machines"),
    [
        pytest.param("m1", Crash("founder", FAULT_AT_S, FOREVER_S), 3, id="one of three is lost"),
        pytest.param("founder", Crash("m1", FAULT_AT_S, FOREVER_S), 2, id="the tie is won"),
        pytest.param("m1", Crash("founder", START_S - 2, FOREVER_S), 2, id="the run starts without a quorum"),
    ],
)
def test_nothing_is_held_needlessly(tmp_path, client, fault, machines):
    assert measure_hold_s(build_world(tmp_path, client, [fault], machines=machines)) == 0
