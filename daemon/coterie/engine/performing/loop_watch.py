"""Ends async steps that block their event loop past their time, and tells of those that block it for long.

The loop cannot do that, since it waits for them. So a thread asks each loop for an answer, and where none comes, looks
at what runs there. A step that is overdue gets a signal whose handler raises `Overdue` in it, as Ctrl+C raises
KeyboardInterrupt. Python's main thread alone hears signals, and only between two instructions: a step in another
thread, or in a C function that does not return, is told of and goes on.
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

from coterie.engine.log import log
from coterie.engine.performing.state import RunningStep
from coterie.engine.performing.time_limits import TimeLimits

LOOK_S: Final = 0.5
PATIENCE_LOOKS: Final = 4
"""The looks without an answer that are worth a warning."""
GRACE_LOOKS: Final = 10
"""The looks that a step has for cleaning up, before it is interrupted again."""

SIGNAL: Final = signal.SIGURG
"""One that does nothing where nobody handles it, and that hardly any program handles."""

_SPARED: Final = frozenset({"anyio", "asyncio", "trio", "bdb", "pydevd"})
"""Packages whose functions are not interrupted: a loop would be left in the middle of something, a person too."""

Call = Coroutine[Any, Any, Any]


class Overdue(BaseException):
    """A step blocks though its time is over. No Exception: a step that tries again after errors must end, too."""


class LoopWatch:
    """Watches the event loop in which it was made, while steps are under way there."""

    def __init__(self) -> None:
        self._calls: dict[Call, tuple[RunningStep, TimeLimits]] = {}
        self._thread = threading.get_ident()
        self._hears_signals = _hears_signals()
        self._steady_s = time.monotonic() - anyio.current_time()
        loop: Any = anyio.lowlevel.current_token().native_token
        self._ask: Callable[[Callable[[], None]], object] = (
            loop.run_sync_soon if hasattr(loop, "run_sync_soon") else loop.call_soon_threadsafe
        )
        self._answered = threading.Event()
        self._answered.set()
        self._blocked_by: RunningStep | None = None
        self._looks = 0
        self._looks_overdue = 0

    def begin(self, call: Call, running: RunningStep, limit: TimeLimits) -> None:
        """An attempt begins, in the loop; `call` is what carries it out."""
        self._calls[call] = running, limit
        if not _HERE.busy.is_set():
            _HERE.busy.set()

    def end(self, call: Call) -> None:
        """Notes that a call has ended."""
        del self._calls[call]

    @property
    def is_idle(self) -> bool:
        """Is no step under way?"""
        return not self._calls

    def look(self) -> None:
        """Looks whether the loop has answered, and asks it anew; in the thread that watches."""
        blocking = None if self._answered.is_set() else self._blocking()
        if blocking is None:
            self._blocked_by = None
            self._ask_again()
            return
        running, limit = blocking
        if running is not self._blocked_by:
            self._blocked_by, self._looks, self._looks_overdue = running, 0, 0
        self._looks += 1
        if self._looks == PATIENCE_LOOKS:
            place = _place(sys._current_frames().get(self._thread))
            log.warning("%s blocks all other steps%s; write it without async", running.spec.id, place)
        if self._hears_signals and self._is_over(limit):
            if self._looks_overdue % GRACE_LOOKS == 0:
                signal.pthread_kill(self._thread, SIGNAL)
            self._looks_overdue += 1

    def _ask_again(self) -> None:
        if self._calls and self._answered.is_set():
            self._answered.clear()
            with suppress(RuntimeError):  # the loop has just ended
                self._ask(self._answered.set)

    def interrupt(self, frame: FrameType | None) -> None:
        """Raises Overdue in a step that blocks this thread and whose time is over, but not in the loop's own code."""
        blocking = self._blocking() if self.runs_step(frame) else None
        if blocking is not None and self._is_over(blocking[1]):
            raise Overdue(
                f"{blocking[1].sentence()}, and blocked all other steps{_place(frame)}; write it without async"
            )

    def runs_step(self, frame: FrameType | None) -> bool:
        """Is this frame of this thread the code of one of its steps?"""
        return self._thread == threading.get_ident() and may_end(frame) and self._blocking() is not None

    def _blocking(self) -> tuple[RunningStep, TimeLimits] | None:
        """The step whose code runs now."""
        return next(
            (step for call, step in self._calls.copy().items() if getcoroutinestate(call) == CORO_RUNNING), None
        )

    def _is_over(self, limit: TimeLimits) -> bool:
        return limit.any and limit.deadline + self._steady_s < time.monotonic()


