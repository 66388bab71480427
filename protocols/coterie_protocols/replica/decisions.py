"""Reacts to new events: decides which blobs to replicate and which tasks and workflows to start or stop.

A sync response delivers events in their original order, so a task can look open although its result arrives a few
frames later. These events are therefore buffered until the response is complete or enough later events have arrived.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import RunId
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.blob_replication import BlobReplication
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import Touched
from coterie_protocols.scheduling.triggers.workflow_starter import WorkflowStarter

BUFFERED_EVENTS_MIN: Final = 1_000
"""The number of events that must follow an event before it is released from an incomplete response."""


@dataclass(slots=True)
class EventBatch:
    """Remote events, and the runs and tasks that they may have changed."""

    events: list[Event] = field(default_factory=list[Event])
    touched: set[Touched] = field(default_factory=set[Touched])

    def __bool__(self) -> bool:
        return bool(self.events or self.touched)

    def add(self, events: Iterable[Event], touched: Iterable[Touched]) -> None:
        self.events += events
        self.touched.update(touched)


class SyncResponseBuffer:
    """The events of incomplete sync responses, in two batches. When the newer batch is full, the older is released."""

    def __init__(self) -> None:
        self._older = EventBatch()
        self._newer = EventBatch()

    def __bool__(self) -> bool:
        return bool(self._older or self._newer)

    def add(self, events: Iterable[Event], touched: Iterable[Touched]) -> EventBatch:
        """Buffer the events of one response frame, and return the events that are old enough to release."""
        self._newer.add(events, touched)
        if len(self._newer.events) < BUFFERED_EVENTS_MIN:
            return EventBatch()
        released, self._older, self._newer = self._older, self._newer, EventBatch()
        return released

    def release(self) -> EventBatch:
        """Return all buffered events and empty the buffer. Call this when the response is complete."""
        released, self._older, self._newer = self._older, self._newer, EventBatch()
        released.add(self._older.events, self._older.touched)
        self._older = EventBatch()
        return released


class Backlog:
    """Changes that this peer has not processed yet, oldest first. After startup, they can span the whole history."""

    def __init__(self) -> None:
        self._waiting: dict[Touched, None] = {}

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(self, touched: Iterable[Touched]) -> None:
        """Add changes. Changes that are already queued keep their position."""
        self._waiting.update(dict.fromkeys(sort_changes(touched)))

    def take(self, count: int) -> list[Touched]:
        """Remove and return the first `count` changes."""
        changes = list(islice(self._waiting, count))
        for change in changes:
            del self._waiting[change]
        return changes


def sort_changes(touched: Iterable[Touched]) -> list[Touched]:
    """Sort changes by run and task, so that decisions are deterministic across restarts."""
    return sorted(touched, key=lambda change: (change[0], change[1] or ""))


ROUNDS_MAX: Final = 16
BACKLOG_BATCH_MAX: Final = 250
"""The number of backlog changes processed per stimulus (about 10 ms of work).

Only a tenth as many are processed while other stimuli are queued, because all queued stimuli share one commit.
"""


class Decisions:
    """Makes scheduling decisions, deferring them while incoming events may still change the outcome."""

    def __init__(
        self, blob_copies: BlobReplication, scheduler: Scheduler, starter: WorkflowStarter, event_log: EventLog
    ) -> None:
        self._blob_copies = blob_copies
        self._scheduler = scheduler
        self._starter = starter
        self._event_log = event_log
        self._response_buffer = SyncResponseBuffer()
        self._backlog = Backlog()
        self._unsettled: set[Touched] = set()

    def __bool__(self) -> bool:
        """Return whether any changes are still unprocessed."""
        return bool(self._backlog or self._unsettled)

    def buffer_events(self, reaction: Reaction) -> None:
        """Buffer the events of an incomplete sync response, because later events may finish their tasks."""
        watched = self._scheduler.get_watched_runs()
        immediate = {change for change in reaction.touched if change[0] in watched}
        released = self._response_buffer.add(reaction.received, reaction.touched - immediate)
        reaction.received, reaction.touched = [], immediate | released.touched
        for event in released.events:
            reaction.effects += self._blob_copies.plan_fetches(event, reaction.now.wall_ms, old=True)

    def release(self, reaction: Reaction) -> None:
        """Release the buffered events after the sync response is complete."""
        if self._response_buffer:
            released = self._response_buffer.release()
            reaction.received += released.events
            reaction.touched |= released.touched

    def copy_blobs(self, reaction: Reaction) -> None:
        """Fetch the blobs of new remote events that this peer has to replicate."""
        for (
            event
        ) in reaction.received:  # after all are applied: a run's results may arrive together with its submission
            reaction.effects += self._blob_copies.plan_fetches(event, reaction.now.wall_ms)

    def defer(self, touched: set[Touched]) -> None:
        """Add changes to the backlog."""
        self._backlog.add(touched)

    def decide(self, reaction: Reaction) -> set[RunId]:
        """Run the scheduler until it makes no more changes, and return the runs that changed."""
        changed: set[RunId] = set()
        now = reaction.now.monotonic
        reaction.touched |= self._unsettled
        deferred = self._backlog.take(BACKLOG_BATCH_MAX if reaction.idle else BACKLOG_BATCH_MAX // 10)
        for _ in range(ROUNDS_MAX):
            touched, deferred, reaction.touched = [*deferred, *sort_changes(reaction.touched)], [], set()
            changed |= {run for run, _ in touched}
            ops, effects = self._scheduler.consider(touched, now)
            timer_ops, timer_effects = self._scheduler.decide(now)
            reaction.effects += [*effects, *timer_effects]
            self._event_log.write([*ops, *timer_ops], reaction)
            if not reaction.touched:
                break
        self._unsettled = reaction.touched
        if not self._scheduler.stopping:
            reaction.effects += self._starter.decide(changed, reaction.now)
        return changed
