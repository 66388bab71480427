"""The pushes of jobs, which the relay's real recorder announces before they reach the model forge."""

from contextlib import suppress
from random import Random
from typing import Final, Literal

import trio

from coterie.features.relay.git.git_protocol import RefUpdate
from coterie.features.relay.git.push_recorder import PushRecorder
from coterie.features.relay.loops import LoopGuard
from coterie.node.peer.peer import Peer
from coterie_protocols.errors import UserError
from simulation.delivery.forge import MAIN
from simulation.delivery.world import READY_S, World

GENERATED: Final = "refs/heads/generated"

Outcome = Literal["accepted", "rejected", "lost"]


async def push_as_job(world: World, peer: Peer, commit: str, outcome: Outcome, guard: LoopGuard | None = None) -> None:
    """Push to GENERATED through the relay on `peer`. Raise RelayError or UserError if it refuses."""
    forge, [repository] = world.forge, peer.replica.coterie.repositories
    recorder = PushRecorder(peer.node, repository.id, guard)
    update = RefUpdate(GENERATED, forge.newest.refs.get(GENERATED, ""), commit)
    await recorder.require_no_loop()
    await recorder.record(update)
    await trio.sleep(0.5)
    if outcome == "accepted":
        forge.job_commits.add(commit)
        forge.push(GENERATED, commit)
    elif outcome == "rejected":
        await recorder.withdraw(update)


async def push_as_jobs_and_people(world: World, rng: Random, until_s: float, peer: Peer) -> None:
    """Alternate between the pushes of jobs, some of which fail, and those of a person, until cancelled."""
    forge = world.forge
    await world.swarm.until(READY_S)
    while world.swarm.medium.now() < until_s:
        if any(peer.replica.coterie.repositories):  # with old state, it has no such job until it has caught up
            with suppress(UserError):
                commit = forge.commit(forge.newest.refs.get(GENERATED, forge.newest.refs[MAIN]))
                await push_as_job(world, peer, commit, rng.choice(("accepted", "rejected", "lost")))
        await trio.sleep(rng.choice((0.1, 4.0)))
        forge.push(GENERATED)
        await trio.sleep(rng.uniform(20, 60))
    await trio.sleep_forever()
