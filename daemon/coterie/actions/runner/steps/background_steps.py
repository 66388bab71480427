"""Steps with `background: true`, and the steps that wait for them or cancel them.

The results of a background step become visible only after another step has waited for it. Source: actions/runner,
src/Runner.Worker/BackgroundStepCoordinator.cs.
"""

from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from typing import Final

import trio

from coterie.actions.runner.steps.step_use import JobStepFailed, StepInstance, StepStopped
from coterie_protocols.results import BACKGROUND_FAILED

CONCURRENT_MAX: Final = 10
"""The maximum number of concurrent background steps. Additional steps are queued."""


@dataclass(slots=True)
class _BackgroundStep:
    use: StepInstance
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    left_queue: trio.Event = field(default_factory=trio.Event)
    finished: trio.Event = field(default_factory=trio.Event)
    is_stopped: bool = False
    is_waited_for: bool = False


class BackgroundSteps:
    """The background steps of one job. They run in `nursery`."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._slots = trio.Semaphore(CONCURRENT_MAX)
        self._started: dict[str, _BackgroundStep] = {}

    @property
    def has_unawaited(self) -> bool:
        """Whether any background step has not been waited for."""
        return any(not started.is_waited_for for started in self._started.values())

    @property
    def failed_before_stop(self) -> list[StepInstance]:
        """The steps that had already failed when they were stopped. They fail the job after its last step."""
        return [entry.use for entry in self._started.values() if entry.is_stopped and entry.use.conclusion == "failure"]

    async def start(self, use: StepInstance, run: Callable[[], Awaitable[None]]) -> None:
        """Start a step without waiting for it to finish. Unless it is queued, it starts before the next step."""
        is_queued = sum(not entry.finished.is_set() for entry in self._started.values()) >= CONCURRENT_MAX
        started = self._started[use.step.id.lower()] = _BackgroundStep(use)
        self._nursery.start_soon(self._run, started, run)
        if not is_queued:
            await started.left_queue.wait()

    async def _run(self, started: _BackgroundStep, run: Callable[[], Awaitable[None]]) -> None:
        try:
            with started.scope:
                async with self._slots:
                    started.left_queue.set()
                    await run()
        finally:
            started.left_queue.set()  # the step may have been cancelled before it got a slot
            started.finished.set()

    async def wait(self, ids: Collection[str] = ()) -> None:
        """Wait for the steps in `ids`. If `ids` is empty, wait for all steps that have not been waited for yet.

        Raise JobStepFailed if any of the steps failed, or else StepStopped if the job's cancellation interrupted one.
        """
        named = [self._started[id_.lower()] for id_ in ids if id_.lower() in self._started]
        waited = named if ids else [entry for entry in self._started.values() if not entry.is_waited_for]
        for entry in waited:
            await entry.finished.wait()
        for entry in waited:
            _collect(entry)
        if failed := [entry.use for entry in waited if entry.use.conclusion == "failure"]:
            names = ", ".join(f"'{_get_name(use)}'" for use in failed)
            raise JobStepFailed(f"{BACKGROUND_FAILED}{names}", already_logged=True)  # each step logged its own error
        if any(entry.use.conclusion == "cancelled" and not entry.is_stopped for entry in waited):
            raise StepStopped(already_logged=True)

    async def stop(self, id_: str) -> None:
        """Stop a step without failing the job."""
        started = self._started.get(id_.lower())
        if started is None:
            return
        started.is_stopped = True
        started.scope.cancel()
        await started.finished.wait()
        _collect(started)


def _get_name(use: StepInstance) -> str:
    """Return the step's title, or its ID if the workflow gives it an ID but no name."""
    return use.title if use.step.name or use.step.id.startswith("__") else use.step.id


def _collect(started: _BackgroundStep) -> None:
    """Publish a background step's results, unless they have been published."""
    use = started.use
    if not started.is_waited_for:
        started.is_waited_for = True
        if use.publish_results is not None:
            use.publish_results()
