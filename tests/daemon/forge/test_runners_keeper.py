"""Keeps runners for a queue that fails, falls silent and forgets, on a clock that jumps."""

from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from coterie.forge.responses import ApiError, ApiResponse
from coterie.forge.runners.autoscaler import SILENT_S_MAX, SWEEP_S, RunnerAutoscaler
from coterie.forge.runners.fleet import (
    CONNECT_TIMEOUT_S,
    ORPHAN_S,
    SURPLUS_S,
    Fleet,
    Phase,
    RegisteredRunner,
    RunnerCapacity,
)
from coterie.forge.runners.messages import QueueUpdate
from coterie.forge.runners.ports import RunnerLaunch, RunnerNameTaken
from coterie_protocols.errors import UserError


class Queue:
    """A queue in memory; `fails` is raised by the next calls that listen."""

    reports_assignments = True

    def __init__(self, demand: int = 0) -> None:
        self.first = QueueUpdate(demand)
        self.tell, self._news = trio.open_memory_channel[QueueUpdate](10)
        self.known: dict[str, RegisteredRunner] = {}
        self.fails = 0
        self.sessions = 0
        self.taken = 0
        self.breaks: list[ApiResponse | None] = []

    @asynccontextmanager
    async def open_session(self) -> AsyncGenerator[QueueUpdate]:
        self.sessions += 1
        if self.fails:
            self.fails -= 1
            raise ApiError("the server is away")
        yield self.first

    async def receive(self, capacity: int) -> QueueUpdate | None:
        if self.breaks:
            raise ApiError("the connection broke", response=self.breaks.pop(0))
        return await self._news.receive()

    async def prepare(self, runner: str) -> RunnerLaunch:
        if self.taken:
            self.taken -= 1
            raise RunnerNameTaken("there is one")
        self.known[runner] = RegisteredRunner(len(self.known), runner)
        return RunnerLaunch({"kind": "github"}, "secret")

    async def list_runners(self) -> Sequence[RegisteredRunner]:
        return list(self.known.values())

    async def remove(self, runner: RegisteredRunner) -> bool:
        return not runner.busy and self.known.pop(runner.name, None) is not None


class Place:
    """Machines in memory."""

    def __init__(self) -> None:
        self.phases: dict[str, Phase] = {}
        self.refuses = False
        self.tries = 0
        self.change = trio.Event()
        self.left: list[str] = []

    def find_stranded(self) -> list[str]:
        return [name for name in self.left if self.phases[name] == "running"]

    def get_capacity(self) -> RunnerCapacity:
        return RunnerCapacity(4)

    def get_phases(self) -> dict[str, Phase]:
        return dict(self.phases)

    async def start(self, name: str, start: RunnerLaunch) -> None:
        self.tries += 1
        if self.refuses:
            raise UserError("no disk")
        self.phases[name] = "running"

    async def stop(self, name: str, reason: str) -> None:
        self.phases[name] = "stopped"

    async def wait_for_change(self) -> None:
        await self.change.wait()
        self.change = trio.Event()


@pytest.fixture
def place() -> Place:
    return Place()


def keeper(queue: Queue, place: Place) -> RunnerAutoscaler:
    return RunnerAutoscaler(queue, place, Fleet(10), "coterie-ab-")


@asynccontextmanager
async def kept(queue: Queue, place: Place) -> AsyncGenerator[RunnerAutoscaler]:
    """A keeper at work."""
    it = keeper(queue, place)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(it.run)
        await trio.sleep(0.01)
        yield it
        nursery.cancel_scope.cancel()


async def test_jobs_of_before_and_new_ones_get_runners_at_once(place: Place, autojump_clock: MockClock) -> None:
    queue = Queue(demand=1)
    async with kept(queue, place) as it:
        assert len(place.phases) == 1
        queue.tell.send_nowait(QueueUpdate(3))
        await trio.sleep(0.01)
        assert len(place.phases) == 3
        assert all(name.startswith("coterie-ab-") for name in place.phases)
        assert (it.get_status().demand, it.get_status().running, it.get_status().problem) == (3, 3, "")


async def test_a_runner_that_ended_makes_room_for_the_next_job_at_once(place: Place, autojump_clock: MockClock) -> None:
    queue = Queue(demand=5)
    async with kept(queue, place):
        assert len(place.phases) == 4
        place.phases[next(iter(place.phases))] = "success"
        place.change.set()
        await trio.sleep(0.01)
        assert len(place.phases) == 5


