"""Generates a scenario from a seed in which a small coterie deploys and serves workers while its voters fail."""

from dataclasses import replace
from random import Random
from typing import Final

from coterie_protocols.clock.ops import ConcurrencyGroup, Submit, TaskSpec
from coterie_protocols.encoding import Cid
from coterie_protocols.workflow.planning.call_tasks import split_call
from simulation.end import check_final_state
from simulation.runner import Work
from simulation.scenario import FAULT_PERIOD_S, random_faults
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workers import StallingWorker, make_worker_op
from simulation.workloads import LABELS, independent_submit, random_submit

PRODUCTION: Final = ConcurrencyGroup("production", pending_max=100)
BUILD: Final = TaskSpec("build", "build", (), ())
DEPLOY: Final = TaskSpec("deploy", "deploy", ("build",), (), group=PRODUCTION, protected=True)
CLEANUP: Final = TaskSpec("cleanup", "cleanup", ("deploy",), (), conditional=True, always=True)


def build_submit(plan: Cid, *tasks: TaskSpec, group: ConcurrencyGroup | None = None) -> Submit:
    """Return a submission of these tasks, or by default of a build and a protected deployment."""
    return replace(independent_submit(plan, 1), tasks=tasks or (BUILD, DEPLOY), group=group)


def simulate_deployments(seed: int) -> Swarm:
    """Simulate one seed. Raise CheckFailed if an invariant is violated."""
    rng = Random(f"{seed}/deployments")
    names = ["founder", *(f"m{number}" for number in range(1, rng.choice((2, 3, 3, 3, 4, 5, 6))))]
    members = [
        Member(name, labels=frozenset(LABELS), slots=rng.randint(1, 3), joins_at_s=rng.uniform(0, 40) * (index > 2))
        for index, name in enumerate(names)
    ]
    grace_s = Random(f"{seed}/grace").choice((0.0, 10.0, 60.0))
    work = Work(median_s=rng.choice((0.5, 3.0, 8.0)), fail_share=rng.choice((0, 0.3)), grace_s=grace_s)
    settings = SwarmSettings(seed=seed, work=work, lease_s=rng.choice((3.0, 6.0, 12.0)))
    swarm = Swarm(settings, members, random_faults(rng, names))
    for name in names[:2]:
        machine = swarm.machines[name]
        machine.companions = [StallingWorker(machine, Random(f"{seed}/{name}/{number}")).run for number in range(2)]

    async def scene(swarm: Swarm) -> None:
        for at_s in sorted(rng.uniform(2, FAULT_PERIOD_S) for _ in range(rng.randint(4, 10))):
            await swarm.until(at_s)
            name = rng.choice(names)
            swarm.submit(name, _generate_submit(rng, swarm.blob(name, f"plan {at_s}".encode())))
            if rng.random() < 0.4:
                swarm.submit(name, make_worker_op(swarm, name))
            if rng.random() < 0.3:
                swarm.start(_cancel_recent_run, swarm, at_s + rng.uniform(0.5, 6), Random(rng.random()))
        await swarm.until(FAULT_PERIOD_S)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scene)
    return swarm


async def _cancel_recent_run(swarm: Swarm, at_s: float, rng: Random) -> None:
    await swarm.until(at_s)
    if swarm.acknowledged:
        swarm.cancel("founder", rng.choice(swarm.acknowledged[-2:]))


def _generate_submit(rng: Random, plan: Cid) -> Submit:
    group = replace(PRODUCTION, cancel_in_progress=rng.random() < 0.2)
    ungrouped, test = replace(DEPLOY, group=None), TaskSpec("test", "test", ("build",), ())
    opening, call = split_call(DEPLOY)
    arbitrary = random_submit(rng, plan, None)
    return rng.choice(
        (
            build_submit(plan, BUILD, replace(DEPLOY, group=group)),
            build_submit(plan, BUILD, test, replace(ungrouped, needs=("test",)), group=group),
            build_submit(plan, replace(DEPLOY, needs=())),
            build_submit(plan, BUILD, DEPLOY, replace(CLEANUP, protected=rng.random() < 0.5)),
            build_submit(plan, BUILD, opening, replace(call, protected=True), CLEANUP),
            build_submit(plan, BUILD, test, TaskSpec("report", "report", ("test",), (), conditional=True)),
            replace(arbitrary, tasks=tuple(replace(task, protected=rng.random() < 0.4) for task in arbitrary.tasks)),
        )
    )
