"""Determines whether this member's clock is current enough to contradict what another member has reported."""

from dataclasses import dataclass
from math import inf

from coterie_protocols.consensus.paxos import is_quorum
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.triggers.workflow_starter import SYNC_GRACE_PERIOD_S
from coterie_protocols.stimuli import Instant


@dataclass(slots=True)
class CatchUpTracker:
    """Tracks this member's pauses and its contact with the voters. Call `update` regularly, and before each use."""

    resumed_at: float = -inf
    """The monotonic time at which this machine last woke up from a pause."""
    is_caught_up: bool = False
    """Whether it has had all the events of a quorum since it last started, paused or lost that quorum."""
    has_waited: bool = False
    """Whether the members that it can reach, if any, have had time to send their events."""
    is_steady: bool = False
    """Whether the above stay the same until this member pauses, or gains or loses a quorum."""
    _awake_since: float = inf
    _quorum_since: float = inf

    def update(self, replica: ReplicaQueries, now: Instant) -> None:
        if (resumed_at := replica.local.get_resume_time(now)) > self.resumed_at:
            self.resumed_at = resumed_at
            self._awake_since = self._quorum_since = inf
        self._awake_since = min(self._awake_since, now.monotonic)
        self._quorum_since = inf if replica.finality.missing_voters else min(self._quorum_since, now.monotonic)
        # Right after a pause, the known heads of the other members are as old as this member's own.
        waited_since = now.monotonic - (SYNC_GRACE_PERIOD_S if len(replica.members) > 1 else 0.0)
        self.has_waited = self._awake_since <= waited_since
        self.is_caught_up = self._quorum_since <= waited_since and (self.is_caught_up or _has_events_of_quorum(replica))
        self.is_steady = self.is_caught_up or (self.has_waited and self._quorum_since == inf)


def _has_events_of_quorum(replica: ReplicaQueries) -> bool:
    voters = replica.finality.voters
    known = [
        voter
        for voter in voters
        if replica.finality.is_reachable(voter)
        and (voter == replica.me or replica.log.has_events(replica.members.get_heads(voter)))
    ]
    return not replica.log.is_partial and is_quorum(voters, known)
