"""Generates a scenario from a seed in which people push to a repository while its pollers and its forge fail."""

from collections.abc import Sequence
from dataclasses import fields, replace
from functools import partial
from random import Random
from typing import Final

import trio

from coterie.forge.repositories.recorder import FORGE_LAG_S
from simulation.delivery.forge import FORK, MAIN, Document, ModelForge, Outage
from simulation.delivery.jobs import push_as_jobs_and_people
from simulation.delivery.workflows import RELEASE
from simulation.delivery.world import READY_S, World
from simulation.faults import Fault, Pause
from simulation.runner import Work
from simulation.scenario import FAULT_PERIOD_S, random_faults
from simulation.swarm import Member, Swarm, SwarmSettings

END_S: Final = READY_S + FAULT_PERIOD_S
BRANCHES: Final = (MAIN, MAIN, MAIN, RELEASE, "refs/heads/topic", "refs/heads/topic")
WORKFLOW_SETS: Final = (
    ("production",),
    ("staging",),
    ("ci", "follower"),
    ("staging", "periodic"),
    ("ci", "production", "staging"),
)


def simulate_delivery(seed: int, *, is_basic: bool = False, has_jobs: bool = True) -> World:
    """Simulate one seed. Raise CheckFailed if an invariant is violated.

    With `is_basic`, there are no releases, dispatches or forks. These draw from their own random numbers, as do the
    pushes of jobs that some seeds have if `has_jobs`.
    """
    world = build_world(seed, () if is_basic else ("publish", "manual"))
    world.founders_tasks = [] if is_basic else [world.approve_forks]
    if has_jobs and not is_basic and (rng := Random(f"{seed}/delivery/jobs")).random() < 0.3:
        world.founders_tasks.append(partial(push_as_jobs_and_people, world, rng, END_S - 10))

    async def run_scene(world: World) -> None:
        if not is_basic:
            world.swarm.start(_cause_other_events, world, Random(f"{seed}/delivery/other events"))
        await _run_scene(world, Random(f"{seed}/delivery/scene"))

    world.run(run_scene)
    return world


def build_world(seed: int, other_workflows: tuple[str, ...], migrated: tuple[str, ...] = ()) -> World:
    """With `migrated`, the repository has only these workflows, and the founder has access to it."""
    rng = Random(f"{seed}/delivery")
    names = ["founder", *(f"m{number}" for number in range(1, rng.choice((2, 3, 3, 3, 3, 4, 5))))]
    pollers = rng.sample(names, rng.choice((2, 2, min(3, len(names)))))
    work = Work(median_s=rng.choice((0.5, 2.0, 5.0)), fail_share=rng.choice((0, 0.2)))
    settings = SwarmSettings(seed=seed, work=work, lease_s=rng.choice((6.0, 12.0)))
    faults = [_postpone(fault) for fault in random_faults(rng, names)]
    faults += [_generate_pause(rng, names) for _ in range(rng.choice((0, 1, 2)))]
    swarm = Swarm(settings, [Member(name, labels=frozenset({"ubuntu-latest"}), slots=4) for name in names], faults)
    pollers = list(dict.fromkeys(("founder", *pollers))) if migrated else pollers
    world = World(
        swarm, pollers, migrated or rng.choice(WORKFLOW_SETS) + other_workflows, rng.choice(("gitea", "github"))
    )
    world.forge.lag_s = rng.choice((0.0, 0.5, 0.99)) * FORGE_LAG_S
    world.forge.outages = [_generate_outage(rng, pollers) for _ in range(rng.choice((0, 0, 1, 2)))]
    return world


