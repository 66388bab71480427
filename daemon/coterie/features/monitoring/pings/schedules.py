"""Detection of the start, success and failure of scheduled runs."""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final
from uuid import UUID

from coterie.cluster.diagnosis.run_results import get_reported_status
from coterie.features.monitoring.pings.requests import PingEvent
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.ops import RunId
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.triggers.workflow_starter import SCHEDULE

EVENT_AGE_MS_MAX: Final = 15 * 60 * 1000
"""The maximum age of an event that is pinged. Older events come from synchronized history and are not heartbeats."""
EVENTS: Final[Mapping[str, PingEvent]] = {
    "running": "start",
    "success": "success",
    "skipped": "success",
    "failure": "failure",
}
SEEN_EVENTS_MAX: Final = 10_000


@dataclass(frozen=True, slots=True)
class ScheduledRunEvent:
    """The start or result of a scheduled run, and the member that caused it."""

    event: PingEvent
    workflow: str
    run: RunId
    ran_by: PeerId | None
    duration_ms: int

    @property
    def id(self) -> str:
        """The run ID as a UUID, which monitoring services require."""
        return str(UUID(bytes=hashlib.sha256(self.run.encode()).digest()[:16], version=4))


@dataclass(slots=True)
class ScheduledRunTracker:
    """A tracker that reports each event of a scheduled run once."""

    runs: RunQueries
    _seen: BoundedCache[tuple[RunId, PingEvent], None] = field(default_factory=lambda: BoundedCache(SEEN_EVENTS_MAX))

    def detect_event(self, id_: RunId, now_ms: int) -> ScheduledRunEvent | None:
        """Return the unreported event of a changed run, if any.

        Cancelling a run produces no event, so the monitoring service times out.
        """
        run = self.runs.get(id_)
        if run is None or run.origin is None or run.invalidation or run.origin.event != SCHEDULE:
            return None
        event = EVENTS.get(get_reported_status(run, self.runs))
        trigger_key = (self.runs.get_original(run).origin or run.origin).trigger_key
        if event is None or trigger_key is None or (id_, event) in self._seen:
            return None
        self._seen.put((id_, event), None)
        claimed_ms = (claim.header.time_ms for task in run.specs for claim in run.get_claims(task))
        started_ms = min(claimed_ms, default=run.origin.submitted_ms)  # exclude the time spent waiting for a machine
        happened_ms = self.runs.get_ended_ms(run) or started_ms
        if now_ms - happened_ms > EVENT_AGE_MS_MAX:
            return None
        return ScheduledRunEvent(
            event, trigger_key.workflow, id_, self._find_executor(run), max(0, happened_ms - started_ms)
        )

    def _find_executor(self, run: Run) -> PeerId | None:
        """Return the member that finished the run's last job.

        If no job has finished, return the member that started the first job.
        """
        states = [self.runs.get_task_state(run, task) for task in run.specs]
        completions = [
            (state.done.header.lamport, state.done.header.author) for state in states if state.done is not None
        ]
        if completions:
            return max(completions)[1]
        claims = [(state.claim.header.lamport, state.claim.author) for state in states if state.claim is not None]
        return min(claims)[1] if claims else None
