"""A watchdog that warns about async steps that block the event loop, and interrupts them when they time out.

A blocked loop cannot do this itself. A background thread therefore pings each loop and, if there is no reply, checks
which step is running. A step that has timed out is sent a signal whose handler raises `BlockingStepTimeout`, just as
Ctrl+C raises KeyboardInterrupt. Python handles signals only in the main thread and only between bytecode instructions.
A step in another thread, or in a C function that does not return, is reported but keeps running.
"""

import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Coroutine, Generator
from contextlib import contextmanager, suppress
from functools import lru_cache, partial
from inspect import CORO_RUNNING, getcoroutinestate
from types import FrameType
from typing import Any, Final

import anyio
import anyio.lowlevel

from coterie.engine.executor.state import RunningStep
from coterie.engine.executor.time_limits import TimeLimits
from coterie.engine.log import log

POLL_INTERVAL_S: Final = 0.5
WARNING_POLLS: Final = 4
"""Number of consecutive polls without a reply after which a warning is logged."""
GRACE_POLLS: Final = 10
"""Number of polls that an interrupted step gets for cleanup before it is interrupted again."""

SIGNAL: Final = signal.SIGURG
"""A signal that is ignored by default and that few programs handle."""

_PROTECTED_PACKAGES: Final = frozenset({"anyio", "asyncio", "trio", "bdb", "pydevd"})
"""Packages that are never interrupted, because that would corrupt an event loop or disrupt a debugging session."""

Call = Coroutine[Any, Any, Any]


class BlockingStepTimeout(BaseException):
    """Raised in a step that blocks past its timeout.

    It is not an `Exception`, so that it also ends a step that catches errors and retries.
    """


class LoopWatchdog:
    """Monitors the event loop in which it was created while steps are running in that loop."""

    def __init__(self) -> None:
        self._calls: dict[Call, tuple[RunningStep, TimeLimits]] = {}
        self._thread = threading.get_ident()
        self._can_interrupt = _install_signal_handler()
        self._clock_offset_s = time.monotonic() - anyio.current_time()
        loop: Any = anyio.lowlevel.current_token().native_token
        self._call_soon: Callable[[Callable[[], None]], object] = (
            loop.run_sync_soon if hasattr(loop, "run_sync_soon") else loop.call_soon_threadsafe
        )
        self._replied = threading.Event()
        self._replied.set()
        self._blocked_by: RunningStep | None = None
        self._blocked_polls = 0
        self._overdue_polls = 0

    def register(self, call: Call, running: RunningStep, limit: TimeLimits) -> None:
        """Register an attempt and the coroutine that runs it. Call from the event loop."""
        self._calls[call] = running, limit
        if not _REGISTRY.busy.is_set():
            _REGISTRY.busy.set()

    def unregister(self, call: Call) -> None:
        del self._calls[call]

    @property
    def is_idle(self) -> bool:
        """Whether no step is running."""
        return not self._calls

    def poll(self) -> None:
        """Check whether the loop has replied, and ping it again. Call from the watchdog thread."""
        blocking = None if self._replied.is_set() else self._find_running_step()
        if blocking is None:
            self._blocked_by = None
            self._ping()
            return
        running, limit = blocking
        if running is not self._blocked_by:
            self._blocked_by, self._blocked_polls, self._overdue_polls = running, 0, 0
        self._blocked_polls += 1
        if self._blocked_polls == WARNING_POLLS:
            location = _format_location(sys._current_frames().get(self._thread))
            log.warning(
                "%s is blocking all other steps%s; make it a regular (non-async) function", running.spec.id, location
            )
        if self._can_interrupt and self._has_timed_out(limit):
            if self._overdue_polls % GRACE_POLLS == 0:
                signal.pthread_kill(self._thread, SIGNAL)
            self._overdue_polls += 1

    def _ping(self) -> None:
        if self._calls and self._replied.is_set():
            self._replied.clear()
            with suppress(RuntimeError):  # the loop has just closed
                self._call_soon(self._replied.set)

    def interrupt(self, frame: FrameType | None) -> None:
        """Raise BlockingStepTimeout in a timed-out step that blocks this thread, unless `frame` is event loop code."""
        blocking = self._find_running_step() if self.is_step_frame(frame) else None
        if blocking is not None and self._has_timed_out(blocking[1]):
            raise BlockingStepTimeout(
                f"{blocking[1].describe_timeout()} and blocked all other steps{_format_location(frame)}; "
                "make it a regular (non-async) function"
            )

    def is_step_frame(self, frame: FrameType | None) -> bool:
        """Return whether `frame`, in the current thread, is running the code of one of this loop's steps."""
        return (
            self._thread == threading.get_ident() and is_interruptible(frame) and self._find_running_step() is not None
        )

    def _find_running_step(self) -> tuple[RunningStep, TimeLimits] | None:
        """Return the step whose coroutine is currently executing, if any."""
        return next(
            (step for call, step in self._calls.copy().items() if getcoroutinestate(call) == CORO_RUNNING), None
        )

    def _has_timed_out(self, limit: TimeLimits) -> bool:
        return limit.has_timeout and limit.deadline + self._clock_offset_s < time.monotonic()