async def _run_scene(world: World, rng: Random) -> None:
    swarm, webhook_share = world.swarm, rng.choice((0.0, 0.7, 1.0))

    def send_webhooks(payload: Document) -> None:
        for _ in range(rng.choice((1, 1, 2)) if rng.random() < webhook_share else 0):
            swarm.start(_deliver, world, rng.choice(sorted(world.daemons)), payload, rng.choice((0.1, 0.1, 2.0, 20.0)))

    world.forge.on_change = send_webhooks
    for at_s in sorted(rng.uniform(READY_S, END_S - 5) for _ in range(rng.randint(3, 6))):
        await swarm.until(at_s)
        if rng.random() < 0.3:
            for name in rng.sample(world.pollers, rng.choice((1, 2))):
                world.pause_after_fetch(_generate_pause(rng, [name]))
        for _ in range(rng.choice((1, 1, 2, 3))):
            _change(world.forge, rng)
            await trio.sleep(rng.choice((0.1, 1.0, 4.0)))
    await swarm.until(END_S)
    for mirror in world.mirrors.values():
        mirror.on_news = lambda: None
    await world.settle()
    if rng.random() < 0.05:
        world.forge.on_change = lambda payload: None
        await world.check_backlog()


async def _cause_other_events(world: World, rng: Random) -> None:
    forge = world.forge
    for index, at_s in enumerate(sorted(rng.uniform(READY_S, END_S - 5) for _ in range(rng.randint(2, 5)))):
        await world.swarm.until(at_s)
        match rng.choice(("release", "dispatch", "fork")):
            case "release":
                id_ = rng.randint(1, len(forge.newest.releases) + 1)
                forge.set_release(
                    id_, is_draft=id_ in forge.newest.releases and not forge.newest.releases[id_].is_draft
                )
            case "dispatch":
                if rng.random() < 0.5:
                    forge.push()
                world.daemons[rng.choice(sorted(world.daemons))].dispatch(MAIN, f"request {index}")
            case _:
                _change_fork(forge, rng)


def _change_fork(forge: ModelForge, rng: Random) -> None:
    """Open a pull request from a fork, or push to it, close it or reopen it."""
    pulls = forge.newest.pulls
    number = next((number for number, pull in pulls.items() if pull.branch == FORK), len(pulls) + 1)
    pull = pulls.get(number)
    if pull is None or (pull.is_open and rng.random() < 0.6):
        forge.set_pull_request(number, FORK, head=forge.commit(pull.head if pull else forge.newest.refs[MAIN]))
    else:
        forge.set_pull_request(number, FORK, is_open=not pull.is_open, head=pull.head)


async def _deliver(world: World, name: str, payload: Document, delay_s: float) -> None:
    await trio.sleep(delay_s)
    world.daemons[name].deliver(payload)


def _change(forge: ModelForge, rng: Random) -> None:
    """Do what a person might do next on a random branch."""
    ref, action = rng.choice(BRANCHES), rng.random()
    earlier = [change.commit for change in forge.history.get(ref, ()) if change.commit]
    if action < 0.2 and earlier:
        forge.push(ref, rng.choice(earlier[-3:]))
    elif action < 0.3 and earlier:
        forge.push(ref, forge.commit(earlier[0]))
    elif action < 0.45 and ref != MAIN and ref in forge.newest.refs:
        forge.delete(ref)
    elif action < 0.8 and ref != MAIN:
        pulls = forge.newest.pulls
        if ref not in forge.newest.refs:
            forge.push(ref)
        number = next((number for number, pull in pulls.items() if pull.branch == ref), len(pulls) + 1)
        forge.set_pull_request(number, ref, is_open=number not in pulls or not pulls[number].is_open)
    else:
        forge.push(ref)


def _postpone(fault: Fault) -> Fault:
    times = (item.name for item in fields(fault) if item.name in ("at_s", "from_s", "to_s"))
    return replace(fault, **{name: getattr(fault, name) + READY_S for name in times})


def _generate_pause(rng: Random, names: Sequence[str]) -> Pause:
    for_s, steps = rng.choice((2.0, 8.0, 25.0, 55.0)), rng.choice((0, rng.randint(1, 150)))
    return Pause(rng.choice(names), rng.uniform(READY_S, END_S - 5), for_s, steps, disconnects=rng.random() < 0.3)


def _generate_outage(rng: Random, pollers: Sequence[str]) -> Outage:
    from_s = rng.uniform(READY_S, END_S)
    to_s = min(END_S, from_s + rng.choice((3.0, 20.0, 80.0)))
    return Outage(rng.choice((404, 429, 500)), from_s, to_s, rng.choice(("", *pollers)), rng.choice((0.3, 1.0)))
