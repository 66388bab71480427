"""Guarantee 5: runs become final with any one of three machines lost, and still finish without a quorum."""

from random import Random
from typing import Final

from coterie_protocols.clock.ops import TaskSpec
from simulation.checkers import require
from simulation.deployments import BUILD, DEPLOY, build_submit
from simulation.end import check_final_state
from simulation.faults import Crash
from simulation.machine import Machine
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings

NAMES: Final = ("founder", "m1", "m2")
FIRST_RUN_S: Final = 10.0
LAST_LOSS_S: Final = 20.0
CHECKED_AT_S: Final = 120.0
"""By this time, the lost machines have been declared offline and their jobs have been repeated."""
TEST: Final = TaskSpec("test", "test", ("build",), ())


def simulate_machine_loss(seed: int) -> None:
    """Simulate one seed. Raise CheckFailed if an invariant is violated."""
    rng = Random(f"{seed}/machine loss")
    lost = rng.sample(NAMES, rng.choice((1, 1, 2)))
    faults = [
        Crash(name, rng.uniform(FIRST_RUN_S, LAST_LOSS_S), CHECKED_AT_S, rng.choice((0.0, 15.0, CHECKED_AT_S)))
        for name in lost
    ]
    settings = SwarmSettings(seed=seed, work=Work(median_s=2.0, longest_s=6.0))
    swarm = Swarm(settings, [Member(name) for name in NAMES], faults)

    async def scene(swarm: Swarm) -> None:
        plan, *_ = [swarm.blob(name) for name in NAMES]  # guarantee 5 is not about a plan that only a lost machine has
        for at_s in sorted(rng.uniform(FIRST_RUN_S, LAST_LOSS_S + 5) for _ in range(3)):
            await swarm.until(at_s)
            swarm.submit(rng.choice(NAMES), build_submit(plan, BUILD, rng.choice((TEST, TEST, DEPLOY))))
        await swarm.until(CHECKED_AT_S)
        for name in sorted({*NAMES} - {*lost}):
            _check_survivor(swarm.machines[name], has_quorum=len(lost) == 1)
        await swarm.wait_for_quiescence()
        check_final_state(swarm)

    swarm.run(scene)


def _check_survivor(machine: Machine, *, has_quorum: bool) -> None:
    replica = machine.replica
    for run in replica.runs.all:
        finality = replica.finality.get_state(run)
        if has_quorum:
            require(finality == "final", machine.name, f"5: {run.id} is {finality} with one of three machines lost")
        elif not run.protected_tasks:
            require(finality != "pending", machine.name, f"5: {run.id} did not finish without a quorum")
