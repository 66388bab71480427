"""The autoscaler: listens to one job queue and drives `Fleet` to maintain as many runners as its jobs need."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

import structlog
import trio

from coterie.features.runners.fleet import Fleet
from coterie.features.runners.messages import QueueUpdate
from coterie.features.runners.ports import JobQueue, RunnerBackend
from coterie.features.runners.provisioner import Provisioner
from coterie.forge.client.responses import ApiError
from coterie_protocols.errors import UserError

RECONCILE_INTERVAL_S: Final = 5.0
"""The maximum time between reconciliations, whether or not there are updates."""
SWEEP_S: Final = 60.0
RETRY_S: Final = (1.0, 2.0, 5.0, 10.0, 30.0, 60.0)
"""The retry delays after server errors. The last one is repeated."""
UNAUTHORIZED: Final = 401
SESSION_ENDED: Final = (UNAUTHORIZED, 404, 409, 410)
SILENT_S_MAX: Final = 180.0
"""How long a queue may go without responding before an alert is raised, since its jobs cannot start."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class AutoscalerStatus:
    """The state of a queue, for display. `silent_s` is the time since the server last responded."""

    listening: bool
    silent_s: float
    demand: int
    capacity: int
    waiting: int
    running: int
    problem: str

    @property
    def is_stalled(self) -> bool:
        """Whether the queue has not responded for too long."""
        return self.silent_s > SILENT_S_MAX


class RunnerAutoscaler:
    """The autoscaler of one queue, active while `run` is running. Its runners' names start with `name_prefix`."""

    def __init__(
        self,
        queue: JobQueue,
        backend: RunnerBackend,
        fleet: Fleet,
        name_prefix: str,
        check_access: Callable[[], Awaitable[None]],
        clock: Callable[[], float] = trio.current_time,
    ) -> None:
        self._queue = queue
        self._backend = backend
        self._fleet = fleet
        self._name_prefix = name_prefix
        self._clock = clock
        self._provisioner = Provisioner(queue, backend, fleet, name_prefix, check_access, clock)
        self._listening = False
        self._last_response_at = clock()
        self._failures = 0
        self._has_alerted = False
        self._wakeup = trio.Event()
        self._problem = ""

    def get_status(self) -> AutoscalerStatus:
        """Return the state of the queue and its runners."""
        phases = list(self._backend.get_phases().values())
        return AutoscalerStatus(
            listening=self._listening,
            silent_s=self._clock() - self._last_response_at,
            demand=self._fleet.demand,
            capacity=self._fleet.compute_capacity(self._backend.get_capacity()),
            waiting=phases.count("waiting"),
            running=phases.count("running"),
            problem=self._problem or self._provisioner.problem or self._fleet.problem,
        )

    def record_wait_reason(self, reason: str) -> None:
        """Record why this machine cannot listen to the queue yet."""
        if reason != self._problem:
            log.info("waiting for another listener to release the queue", queue=self._name_prefix, reason=reason)
        self._problem = reason

    async def run(self) -> None:
        """Listen to the queue and start and stop runners until cancelled, retrying after errors.

        Raise ApiError with status 401, in an exception group, if the token is no longer valid.
        """
        self._last_response_at = self._clock()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._reconcile_forever)
            nursery.start_soon(self._sweep_forever)
            nursery.start_soon(self._watch_backend)
            while True:
                try:
                    await self._listen()
                except ApiError as error:
                    if error.status == UNAUTHORIZED and self._failures:
                        raise  # a new session did not help
                    self._record_error(error)
                await trio.sleep(RETRY_S[min(self._failures, len(RETRY_S)) - 1])

    # -- job queue --

    async def _listen(self) -> None:
        """Receive updates until the server fails."""
        async with self._queue.open_session() as first:
            self._listening = True
            try:
                self._handle_update(first)
                while True:
                    self._handle_update(await self._receive_update())
                    self._failures = 0
            finally:
                self._listening = False

    async def _receive_update(self) -> QueueUpdate | None:
        """Return the next update.

        Retry brief failures in the same session, since a new session may have to wait for the current one to expire.
        """
        while True:
            try:
                return await self._queue.receive(self._fleet.compute_capacity(self._backend.get_capacity()))
            except ApiError as error:
                if error.status in SESSION_ENDED or self._failures >= len(RETRY_S):
                    raise
                self._record_error(error)
            await trio.sleep(RETRY_S[self._failures - 1])

    def _handle_update(self, update: QueueUpdate | None) -> None:
        self._last_response_at, self._problem, self._has_alerted = self._clock(), "", False
        if update is not None:
            self._fleet.apply_update(update)
            self._wakeup.set()

    def _record_error(self, error: UserError) -> None:
        self._failures += 1
        self._problem = error.message
        log.warning("cannot read the job queue", queue=self._name_prefix, reason=error.message, hint=error.hint)

    # -- runners --

    async def _watch_backend(self) -> None:
        while True:
            await self._backend.wait_for_change()
            self._wakeup.set()

    async def _reconcile_forever(self) -> None:
        while True:
            self._wakeup = trio.Event()
            if self._listening:
                await self._provisioner.reconcile()
            self._alert_if_stalled()
            now = self._clock()
            with trio.move_on_after(min(RECONCILE_INTERVAL_S, self._fleet.get_deadline(now) - now)):
                await self._wakeup.wait()

    async def _sweep_forever(self) -> None:
        while True:
            await trio.sleep(SWEEP_S)
            if self._listening:
                await self._provisioner.sweep()

    def _alert_if_stalled(self) -> None:
        """Log one error if the queue has not responded for too long."""
        silent_s = self._clock() - self._last_response_at
        if silent_s > SILENT_S_MAX and not self._has_alerted:
            self._has_alerted = True
            log.error(
                "the job queue is not responding; its jobs cannot start",
                queue=self._name_prefix,
                silent_s=round(silent_s),
            )
