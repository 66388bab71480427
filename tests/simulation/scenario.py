"""Generates a scenario from a seed (machines, users, faults and Byzantine peers), simulates it and checks it."""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

import trio

from coterie_protocols.clock.ops import Role
from coterie_protocols.identity import PeerId, SigningKey
from simulation.byzantine import ByzantinePeer
from simulation.end import check_final_state
from simulation.faults import (
    Crash,
    Delay,
    DiskFull,
    Duplicate,
    Fault,
    LoseTail,
    MessageLoss,
    Partition,
    Restart,
    Skew,
    Slow,
)
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import LABELS, independent_submit, random_submit

FAULT_PERIOD_S: Final = 90.0
"""The virtual time at which faults, Byzantine peers and user activity end."""
FAULT_FREE_FROM_S: Final = FAULT_PERIOD_S + 60.0
"""The time by which all machines are up and synchronized."""
RUNS: Final = (4, 12)


@dataclass(frozen=True, slots=True)
class Outcome:
    """The outcome of a seed."""

    seed: int
    trace: str
    steps: int
    events: int
    runs: int
    attempts: int
    peace_at_s: float


def simulate_seed(seed: int, peers: int = 20) -> Outcome:
    """Simulate one seed. Raise CheckFailed if an invariant is violated."""
    rng = Random(f"{seed}/scenario")
    members = random_members(rng, peers)
    faults = random_faults(rng, [member.name for member in members])
    settings = SwarmSettings(
        seed=seed,
        work=Work(sigma=rng.choice((0.5, 1.5)), fail_share=rng.choice((0, 0.2)), give_back_share=rng.choice((0, 0.1))),
        lease_s=rng.choice((3.0, 6.0, 12.0)),
        anti_entropy_interval_s=rng.choice((10.0, 30.0)),
        stop_when_isolated=rng.random() < 0.3,
        grid_s=rng.choice((0.0, 0.0, 0.05)),
    )
    swarm = Swarm(settings, members, faults)
    rogues = [_make_byzantine_peer(swarm, f"rogue{number}", rng) for number in range(rng.choice((0, 0, 1, 2)))]

    async def scene(swarm: Swarm) -> None:
        for rogue in rogues:
            swarm.start(rogue.run, rng.uniform(0, FAULT_PERIOD_S / 2), FAULT_PERIOD_S)
        if rogues:
            swarm.start(_cancel_byzantine_runs, swarm, frozenset(rogue.peer_id for rogue in rogues))
        for _ in range(rng.randint(*RUNS)):
            swarm.start(_simulate_user, swarm, rng.uniform(2, FAULT_PERIOD_S), Random(rng.random()))
        await swarm.until(FAULT_PERIOD_S)
        await swarm.wait_for_quiescence()
        check_final_state(swarm, liars=bool(rogues), calm_from_s=FAULT_FREE_FROM_S)

    swarm.run(scene)
    checkers = swarm.checkers
    return Outcome(
        seed,
        checkers.trace.hexdigest(),
        checkers.steps,
        len(checkers.events),
        len(swarm.acknowledged),
        len(swarm.journal.attempts),
        swarm.peace_at_s,
    )


async def _simulate_user(swarm: Swarm, at_s: float, rng: Random) -> None:
    """Submit a run on a random machine, and sometimes cancel a run from another one."""
    await swarm.until(at_s)
    name = rng.choice(sorted(swarm.machines))
    plan = swarm.blob(name, f"plan {at_s}".encode())
    source = swarm.blob(name, f"source {at_s}".encode()) if rng.random() < 0.5 else None
    is_large = rng.random() < 0.2
    swarm.submit(name, independent_submit(plan, rng.randint(10, 80)) if is_large else random_submit(rng, plan, source))
    if rng.random() < 0.2:
        await swarm.until(at_s + rng.uniform(0.5, 20))
        if swarm.acknowledged:
            swarm.cancel(rng.choice(sorted(swarm.machines)), rng.choice(swarm.acknowledged))


async def _cancel_byzantine_runs(swarm: Swarm, liars: frozenset[PeerId]) -> None:
    """Cancel the runs of Byzantine peers from the founder. Their blobs do not exist, so they are slow to fail."""
    while True:
        await trio.sleep(5.0)
        founder = swarm.machines["founder"]
        if founder.peer is not None:
            state = founder.replica.state
            for run in state.runs:
                submitter = run.submission.header.author if run.submission else None
                if submitter in liars and run.get_status(state.authority) in ("queued", "running"):
                    founder.cancel(run.id)


