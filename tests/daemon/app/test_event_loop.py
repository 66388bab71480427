"""The clock goes on while the machine sleeps, and what holds up the event loop is named in the log."""

import time
from unittest.mock import patch

import pytest
import trio
import trio.lowlevel
import trio.testing
from structlog.testing import capture_logs

from coterie.app import event_loop
from coterie.app.event_loop import BlockedLoopWatchdog, BootClock


def test_the_task_that_holds_up_the_others_is_named_once_with_its_stack(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_loop, "BLOCKED_S_MAX", 0.01)

    async def greedy() -> None:
        while not logs:
            pass

    with capture_logs() as logs, BlockedLoopWatchdog() as watch:
        trio.run(greedy, instruments=[watch])
    told = [entry for entry in logs if "greedy" in entry["task"]]
    assert len(told) == 1
    assert told[0]["stack"].startswith("test_the_task_that_holds_up_the_others_is_named_once_with_its_stack.<locals>.g")


def test_trio_waits_by_it() -> None:
    async def wait() -> float:
        began = trio.current_time()
        await trio.sleep(0.05)
        return trio.current_time() - began

    assert 0.05 <= trio.run(wait, clock=BootClock()) < 5


def test_what_was_due_during_a_suspension_is_due_at_once() -> None:
    asleep_s = 0.0
    read = time.clock_gettime

    def boot_time(clock: int) -> float:
        return read(clock) + asleep_s

    async def sleep_for_an_hour() -> None:
        nonlocal asleep_s
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.sleep, 3600)
            await trio.testing.wait_all_tasks_blocked()  # it sleeps by now
            asleep_s = 3600.0
            await trio.lowlevel.checkpoint()  # whatever wakes the loop next, such as gossip's heartbeat

    with patch("coterie.app.event_loop.time.clock_gettime", boot_time):
        began = time.monotonic()
        trio.run(sleep_for_an_hour, clock=BootClock())
        assert time.monotonic() - began < 600