async def test_a_server_that_fails_is_asked_again(place: Place, autojump_clock: MockClock) -> None:
    queue = Queue(demand=1)
    queue.fails = 3
    async with kept(queue, place) as it:
        assert "the server is away" in it.get_status().problem
        await trio.sleep(10.0)
        assert queue.sessions == 4
        assert len(place.phases) == 1


async def test_a_queue_that_is_silent_for_three_minutes_is_an_alert(place: Place, autojump_clock: MockClock) -> None:
    with capture_logs() as logs:
        async with kept(Queue(), place) as it:
            await trio.sleep(SILENT_S_MAX - 1.0)
            assert not it.get_status().is_stalled
            await trio.sleep(20.0)
            assert it.get_status().is_stalled
    assert [entry["event"] for entry in logs if entry["log_level"] == "error"] == [
        "the queue of jobs is not read: its jobs wait"
    ]


async def test_a_runner_without_a_job_is_taken_off_and_ended(place: Place, autojump_clock: MockClock) -> None:
    queue = Queue(demand=2)
    async with kept(queue, place):
        busy, idle = queue.known
        queue.known[busy] = RegisteredRunner(0, busy, busy=True)  # and no message told of it
        queue.tell.send_nowait(QueueUpdate(0))
        await trio.sleep(SURPLUS_S + 6.0)
        assert place.phases == {busy: "running", idle: "stopped"}


async def test_lost_runners_are_taken_off_and_those_of_others_stay(place: Place, autojump_clock: MockClock) -> None:
    queue = Queue()
    queue.known = {name: RegisteredRunner(1, name) for name in ("coterie-ab-lost", "coterie-cd-other", "builder")}
    async with kept(queue, place):
        await trio.sleep(ORPHAN_S + 2 * SWEEP_S)
        assert list(queue.known) == ["coterie-cd-other", "builder"]


async def test_a_taken_name_is_replaced(place: Place, autojump_clock: MockClock) -> None:
    queue = Queue(demand=1)
    queue.taken = 1
    async with kept(queue, place):
        await trio.sleep(6.0)
        assert len(place.phases) == 1


async def test_machines_that_refuse_are_asked_less_and_less_often(place: Place, autojump_clock: MockClock) -> None:
    place.refuses = True
    async with kept(Queue(demand=1), place) as it:
        await trio.sleep(600.0)
        assert 5 < place.tries < 15
        assert "no disk" in it.get_status().problem


async def test_a_runner_whose_registration_died_with_its_machine_is_replaced(
    place: Place, autojump_clock: MockClock
) -> None:
    queue = Queue(demand=2)
    async with kept(queue, place):
        came, lost = place.phases
        queue.known[came] = RegisteredRunner(0, came, online=True)
        place.left = [came, lost]
        await trio.sleep(6.0)
        assert [place.phases[came], place.phases[lost]] == ["running", "stopped"]
        assert lost not in queue.known
        await trio.sleep(6.0)
        assert list(place.phases.values()).count("running") == 2


async def test_a_session_outlives_a_short_failure(place: Place, autojump_clock: MockClock) -> None:
    queue = Queue()
    queue.breaks = [None, ApiResponse(503, "https://queue.test")]
    async with kept(queue, place) as it:
        assert it.get_status().problem == "the connection broke"
        queue.tell.send_nowait(QueueUpdate(1))
        await trio.sleep(4.0)
        assert (queue.sessions, len(place.phases), it.get_status().problem) == (1, 1, "")


async def test_a_session_that_has_ended_is_followed_by_another(place: Place, autojump_clock: MockClock) -> None:
    queue = Queue()
    queue.breaks = [ApiResponse(404, "https://queue.test")]
    async with kept(queue, place):
        await trio.sleep(2.0)
        assert queue.sessions == 2


async def test_a_runner_that_never_comes_is_replaced(place: Place, autojump_clock: MockClock) -> None:
    queue = Queue(demand=1)
    async with kept(queue, place):
        await trio.sleep(CONNECT_TIMEOUT_S + 2 * SWEEP_S)
        assert list(place.phases.values()) == ["stopped", "running"]
