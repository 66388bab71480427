"""Workers that wait, give up, die and fall silent, on machines that do the same; and duties that one machine holds."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from random import Random
from typing import Final

import pytest
import trio

from coterie.cluster.singleton_tasks import ClusterSingletonTasks
from coterie.peer.peer import Peer
from coterie.peer.worker_tasks import INPUT
from coterie_protocols.clock.ops import Submit
from coterie_protocols.scheduling.workers import TASK_EVENT, build_worker_task
from coterie_protocols.stimuli import TaskResult
from simulation.end import check_the_end
from simulation.faults import Crash, Cut, Delay, Fault, Restart
from simulation.machine import Machine
from simulation.scenario import random_faults
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

NAMES: Final = ("founder", "m1", "m2", "m3", "m4", "m5")
TAGS: Final = ("images", "texts")
HEARTBEAT_S: Final = 5.0


def task(swarm: Swarm, name: str, *tags: str) -> Submit:
    """A task for workers, submitted on a machine."""
    op = independent_submit(swarm.blob(name), 1)
    return replace(op, event=TASK_EVENT, inputs={INPUT: "1"}, tasks=(build_worker_task(tags),))


def moody_worker(chance: Random, tags: frozenset[str]) -> Callable[[Peer], Awaitable[None]]:
    """Does most of its tasks, gives some back, and now and then falls silent in the middle of one."""

    async def work(peer: Peer) -> None:
        while True:
            taken = await peer.workers.acquire(tags, chance.uniform(0, 30), HEARTBEAT_S)
            if taken is None:
                continue
            await trio.sleep(chance.uniform(0.1, HEARTBEAT_S - 1))
            match chance.randrange(6):
                case 0:
                    taken.release("not now")
                case 1:
                    await taken.finished.wait()
                case _:
                    taken.complete(TaskResult("success", {"output": "2"}))

    return work


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_each_task_comes_to_one_result_whatever_becomes_of_its_workers(seed: int) -> None:
    chance = Random(f"{seed}/workers")
    settings = SwarmSettings(seed=seed, lease_s=3.0)
    swarm = Swarm(settings, [Member(name, slots=1) for name in NAMES], random_faults(chance, NAMES))
    for number, machine in enumerate(swarm.machines.values()):
        machine.companions = [moody_worker(Random(f"{seed}/{number}/{tag}"), frozenset({tag})) for tag in TAGS]

    async def scene(swarm: Swarm) -> None:
        for _ in range(60):
            await trio.sleep(chance.uniform(0, 2.5))
            name = chance.choice(NAMES)
            swarm.submit(name, task(swarm, name, chance.choice(TAGS)))
        await swarm.until(100)
        await swarm.peace()
        check_the_end(swarm)

    swarm.run(scene)
    assert len(swarm.acknowledged) > 30
    results = [op for event in swarm.checkers.events.values() for op in event.ops if hasattr(op, "outputs")]
    assert {op.run for op in results} >= set(swarm.acknowledged)


def test_a_worker_gets_a_task_of_another_machine_at_once_and_alone() -> None:
    swarm = Swarm(SwarmSettings(seed=1), [Member(name) for name in NAMES])
    taken: list[tuple[str, float]] = []

    def worker(machine: Machine) -> Callable[[Peer], Awaitable[None]]:
        async def work(peer: Peer) -> None:
            await swarm.until(10)
            got = await peer.workers.acquire(frozenset(), 10.0)
            if got is not None:
                taken.append((machine.name, swarm.medium.now()))
                got.complete(TaskResult("success"))

        return work

    for machine in swarm.machines.values():
        machine.companions = [worker(machine)]

    async def scene(swarm: Swarm) -> None:
        await swarm.until(15)
        swarm.submit("founder", task(swarm, "founder"))
        await swarm.until(30)
        await swarm.peace()
        check_the_end(swarm)

    swarm.run(scene)
    ((_, at_s),) = taken
    assert at_s < 15.1


def test_workers_that_empty_one_queue_hardly_ever_begin_the_same_task() -> None:
    swarm = Swarm(SwarmSettings(seed=1), [Member(name) for name in NAMES], [Delay(0.01, 0.05, 0, 1000)])
    begun: list[str] = []

    def worker(chance: Random) -> Callable[[Peer], Awaitable[None]]:
        async def work(peer: Peer) -> None:
            await swarm.until(30)
            while (taken := await peer.workers.acquire(frozenset(), 30.0)) is not None:
                begun.append(taken.start.run)
                with trio.move_on_after(chance.uniform(0.05, 0.3)):
                    await taken.finished.wait()
                taken.complete(TaskResult("success"))

        return work

    for number, machine in enumerate(swarm.machines.values()):
        machine.companions = [worker(Random(f"{number}/{each}")) for each in range(3 if number < 3 else 0)]

    async def scene(swarm: Swarm) -> None:
        await swarm.until(5)
        for _ in range(300):
            swarm.submit("founder", task(swarm, "founder"))
        await swarm.until(60)
        await swarm.peace()
        check_the_end(swarm)

    swarm.run(scene)
    assert len(set(begun)) == 300
    assert len(begun) < 330


class Watch:
    """Notes the holders of the duty, as they change."""

    def __init__(self, swarm: Swarm) -> None:
        self.swarm = swarm
        self.holders: list[str] = []
        self.changes: list[tuple[float, tuple[str, ...]]] = []
        for machine in swarm.machines.values():
            machine.companions = [self._loop(machine)]

    def _loop(self, machine: Machine) -> Callable[[Peer], Awaitable[None]]:
        async def hold(peer: Peer) -> None:
            duties = ClusterSingletonTasks(peer, machine.files)
            while True:
                async with duties.hold("Poll"):
                    self._note(self.holders.append, machine.name)
                    try:
                        await trio.sleep_forever()
                    finally:
                        self._note(self.holders.remove, machine.name)

        return hold

    def _note(self, change: Callable[[str], None], name: str) -> None:
        change(name)
        self.changes.append((self.swarm.medium.now(), tuple(self.holders)))


def duty(*faults: Fault, until_s: float = 80.0) -> Watch:
    """Plays machines that share a duty."""
    swarm = Swarm(SwarmSettings(seed=1, lease_s=3.0, acquainted=True), [Member(name) for name in NAMES], faults)
    watch = Watch(swarm)

    async def scene(swarm: Swarm) -> None:
        await swarm.until(until_s)
        assert len(watch.holders) == 1

    swarm.run(scene)
    return watch


def holder_at(watch: Watch, at_s: float) -> tuple[str, ...]:
    """The holders of the duty at a time."""
    return [holders for when, holders in watch.changes if when <= at_s][-1]


def test_one_machine_holds_a_duty_and_keeps_it() -> None:
    watch = duty()
    assert len(holder_at(watch, 20)) == 1
    assert not [at_s for at_s, _ in watch.changes if 20 < at_s < 80]


@pytest.mark.parametrize("silently", [0.0, 15.0])
def test_another_takes_a_duty_over_from_a_machine_that_died(silently: float) -> None:
    (before,) = holder_at(duty(), 30)
    watch = duty(Crash(before, 30, 60, notice_s=silently))
    taken_s, holders = next((at_s, holders) for at_s, holders in watch.changes if at_s > 30 and holders)
    assert len(holders) == 1
    assert before not in holders
    assert taken_s < 30 + 3.0 * 1.25 + 1


def test_a_machine_that_is_stopped_hands_its_duty_on() -> None:
    (before,) = holder_at(duty(), 30)
    watch = duty(Restart(before, 30, 60, finish=True))
    taken_s, holders = next((at_s, holders) for at_s, holders in watch.changes if at_s > 30 and holders)
    assert before not in holders
    assert taken_s < 31


def test_after_a_cut_one_of_two_holders_loses_the_duty() -> None:
    half = frozenset(NAMES[:3])
    watch = duty(Cut(half, frozenset(NAMES) - half, 30, 60), Delay(0.01, 0.05, 0, 80))
    assert len(holder_at(watch, 59)) == 2, "the work goes on in both parts"
    assert len(holder_at(watch, 75)) == 1
