"""The daemon's event loop: its clock, shutdown signals, and a watchdog for tasks that block it."""

import signal
import sys
import threading
import time
from collections.abc import AsyncIterator
from pathlib import Path
from types import FrameType, TracebackType
from typing import Final, Self

import structlog
import trio


class BootClock(trio.abc.Clock):
    """A clock that counts seconds since boot, including time spent suspended (CLOCK_BOOTTIME).

    Trio's default clock stops during suspend. A laptop that resumes would then consider its claims valid long after
    other peers have reassigned its tasks. A lease must expire at its holder first.
    """

    def start_clock(self) -> None:
        """Do nothing: the clock is always running."""

    def current_time(self) -> float:
        """Return the seconds since boot."""
        return time.clock_gettime(time.CLOCK_BOOTTIME)

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Return the time to sleep until `deadline`.

        After a suspend, the wakeup is late by the time left on the kernel's timer. That is at most one second, the
        interval of the gossip heartbeat.
        """
        return deadline - self.current_time()


BLOCKED_S_MAX: Final = 1.0
FRAMES_MAX: Final = 12

log = structlog.get_logger(__name__)


class BlockedLoopWatchdog(trio.abc.Instrument):
    """A trio instrument that uses a background thread to detect and log tasks that block the event loop.

    Enter the watchdog as a context manager around `trio.run`, in the same thread. The overhead is about a microsecond
    per task step.
    """

    def __init__(self) -> None:
        self._step: tuple[trio.lowlevel.Task, float] | None = None
        self._loop_thread_id = threading.get_ident()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="loop-watch", daemon=True)

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        """Record the task and the time at which its step starts."""
        self._step = (task, time.monotonic())

    def before_io_wait(self, timeout: float) -> None:
        """Record that the loop is idle."""
        self._step = None

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._stopping.set()
        self._thread.join()

    def _watch(self) -> None:
        reported_step = None
        while not self._stopping.wait(BLOCKED_S_MAX / 2):
            step = self._step
            if step is None or step is reported_step or time.monotonic() - step[1] < BLOCKED_S_MAX:
                continue
            frame = sys._current_frames().get(self._loop_thread_id)
            if step is self._step:  # the task is still in the same step, so the stack belongs to that step
                reported_step = step
                log.warning(
                    "a task is blocking the event loop",
                    task=step[0].name,
                    for_s=BLOCKED_S_MAX,
                    stack=_format_stack(frame),
                )


def _format_stack(frame: FrameType | None) -> str:
    """Format the innermost stack frames, most recent call first."""
    calls: list[str] = []
    while frame is not None and len(calls) < FRAMES_MAX:
        code = frame.f_code
        calls.append(f"{code.co_qualname} ({Path(code.co_filename).name}:{frame.f_lineno})")
        frame = frame.f_back
    return " < ".join(calls)


def get_shutdown_signals() -> tuple[signal.Signals, ...]:
    """Return the signals that trigger a graceful shutdown. SIGHUP is included unless it is ignored, as by `nohup`."""
    ignores_hangup = signal.getsignal(signal.SIGHUP) == signal.SIG_IGN
    return (signal.SIGTERM, signal.SIGINT) if ignores_hangup else (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


async def stop_on_signal(stopping: trio.Event) -> None:
    """Set `stopping` when a shutdown signal arrives."""
    with trio.open_signal_receiver(*get_shutdown_signals()) as signals:
        await stop_on_first_signal(signals, stopping)


async def stop_on_first_signal(signals: AsyncIterator[int], stopping: trio.Event) -> None:
    """Set `stopping` when a signal arrives on an existing receiver."""
    async for _ in signals:
        stopping.set()