class _Watched:
    """The event loops that are watched in this process; a fork begins with none. `busy` is set while steps run."""

    def __init__(self) -> None:
        self.loops: list[LoopWatch] = []
        self.busy = threading.Event()


_HERE: Final = _Watched()
os.register_at_fork(after_in_child=partial(_Watched.__init__, _HERE))


@contextmanager
def watched_loop() -> Generator[LoopWatch]:
    """Has this event loop watched."""
    watch = LoopWatch()
    _HERE.loops.append(watch)
    _start_thread(os.getpid())
    try:
        yield watch
    finally:
        _HERE.loops.remove(watch)


@lru_cache(maxsize=1)
def _start_thread(_: int) -> None:
    """Starts the one thread of a process; a fork has none."""
    threading.Thread(target=_look_at_all, name="coterie loop watch", daemon=True).start()


def _look_at_all() -> None:
    while True:
        _HERE.busy.wait()
        time.sleep(LOOK_S)
        for watch in _HERE.loops.copy():
            watch.look()
        if _are_idle():
            _HERE.busy.clear()
            if not _are_idle():  # a step began in between
                _HERE.busy.set()


def _are_idle() -> bool:
    return all(watch.is_idle for watch in _HERE.loops.copy())


def _interrupt(_: int, frame: FrameType | None) -> None:
    for watch in _HERE.loops.copy():
        watch.interrupt(frame)


@contextmanager
def steps_hear_ctrl_c() -> Generator[None]:
    """Has Ctrl+C cancel an async step whose code runs, at once; for an event loop of our own.

    asyncio only cancels its main task, which does nothing for as long as a step blocks the loop.
    """
    asyncios: Any = signal.getsignal(signal.SIGINT)
    is_asyncios = isinstance(asyncios, partial) and asyncios.func.__module__ == "asyncio.runners"
    if not is_asyncios or threading.current_thread() is not threading.main_thread():
        yield
        return

    def interrupt(number: int, frame: FrameType | None) -> None:
        asyncios(number, frame)
        if any(watch.runs_step(frame) for watch in _HERE.loops.copy()):
            scope.cancel()  # so that what the step makes of it does not count as its end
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
            signal.signal(signal.SIGINT, asyncios)


def _hears_signals() -> bool:
    """Can steps in this thread be interrupted? Sees to it, unless the program uses the signal for something else."""
    if threading.current_thread() is not threading.main_thread():
        return False
    if signal.getsignal(SIGNAL) is signal.SIG_DFL:
        signal.signal(SIGNAL, _interrupt)
    return signal.getsignal(SIGNAL) is _interrupt


def _users_frames(frame: FrameType | None) -> list[FrameType]:
    """The innermost frames, up to where the engine called a step."""
    found: list[FrameType] = []
    while frame is not None and _package(frame) != "coterie":
        found.append(frame)
        frame = frame.f_back
    return found


def may_end(frame: FrameType | None) -> bool:
    """Is this a step's own code, and nobody debugs it?"""
    frames = _users_frames(frame)
    return bool(frames) and _SPARED.isdisjoint(map(_package, frames))


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


def _place(frame: FrameType | None) -> str:
    """The place of the step's function, for messages."""
    frames = _users_frames(frame)
    return f" in {os.path.basename(frames[-1].f_code.co_filename)}:{frames[-1].f_lineno}" if frames else ""