def _make_byzantine_peer(swarm: Swarm, name: str, rng: Random) -> ByzantinePeer:
    """Create a Byzantine peer: a member with insufficient roles, or a non-member."""
    founding = swarm.founding
    key = SigningKey(rng.randbytes(32))
    roles: tuple[Role, ...] | None = rng.choice((("observe",), ("observe",), ("submit",), None))
    entry = () if roles is None else (founding.entry(key, Member(name, roles)),)
    events = (founding.genesis, *entry)
    return ByzantinePeer(name, key, events, founding.founder.peer_id, swarm.medium, swarm.settings.seed)


def random_members(rng: Random, count: int) -> list[Member]:
    """Return a founder with all labels and other random members. Several members offer each label."""
    everything = frozenset(LABELS)
    members = [Member("founder", labels=everything, slots=rng.randint(1, 3))]
    for number in range(1, count):
        roles: tuple[Role, ...] = ("work", "submit")
        if number > 3 and rng.random() < 0.2:
            roles = rng.choice((("observe",), ("submit",), ("work",)))
        labels = everything if number < 3 else frozenset(rng.sample(LABELS, rng.randint(0, len(LABELS))))
        joins_at_s = rng.choice((0.0, 0.0, 0.0, rng.uniform(0, FAULT_PERIOD_S)))
        members.append(Member(f"m{number}", roles, labels, rng.randint(0 if number > 3 else 1, 3), joins_at_s))
    return members


def random_faults(rng: Random, names: Sequence[str]) -> list[Fault]:
    """Return a random mix of faults. One seed in ten has none."""
    faults: list[Fault] = []
    if rng.random() < 0.1:
        return faults
    if rng.random() < 0.7:
        faults += [MessageLoss(rng.choice((0.05, 0.2, 0.6)), 0, FAULT_PERIOD_S), Duplicate(0.1, 0, FAULT_PERIOD_S)]
    if rng.random() < 0.5:
        faults.append(Delay(0.001, rng.choice((0.1, 1.0)), rng.uniform(0, 30), FAULT_PERIOD_S))
    faults += [_slow(rng, names) for _ in range(rng.choice((0, 1, 2)))]
    faults += [_random_partition(rng, names) for _ in range(rng.choice((0, 1, 1, 2, 3)))]
    faults += [_random_machine_fault(rng, rng.choice(names)) for _ in range(rng.choice((0, 1, 3, 6, 12)))]
    return faults


def _slow(rng: Random, names: Sequence[str]) -> Slow:
    from_s = rng.uniform(0, FAULT_PERIOD_S)
    return Slow(rng.choice(names), rng.uniform(0.1, 3.0), from_s, min(FAULT_PERIOD_S, from_s + 30))


def _random_partition(rng: Random, names: Sequence[str]) -> Partition:
    side = frozenset(rng.sample(names, rng.choice((1, 2, len(names) // 2))))
    from_s = rng.uniform(0, FAULT_PERIOD_S - 5)
    return Partition(
        side,
        frozenset(names) - side,
        from_s,
        min(FAULT_PERIOD_S, from_s + rng.choice((2.0, 20.0, 60.0))),
        one_way=rng.random() < 0.3,
        notice_s=rng.choice((0.0, 1.0, 15.0)),
    )


def _random_machine_fault(rng: Random, name: str) -> Fault:
    at_s = rng.uniform(1, FAULT_PERIOD_S - 1)
    down_s = rng.choice((0.1, 5.0, 40.0))
    candidates: tuple[Fault, ...] = (
        Crash(name, at_s, down_s),
        Crash(name, at_s, down_s, notice_s=rng.choice((1.0, 15.0))),
        Restart(name, at_s, down_s, finish=rng.random() < 0.5),
        DiskFull(name, at_s, down_s),
        LoseTail(name, at_s, down_s, rng.choice((1, 5, 50))),
        Skew(name, at_s, rng.choice((-86_400.0, -5.0, 5.0, 86_400.0))),
    )
    return rng.choice(candidates)
