"""History retention: reports the age of stored events to the replica, and deletes the events that the coterie
prunes.
"""

import json
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, NamedTuple

import structlog
import trio
import trio.lowlevel

from coterie.ports.events import Store
from coterie_protocols.replica.replica import Replica
from coterie_protocols.stimuli import HistoryAged, Stimulus

DAY_MS: Final = 86_400_000
MARKS_NOTE: Final = "history-marks"
IN_STEP_NOTE: Final = "in-step"
CHECKPOINTS_NOTE: Final = "checkpoints"
FIRST_S: Final = 600.0
MARKS_WITHOUT_DAYS_MAX: Final = 200
"""The marks stored by a machine that retains everything, in case it later sets a retention period."""
LOOKS: Final = 4
"""The number of checks per day, or per retention period if that is shorter."""


class Mark(NamedTuple):
    """The position of the last stored event at a given time, in Unix milliseconds."""

    ms: int
    position: int


def _aged(marks: Sequence[Mark], age_ms: float, gap_ms_max: float) -> Mark:
    """Return the newest mark that is at least `age_ms` old. Gaps are capped at `gap_ms_max`, since time may jump."""
    age = 0.0
    for later, mark in pairwise(reversed(marks)):
        age += min(later.ms - mark.ms, gap_ms_max)
        if age >= age_ms:
            return mark
    return Mark(0, 0)


log = structlog.get_logger(__name__)


@dataclass(slots=True)
class History:
    """The history retention of one machine. `days` is the retention period, or None to retain everything.

    An event is never pruned until it has been stored here for `known_days` or half of `days`, whichever is less.
    """

    replica: Replica
    store: Store
    deliver: Callable[[Stimulus], Awaitable[None]]
    wall_ms: Callable[[], int]
    days: float | None
    known_days: float

    async def watch(self) -> None:
        """Periodically record a mark and report the age of the history, until cancelled."""
        self.replica.persistence.in_step.update(json.loads(self.store.noted(IN_STEP_NOTE) or "{}"))
        await self.drop()  # finish any pruning that was interrupted by a crash
        pause_s = self._look_ms / 1000
        await trio.sleep(min(FIRST_S, pause_s))
        while True:
            await self.deliver(self.look())
            await trio.sleep(pause_s)

    @property
    def _look_ms(self) -> float:
        """The time between two checks."""
        return min(1.0, self.known_days, self.days or 1.0) * DAY_MS / LOOKS

    def look(self) -> HistoryAged:
        """Record a mark, and return which events were already stored at the relevant earlier marks."""
        self.store.note(IN_STEP_NOTE, json.dumps(self.replica.persistence.in_step))
        now, days = self.wall_ms(), float("inf") if self.days is None else self.days
        marks: list[Mark] = [Mark(*mark) for mark in json.loads(self.store.noted(MARKS_NOTE) or "[]")]
        marks = [*(mark for mark in marks if mark.ms <= now), Mark(now, self.store.last()[0])]
        retention_mark = _aged(marks, days * DAY_MS, LOOKS * self._look_ms)
        known_mark = _aged(marks, min(self.known_days, days / 2) * DAY_MS, LOOKS * self._look_ms)
        retained_marks = (
            marks[-MARKS_WITHOUT_DAYS_MAX:]
            if self.days is None
            else [mark for mark in marks if mark.ms >= retention_mark.ms]
        )
        self.store.note(MARKS_NOTE, json.dumps(retained_marks))
        seqs, lamport = self.store.known_at(retention_mark.position)
        branches = {
            author for author, seq in self.store.since(retention_mark.position).items() if seq <= seqs.get(author, 0)
        }
        known_seqs, _ = self.store.known_at(known_mark.position)
        return HistoryAged(known_seqs, known_mark.ms, seqs, lamport, retention_mark.ms, frozenset(branches))

    def begin_anew(self) -> None:
        """Clear the marks when the log is replaced, since none of the new log has been stored for long."""
        self.store.note(MARKS_NOTE, "")

    async def forget(self) -> None:
        """Delete the events below a new pruning horizon, and log how many there were."""
        if dropped := await self.drop():
            log.info("old history pruned", events=dropped)

    async def drop(self) -> int:
        """Delete the events below the pruning horizon in small batches, and return their number.

        The checkpoints are saved first, because the remaining events cannot be read without them. Nothing is deleted if
        this machine retains everything, or from a partial snapshot, which is temporary.
        """
        if self.replica.log.is_partial:
            return 0
        self.store.note(CHECKPOINTS_NOTE, " ".join(self.replica.persistence.checkpoints))
        dropped = 0
        seqs = {} if self.days is None else self.replica.persistence.horizon  # a later horizon has not been saved yet
        for events in self.store.forget(seqs, self.replica.persistence.lasts):
            self.replica.persistence.record_pruned(events, self.store.count())
            dropped += len(events)
            await trio.lowlevel.checkpoint()
        while self.store.give_back():
            await trio.lowlevel.checkpoint()
        return dropped
