"""Finds what the runs of registered schedules have to say: that they started, succeeded or failed."""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final
from uuid import UUID

from coterie.monitoring.pings.requests import Event
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.ops import RunId
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.workflow_starter import SCHEDULE

NEWS_MS_MAX: Final = 15 * 60 * 1000
"""Older events come from a history that was just read, and are no signs of life."""
EVENTS: Final[Mapping[str, Event]] = {"running": "start", "success": "success", "failure": "failure"}
REMEMBERED_MAX: Final = 10_000


@dataclass(frozen=True, slots=True)
class RunSign:
    """An event in the life of a scheduled run, and the member by whose work it came about."""

    event: Event
    workflow: str
    run: RunId
    ran_by: PeerId | None
    lasted_ms: int

    @property
    def id(self) -> str:
        """The run's id as services want it."""
        return str(UUID(bytes=hashlib.sha256(self.run.encode()).digest()[:16], version=4))


@dataclass(slots=True)
class ScheduledRuns:
    """Tells each sign once."""

    runs: RunQueries
    _seen: BoundedCache[tuple[RunId, Event], None] = field(default_factory=lambda: BoundedCache(REMEMBERED_MAX))

    def sign(self, id_: RunId, now_ms: int) -> RunSign | None:
        """Looks at a run of which there are new events. Those that were cancelled say nothing: the service waits."""
        run = self.runs.get(id_)
        if run is None or run.origin is None or run.void or run.origin.event != SCHEDULE:
            return None
        event = EVENTS.get(self.runs.status(run))
        occasion = (self.runs.original(run).origin or run.origin).occasion
        if event is None or occasion is None or (id_, event) in self._seen:
            return None
        self._seen.put((id_, event), None)
        claimed_ms = (claim.header.time_ms for task in run.specs for claim in run.claims(task))
        begun_ms = min(claimed_ms, default=run.origin.submitted_ms)  # it may have waited long for a machine
        happened_ms = self.runs.ended_ms(run) or begun_ms
        if now_ms - happened_ms > NEWS_MS_MAX:
            return None
        return RunSign(event, occasion.workflow, id_, self._worker(run), max(0, happened_ms - begun_ms))

    def _worker(self, run: Run) -> PeerId | None:
        """The member that ended the run's last job, or while none has ended began the first."""
        standings = [self.runs.task_state(run, task) for task in run.specs]
        dones = [(each.done.header.lamport, each.done.header.author) for each in standings if each.done is not None]
        if dones:
            return max(dones)[1]
        claims = [(each.claim.header.lamport, each.claim.author) for each in standings if each.claim is not None]
        return min(claims)[1] if claims else None
