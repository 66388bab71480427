"""Tells the replica how old its history is, and drops from the store what the coterie forgets."""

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
"""Of a machine that keeps all: it may change its mind."""
LOOKS: Final = 4
"""The number of looks in each day, or in a shorter time that is to be known."""


class Mark(NamedTuple):
    """The position of the last event that was stored at a time (Unix milliseconds)."""

    ms: int
    position: int


def _aged(marks: Sequence[Mark], age_ms: float, gap_ms_max: float) -> Mark:
    """The last mark of at least that age. No gap between two counts for more than `gap_ms_max`: a clock may jump."""
    age = 0.0
    for later, mark in pairwise(reversed(marks)):
        age += min(later.ms - mark.ms, gap_ms_max)
        if age >= age_ms:
            return mark
    return Mark(0, 0)


log = structlog.get_logger(__name__)


@dataclass(slots=True)
class History:
    """The history of one machine. `days` is how long it wants to remember; None: for good.

    It never forgets what it has not known for `known_days`, or for half of `days`.
    """

    replica: Replica
    store: Store
    deliver: Callable[[Stimulus], Awaitable[None]]
    wall_ms: Callable[[], int]
    days: float | None
    known_days: float

    async def watch(self) -> None:
        """Marks now and then what is known, until cancelled."""
        self.replica.persistence.in_step.update(json.loads(self.store.noted(IN_STEP_NOTE) or "{}"))
        await self.drop()  # what an earlier daemon was about to drop when it was killed
        pause_s = self._look_ms / 1000
        await trio.sleep(min(FIRST_S, pause_s))
        while True:
            await self.deliver(self.look())
            await trio.sleep(pause_s)

    @property
    def _look_ms(self) -> float:
        """The time between two looks."""
        return min(1.0, self.known_days, self.days or 1.0) * DAY_MS / LOOKS

    def look(self) -> HistoryAged:
        """Adds a mark, and finds out what was known at earlier ones."""
        self.store.note(IN_STEP_NOTE, json.dumps(self.replica.persistence.in_step))
        now, days = self.wall_ms(), float("inf") if self.days is None else self.days
        marks: list[Mark] = [Mark(*mark) for mark in json.loads(self.store.noted(MARKS_NOTE) or "[]")]
        marks = [*(mark for mark in marks if mark.ms <= now), Mark(now, self.store.last()[0])]
        old = _aged(marks, days * DAY_MS, LOOKS * self._look_ms)
        known = _aged(marks, min(self.known_days, days / 2) * DAY_MS, LOOKS * self._look_ms)
        kept = marks[-MARKS_WITHOUT_DAYS_MAX:] if self.days is None else [mark for mark in marks if mark.ms >= old.ms]
        self.store.note(MARKS_NOTE, json.dumps(kept))
        seqs, lamport = self.store.known_at(old.position)
        branches = {author for author, seq in self.store.since(old.position).items() if seq <= seqs.get(author, 0)}
        known_seqs, _ = self.store.known_at(known.position)
        return HistoryAged(known_seqs, known.ms, seqs, lamport, old.ms, frozenset(branches))

    def begin_anew(self) -> None:
        """Another clock takes the place of this one: nothing of it has been known for long."""
        self.store.note(MARKS_NOTE, "")

    async def forget(self) -> None:
        """Drops what lies below a new cut."""
        if dropped := await self.drop():
            log.info("old history forgotten", events=dropped)

    async def drop(self) -> int:
        """Drops what lies below the cut, a little at a time, unless this machine keeps all; returns how much that was.

        First it notes by which checkpoints: without them nobody can read what is left. An excerpt is only for a while,
        and stays as it is.
        """
        if self.replica.log.is_partial:
            return 0
        self.store.note(CHECKPOINTS_NOTE, " ".join(self.replica.persistence.checkpoints))
        dropped = 0
        seqs = {} if self.days is None else self.replica.persistence.horizon  # a later cut is not noted yet
        for events in self.store.forget(seqs, self.replica.persistence.lasts):
            self.replica.persistence.record_pruned(events, self.store.count())
            dropped += len(events)
            await trio.lowlevel.checkpoint()
        while self.store.give_back():
            await trio.lowlevel.checkpoint()
        return dropped
