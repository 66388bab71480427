"""Tests for `RunnerAutoscaler` with a queue that fails, stalls and loses runners, in virtual time."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from coterie.features.runners.autoscaler import SILENT_S_MAX, SWEEP_S, RunnerAutoscaler
from coterie.features.runners.fleet import (
    CONNECT_TIMEOUT_S,
    ORPHAN_S,
    SURPLUS_S,
    Fleet,
    Phase,
    RegisteredRunner,
    RunnerCapacity,
)
from coterie.features.runners.messages import QueueUpdate
from coterie.features.runners.ports import RunnerLaunch, RunnerNameTaken
from coterie.forge.client.responses import ApiError, ApiResponse
from coterie_protocols.errors import UserError


class FakeQueue:
    """An in-memory queue. `session_failures` is the number of upcoming sessions that fail to open."""

    reports_assignments = True

    def __init__(self, demand: int = 0) -> None:
        self.first = QueueUpdate(demand)
        self.sender, self._receiver = trio.open_memory_channel[QueueUpdate](10)
        self.runners: dict[str, RegisteredRunner] = {}
        self.session_failures = 0
        self.sessions = 0
        self.name_conflicts = 0
        self.receive_failures: list[ApiResponse | None] = []

    @asynccontextmanager
    async def open_session(self) -> AsyncGenerator[QueueUpdate]:
        self.sessions += 1
        if self.session_failures:
            self.session_failures -= 1
            raise ApiError("the server is unavailable")
        yield self.first

    async def receive(self, capacity: int) -> QueueUpdate | None:
        if self.receive_failures:
            raise ApiError("the connection broke", response=self.receive_failures.pop(0))
        return await self._receiver.receive()

    async def prepare(self, runner: str) -> RunnerLaunch:
        if self.name_conflicts:
            self.name_conflicts -= 1
            raise RunnerNameTaken("there is one")
        self.runners[runner] = RegisteredRunner(len(self.runners), runner)
        return RunnerLaunch({"kind": "github"}, "secret")

    async def list_runners(self) -> Sequence[RegisteredRunner]:
        return list(self.runners.values())

    async def remove(self, runner: RegisteredRunner) -> bool:
        return not runner.busy and self.runners.pop(runner.name, None) is not None


class FakeProvisioner:
    """An in-memory provisioner."""

    def __init__(self) -> None:
        self.phases: dict[str, Phase] = {}
        self.rejects_starts = False
        self.attempts = 0
        self.change = trio.Event()
        self.stranded: list[str] = []

    def find_stranded(self) -> list[str]:
        return [name for name in self.stranded if self.phases[name] == "running"]

    def get_capacity(self) -> RunnerCapacity:
        return RunnerCapacity(4)

    def get_phases(self) -> dict[str, Phase]:
        return dict(self.phases)

    async def start(self, name: str, start: RunnerLaunch) -> None:
        self.attempts += 1
        if self.rejects_starts:
            raise UserError("no disk")
        self.phases[name] = "running"

    async def stop(self, name: str, reason: str) -> None:
        self.phases[name] = "stopped"

    async def wait_for_change(self) -> None:
        await self.change.wait()
        self.change = trio.Event()


@pytest.fixture
def provisioner() -> FakeProvisioner:
    return FakeProvisioner()


def make_autoscaler(queue: FakeQueue, provisioner: FakeProvisioner) -> RunnerAutoscaler:
    return RunnerAutoscaler(queue, provisioner, Fleet(10), "coterie-ab-", trio.lowlevel.checkpoint)


@asynccontextmanager
async def run_autoscaler(queue: FakeQueue, provisioner: FakeProvisioner) -> AsyncGenerator[RunnerAutoscaler]:
    """Run an autoscaler for the duration of the context."""
    autoscaler = make_autoscaler(queue, provisioner)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(autoscaler.run)
        await trio.sleep(0.01)
        yield autoscaler
        nursery.cancel_scope.cancel()


async def test_existing_and_new_jobs_get_runners_immediately(
    provisioner: FakeProvisioner, autojump_clock: MockClock
) -> None:
    queue = FakeQueue(demand=1)
    async with run_autoscaler(queue, provisioner) as autoscaler:
        assert len(provisioner.phases) == 1
        queue.sender.send_nowait(QueueUpdate(3))
        await trio.sleep(0.01)
        assert len(provisioner.phases) == 3
        assert all(name.startswith("coterie-ab-") for name in provisioner.phases)
        assert (autoscaler.get_status().demand, autoscaler.get_status().running, autoscaler.get_status().problem) == (
            3,
            3,
            "",
        )


async def test_a_finished_runner_frees_its_slot_immediately(
    provisioner: FakeProvisioner, autojump_clock: MockClock
) -> None:
    queue = FakeQueue(demand=5)
    async with run_autoscaler(queue, provisioner):
        assert len(provisioner.phases) == 4
        provisioner.phases[next(iter(provisioner.phases))] = "success"
        provisioner.change.set()
        await trio.sleep(0.01)
        assert len(provisioner.phases) == 5


async def test_a_failed_session_is_retried(provisioner: FakeProvisioner, autojump_clock: MockClock) -> None:
    queue = FakeQueue(demand=1)
    queue.session_failures = 3
    async with run_autoscaler(queue, provisioner) as autoscaler:
        assert "the server is unavailable" in autoscaler.get_status().problem
        await trio.sleep(10.0)
        assert queue.sessions == 4
        assert len(provisioner.phases) == 1


async def test_a_queue_that_stalls_for_three_minutes_logs_an_error(
    provisioner: FakeProvisioner, autojump_clock: MockClock
) -> None:
    with capture_logs() as logs:
        async with run_autoscaler(FakeQueue(), provisioner) as autoscaler:
            await trio.sleep(SILENT_S_MAX - 1.0)
            assert not autoscaler.get_status().is_stalled
            await trio.sleep(20.0)
            assert autoscaler.get_status().is_stalled
    assert [entry["event"] for entry in logs if entry["log_level"] == "error"] == [
        "the job queue is not responding; its jobs cannot start"
    ]


async def test_an_idle_runner_is_removed_and_stopped(provisioner: FakeProvisioner, autojump_clock: MockClock) -> None:
    queue = FakeQueue(demand=2)
    async with run_autoscaler(queue, provisioner):
        busy, idle = queue.runners
        queue.runners[busy] = RegisteredRunner(0, busy, busy=True)  # No message reported that the runner is busy.
        queue.sender.send_nowait(QueueUpdate(0))
        await trio.sleep(SURPLUS_S + 6.0)
        assert provisioner.phases == {busy: "running", idle: "stopped"}


async def test_only_own_lost_runners_are_removed(provisioner: FakeProvisioner, autojump_clock: MockClock) -> None:
    queue = FakeQueue()
    queue.runners = {name: RegisteredRunner(1, name) for name in ("coterie-ab-lost", "coterie-cd-other", "builder")}
    async with run_autoscaler(queue, provisioner):
        await trio.sleep(ORPHAN_S + 2 * SWEEP_S)
        assert list(queue.runners) == ["coterie-cd-other", "builder"]


async def test_a_name_conflict_is_retried_with_a_new_name(
    provisioner: FakeProvisioner, autojump_clock: MockClock
) -> None:
    queue = FakeQueue(demand=1)
    queue.name_conflicts = 1
    async with run_autoscaler(queue, provisioner):
        await trio.sleep(6.0)
        assert len(provisioner.phases) == 1


async def test_rejected_starts_back_off(provisioner: FakeProvisioner, autojump_clock: MockClock) -> None:
    provisioner.rejects_starts = True
    async with run_autoscaler(FakeQueue(demand=1), provisioner) as autoscaler:
        await trio.sleep(600.0)
        assert 5 < provisioner.attempts < 15
        assert "no disk" in autoscaler.get_status().problem


async def test_a_stranded_runner_that_is_offline_is_replaced(
    provisioner: FakeProvisioner, autojump_clock: MockClock
) -> None:
    queue = FakeQueue(demand=2)
    async with run_autoscaler(queue, provisioner):
        connected, lost = provisioner.phases
        queue.runners[connected] = RegisteredRunner(0, connected, online=True)
        provisioner.stranded = [connected, lost]
        await trio.sleep(6.0)
        assert [provisioner.phases[connected], provisioner.phases[lost]] == ["running", "stopped"]
        assert lost not in queue.runners
        await trio.sleep(6.0)
        assert list(provisioner.phases.values()).count("running") == 2


async def test_a_session_survives_a_transient_failure(provisioner: FakeProvisioner, autojump_clock: MockClock) -> None:
    queue = FakeQueue()
    queue.receive_failures = [None, ApiResponse(503, "https://queue.test")]
    async with run_autoscaler(queue, provisioner) as autoscaler:
        assert autoscaler.get_status().problem == "the connection broke"
        queue.sender.send_nowait(QueueUpdate(1))
        await trio.sleep(4.0)
        assert (queue.sessions, len(provisioner.phases), autoscaler.get_status().problem) == (1, 1, "")


async def test_an_expired_session_is_reopened(provisioner: FakeProvisioner, autojump_clock: MockClock) -> None:
    queue = FakeQueue()
    queue.receive_failures = [ApiResponse(404, "https://queue.test")]
    async with run_autoscaler(queue, provisioner):
        await trio.sleep(2.0)
        assert queue.sessions == 2


async def test_a_runner_that_never_connects_is_replaced(
    provisioner: FakeProvisioner, autojump_clock: MockClock
) -> None:
    queue = FakeQueue(demand=1)
    async with run_autoscaler(queue, provisioner):
        await trio.sleep(CONNECT_TIMEOUT_S + 2 * SWEEP_S)
        assert list(provisioner.phases.values()) == ["stopped", "running"]
