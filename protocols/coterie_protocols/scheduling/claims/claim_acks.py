"""Claim acknowledgements, which prevent two members from starting the same attempt (SPEC.md, section 8).

The nearest candidate starts at once. Any other claimant first asks each nearer candidate to acknowledge its claim. A
candidate does so only once it regards that claim as the holder of the attempt, and from then on it writes no rival.
"""

from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.effects import Send
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.router import DIRECT_ONLY_S, QUERY_INTERVAL_S, Router
from coterie_protocols.scheduling.claims.leases import Leases
from coterie_protocols.sync.messages import ANNOUNCED_CLAIMS_MAX, ClaimAck, ClaimQuery

ACK_WAIT_S_MAX: Final = 60.0
"""A member that sends heartbeats but no acknowledgement for this long is declared offline."""


@dataclass(slots=True)
class AwaitedAcks:
    """The members that have yet to acknowledge one of our claims. Times are monotonic seconds."""

    claim: Cid
    peers: set[PeerId]
    claimed_at: float
    needs_events: bool = False
    """Whether an acknowledgement counts only once the events that its sender wrote before it have arrived."""
    query_at: float = float("-inf")
    _acked_seqs: dict[PeerId, int] = field(default_factory=dict[PeerId, int])

    def record(self, peer: PeerId, ack: ClaimAck, log_length: int) -> bool:
        """Record an acknowledgement. Return whether the query has to be repeated, because events are missing."""
        if self.needs_events and peer in self.peers and log_length < self._acked_seqs.setdefault(peer, ack.seq):
            return True
        self.peers.discard(peer)
        return False

    def poll(self, router: Router, now: float) -> list[Send]:
        """Stop waiting for offline members, and return the queries that are due."""
        presence = router.presence
        if now >= self.claimed_at + ACK_WAIT_S_MAX:
            for peer in self.peers:
                presence.declare_offline(peer, now)
        self.peers = set(filter(presence.is_alive, self.peers))
        if now < self.query_at:
            return []
        self.query_at = now + QUERY_INTERVAL_S
        is_overdue = now >= self.claimed_at + DIRECT_ONLY_S
        return [
            send
            for peer in sorted(self.peers)
            for send in router.send(peer, ClaimQuery(self.claim), gossip=is_overdue or not presence.is_connected(peer))
        ]


@dataclass(frozen=True, slots=True)
class _UnansweredQuery:
    expires_at: float
    by_gossip: bool


@dataclass(slots=True)
class ClaimAcknowledger:
    """Answers the queries of other claimants. A query usually arrives before its claim, which travels by gossip."""

    leases: Leases
    router: Router
    _queries: dict[PeerId, dict[Cid, _UnansweredQuery]] = field(
        default_factory=dict[PeerId, dict[Cid, _UnansweredQuery]]
    )

    def add_query(self, peer: PeerId, claim: Cid, now: float, *, by_gossip: bool) -> bool:
        """Record a query. Return whether it repeats one that is still unanswered."""
        queries = self._queries.setdefault(peer, {})
        is_repeated = claim in queries
        if is_repeated or len(queries) < ANNOUNCED_CLAIMS_MAX:
            queries[claim] = _UnansweredQuery(now + 2 * QUERY_INTERVAL_S, by_gossip)
        return is_repeated

    def answer(self, own_seq: int, now: float) -> list[Send]:
        """Acknowledge the queried claims that hold their attempts, and drop expired queries."""
        acks: list[Send] = []
        for peer, queries in list(self._queries.items()):
            for claim, query in list(queries.items()):
                if is_holder := self.leases.has_claim(claim):
                    acks += self.router.send(peer, ClaimAck(claim, own_seq), gossip=query.by_gossip)
                if is_holder or query.expires_at <= now:
                    del queries[claim]
            if not queries:
                del self._queries[peer]
        return acks
