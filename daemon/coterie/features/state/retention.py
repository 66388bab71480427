"""Frees the state of jobs that have succeeded, and applies the `keep` setting to that of the others."""

from collections.abc import Callable
from math import inf
from typing import Final

from coterie.cluster.retention.eviction import DAY_MS, GRACE_PERIOD_MS, ClockJumpDetector, RetentionLimits
from coterie.features.state.saves import Save, has_succeeded
from coterie.features.state.store import StateStore
from coterie.node.interface import Node
from coterie.system.disk import write_file_durably
from coterie_protocols.replica.history.pruning import PINNED_RUNS_TOPIC
from coterie_protocols.scheduling.notes import FREED_TOPIC
from coterie_protocols.scheduling.runs.run_numbers import get_first_run

EVICTED_FILE: Final = "evicted-until"
"""Has the time at which the run of the last evicted save ended. Another holder would otherwise bring that save back."""


class StateRetention:
    """`compute_limits` takes the space that evictable saves use."""

    def __init__(self, node: Node, store: StateStore, compute_limits: Callable[[int], RetentionLimits]) -> None:
        self._node = node
        self._store = store
        self._compute_limits = compute_limits
        self._clock = ClockJumpDetector()
        self._file = store.directory / EVICTED_FILE
        recorded = self._file.read_bytes() if self._file.exists() else b""
        self._evicted_until_ms = int(recorded) if recorded.isdigit() else 0

    def would_keep(self, save: Save) -> bool:
        return not self.is_obsolete(save) and self._get_ended_ms(save) > self._evicted_until_ms

    def is_obsolete(self, save: Save) -> bool:
        run = self._node.runs.get(save.slot.run)
        if run is None:
            return save.time_ms < self._node.log.horizon_ms
        is_freed = run.id in self._node.coterie.get_notes(FREED_TOPIC) and run.id in self._node.runs.find_freed()
        return is_freed or has_succeeded(self._node, run, save.slot.task)

    def _get_ended_ms(self, save: Save) -> float:
        """Return when a save began to age, or infinity if its run is unfinished, pinned or undelivered."""
        if save.slot.run in self._node.coterie.get_notes(PINNED_RUNS_TOPIC):
            return inf
        run = self._node.runs.get(save.slot.run)
        if run is None:
            return save.time_ms
        if self._node.runs.awaits_delivery(run):  # a list that has lost its dispatcher has its results only in a save
            return inf
        return self._node.runs.get_ended_ms(run) or inf

    async def free(self, target_bytes: int, *, dry_run: bool) -> list[int]:
        """Evict the oldest saves, and return their sizes. May raise UserError."""
        evicted = self._plan_evictions(target_bytes)
        if evicted and not dry_run:
            self._evicted_until_ms = max(self._evicted_until_ms, int(self._get_ended_ms(evicted[-1])))
            for save in evicted:
                await self._store.remove(save)
            write_file_durably(self._file, b"%d" % self._evicted_until_ms)  # last, because the disk may have been full
        return [save.size for save in evicted]

    def _plan_evictions(self, target_bytes: int) -> list[Save]:
        now = self._node.now()
        is_steady = self._clock.is_steady(now.wall_ms / 1000, now.monotonic)
        saves = sorted(self._store.saves.values(), key=self._get_ended_ms)
        saves = [save for save in saves if self._get_ended_ms(save) < now.wall_ms - GRACE_PERIOD_MS]
        if not saves:
            return []
        repeated = {get_first_run(run) for run in self._node.runs.unfinished}
        saves = [save for save in saves if save.slot.series not in repeated]
        size = sum(save.size for save in saves)
        days, bytes_max = self._compute_limits(size)
        oldest_ms = now.wall_ms - days * DAY_MS if is_steady and days is not None else -inf
        if bytes_max is not None:
            target_bytes = max(target_bytes, size - bytes_max)
        evicted: list[Save] = []
        for save in saves:
            if target_bytes > 0 or self._get_ended_ms(save) < oldest_ms:
                evicted.append(save)
                target_bytes -= save.size
        return evicted
