"""Blobs that no event names keep two copies. The stores, the inventory and the repairer are real."""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import pytest
import trio

from coterie.cluster.repair.exchange import REPAIR_SERVICE
from coterie.cluster.repair.local_files import DiskFiles
from coterie.cluster.repair.repairer import Repairer
from coterie.cluster.repair.run_blobs import RunBlobs
from coterie.cluster.retention.eviction import RetentionLimits
from coterie.cluster.retention.inventory import Inventory
from coterie.node.ports.blobs import BlobRemoval
from coterie.node.store.blobs import BlobStore
from coterie_protocols.clock.ops import RunId, Submit, TaskSpec
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import TryLater
from simulation.job_state import run_in_virtual_time
from simulation.memory_streams import MemoryStreams
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.test_removals import remove, without
from simulation.test_repair import SETTLED_S

pytestmark = pytest.mark.slow

FOUNDER, PILOT, SPARE = map(Member, ("founder", "pilot", "spare"))
LAPTOP = Member("laptop", roles=("submit",))
RESULT = b"result"


class ServedStore(BlobStore):
    """Has the method through which a simulated machine serves its blobs."""

    def blob(self, cid: Cid) -> bytes:
        return self.read_bytes(cid) if self.has(cid) else b""


class Team:
    """No machine can run the jobs, so the runs stay unfinished and cause no further events."""

    def __init__(self, directory: Path, *members: Member, faults=()) -> None:
        self.swarm = Swarm(SwarmSettings(seed=0, acquainted=True), members, faults)
        self.services: dict[str, RunBlobs] = {}
        self._result = directory / "result"
        self._result.write_bytes(RESULT)
        listeners = {}
        for machine in self.swarm.machines.values():
            machine.files = ServedStore(directory / machine.name, 2**20)
            machine.files.set_legacy_cutoff(0)
            machine.companions.append(partial(self._serve, machine, directory, listeners))

    async def _serve(self, machine, directory: Path, listeners, peer) -> None:
        limits = RetentionLimits(None, None)
        inventory = Inventory(peer.replica, machine.store, machine.files, set, lambda _: limits, lambda: 2**30)
        files = DiskFiles(inventory, machine.files, machine.blob_fetcher, directory)
        async with trio.open_nursery() as nursery:
            streams = MemoryStreams(machine, nursery, listeners)
            repairer = Repairer(peer.node, streams, files)
            streams.register(REPAIR_SERVICE, repairer.server.handle_stream)
            self.services[machine.name] = RunBlobs(peer.node, machine.files, machine.blob_fetcher, files, repairer)
            await repairer.run()

    def play(self, scene: Callable[[], Awaitable[None]]) -> None:
        async def start(swarm: Swarm) -> None:
            await swarm.until(20)
            await scene()

        with pytest.MonkeyPatch.context() as monkeypatch:
            monkeypatch.setattr(trio.to_thread, "run_sync", run_in_virtual_time)
            self.swarm.run(start)

    async def submit(self, name: str) -> RunId:
        tasks = (TaskSpec("list", "list", (), ("nowhere",)),)
        op = Submit("list", "push", self.swarm.blob(name), None, {}, 3.0, "job", "normal", 0, tasks)
        run = await self.services[name].node.submit(op)
        await trio.sleep(5)
        return run

    async def store(self, run: RunId) -> Cid:
        return await self.services["pilot"].store(self._result, run, None)

    async def list_holders(self, blob: Cid, run: RunId) -> set[str]:
        """Return the machines that store a blob, and retain it for a run."""
        holders = set()
        for name in self.swarm.machines:
            files = await self.services[name].files.list_files()
            if any(file.cid == blob and file.is_required and run in file.series for file in files):
                holders.add(name)
        return holders

    async def remove(self, name: str) -> None:
        await remove(self.swarm, "founder", name)
        without(self.swarm, name)

    async def hand_over(self, name: str) -> int:
        """Return how many files are left."""
        progress = await self.services[name].repairer.hand_over(is_new=True)
        while not progress.is_finished:
            progress = await self.services[name].repairer.hand_over(is_new=False)
        return progress.remaining.files


@pytest.mark.parametrize("lost", ["pilot", "laptop"])
def test_the_submitter_gets_the_copy_and_either_holder_is_replaced(tmp_path: Path, lost: str) -> None:
    team = Team(tmp_path, FOUNDER, PILOT, LAPTOP, SPARE)

    async def scene() -> None:
        run = await team.submit("laptop")
        blob = await team.store(run)
        assert await team.services["pilot"].copy(blob, run)
        assert await team.list_holders(blob, run) == {"pilot", "laptop"}
        await team.remove(lost)
        await trio.sleep(30)
        assert len(await team.list_holders(blob, run)) == 2

    team.play(scene)


