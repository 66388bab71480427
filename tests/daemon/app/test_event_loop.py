"""Tests that the clock advances during suspend and that tasks that block the event loop are logged."""

import time
from unittest.mock import patch

import pytest
import trio
import trio.lowlevel
import trio.testing
from structlog.testing import capture_logs

from coterie.app import event_loop
from coterie.app.event_loop import BlockedLoopWatchdog, BootClock


def test_blocking_task_is_logged_once_with_its_stack(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_loop, "BLOCKED_S_MAX", 0.01)

    async def greedy() -> None:
        while not logs:
            pass

    with capture_logs() as logs, BlockedLoopWatchdog() as watchdog:
        trio.run(greedy, instruments=[watchdog])
    entries = [entry for entry in logs if "greedy" in entry["task"]]
    assert len(entries) == 1
    assert entries[0]["stack"].startswith("test_blocking_task_is_logged_once_with_its_stack.<locals>.g")


def test_trio_sleeps_on_the_boot_clock() -> None:
    async def wait() -> float:
        start = trio.current_time()
        await trio.sleep(0.05)
        return trio.current_time() - start

    assert 0.05 <= trio.run(wait, clock=BootClock()) < 5


def test_deadline_that_passed_during_suspend_expires_immediately() -> None:
    suspended_s = 0.0
    read = time.clock_gettime

    def boot_time(clock: int) -> float:
        return read(clock) + suspended_s

    async def sleep_for_an_hour() -> None:
        nonlocal suspended_s
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.sleep, 3600)
            await trio.testing.wait_all_tasks_blocked()  # the task is now sleeping
            suspended_s = 3600.0
            await trio.lowlevel.checkpoint()  # simulates the next wakeup, such as a gossip heartbeat

    with patch("coterie.app.event_loop.time.clock_gettime", boot_time):
        start = time.monotonic()
        trio.run(sleep_for_an_hour, clock=BootClock())
        assert time.monotonic() - start < 600
