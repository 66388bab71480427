"""Keeps the records of only a few finished runs in memory. The others are reloaded from the store on demand.

Memory use therefore barely grows with the history: a run with four jobs takes 20 KB when loaded and 1 KB when evicted.
"""

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.run_records import RunRecords

CHANGED_MAX: Final = 256
"""The number of most recently changed runs whose records stay in memory after they finish."""
READ_MAX: Final = 64
"""The number of runs that stay in memory after being reloaded for a query."""
TRIED_MAX: Final = 4
"""The number of runs examined per eviction pass. It is bounded because most candidates may still be in progress."""


class WholePast:
    """The causal order including events below the horizon, for a peer that still has them."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    def is_ancestor(self, older: Cid, newer: Header) -> bool:
        """Return whether `older` is in the causal past of `newer`."""
        return self._clock.is_ancestor(older, newer, below=True)


class LoadedRuns:
    """The runs whose records are in memory, in least-recently-used order."""

    def __init__(self, clock: Clock, authority: Callable[[], Authority], changed_max: int) -> None:
        self._clock = clock
        self._authority = authority
        self._changed_max = changed_max
        self.dropped_any = False
        """Whether the records of any run have ever been evicted."""
        self._changed: dict[RunId, Run] = {}
        self._read: dict[RunId, Run] = {}

    def change(self, run: Run) -> None:
        """Record that an event refers to the run."""
        self._read.pop(run.id, None)
        self._changed.pop(run.id, None)
        self._changed[run.id] = run

    def forget(self, run_ids: AbstractSet[RunId]) -> None:
        for runs in (self._changed, self._read):
            for id in run_ids & runs.keys():
                del runs[id]

    def read(self, run: RunRecords) -> None:
        """Rebuild the records of a run from its stored events."""
        assert isinstance(run, Run)
        horizon = self._clock.cut
        is_below_horizon = run.is_below(horizon)  # a retained run, or a pruned run that this peer still shows
        causal_order = WholePast(self._clock) if is_below_horizon and run.id not in horizon.kept else self._clock
        for cid in run.stored_events():
            event = self._clock.stored(cid)
            if event is None or (horizon.covers(event.header) and not is_below_horizon):
                assert horizon, "a run is evicted only after its events are stored"
                continue
            for index, op in enumerate(event.ops):
                run.take(event.header, index, op, causal_order)
        run.place_cells(self._authority())
        self._read[run.id] = run
        if len(self._read) > READ_MAX:
            oldest = self._read.pop(next(iter(self._read)))
            if oldest.has_ended(self._authority()):
                oldest.unload(self._authority())
            else:  # its authors' roles have changed
                self._changed[oldest.id] = oldest

    def unload(self, *, saved: bool = False) -> None:
        """Evict the records of finished runs that have not changed recently. `saved` means that all events are
        stored.
        """
        for _ in range(min(TRIED_MAX, len(self._changed) - self._changed_max)):
            run = self._changed.pop(next(iter(self._changed)))
            if run.has_ended(self._authority()) and (saved or self._is_saved(run)):
                run.unload(self._authority())
                self.dropped_any = True
            else:
                self._changed[run.id] = run

    def unfinished(self) -> list[Run]:
        """Return the runs that are running or waiting."""
        runs = (*self._changed.values(), *self._read.values())
        return [run for run in runs if not run.has_ended(self._authority())]

    def _is_saved(self, run: Run) -> bool:
        """Return whether all events of the run are stored. Events are saved in order, so checking the newest
        suffices.
        """
        return run.newest is not None and self._clock.stored(run.newest) is not None