def test_the_next_member_gets_the_copy_if_the_submitter_declines(tmp_path: Path) -> None:
    team = Team(tmp_path, FOUNDER, PILOT, LAPTOP)

    async def scene() -> None:
        run = await team.submit("laptop")
        blob = await team.store(run)
        await team.hand_over("laptop")
        assert await team.services["pilot"].copy(blob, run)
        assert await team.list_holders(blob, run) == {"pilot", "founder"}

    team.play(scene)


def test_a_hand_over_moves_the_only_copy(tmp_path: Path) -> None:
    team = Team(tmp_path, FOUNDER, PILOT)

    async def scene() -> None:
        run = await team.submit("founder")
        blob = await team.store(run)
        assert await team.services["founder"].find_missing([blob]) == set()
        assert await team.hand_over("pilot") == 0
        await team.remove("pilot")
        assert await team.list_holders(blob, run) == {"founder"}

    team.play(scene)


def test_repair_needs_no_event_and_teaches_a_holder_each_series(tmp_path: Path) -> None:
    team = Team(tmp_path, FOUNDER, PILOT, LAPTOP)

    async def scene() -> None:
        runs = [await team.submit("founder"), await team.submit("laptop")]
        await trio.sleep(SETTLED_S)
        team.swarm.blob("laptop", RESULT)
        for run in runs:
            blob = await team.store(run)
            await trio.sleep(SETTLED_S)
            assert await team.list_holders(blob, run) == {"pilot", "laptop"}

    team.play(scene)


@pytest.mark.parametrize("earlier_copy", ["evicted", "damaged"])
def test_an_earlier_copy_does_not_stand_in_the_way(tmp_path: Path, earlier_copy: str) -> None:
    team = Team(tmp_path, FOUNDER, PILOT)

    async def scene() -> None:
        store = team.swarm.machines["founder"].files
        blob = store.put(RESULT)
        if earlier_copy == "evicted":
            store.evict([stored for stored in store.list_blobs() if stored.cid == blob], BlobRemoval(1, "long ago"))
        else:
            store.get_path(blob).write_bytes(b"damage")
        run = await team.submit("founder")
        assert await team.services["pilot"].copy(await team.store(run), run)
        assert store.read_bytes(blob) == RESULT

    team.play(scene)


def test_a_fetched_blob_is_attached(tmp_path: Path) -> None:
    team = Team(tmp_path, FOUNDER, PILOT)

    async def scene() -> None:
        run = await team.submit("founder")
        blob = await team.store(run)
        await team.services["founder"].fetch(blob, run, [team.swarm.machines["pilot"].peer_id])
        assert await team.list_holders(blob, run) == {"pilot", "founder"}

    team.play(scene)


@pytest.mark.parametrize("damaged", ["pilot", "founder"])
def test_a_full_machine_reads_from_a_holder_of_an_intact_copy(tmp_path: Path, monkeypatch, damaged: str) -> None:
    team = Team(tmp_path, FOUNDER, PILOT, LAPTOP)

    async def read(blob: Cid, run: RunId) -> bytes:
        return b"".join([chunk async for chunk in team.services["laptop"].read(blob, run, ())])

    async def scene() -> None:
        run = await team.submit("founder")
        blob = await team.store(run)
        assert await team.services["pilot"].copy(blob, run)
        monkeypatch.setattr(DiskFiles, "has_room", lambda _: False)
        assert await read(blob, run) == RESULT
        assert not team.swarm.machines["laptop"].files.has(blob)
        team.swarm.machines[damaged].files.get_path(blob).write_bytes(RESULT.upper())
        assert await read(blob, run) == RESULT

    team.play(scene)


def test_a_full_machine_passes_on_no_complete_blob_that_is_wrong(tmp_path: Path, monkeypatch) -> None:
    team = Team(tmp_path, FOUNDER, PILOT)

    async def scene() -> None:
        run = await team.submit("founder")
        blob = await team.store(run)
        monkeypatch.setattr(DiskFiles, "has_room", lambda _: False)
        monkeypatch.setattr(ServedStore, "verify_sync", lambda *_: True)
        team.swarm.machines["pilot"].files.get_path(blob).write_bytes(RESULT.upper())
        with pytest.raises(TryLater, match="damaged"):
            await anext(team.services["founder"].read(blob, run, ()))

    team.play(scene)
