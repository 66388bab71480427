"""A signer with old state signs nothing for a job whose end a quorum has stored, and revives no withdrawn key."""

from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing

from coterie.features.oidc.keys import KeyFile
from coterie.features.oidc.read_barrier import ReadBarrier
from coterie.features.oidc.service import OidcService
from coterie.features.oidc.signer import TOKEN_S, SigningReply, SigningRequest
from coterie.node.ports.network import Unreachable
from coterie_protocols.errors import TryLater
from simulation.faults import Fault, Partition, Pause
from simulation.runner import Work
from simulation.swarm import Member, Swarm, SwarmSettings
from support.oidc_harness import build_notes, build_signer, plan_run, read_claims

SIGNER, HOLDER, THIRD = "founder", "b", "c"
RUNNING_S, ENDED_S, FOREVER_S = 12.0, 60.0, 1000.0


@dataclass
class SimulatedStreams:
    """The signer's streams. They exist wherever the simulated network has a connection."""

    swarm: Swarm
    delay_s: float = 0.0

    @asynccontextmanager
    async def connect(self, peer, service):
        if peer not in self.swarm.machines[SIGNER].network.connected():
            raise Unreachable("not connected")
        [voter] = (machine for machine in self.swarm.machines.values() if machine.peer_id == peer)
        near, far = trio.testing.memory_stream_pair()
        await ReadBarrier(voter.peer.node, self).handle_stream(self.swarm.machines[SIGNER].peer_id, far)
        await trio.sleep(self.delay_s)
        yield near


@dataclass
class Job:
    swarm: Swarm
    directory: Path
    request: SigningRequest

    async def ask(self, delay_s: float = 0.0) -> SigningReply:
        machine = self.swarm.machines[SIGNER]
        arguments = machine.peer, machine.settings.key, machine.files, machine.blob_fetcher
        signer = build_signer(self.directory, *arguments, SimulatedStreams(self.swarm, delay_s), machine.wall_ms)
        return await signer.answer(self.swarm.machines[HOLDER].peer_id, self.request)

    def build_service(self) -> OidcService:
        machine = self.swarm.machines[SIGNER]
        barrier = ReadBarrier(machine.peer.node, SimulatedStreams(self.swarm))
        return OidcService(machine.peer.node, KeyFile(self.directory / "keys"), barrier, machine.wall_ms)

    async def restore_signer(self, backup: list) -> None:
        machine = self.swarm.machines[SIGNER]
        machine.kill()
        machine.restore(backup)
        self.swarm.checkers.forget(SIGNER)
        await trio.sleep(1.0)
        machine.allow_start()

    def is_running_for(self, name: str) -> bool:
        runs, holder = self.swarm.machines[name].replica.runs, self.swarm.machines[HOLDER].peer_id
        return runs.find_held_claim(runs.get(self.request.run), self.request.claim, holder) is not None

    async def ask_with_old_state(self) -> str:
        assert (self.is_running_for(SIGNER), self.is_running_for(HOLDER)) == (True, False)
        reply = await self.ask()
        assert not reply.token
        return reply.problem


def simulate(directory: Path, scenario: Callable[[Job], Awaitable[None]], *faults: Fault, environment="") -> None:
    """Start a job of 20 s, check that it gets a token, and then run the scenario."""
    job = f"runs-on: b, permissions: {{id-token: write}}, steps: [{{run: x}}], {environment}"

    async def scene(swarm: Swarm) -> None:
        await swarm.until(5.0)
        machine = swarm.machines[SIGNER]
        for note in build_notes(machine.peer_id):
            await machine.peer.node.write_notes(note.topic, note.entries)
        run = await machine.peer.node.submit(
            plan_run(machine.replica, machine.files, f"on: push\njobs: {{t: {{{job}}}}}")
        )
        await swarm.until(RUNNING_S - 1)
        claim = machine.replica.runs.get_task_state(machine.replica.runs.get(run), "t").claim
        running = Job(swarm, directory, SigningRequest(run=run, claim=claim.cid, audience=""))
        reply = await running.ask()
        assert reply.token, reply.problem
        await scenario(running)

    members = [Member(name, labels=frozenset({name})) for name in (SIGNER, HOLDER, THIRD)]
    Swarm(SwarmSettings(work=Work(median_s=20.0, sigma=0), acquainted=True), members, faults).run(scene)


