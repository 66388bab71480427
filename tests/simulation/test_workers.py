"""Tests unreliable workers on unreliable machines, and singleton tasks."""

from collections.abc import Awaitable, Callable
from functools import cache
from random import Random
from typing import Final

import pytest
import trio

from coterie.cluster.singleton_tasks import ClusterSingletonTasks
from coterie.node.peer.peer import Peer
from coterie_protocols.stimuli import TaskResult
from simulation.end import check_final_state
from simulation.faults import Crash, Delay, Fault, Partition, Restart
from simulation.machine import Machine
from simulation.scenario import random_faults
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workers import make_worker_op
from support.nightly import mark_nightly

pytestmark = pytest.mark.slow

NAMES: Final = ("founder", "m1", "m2", "m3", "m4", "m5")
TAGS: Final = ("images", "texts")
HEARTBEAT_S: Final = 5.0


def make_flaky_worker(rng: Random, tags: frozenset[str]) -> Callable[[Peer], Awaitable[None]]:
    """Return a worker that completes most tasks, releases some, and sometimes stops sending heartbeats."""

    async def work(peer: Peer) -> None:
        while True:
            taken = await peer.workers.acquire(tags, rng.uniform(0, 30), HEARTBEAT_S)
            if taken is None:
                continue
            await trio.sleep(rng.uniform(0.1, HEARTBEAT_S - 1))
            match rng.randrange(6):
                case 0:
                    taken.release("not now")
                case 1:
                    await taken.finished.wait()
                case _:
                    taken.complete(TaskResult("success", {"output": "2"}))

    return work


@pytest.mark.parametrize("seed", [1, *mark_nightly([2, 3])])
def test_each_task_gets_one_result_despite_flaky_workers(seed: int) -> None:
    rng = Random(f"{seed}/workers")
    settings = SwarmSettings(seed=seed, lease_s=3.0)
    swarm = Swarm(settings, [Member(name, slots=1) for name in NAMES], random_faults(rng, NAMES))
    for number, machine in enumerate(swarm.machines.values()):
        machine.companions = [make_flaky_worker(Random(f"{seed}/{number}/{tag}"), frozenset({tag})) for tag in TAGS]

    async def scenario(swarm: Swarm) -> None:
        for _ in range(60):
            await trio.sleep(rng.uniform(0, 2.5))
            name = rng.choice(NAMES)
            swarm.submit(name, make_worker_op(swarm, name, rng.choice(TAGS)))
        await swarm.until(100)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scenario)
    assert len(swarm.acknowledged) > 30
    results = [op for event in swarm.checkers.events.values() for op in event.ops if hasattr(op, "outputs")]
    assert {op.run for op in results} >= set(swarm.acknowledged)


def test_one_worker_promptly_acquires_a_remote_task() -> None:
    swarm = Swarm(SwarmSettings(seed=1), [Member(name) for name in NAMES])
    taken: list[tuple[str, float]] = []

    def worker(machine: Machine) -> Callable[[Peer], Awaitable[None]]:
        async def work(peer: Peer) -> None:
            await swarm.until(10)
            acquired = await peer.workers.acquire(frozenset(), 10.0)
            if acquired is not None:
                taken.append((machine.name, swarm.medium.now()))
                acquired.complete(TaskResult("success"))

        return work

    for machine in swarm.machines.values():
        machine.companions = [worker(machine)]

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(15)
        swarm.submit("founder", make_worker_op(swarm, "founder"))
        await swarm.until(30)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scenario)
    ((_, at_s),) = taken
    assert at_s < 15.1


