"""Every member deletes the files of a freed run, and no others. The stores and the collector are real."""

from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from coterie.cluster.retention.collector import BlobCollector
from coterie.cluster.retention.eviction import RetentionLimits
from coterie.cluster.retention.freed_runs import free_run
from coterie.cluster.retention.inventory import Inventory
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotAllowed, UserError
from coterie_protocols.replica.history.pruning import PINNED_RUNS_TOPIC
from coterie_protocols.scheduling.notes import FREED_TOPIC
from simulation.faults import Crash, Partition
from simulation.test_run_blobs import FOUNDER, LAPTOP, PILOT, Team

pytestmark = pytest.mark.slow


class CollectingTeam(Team):
    def __init__(self, directory: Path, faults=()) -> None:
        super().__init__(directory, FOUNDER, PILOT, LAPTOP, faults=faults)
        self._directory = directory
        for machine in self.swarm.machines.values():
            machine.companions.append(partial(self._collect, machine))

    async def _collect(self, machine, peer) -> None:
        limits = RetentionLimits(None, None)
        inventory = Inventory(peer.replica, machine.store, machine.files, set, lambda _: limits, lambda: 2**30)
        quotas = machine.blob_fetcher.quotas
        logs = Mock(runs=list)
        await BlobCollector(inventory, peer.node.changes, machine.files, logs, quotas, 0, unix_ms).follow_freed_runs()

    async def spread(self, data: bytes, run: RunId) -> Cid:
        (self._directory / "data").write_bytes(data)
        for service in self.services.values():
            blob = await service.store(self._directory / "data", run, None)
        return blob

    async def end(self, *runs: RunId) -> None:
        for run in runs:
            await self.services["founder"].node.cancel(run, "ended")
        await trio.sleep(10)

    async def free(self, name: str, run: RunId) -> None:
        node = self.services[name].node
        await free_run(node, node.runs.get(run))

    def count_holders(self, blob: Cid) -> int:
        return sum(machine.files.has(blob) for machine in self.swarm.machines.values())


@pytest.mark.parametrize(
    "fault",
    [Crash("pilot", 60, 100), Partition(frozenset({"pilot"}), frozenset({"founder", "laptop"}), 60, 160)],
    ids=["crash", "partition"],
)
def test_a_machine_that_was_away_deletes_only_the_files_of_that_run(tmp_path: Path, fault) -> None:
    team = CollectingTeam(tmp_path, [fault])

    async def scene() -> None:
        run = await team.submit("laptop")
        other = await team.submit("laptop")
        own = await team.spread(b"own", run)
        shared = await team.spread(b"shared", run)
        await team.spread(b"shared", other)
        await team.end(run, other)
        await team.swarm.until(70)
        await team.free("laptop", run)
        await trio.sleep(10)
        assert team.count_holders(own) == 1
        await team.swarm.until(260)
        assert (team.count_holders(own), team.count_holders(shared)) == (0, 3)
        await team.free("founder", other)
        await trio.sleep(10)
        assert team.count_holders(shared) == 0

    team.play(scene)


def test_a_run_keeps_its_files_while_it_is_needed_or_the_note_is_a_strangers(tmp_path: Path) -> None:
    team = CollectingTeam(tmp_path)

    async def scene() -> None:
        run = await team.submit("founder")
        blob = await team.spread(b"result", run)
        with pytest.raises(UserError, match="has not finished"):
            await team.free("founder", run)
        await team.end(run)
        with pytest.raises(NotAllowed):
            await team.free("laptop", run)
        await team.services["laptop"].node.write_notes(FREED_TOPIC, {run: "freed"})
        await trio.sleep(10)
        await team.services["founder"].node.write_notes(PINNED_RUNS_TOPIC, {run: "kept"})
        with pytest.raises(UserError, match="is pinned"):
            await team.free("founder", run)
        assert team.count_holders(blob) == 3
        await team.services["founder"].node.write_notes(PINNED_RUNS_TOPIC, {run: ""})
        await team.free("founder", run)
        await trio.sleep(10)
        assert team.count_holders(blob) == 0

    team.play(scene)
