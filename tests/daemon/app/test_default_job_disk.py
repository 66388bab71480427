"""Tests that the default of `job_disk` follows the free space."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from coterie.app.machine_monitor import MachineMonitor
from coterie.app.runner_settings import build_runner_settings
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.settings.settings import Settings
from coterie_protocols.stimuli import MachineMeasured
from simulation.memory_store import MemoryStore
from support.runner_harness import RunnerHarness

MIB = 1024**2


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """Return the usage of a disk that is almost full."""
    usage = SimpleNamespace(free=28 * 1024)
    monkeypatch.setattr("shutil.disk_usage", lambda _: usage)
    return usage


@pytest.mark.parametrize(("job_disk", "limit"), [(None, "20 MiB"), (3 * MIB, "3 MiB")])
async def test_the_limit_is_set_when_the_job_starts(
    tmp_path: Path, disk: SimpleNamespace, job_disk: int | None, limit: str
) -> None:
    settings = build_runner_settings(Settings(data_dir=tmp_path, job_disk=job_disk))
    harness = RunnerHarness(tmp_path, replace(settings, isolation=IsolationSettings("host")))
    disk.free = 40 * MIB
    result = await harness.run_steps("- run: head -c 30000000 /dev/zero >file")
    assert f"disk limit of {limit} (job_disk)" in result.reason


async def test_the_announced_limit_follows_the_free_space(
    tmp_path: Path, disk: SimpleNamespace, autojump_clock: MockClock
) -> None:
    sender, receiver = trio.open_memory_channel[MachineMeasured](0)

    async def deliver(measured: MachineMeasured) -> None:
        disk.free = 40 * MIB
        await sender.send(measured)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(MachineMonitor(deliver, MemoryStore(), tmp_path).run, Settings(data_dir=tmp_path))
        await receiver.receive()
        assert (await receiver.receive()).machine.per_job.disk == 20 * MIB
        nursery.cancel_scope.cancel()