class _WatchdogRegistry:
    """The watchdogs of this process. It is emptied after a fork. `busy` is set while steps are running."""

    def __init__(self) -> None:
        self.loops: list[LoopWatchdog] = []
        self.busy = threading.Event()


_REGISTRY: Final = _WatchdogRegistry()
os.register_at_fork(after_in_child=partial(_WatchdogRegistry.__init__, _REGISTRY))


@contextmanager
def watch_loop() -> Generator[LoopWatchdog]:
    """Monitor the current event loop for the duration of the context."""
    watchdog = LoopWatchdog()
    _REGISTRY.loops.append(watchdog)
    _start_thread(os.getpid())
    try:
        yield watchdog
    finally:
        _REGISTRY.loops.remove(watchdog)


@lru_cache(maxsize=1)
def _start_thread(_: int) -> None:
    """Start the watchdog thread once per process ID. A forked child does not inherit the thread."""
    threading.Thread(target=_poll_loops, name="coterie loop watch", daemon=True).start()


def _poll_loops() -> None:
    while True:
        _REGISTRY.busy.wait()
        time.sleep(POLL_INTERVAL_S)
        for watchdog in _REGISTRY.loops.copy():
            watchdog.poll()
        if _are_idle():
            _REGISTRY.busy.clear()
            if not _are_idle():  # a step started in the meantime
                _REGISTRY.busy.set()


def _are_idle() -> bool:
    return all(watchdog.is_idle for watchdog in _REGISTRY.loops.copy())


def _interrupt(_: int, frame: FrameType | None) -> None:
    for watchdog in _REGISTRY.loops.copy():
        watchdog.interrupt(frame)


@contextmanager
def cancel_steps_on_sigint() -> Generator[None]:
    """Make Ctrl+C immediately cancel the async step that is executing. Use only in an event loop that we own.

    asyncio only cancels its main task, which has no effect while a step is blocking the loop.
    """
    previous_handler: Any = signal.getsignal(signal.SIGINT)
    is_asyncio_handler = isinstance(previous_handler, partial) and previous_handler.func.__module__ == "asyncio.runners"
    if not is_asyncio_handler or threading.current_thread() is not threading.main_thread():
        yield
        return

    def interrupt(signum: int, frame: FrameType | None) -> None:
        previous_handler(signum, frame)
        if any(watchdog.is_step_frame(frame) for watchdog in _REGISTRY.loops.copy()):
            scope.cancel()  # so that the step's reaction is not recorded as its result
            raise anyio.get_cancelled_exc_class()

    scope = anyio.CancelScope()
    signal.signal(signal.SIGINT, interrupt)
    try:
        with scope:
            yield
        if scope.cancelled_caught:
            raise KeyboardInterrupt
    finally:
        if signal.getsignal(signal.SIGINT) is interrupt:
            signal.signal(signal.SIGINT, previous_handler)


def _install_signal_handler() -> bool:
    """Install the signal handler unless the program has its own. Return whether steps can be interrupted."""
    if threading.current_thread() is not threading.main_thread():
        return False
    if signal.getsignal(SIGNAL) is signal.SIG_DFL:
        signal.signal(SIGNAL, _interrupt)
    return signal.getsignal(SIGNAL) is _interrupt


def _get_user_frames(frame: FrameType | None) -> list[FrameType]:
    """Return the innermost frames, up to the engine's call to the step."""
    frames: list[FrameType] = []
    while frame is not None and _get_package(frame) != "coterie":
        frames.append(frame)
        frame = frame.f_back
    return frames


def is_interruptible(frame: FrameType | None) -> bool:
    """Return whether `frame` is a step's own code and is not being debugged."""
    frames = _get_user_frames(frame)
    return bool(frames) and _PROTECTED_PACKAGES.isdisjoint(map(_get_package, frames))


def _get_package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


def _format_location(frame: FrameType | None) -> str:
    """Format the file and line of the step's function for use in a message."""
    frames = _get_user_frames(frame)
    return f" in {os.path.basename(frames[-1].f_code.co_filename)}:{frames[-1].f_lineno}" if frames else ""
