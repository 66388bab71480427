"""Whether a member is fit for work. Jobs, polling, schedules, reports, notifications and copies all follow this.

An unfit member claims no jobs and accepts no copies. It keeps any other duty only while no fit member can take it. It
still votes, and serves the copies that it has.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.claims.workers import Tags, has_singleton_tag

DRAINING: Final = "it is draining"


@dataclass(frozen=True, slots=True)
class Fitness:
    """The fitness of the members, according to their last announcements."""

    _candidates: Candidates

    def get_fault(self, peer: PeerId) -> str:
        """Return what is wrong with a member's machine, or an empty string."""
        machine = self._candidates.get_machine(peer)
        return machine.pause_reason if machine and machine.is_unfit else ""

    def explain(self, peer: PeerId) -> str:
        """Return why a member is unfit, or an empty string if it is fit."""
        return self.get_fault(peer) or (DRAINING if self._candidates.is_draining(peer) else "")

    def is_fit(self, peer: PeerId) -> bool:
        return not self.explain(peer)

    def elect(self, ranking: Sequence[PeerId]) -> PeerId:
        """Return the first fit member of a ranking, or its first member if none can take over."""
        return next(filter(self.is_fit, ranking), ranking[0])

    def may_serve(self, tags: Tags) -> bool:
        """Return whether this peer may give a task to a worker with these tags."""
        candidates = self._candidates
        if self.is_fit(candidates.me):
            return True
        if candidates.has_duplicate or not has_singleton_tag(tags):
            return False
        successors = (
            peer for peer in candidates.find_competitors(tags) if candidates.has_worker(peer, tags, free=True)
        )
        return not any(map(self.is_fit, successors))
