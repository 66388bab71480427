"""Measures whether this machine is often asleep or turned off, which makes it a poor voter."""

from math import exp
from typing import Final

import structlog

from coterie.node.ports.events import Store
from coterie.system.disk import DiskFailed

METADATA_KEY: Final = "absences"
RECORD_INTERVAL_S: Final = 600
ABSENCE_S_MAX: Final = 12 * 3600
"""The most that one absence counts, so that a single outage is not often."""
OFTEN_ABSENT_S: Final = 20 * 3600
DECAY_S: Final = 7 * 86_400

log = structlog.get_logger(__name__)


class Absences:
    """The gaps in this daemon's activity, which fade over about a week."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._recorded_at, self._absent_s = map(int, (store.get_metadata(METADATA_KEY) or "0 0").split())

    def record_presence(self, wall_s: int) -> bool:
        """Record that the daemon is running at a Unix time. Return whether the machine is often absent."""
        gap_s = min(wall_s - self._recorded_at, ABSENCE_S_MAX)
        if not 0 <= gap_s < RECORD_INTERVAL_S:
            if self._recorded_at and gap_s > 0:
                new_s = gap_s if gap_s > 2 * RECORD_INTERVAL_S else 0
                self._absent_s = round(self._absent_s * exp(-gap_s / DECAY_S)) + new_s
            self._recorded_at = wall_s
            try:
                self._store.set_metadata(METADATA_KEY, f"{wall_s} {self._absent_s}")
            except DiskFailed as error:  # the caller must go on to announce that the disk is full
                log.warning("cannot record that this machine is running", reason=error.message)
        return self._absent_s >= OFTEN_ABSENT_S