@pytest.mark.parametrize("tasks", [100, *mark_nightly([300])])
def test_workers_draining_one_queue_rarely_start_the_same_task(tasks: int) -> None:
    swarm = Swarm(SwarmSettings(seed=1), [Member(name) for name in NAMES], [Delay(0.01, 0.05, 0, 1000)])
    started: list[str] = []

    def worker(rng: Random) -> Callable[[Peer], Awaitable[None]]:
        async def work(peer: Peer) -> None:
            await swarm.until(30)
            while (taken := await peer.workers.acquire(frozenset(), 30.0)) is not None:
                started.append(taken.start.run)
                with trio.move_on_after(rng.uniform(0.05, 0.3)):
                    await taken.finished.wait()
                taken.complete(TaskResult("success"))

        return work

    for number, machine in enumerate(swarm.machines.values()):
        machine.companions = [worker(Random(f"{number}/{index}")) for index in range(3 if number < 3 else 0)]

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(5)
        for _ in range(tasks):
            swarm.submit("founder", make_worker_op(swarm, "founder"))
        await swarm.until(60)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scenario)
    assert len(set(started)) == tasks
    assert len(started) < 1.1 * tasks


class HolderRecorder:
    """Records each change in the holders of the singleton task."""

    def __init__(self, swarm: Swarm) -> None:
        self.swarm = swarm
        self.holders: list[str] = []
        self.changes: list[tuple[float, tuple[str, ...]]] = []
        for machine in swarm.machines.values():
            machine.companions = [self._loop(machine)]

    def _loop(self, machine: Machine) -> Callable[[Peer], Awaitable[None]]:
        async def hold(peer: Peer) -> None:
            singletons = ClusterSingletonTasks(peer, machine.files)
            while True:
                async with singletons.hold("Poll"):
                    self._record(self.holders.append, machine.name)
                    try:
                        await trio.sleep_forever()
                    finally:
                        self._record(self.holders.remove, machine.name)

        return hold

    def _record(self, change: Callable[[str], None], name: str) -> None:
        change(name)
        self.changes.append((self.swarm.medium.now(), tuple(self.holders)))


@cache
def simulate_singleton(*faults: Fault, until_s: float = 80.0) -> HolderRecorder:
    """Simulate machines that compete for one singleton task."""
    swarm = Swarm(SwarmSettings(seed=1, lease_s=3.0, acquainted=True), [Member(name) for name in NAMES], faults)
    recorder = HolderRecorder(swarm)

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(until_s)
        assert len(recorder.holders) == 1

    swarm.run(scenario)
    return recorder


def get_holders_at(recorder: HolderRecorder, at_s: float) -> tuple[str, ...]:
    """Return the holders of the singleton task at the given time."""
    return [holders for changed_s, holders in recorder.changes if changed_s <= at_s][-1]


def test_one_machine_keeps_the_singleton_task() -> None:
    recorder = simulate_singleton()
    assert len(get_holders_at(recorder, 20)) == 1
    assert not [at_s for at_s, _ in recorder.changes if 20 < at_s < 80]


@pytest.mark.parametrize("silently", [0.0, 15.0])
def test_singleton_task_is_taken_over_after_a_crash(silently: float) -> None:
    (before,) = get_holders_at(simulate_singleton(), 30)
    recorder = simulate_singleton(Crash(before, 30, 60, notice_s=silently))
    taken_s, holders = next((at_s, holders) for at_s, holders in recorder.changes if at_s > 30 and holders)
    assert len(holders) == 1
    assert before not in holders
    assert taken_s < 30 + 3.0 * 1.25 + 1


def test_stopping_machine_hands_over_the_singleton_task() -> None:
    (before,) = get_holders_at(simulate_singleton(), 30)
    recorder = simulate_singleton(Restart(before, 30, 60, finish=True))
    taken_s, holders = next((at_s, holders) for at_s, holders in recorder.changes if at_s > 30 and holders)
    assert before not in holders
    assert taken_s < 31


def test_one_holder_remains_after_a_partition_heals() -> None:
    half = frozenset(NAMES[:3])
    recorder = simulate_singleton(Partition(half, frozenset(NAMES) - half, 30, 60), Delay(0.01, 0.05, 0, 80))
    assert len(get_holders_at(recorder, 59)) == 2, "each side of the partition has a holder"
    assert len(get_holders_at(recorder, 75)) == 1
