"""A deleted cache is gone for the job and its relay at once, for all members later, and never hides its replacement."""

from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from random import Random
from types import SimpleNamespace

import pytest
import trio
from trio.testing import memory_stream_pair

from coterie.features.relay.records.job_exchange import JobExchange
from coterie_protocols.clock.ops import Cache, Submit, TaskSpec
from simulation import machine as machine_module
from simulation.faults import Crash, MessageLoss, Partition, Pause
from simulation.runner import FakeRunner
from simulation.swarm import Member, Swarm, SwarmSettings
from support.nightly import mark_nightly

NAMES = ("founder", "worker", "other")
TOKEN = "of the job"


@dataclass
class StreamsTo:
    """Requests arrive at once, so they overtake the events that they refer to."""

    exchange: JobExchange

    @asynccontextmanager
    async def connect(self, member, _service):
        near, far = memory_stream_pair()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.exchange.handle_stream, member, far)
            yield near


@pytest.mark.parametrize("seed", [0, 1, 2, *mark_nightly(range(3, 30))])
def test_members_agree_on_deletions_and_replacements(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    rng = Random(seed)
    faults = [
        MessageLoss(0.2, 0, 60),
        Partition(frozenset({"other"}), frozenset({"founder", "worker"}), rng.uniform(5, 12), 40),
        rng.choice((Crash, Pause))("other", rng.uniform(5, 45), 20),
    ]
    members = [Member(name, labels=frozenset({name})) for name in NAMES]
    swarm = Swarm(SwarmSettings(seed=seed, acquainted=True), members, faults)
    seen_after_deletion = []

    def list_caches(name: str) -> list[Cache]:
        return [entry.cache for entry in swarm.machines[name].replica.coterie.list_cache_saves()]

    async def delete(task, caches: list[Cache]) -> None:
        worker = swarm.machines["worker"].peer.node
        relay = JobExchange(swarm.machines["founder"].peer.node, StreamsTo(JobExchange(worker, None, [TOKEN])), [])
        run = worker.runs.get(task.run)
        job = SimpleNamespace(run=run, task=run.specs[task.task], claim=task.claim, member=worker.me)
        await relay.synchronize(job, TOKEN, *caches)
        seen_after_deletion.append(list_caches("worker") + list_caches("founder"))

    class CachingRunner(FakeRunner):
        async def run(self, task, log, report, store):
            caches = [Cache(key, "1", "main", task.plan, 1) for key in ("replaced", "deleted")]
            if task.task == "replace":
                await delete(task, caches)
                caches = [replace(caches[0], size_bytes=2)]
            for cache in caches:
                store.add_cache(cache)
            return await super().run(task, log, report, store)

    async def scene(_: Swarm) -> None:
        await swarm.until(5.0)
        tasks = (TaskSpec("save", "save", (), ("founder",)), TaskSpec("replace", "replace", ("save",), ("worker",)))
        op = Submit("ci", "push", swarm.blob("founder"), None, {}, 3.0, "job", "normal", 0, tasks)
        await swarm.machines["founder"].peer.node.submit(op)
        await swarm.until(70.0)
        await swarm.wait_for_quiescence()
        assert seen_after_deletion
        assert not any(seen_after_deletion)
        for name in NAMES:
            assert [(cache.key, cache.size_bytes) for cache in list_caches(name)] == [("replaced", 2)]

    monkeypatch.setattr(machine_module, "FakeRunner", CachingRunner)
    swarm.run(scene)
