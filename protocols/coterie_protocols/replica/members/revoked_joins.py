"""Removes peers that were admitted by a revoked invitation.

A revoked invitation can admit a peer if, for example, the issuer was removed on the other side of a network partition.
The events of such a peer have no effect until an admin removes the peer explicitly. After the removal, the tasks that
the peer completed take effect, unless the invitation was revoked too long ago to have been used in good faith.
"""

from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.ops import Remove
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State

GOOD_FAITH_PERIOD_MS: Final = 7 * 86_400_000
FALLBACK_DELAY_S: Final = 10.0
"""How long other admins wait for the admin with the lowest peer id to write the removal.

That admin may run a release that does not support such removals.
"""


class RevokedJoins:
    """Tracks how long the peers admitted by a revoked invitation have awaited removal. Times are monotonic seconds."""

    def __init__(self, me: PeerId, clock: Clock, state: State, presence: Presence, event_log: EventLog) -> None:
        self._me = me
        self._clock = clock
        self._state = state
        self._presence = presence
        self._event_log = event_log
        self._since: float | None = None

    def remove_when_due(self, reaction: Reaction) -> None:
        """Remove the peers admitted by a revoked invitation, if it is this peer's turn."""
        authority = self._state.authority
        revoked = sorted(authority.revoked_joins) if authority.has_role(self._me, "admin") else []
        if not revoked:
            self._since = None
            return
        if self._since is None:
            self._since = reaction.now.monotonic
        if reaction.now.monotonic < self.deadline():
            return
        for peer in revoked:
            former, tip = authority.former[peer], self._clock.frontier[peer]
            is_old = reaction.now.wall_ms - former.time_ms > GOOD_FAITH_PERIOD_MS
            seq, last = (0, None) if is_old else (tip.seq, tip.cid)
            reason = "its invitation had been revoked before it joined"
            parents = () if last is None else (last,)
            self._event_log.write((Remove(peer, seq, last, reason),), reaction, required_parents=parents)
        self._since = None

    def deadline(self) -> float:
        """Return the time at which this peer writes the removals, or infinity if none is needed."""
        if self._since is None:
            return float("inf")
        authority = self._state.authority
        admins = [
            peer for peer in authority.members if authority.has_role(peer, "admin") and self._presence.is_alive(peer)
        ]
        return self._since if self._me == min([self._me, *admins]) else self._since + FALLBACK_DELAY_S
