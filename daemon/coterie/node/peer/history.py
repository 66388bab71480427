"""History retention: reports the age of stored events to the replica, and deletes pruned events."""

import json
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, NamedTuple

import structlog
import trio
import trio.lowlevel

from coterie.node.ports.events import Store
from coterie_protocols.replica.replica import Replica
from coterie_protocols.stimuli import RetentionUpdated, Stimulus

DAY_MS: Final = 86_400_000
MARKS_KEY: Final = "history-marks"
IN_SYNC_KEY: Final = "in-step"
CHECKPOINTS_KEY: Final = "checkpoints"
FIRST_CHECK_DELAY_S: Final = 600.0
UNLIMITED_RETENTION_MARKS_MAX: Final = 200
"""The maximum number of marks on a machine that retains everything.

The marks are needed if retention is limited later.
"""
CHECKS_PER_PERIOD: Final = 4
"""The number of checks per day, or per retention period if that is shorter."""


class HistoryMark(NamedTuple):
    """The position of the last stored event at a given time, in Unix milliseconds."""

    ms: int
    position: int


def _find_mark_by_age(marks: Sequence[HistoryMark], age_ms: float, gap_ms_max: float) -> HistoryMark:
    """Return the newest mark that is at least `age_ms` old.

    The gap between two marks counts as at most `gap_ms_max`, because the system time may jump.
    """
    age = 0.0
    for later, mark in pairwise(reversed(marks)):
        age += min(later.ms - mark.ms, gap_ms_max)
        if age >= age_ms:
            return mark
    return HistoryMark(0, 0)


log = structlog.get_logger(__name__)


@dataclass(slots=True)
class HistoryRetention:
    """The history retention of one machine. `days` is the retention period, or None to retain everything.

    An event is never pruned until it has been stored here for `known_days` or `days`, whichever is less.
    """

    replica: Replica
    store: Store
    deliver: Callable[[Stimulus], Awaitable[None]]
    wall_ms: Callable[[], int]
    days: float | None
    known_days: float

    async def watch(self) -> None:
        """Periodically record a mark and report the age of the history, until cancelled."""
        self.replica.persistence.last_in_sync.update(json.loads(self.store.get_metadata(IN_SYNC_KEY) or "{}"))
        await self.delete_pruned()  # finish any pruning that was interrupted by a crash
        pause_s = self._check_interval_ms / 1000
        await trio.sleep(min(FIRST_CHECK_DELAY_S, pause_s))
        while True:
            await self.deliver(self.record_mark())
            await trio.sleep(pause_s)

    @property
    def _check_interval_ms(self) -> float:
        """The time between two checks."""
        return min(1.0, self.known_days, self.days or 1.0) * DAY_MS / CHECKS_PER_PERIOD

    def record_mark(self) -> RetentionUpdated:
        """Record a mark, and report which events are older than the retention period and the minimum storage time."""
        self.store.set_metadata(IN_SYNC_KEY, json.dumps(self.replica.persistence.last_in_sync))
        now, days = self.wall_ms(), float("inf") if self.days is None else self.days
        marks: list[HistoryMark] = [
            HistoryMark(*mark) for mark in json.loads(self.store.get_metadata(MARKS_KEY) or "[]")
        ]
        marks = [*(mark for mark in marks if mark.ms <= now), HistoryMark(now, self.store.get_last()[0])]
        retention_mark = _find_mark_by_age(marks, days * DAY_MS, CHECKS_PER_PERIOD * self._check_interval_ms)
        known_mark = _find_mark_by_age(
            marks, min(self.known_days, days) * DAY_MS, CHECKS_PER_PERIOD * self._check_interval_ms
        )
        retained_marks = (
            marks[-UNLIMITED_RETENTION_MARKS_MAX:]
            if self.days is None
            else [mark for mark in marks if mark.ms >= retention_mark.ms]
        )
        self.store.set_metadata(MARKS_KEY, json.dumps(retained_marks))
        seqs, lamport = self.store.get_frontier_at(retention_mark.position)
        branches = {
            author
            for author, seq in self.store.get_first_seqs_after(retention_mark.position).items()
            if seq <= seqs.get(author, 0)
        }
        known_seqs, _ = self.store.get_frontier_at(known_mark.position)
        return RetentionUpdated(known_seqs, known_mark.ms, seqs, lamport, retention_mark.ms, frozenset(branches))

    def reset(self) -> None:
        """Clear the marks when the log is replaced, because all events in the new log were stored only recently."""
        self.store.set_metadata(MARKS_KEY, "")

    async def prune(self) -> None:
        """Delete the events below a new pruning horizon, and log how many there were."""
        if dropped := await self.delete_pruned():
            log.info("old history pruned", events=dropped)

    async def delete_pruned(self) -> int:
        """Delete the events below the pruning horizon in small batches, and return their number.

        The checkpoints are saved first, because the remaining events cannot be read without them. Nothing is deleted if
        this machine retains everything or holds only a partial snapshot, which is temporary.
        """
        if self.replica.log.is_partial:
            return 0
        self.store.set_metadata(CHECKPOINTS_KEY, " ".join(self.replica.persistence.checkpoints))
        dropped = 0
        seqs = {} if self.days is None else self.replica.persistence.horizon  # a later horizon has not been saved yet
        for events in self.store.prune(seqs, self.replica.persistence.must_retain):
            self.replica.persistence.record_pruned(events, self.store.count())
            dropped += len(events)
            await trio.lowlevel.checkpoint()
        while self.store.reclaim_space():
            await trio.lowlevel.checkpoint()
        return dropped
