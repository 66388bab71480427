"""Compares placement by resources with the rules of 0.2.0, which knew only slots and labels.

The simulated machines have a physical model: jobs share the CPUs, and a job is killed if its machine runs out of
memory. The baselines use the same scheduler without announced capacities and resource labels.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from statistics import mean
from typing import Final, Literal, get_args

import pytest
import trio

from coterie.node.ports.tasks import ArtifactStore, LogWriter
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.effects import StartTask
from coterie_protocols.resources import GIB, NO_RESOURCES, MachineStatus, Resources
from coterie_protocols.stimuli import TaskResult
from simulation.runner import FakeRunner
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit

Rules = Literal["resources", "slots", "manual labels"]
SEEDS: Final = range(1, 6)
START_S: Final = 20.0
TICK_S: Final = 1.0
MACHINES: Final = {
    "founder": Resources(16_000, 64 * GIB),
    "workstation": Resources(8_000, 32 * GIB, gpus=1),
    "laptop1": Resources(4_000, 8 * GIB),
    "laptop2": Resources(4_000, 8 * GIB),
}


@dataclass(frozen=True)
class JobKind:
    """`duration_s` applies when the job has all the CPUs that it needs."""

    needs: Resources
    duration_s: float
    count: int


KINDS: Final = {
    "lint": JobKind(Resources(1_000, GIB), 10, 16),
    "test": JobKind(Resources(4_000, 6 * GIB), 20, 12),
    "build": JobKind(Resources(8_000, 24 * GIB), 30, 4),
    "train": JobKind(Resources(2_000, 8 * GIB, gpus=1), 20, 2),
}


class Hardware:
    """Executes the jobs of all machines. `overloads` counts the starts that exceeded a machine's capacity."""

    def __init__(self) -> None:
        self.used = dict.fromkeys(MACHINES, NO_RESOURCES)
        self.overloads = 0
        self.finished_at: dict[str, float] = {}

    async def execute(self, machine: str, task: StartTask, now: Callable[[], float]) -> TaskResult:
        kind, capacity = KINDS[task.task.partition("-")[0]], MACHINES[machine]
        self.used[machine] += kind.needs
        try:
            shortage = self.used[machine] - capacity
            self.overloads += bool(shortage)
            if shortage.memory or shortage.gpus:
                await trio.sleep(kind.duration_s / 4)
                return TaskResult("failure")
            remaining_s = kind.duration_s
            while remaining_s > 0:
                await trio.sleep(TICK_S)
                remaining_s -= TICK_S * min(1.0, capacity.millicpus / self.used[machine].millicpus)
            self.finished_at[task.task] = now()
            return TaskResult("success")
        finally:
            self.used[machine] -= kind.needs


def build_member(name: str, rules: Rules) -> Member:
    """With `manual labels`, the owners have labelled each machine with the kinds of jobs that fit on it."""
    capacity = MACHINES[name]
    member = Member(name, slots=capacity.millicpus // 2_000)
    if rules == "resources":
        return replace(member, machine=MachineStatus(capacity, capacity))
    labels = frozenset(label for label, kind in KINDS.items() if kind.needs.fits_in(capacity))
    return replace(member, labels=labels)


def build_tasks(rules: Rules) -> tuple[TaskSpec, ...]:
    def get_labels(name: str, kind: JobKind) -> tuple[str, ...]:
        if rules == "resources":
            return kind.needs.to_labels()
        return (name,) if rules == "manual labels" or kind.needs.gpus else ()

    return tuple(
        TaskSpec(f"{name}-{number}", f"{name}-{number}", (), get_labels(name, kind))
        for number in range(max(kind.count for kind in KINDS.values()))
        for name, kind in KINDS.items()
        if number < kind.count
    )


def simulate(rules: Rules, seed: int) -> tuple[float, int]:
    """Return the time until all jobs have succeeded, and the number of overloads. Killed jobs are retried."""
    hardware, tasks = Hardware(), build_tasks(rules)
    swarm = Swarm(SwarmSettings(seed=seed), [build_member(name, rules) for name in MACHINES])

    async def run(
        runner: FakeRunner, task: StartTask, log: LogWriter, report: Callable[[str], None], store: ArtifactStore
    ) -> TaskResult:
        return await hardware.execute(runner._machine, task, swarm.medium.now)

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(START_S)
        swarm.submit("founder", replace(independent_submit(swarm.blob("founder"), 1), tasks=tasks, retries=100))
        await swarm.until(START_S + 1)
        await swarm.wait_for_quiescence()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(FakeRunner, "run", run)
        swarm.run(scenario)
    assert hardware.finished_at.keys() == {task.id for task in tasks}
    return max(hardware.finished_at.values()) - START_S, hardware.overloads


@pytest.mark.nightly
def test_resources_avoid_overloads_and_shorten_the_mean_total_time() -> None:
    """Compare means, because the order of the jobs is pseudorandom and a baseline can be lucky for one seed."""
    totals_s, overloads = dict[Rules, tuple[float, ...]](), dict[Rules, tuple[int, ...]]()
    for rules in get_args(Rules):
        totals_s[rules], overloads[rules] = zip(*(simulate(rules, seed) for seed in SEEDS), strict=True)
        print(f"{rules}: {[round(total_s) for total_s in totals_s[rules]]} s, overloads {overloads[rules]}")
    assert not any(overloads["resources"])
    for rules in ("slots", "manual labels"):
        assert all(overloads[rules])
        assert mean(totals_s["resources"]) < 0.9 * mean(totals_s[rules])
