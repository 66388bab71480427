"""Claim acknowledgements, which prevent two members from starting the same attempt (SPEC.md, section 8).

The nearest candidate starts at once. Any other claimant first asks each nearer candidate to acknowledge its claim. A
candidate does so only once it regards that claim as the holder of the attempt, and from then on it writes no rival.
"""

from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.effects import Send
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.scheduling.leases import Leases
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import ANNOUNCED_CLAIMS_MAX, ClaimAck, ClaimQuery

QUERY_INTERVAL_S: Final = 0.5
ACK_WAIT_S_MAX: Final = 60.0
"""How long to wait for a member that sends heartbeats but no acknowledgement, for example in a one-way partition."""


@dataclass(slots=True)
class AwaitedAcks:
    """The members that have yet to acknowledge one of our claims. Times are monotonic seconds."""

    claim: Cid
    peers: set[PeerId]
    give_up_at: float
    query_at: float = float("-inf")

    def poll(self, presence: Presence, now: float) -> list[Send]:
        """Stop waiting for unreachable members, and return the queries that are due."""
        self.peers = {peer for peer in self.peers if is_reachable(presence, peer) and now < self.give_up_at}
        if now < self.query_at:
            return []
        self.query_at = now + QUERY_INTERVAL_S
        return [Send(peer, encode_message(ClaimQuery(self.claim))) for peer in sorted(self.peers)]


def is_reachable(presence: Presence, peer: PeerId) -> bool:
    """Return whether a member is directly connected, or was until recently and has not been declared offline."""
    return presence.is_alive(peer) and (presence.is_connected(peer) or peer in presence.suspicions)


@dataclass(slots=True)
class ClaimAcknowledger:
    """Answers the queries of other claimants. A query usually arrives before its claim, which travels by gossip."""

    leases: Leases
    _queries: dict[PeerId, dict[Cid, float]] = field(default_factory=dict[PeerId, dict[Cid, float]])
    """For each claimant, the time at which each of its unanswered queries expires."""

    def add_query(self, peer: PeerId, claim: Cid, now: float) -> bool:
        """Record a query. Return whether it repeats one that is still unanswered."""
        queries = self._queries.setdefault(peer, {})
        is_repeated = claim in queries
        if is_repeated or len(queries) < ANNOUNCED_CLAIMS_MAX:
            queries[claim] = now + 2 * QUERY_INTERVAL_S
        return is_repeated

    def answer(self, now: float) -> list[Send]:
        """Acknowledge the queried claims that hold their attempts, and drop expired queries."""
        acks: list[Send] = []
        for peer, queries in list(self._queries.items()):
            for claim, expires_at in list(queries.items()):
                if is_holder := self.leases.has_claim(claim):
                    acks.append(Send(peer, encode_message(ClaimAck(claim))))
                if is_holder or expires_at <= now:
                    del queries[claim]
            if not queries:
                del self._queries[peer]
        return acks
