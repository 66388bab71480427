"""A dispatched run sees the artifacts that the dispatching job has uploaded, although that job is still running."""

from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest
import trio

from coterie.features.relay.records.job_exchange import JobExchange
from coterie.node.peer.running_tasks import RunningTasks
from coterie_protocols.clock.ops import ARTIFACTS_MAX, Artifact, Submit, TaskSpec
from simulation import machine as machine_module
from simulation.faults import Crash, MessageLoss, Partition, Pause
from simulation.runner import FakeRunner
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_cache_deletion import NAMES, TOKEN, StreamsTo
from support.nightly import mark_nightly

VERSIONS = ARTIFACTS_MAX + 2


@pytest.mark.parametrize("seed", [0, 1, 2, *mark_nightly(range(3, 30))])
def test_a_successor_sees_the_upload_of_its_running_dispatcher(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    rng = Random(seed)
    faults = [
        MessageLoss(0.2, 0, 60),
        Partition(frozenset({"other"}), frozenset({"worker"}), rng.uniform(1, 5), 40),
        rng.choice((Crash, Pause))("other", rng.uniform(5, 15), 20),
    ]
    members = [Member(name, labels=frozenset({name})) for name in NAMES]
    swarm = Swarm(SwarmSettings(seed=seed, acquainted=True), members, faults)
    dispatchers = []
    seen = []
    has_read = trio.Event()

    async def submit(task: str, machine: str) -> None:
        tasks = (TaskSpec(task, task, (), (machine,)),)
        op = Submit(task, "push", swarm.blob("founder"), None, {}, 3.0, "job", "normal", 0, tasks)
        await swarm.machines["founder"].peer.node.submit(op)

    async def dispatch(task) -> None:
        worker = swarm.machines["worker"].peer.node
        relay = JobExchange(swarm.machines["founder"].peer.node, StreamsTo(JobExchange(worker, None, [TOKEN])), [])
        run = worker.runs.get(task.run)
        job = SimpleNamespace(run=run, task=run.specs[task.task], claim=task.claim, member=worker.me)
        await relay.synchronize(job, TOKEN)
        await submit("read", "other")

    class DispatchingRunner(FakeRunner):
        async def run(self, task, log, report, store):
            if task.task == "upload":
                part = Artifact("part", task.plan, 1)
                versions = [replace(part, name="baton", size_bytes=size) for size in range(1, VERSIONS + 1)]
                for artifact in (part, *versions):
                    store.add_artifact(artifact)
                    await store.publish_artifact(artifact)
                store.delete_artifact(part.name)
                await store.publish_artifact(part)
                dispatchers.append(task.run)
                await dispatch(task)
                await has_read.wait()
            else:
                seen.append({item.name: item.size_bytes for item in store.list_run_artifacts(dispatchers[0])})
                has_read.set()
            return await super().run(task, log, report, store)

    async def scene(_: Swarm) -> None:
        await swarm.until(5.0)
        await submit("upload", "worker")
        await swarm.until(90.0)
        await swarm.wait_for_quiescence()
        assert seen
        assert seen == [{"baton": VERSIONS}] * len(seen)

    monkeypatch.setattr(RunningTasks, "_is_branch_result", lambda *_: True)  # as if a poller had fetched both runs
    monkeypatch.setattr(machine_module, "FakeRunner", DispatchingRunner)
    swarm.run(scene)


def test_an_upload_disappears_with_its_machine_although_no_other_can_take_over(monkeypatch: pytest.MonkeyPatch) -> None:
    faults = [
        Partition(frozenset({"worker"}), frozenset({"founder", "other"}), 20, 60),
        Crash("worker", 150, 100),
        Crash("founder", 195, 5),  # it forgets that the worker is offline
    ]
    members = [Member(name, labels=frozenset({name})) for name in NAMES]
    swarm = Swarm(SwarmSettings(seed=0, acquainted=True), members, faults)

    class UploadingRunner(FakeRunner):
        async def run(self, task, log, report, store):
            artifact = Artifact("baton", task.plan, 1)
            store.add_artifact(artifact)
            await store.publish_artifact(artifact)
            await swarm.until(240.0)
            return await super().run(task, log, report, store)

    async def scene(_: Swarm) -> None:
        await swarm.until(5.0)
        node = swarm.machines["founder"].peer.node
        tasks = (TaskSpec("t", "t", (), ("worker",)),)
        run = await node.submit(Submit("t", "push", swarm.blob("founder"), None, {}, 3.0, "job", "normal", 0, tasks))
        for time_s, count in ((19, 1), (55, 0), (149, 1), (190, 0), (235, 0)):
            await swarm.until(time_s)
            node = swarm.machines["founder"].peer.node
            assert len(node.runs.get_published_artifacts(node.runs.get(run))) == count, time_s
        await swarm.until(260.0)
        await swarm.wait_for_quiescence()

    monkeypatch.setattr(RunningTasks, "_is_branch_result", lambda *_: True)
    monkeypatch.setattr(machine_module, "FakeRunner", UploadingRunner)
    swarm.run(scene)
