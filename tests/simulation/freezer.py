"""Suspends all tasks of a simulated process between two of their steps, as SIGSTOP does. Time goes on."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Final

import trio
import trio._core._run as trio_run  # the only way to withhold a task from trio's scheduler
from trio.lowlevel import Task

COUNTING_S_MAX: Final = 5.0
"""How long to wait for the steps that precede a suspension. An idle process takes few."""


@asynccontextmanager
async def freeze(process: trio.Nursery, after_steps: int = 0) -> AsyncGenerator[None]:
    """Let the tasks under a nursery take that many more steps, and suspend them within the context."""
    freezer = _Freezer(process, after_steps)
    trio.lowlevel.add_instrument(freezer)
    try:
        if after_steps:
            with trio.move_on_after(COUNTING_S_MAX):
                await freezer.frozen.wait()
        freezer.freeze()
        yield
    finally:
        trio.lowlevel.remove_instrument(freezer)
        freezer.thaw()


class _Freezer(trio.abc.Instrument):
    def __init__(self, process: trio.Nursery, steps: int) -> None:
        self.frozen = trio.Event()
        self._process, self._steps = process, steps
        self._runnable = trio_run.GLOBAL_RUN_CONTEXT.runner.runq
        self._held: list[Task] = []

    def after_task_step(self, task: Task) -> None:
        self._steps -= self._owns(task)
        if self._steps == 0:
            self.freeze()

    def task_scheduled(self, task: Task) -> None:
        if self.frozen.is_set():
            self._hold(task)

    def freeze(self) -> None:
        if not self.frozen.is_set():
            self.frozen.set()
            for task in tuple(self._runnable):
                self._hold(task)

    def thaw(self) -> None:
        self._runnable.extend(self._held)

    def _hold(self, task: Task) -> None:
        if self._owns(task):
            self._runnable.remove(task)
            self._held.append(task)

    def _owns(self, task: Task) -> bool:
        nursery = task.parent_nursery
        while nursery is not None and nursery is not self._process:
            nursery = nursery.parent_task.parent_nursery
        return nursery is not None
