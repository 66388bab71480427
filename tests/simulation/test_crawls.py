"""The guarantees of a list whose items add items, and whose hosts have a rate."""

from collections import defaultdict
from itertools import pairwise
from random import Random

import pytest
import trio

from coterie.features.items.dispatcher.dispatcher import Dispatcher
from coterie.features.items.journal import committer
from coterie.lists.host_names import find_host
from coterie.lists.plan import Plan
from simulation.faults import Crash, Partition, Pause
from simulation.items import CLIENT, Behavior, ItemSwarm, name_workers
from simulation.job_state import wait_until
from simulation.lists import START_S
from simulation.test_items import BUNCHING_S, SEEDS, check_commits, strike_in_turn

pytestmark = pytest.mark.slow

PAGES = 100
HOSTS = 6


@pytest.fixture(autouse=True)
def small_segments(monkeypatch):
    monkeypatch.setattr(committer, "TAIL_BYTES_MAX", 4000)


def name_page(number: int) -> str:
    """Half of the pages are on one host."""
    return f"http://host{number % 2 and number % HOSTS}/{number}"


def build_crawl(directory, seed, items_max=1000, faults=(), slowness=1):
    plan = Plan(total=1, retries=1, host_rate=1.0, can_add=True, items_max=items_max)
    world = ItemSwarm(directory, plan, seed=seed, faults=faults)
    world.items = [name_page(0)]

    def behave(item, number, machine):
        page = int(item.rpartition("/")[2])
        chance = Random(f"{seed}/{page}")
        links = [link for link in (2 * page + 1, 2 * page + 2, chance.randrange(PAGES), 0) if link < PAGES]
        takes_s = slowness * Random(f"{seed}/{page}/{machine}").choice((0.1, 0.5, 3))
        return Behavior(takes_s, fails=number == 1 and chance.random() < 0.1, adds=tuple(map(name_page, links)))

    world.behave = behave
    return world


def check_pages(world):
    assert sorted(row.item for row, _ in world.results) == sorted(map(name_page, range(PAGES)))
    assert sorted(row.position for row, _ in world.results) == list(range(PAGES))
    for row, _ in world.results:
        assert world.tries[int(world.outputs[row.position])].item == row.item
    assert world.status == "success"


def list_starts(world) -> dict[str, list[float]]:
    starts = defaultdict(list)
    for started in world.tries:
        starts[find_host(started.item)].append(started.started_s)
    return starts


@pytest.mark.parametrize("seed", SEEDS)
def test_each_page_has_one_result_and_each_host_its_rate_after_crashes(tmp_path, seed):
    world = build_crawl(tmp_path, seed)
    world.run(lambda: strike_in_turn(world, Random(seed), lambda machine: Crash(machine, 0, 20)))
    check_pages(world)
    check_commits(world)
    assert len(world.list_dispatchers()) > 1
    for times in list_starts(world).values():
        assert all(later - earlier >= 1 - BUNCHING_S for earlier, later in pairwise(times))


@pytest.mark.parametrize("seed", SEEDS)
def test_each_page_has_one_result_after_pauses(tmp_path, seed):
    world = build_crawl(tmp_path, seed)

    async def scene():
        with trio.CancelScope(shield=True):  # a pause has to end by itself
            await strike_in_turn(world, Random(seed), lambda machine: Pause(machine, 0, 40, steps=seed))

    world.run(scene)
    check_pages(world)
    check_commits(world)


def run_partitioned_crawl(directory, seed):
    """Both sides add the same pages in another order, and the pilots of one then report to the other."""
    rng = Random(seed)
    names = {*name_workers(4), CLIENT}
    faults = []
    for number in range(2):
        side = frozenset(rng.sample(sorted(names - {CLIENT}), 2))
        cut_s = START_S + 3 + 45 * number
        faults.append(Partition(side, frozenset(names - side), cut_s, cut_s + rng.uniform(25, 40)))
    world = build_crawl(directory, seed, faults=faults, slowness=4)
    world.run()
    return world


@pytest.mark.parametrize("seed", SEEDS)
def test_each_page_has_one_result_after_partitions(tmp_path, seed):
    check_pages(run_partitioned_crawl(tmp_path, seed))


def test_without_the_comparison_of_items_a_page_gets_the_result_of_another(tmp_path_factory, monkeypatch):
    """One seed in ten shows it. Which ones depends on the run's ID, and thereby on the bytes of the list's archive."""
    monkeypatch.setattr(Dispatcher, "_drop_unusable", lambda _, report, records: report)
    worlds = (run_partitioned_crawl(tmp_path_factory.mktemp("crawl"), seed) for seed in range(100))
    assert any(len({row.item for row, _ in world.results}) < PAGES for world in worlds)


def test_a_successor_keeps_a_pause_and_other_hosts_continue(tmp_path):
    world = ItemSwarm(tmp_path, Plan(total=40, retries=1, host_rate=1.0, can_add=True, items_max=1000))
    world.items = [f"http://host{number // 20}/{number}" for number in range(40)]
    world.behave = lambda item, number, _: (
        Behavior(0.1, fails=True, pause_s=100) if (item, number) == (world.items[2], 1) else Behavior(0.1)
    )

    async def scene():
        await trio.sleep(30)
        await world.strike(Crash(world.list_dispatchers()[-1].machine, 0, 20))

    world.run(scene)
    starts = list_starts(world)
    assert len(world.list_dispatchers()) == 2
    assert 100 <= starts["host0"][3] - starts["host0"][2] < 150
    assert starts["host1"][-1] - starts["host1"][0] < 20


def test_the_limit_of_items_holds_across_a_failover(tmp_path):
    world = build_crawl(tmp_path, 0, items_max=30)

    async def scene():
        await wait_until(lambda: len(world.seen) > 10)
        await world.strike(Crash(world.list_dispatchers()[-1].machine, 0, 20))

    world.run(scene)
    assert len(world.results) == 30
    assert world.status == "failure"


@pytest.mark.parametrize("may_add_private", [False, True])
def test_no_dispatcher_adds_a_private_url_unless_the_list_has_one(tmp_path, may_add_private):
    plan = Plan(total=1, host_rate=1.0, can_add=True, items_max=1000, may_add_private=may_add_private)
    world = ItemSwarm(tmp_path, plan, seed=0)
    world.items = [name_page(0)]

    def behave(item, number, machine):
        page = int(item.rpartition("/")[2])
        links = name_page(min(page + 1, PAGES // 2)), f"http://10.0.0.1/{page}"
        return Behavior(2, adds=links)

    world.behave = behave
    world.run(lambda: strike_in_turn(world, Random(0), lambda machine: Crash(machine, 0, 20)))
    assert world.status == "success"
    assert len(world.list_dispatchers()) > 1
    assert ("10.0.0.1" in list_starts(world)) == may_add_private
    assert any("private host: http://10.0.0.1/0 " in notice for notice in world.notices) != may_add_private
    assert len(world.results) == (PAGES // 2 + 1) * (1 + may_add_private)
