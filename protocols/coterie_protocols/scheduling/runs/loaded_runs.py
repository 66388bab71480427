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
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_records import RunRecords

RECENTLY_CHANGED_MAX: Final = 256
"""The number of most recently changed runs whose records stay in memory after they finish."""
RELOADED_MAX: Final = 64
"""The number of runs that stay in memory after being reloaded for a query."""
EVICTION_ATTEMPTS_MAX: Final = 4
"""The number of runs examined per eviction pass. The limit exists because most candidates may still be in progress."""


class UnprunedCausalOrder:
    """The causal order including events below the horizon, for a peer that still has them."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    def is_ancestor(self, older: Cid, newer: Header) -> bool:
        """Return whether `older` is in the causal past of `newer`."""
        return self._clock.is_ancestor(older, newer, include_below_horizon=True)


class LoadedRuns:
    """The runs whose records are in memory, in least-recently-used order."""

    def __init__(self, clock: Clock, authority: Callable[[], Authority], changed_max: int) -> None:
        self._clock = clock
        self._authority = authority
        self._changed_max = changed_max
        self.has_evicted = False
        """Whether the records of any run have ever been evicted."""
        self._changed: dict[RunId, Run] = {}
        self._reloaded: dict[RunId, Run] = {}

    def rebind(self, clock: Clock, authority: Callable[[], Authority]) -> None:
        """Use the clock and the authority of the state that has taken over these runs."""
        self._clock, self._authority = clock, authority

    def mark_changed(self, run: Run) -> None:
        """Record that an event refers to the run."""
        self._reloaded.pop(run.id, None)
        self._changed.pop(run.id, None)
        self._changed[run.id] = run

    def drop_runs(self, run_ids: AbstractSet[RunId]) -> None:
        for runs in (self._changed, self._reloaded):
            for id in run_ids & runs.keys():
                del runs[id]

    def reload(self, run: RunRecords) -> None:
        """Rebuild the records of a run from its stored events."""
        assert isinstance(run, Run)
        horizon = self._clock.horizon
        is_below_horizon = run.is_below(horizon)  # a retained run, or a pruned run that this peer still shows
        causal_order = (
            UnprunedCausalOrder(self._clock)
            if is_below_horizon and run.id not in horizon.retained_runs
            else self._clock
        )
        for cid in run.get_stored_events():
            event = self._clock.load_event(cid)
            if event is None or (horizon.covers(event.header) and not is_below_horizon):
                assert horizon, "a run is evicted only after its events are stored"
                continue
            for index, op in enumerate(event.ops):
                run.apply(event.header, index, op, causal_order)
        run.expand_deferred_tasks(self._authority())
        self._reloaded[run.id] = run
        if len(self._reloaded) > RELOADED_MAX:
            oldest = self._reloaded.pop(next(iter(self._reloaded)))
            if oldest.has_ended(self._authority()):
                oldest.unload(self._authority())
            else:  # its authors' roles have changed
                self._changed[oldest.id] = oldest

    def unload(self, *, saved: bool = False) -> None:
        """Evict the records of finished runs that have not changed recently.

        `saved` means that all events are stored.
        """
        for _ in range(min(EVICTION_ATTEMPTS_MAX, len(self._changed) - self._changed_max)):
            run = self._changed.pop(next(iter(self._changed)))
            if run.has_ended(self._authority()) and (saved or self._is_saved(run)):
                run.unload(self._authority())
                self.has_evicted = True
            else:
                self._changed[run.id] = run

    def get_unfinished(self) -> list[Run]:
        """Return the runs that are running or waiting."""
        runs = (*self._changed.values(), *self._reloaded.values())
        return [run for run in runs if not run.has_ended(self._authority())]

    def get_unsealed(self) -> list[Run]:
        """Return the runs in memory that are not final yet, which include all unfinished ones that can become so."""
        runs = (*self._changed.values(), *self._reloaded.values())
        return [run for run in runs if run.awaits_seal(self._authority())]

    def _is_saved(self, run: Run) -> bool:
        """Return whether all events of the run are stored.

        Events are saved in order, so it is enough to check the newest event.
        """
        return run.newest_event is not None and self._clock.load_event(run.newest_event) is not None
