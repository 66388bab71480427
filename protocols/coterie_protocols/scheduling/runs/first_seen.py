"""Tracks when each run was first seen by a member other than its submitter.

A run that was submitted during a partition is new to the other members when the partition ends.
"""

from collections.abc import Set as AbstractSet

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import RunId
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.runs.run import Run


class FirstSeenTracker:
    """The runs that no other member has seen yet, by submitter."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._unseen: dict[PeerId, list[tuple[int, Run]]] = {}

    def rebind(self, clock: Clock) -> None:
        """Use `clock`, which has taken over the contents of the previous one."""
        self._clock = clock

    def add_run(self, header: Header, run: Run) -> None:
        self._unseen.setdefault(header.author, []).append((header.seq, run))

    def drop_runs(self, run_ids: AbstractSet[RunId]) -> None:
        for author, runs in list(self._unseen.items()):
            self._unseen[author] = [item for item in runs if item[1].id not in run_ids]

    def add_event(self, header: Header) -> None:
        """Mark the runs that the event's author has seen.

        The first member to see a run writes an event whose parents include an event of the submitter.
        """
        if self._unseen.keys() <= {header.author}:
            return
        for cid in header.parents:
            parent = self._clock.header(cid)
            if parent is None or parent.author == header.author or parent.author not in self._unseen:
                continue
            for seq, run in (runs := self._unseen.pop(parent.author)):
                if seq <= parent.seq:
                    run.first_seen_ms = header.time_ms
            if later := [item for item in runs if item[0] > parent.seq]:
                self._unseen[parent.author] = later