def cut(first: str, second: str, from_s: float, to_s: float = FOREVER_S) -> Partition:
    return Partition(frozenset({first}), frozenset({second}), from_s, to_s)


def test_a_signer_that_is_cut_off_signs_nothing(tmp_path):
    async def scenario(job: Job) -> None:
        await job.swarm.until(ENDED_S)
        assert "quorum of the voters; missing: b, c;" in await job.ask_with_old_state()

    simulate(tmp_path, scenario, cut(SIGNER, HOLDER, RUNNING_S), cut(SIGNER, THIRD, RUNNING_S))


def test_a_signer_that_was_paused_catches_up_before_it_signs(tmp_path):
    async def scenario(job: Job) -> None:
        await job.swarm.until(ENDED_S - 0.001)  # the request is handled before the events that are waiting for it
        assert "not running" in await job.ask_with_old_state()

    simulate(tmp_path, scenario, Pause(SIGNER, RUNNING_S, ENDED_S - RUNNING_S))


def test_a_restored_signer_does_not_count_toward_the_quorum(tmp_path):
    """Only the signer and the holder have stored the job's end. The signer forgets it, and reaches the third voter."""

    async def scenario(job: Job) -> None:
        machine = job.swarm.machines[SIGNER]
        backup = list(machine.store.replay())
        await job.swarm.until(ENDED_S)
        assert not job.is_running_for(SIGNER)
        await job.restore_signer(backup)
        await job.swarm.until(2 * ENDED_S)
        assert job.swarm.machines[THIRD].peer_id in machine.network.connected()
        assert "quorum" in await job.ask_with_old_state()

    faults = cut(THIRD, HOLDER, RUNNING_S), cut(THIRD, SIGNER, RUNNING_S, ENDED_S), cut(SIGNER, HOLDER, ENDED_S)
    simulate(tmp_path, scenario, *faults)


def test_a_delay_after_the_voters_have_responded_does_not_extend_a_token(tmp_path):
    async def scenario(job: Job) -> None:
        asked_s = job.swarm.machines[SIGNER].wall_ms() // 1000
        claims = read_claims((await job.ask(delay_s=8.0)).token)
        assert (claims["exp"], claims["environment"]) == (asked_s + TOKEN_S, "production")

    simulate(tmp_path, scenario, environment="environment: production")


def test_a_restored_signer_neither_exports_nor_publishes_withdrawn_keys(tmp_path):
    async def scenario(job: Job) -> None:
        backup = list(job.swarm.machines[SIGNER].store.replay())
        await job.build_service().disable()
        await job.swarm.until(ENDED_S + 1)
        await job.restore_signer(backup)
        await job.swarm.until(2 * ENDED_S)
        service = job.build_service()
        assert service.describe().keys
        for operation in (service.export, service.rotate, partial(service.enable, "")):
            with pytest.raises(TryLater, match="quorum"):
                await operation()
        await job.swarm.until(4 * ENDED_S)
        assert (await service.export()).keys == ()

    simulate(tmp_path, scenario, *(cut(SIGNER, other, ENDED_S, 3 * ENDED_S) for other in (HOLDER, THIRD)))


def test_disabling_without_a_quorum_drops_the_known_keys_but_does_not_report_success(tmp_path):
    async def scenario(job: Job) -> None:
        await job.swarm.until(ENDED_S)
        service = job.build_service()
        with pytest.raises(TryLater, match="quorum"):
            await service.disable()
        assert (service.keys.read(), service.describe().keys) == ({}, ())

    simulate(tmp_path, scenario, cut(SIGNER, HOLDER, RUNNING_S), cut(SIGNER, THIRD, RUNNING_S))


def test_a_signer_waits_for_a_quorum_that_is_about_to_return(tmp_path):
    async def scenario(job: Job) -> None:
        await job.swarm.until(ENDED_S - 1)
        assert (await job.build_service().export()).keys

    simulate(tmp_path, scenario, *(cut(SIGNER, other, RUNNING_S, ENDED_S) for other in (HOLDER, THIRD)))
