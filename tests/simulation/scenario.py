"""Generates a scenario from a seed (machines, users, faults and Byzantine peers), simulates it and checks it."""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

import trio

from coterie_protocols.clock.ops import Role
from coterie_protocols.identity import PeerId, SigningKey
from simulation.byzantine import Rogue
from simulation.end import check_the_end
from simulation.faults import (
    Crash,
    Cut,
    Delay,
    DiskFull,
    Duplicate,
    Fault,
    Lose,
    LoseTail,
    Restart,
    Skew,
    Slow,
)
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import LABELS, independent_submit, random_submit

TROUBLE_S: Final = 90.0
"""The virtual time at which faults, Byzantine peers and user activity end."""
CALM_FROM_S: Final = TROUBLE_S + 60.0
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


def play(seed: int, peers: int = 20) -> Outcome:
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
    rogues = [_rogue(swarm, f"rogue{number}", rng) for number in range(rng.choice((0, 0, 1, 2)))]

    async def scene(swarm: Swarm) -> None:
        for rogue in rogues:
            swarm.start(rogue.run, rng.uniform(0, TROUBLE_S / 2), TROUBLE_S)
        if rogues:
            swarm.start(_clear_up, swarm, frozenset(rogue.peer_id for rogue in rogues))
        for _ in range(rng.randint(*RUNS)):
            swarm.start(_user, swarm, rng.uniform(2, TROUBLE_S), Random(rng.random()))
        await swarm.until(TROUBLE_S)
        await swarm.peace()
        check_the_end(swarm, liars=bool(rogues), calm_from_s=CALM_FROM_S)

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


async def _user(swarm: Swarm, at_s: float, rng: Random) -> None:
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


async def _clear_up(swarm: Swarm, liars: frozenset[PeerId]) -> None:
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


def _rogue(swarm: Swarm, name: str, rng: Random) -> Rogue:
    """Create a Byzantine peer: a member with insufficient roles, or a non-member."""
    founding = swarm.founding
    key = SigningKey(rng.randbytes(32))
    roles: tuple[Role, ...] | None = rng.choice((("observe",), ("observe",), ("submit",), None))
    entry = () if roles is None else (founding.entry(key, Member(name, roles)),)
    events = (founding.genesis, *entry)
    return Rogue(name, key, events, founding.founder.peer_id, swarm.medium, swarm.settings.seed)


def random_members(rng: Random, count: int) -> list[Member]:
    """Return a founder with all labels and other random members. Several members offer each label."""
    everything = frozenset(LABELS)
    members = [Member("founder", labels=everything, slots=rng.randint(1, 3))]
    for number in range(1, count):
        roles: tuple[Role, ...] = ("work", "submit")
        if number > 3 and rng.random() < 0.2:
            roles = rng.choice((("observe",), ("submit",), ("work",)))
        labels = everything if number < 3 else frozenset(rng.sample(LABELS, rng.randint(0, len(LABELS))))
        joins_at_s = rng.choice((0.0, 0.0, 0.0, rng.uniform(0, TROUBLE_S)))
        members.append(Member(f"m{number}", roles, labels, rng.randint(0 if number > 3 else 1, 3), joins_at_s))
    return members


def random_faults(rng: Random, names: Sequence[str]) -> list[Fault]:
    """Return a random mix of faults. One seed in ten has none."""
    faults: list[Fault] = []
    if rng.random() < 0.1:
        return faults
    if rng.random() < 0.7:
        faults += [Lose(rng.choice((0.05, 0.2, 0.6)), 0, TROUBLE_S), Duplicate(0.1, 0, TROUBLE_S)]
    if rng.random() < 0.5:
        faults.append(Delay(0.001, rng.choice((0.1, 1.0)), rng.uniform(0, 30), TROUBLE_S))
    faults += [_slow(rng, names) for _ in range(rng.choice((0, 1, 2)))]
    faults += [_cut(rng, names) for _ in range(rng.choice((0, 1, 1, 2, 3)))]
    faults += [_mishap(rng, rng.choice(names)) for _ in range(rng.choice((0, 1, 3, 6, 12)))]
    return faults


def _slow(rng: Random, names: Sequence[str]) -> Slow:
    from_s = rng.uniform(0, TROUBLE_S)
    return Slow(rng.choice(names), rng.uniform(0.1, 3.0), from_s, min(TROUBLE_S, from_s + 30))


def _cut(rng: Random, names: Sequence[str]) -> Cut:
    side = frozenset(rng.sample(names, rng.choice((1, 2, len(names) // 2))))
    from_s = rng.uniform(0, TROUBLE_S - 5)
    return Cut(
        side,
        frozenset(names) - side,
        from_s,
        min(TROUBLE_S, from_s + rng.choice((2.0, 20.0, 60.0))),
        one_way=rng.random() < 0.3,
        notice_s=rng.choice((0.0, 1.0, 15.0)),
    )


def _mishap(rng: Random, name: str) -> Fault:
    at_s = rng.uniform(1, TROUBLE_S - 1)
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
