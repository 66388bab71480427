"""Offer acknowledgements, which ensure that the other members know this peer as a candidate (SPEC.md, section 8).

The nearest candidate starts a job without asking anyone, and relies on the others to ask it (see `claim_acks`). They do
so only if they know its *offer*: that it is an online member, and which jobs it accepts. After a start or a change of
its offer, a peer therefore claims no job until each online member has acknowledged the offer, and until it has received
the claims that those members wrote before.
"""

from dataclasses import dataclass, field, replace
from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.effects import Send
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.announcer import Announcer
from coterie_protocols.presence.router import DIRECT_ONLY_S, QUERY_INTERVAL_S, Router
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.claims.claim_acks import ACK_WAIT_S_MAX
from coterie_protocols.sync.messages import ANNOUNCED_ENVELOPES_MAX, OfferAck, OfferQuery

FIRST_CONTACT_S_MAX: Final = 3.0
"""A member from which nothing has arrived this long after the first query is declared offline."""
ANSWER_S_MAX: Final = 10.0
"""A member that is online but has not answered for this long is declared offline."""
SCANNED_MEMBERS_MAX: Final = 16
SCAN_INTERVAL_S: Final = 0.1
"""How often a larger number of awaited members is examined. Doing so for each answer would take quadratic time."""


@dataclass(slots=True)
class _AwaitedMember:
    asked_at: float
    query_at: float = float("-inf")
    was_connected: bool = False
    seq: int | None = None
    """The length of the member's log when it acknowledged the offer."""


@dataclass(slots=True)
class OfferAcks:
    """Collects the acknowledgements of this peer's offer, and acknowledges other offers."""

    clock: Clock
    candidates: Candidates
    announcer: Announcer
    router: Router
    _offer: object = None
    _query: OfferQuery | None = None
    _asked: set[PeerId] = field(default_factory=set[PeerId])
    _is_asking: bool = False
    """Whether newly discovered members are asked too, because a member that has not answered may know of others.

    A member that joins after all have answered presents its own offer instead.
    """
    _awaited: dict[PeerId, _AwaitedMember] = field(default_factory=dict[PeerId, _AwaitedMember])
    _unanswered: set[PeerId] = field(default_factory=set[PeerId])
    """The members that were declared offline instead of acknowledging the offer."""
    _offline: set[PeerId] = field(default_factory=set[PeerId])
    """Those of them that are asked again when they come online."""
    _scan_at: float = float("-inf")

    def update(self, now: float) -> list[Send]:
        """Decide whether this peer may claim jobs, and return the queries that are due."""
        if (offer := self._describe_offer()) != self._offer:
            self._offer, self._is_asking = offer, offer is not None
            self._asked, self._awaited, self._offline, self._unanswered = {self.candidates.me}, {}, set(), set()
            self._query = OfferQuery(*self.announcer.get_next_position())
            self.announcer.request_announcement()
        if not (self._is_asking or self._awaited or self._offline):
            self.candidates.is_offer_known = True
            return []
        if len(self._awaited) > SCANNED_MEMBERS_MAX and now < self._scan_at:
            return []
        self._scan_at = now + SCAN_INTERVAL_S
        members, presence = self.candidates.state.members, self.router.presence
        unasked = set(filter(presence.is_alive, self._offline))
        if self._is_asking:
            unasked |= members.keys() - self._asked
        self._asked |= unasked
        self._offline -= unasked
        self._unanswered -= unasked
        self._awaited |= {peer: _AwaitedMember(now) for peer in sorted(unasked)}
        self._awaited = {peer: wait for peer, wait in self._awaited.items() if self._keep_waiting(peer, wait, now)}
        self._is_asking &= bool(self._awaited or self._unanswered)
        self.candidates.is_offer_known = not self._awaited
        return [send for peer, wait in self._awaited.items() for send in self._ask(peer, wait, now)]

    def _describe_offer(self) -> object:
        """Return the inputs of `Candidates.find_nearer_rivals` that can change at runtime, or None if no job fits."""
        candidates = self.candidates
        if not candidates.settings.slots or not candidates.state.authority.has_role(candidates.me, "work"):
            return None
        resources = candidates.machine and replace(candidates.machine.per_job, disk=0)
        return candidates.settings.labels, candidates.policy, resources

    def _keep_waiting(self, peer: PeerId, wait: _AwaitedMember, now: float) -> bool:
        presence = self.router.presence
        if not self.candidates.state.authority.has_role(peer, "work"):
            return False
        if wait.seq is not None and self.clock.get_log_length(peer) >= wait.seq:
            return False
        is_alive = presence.is_alive(peer)
        limit_s = ACK_WAIT_S_MAX if wait.seq is not None else ANSWER_S_MAX if is_alive else FIRST_CONTACT_S_MAX
        if now >= wait.asked_at + limit_s:
            presence.declare_offline(peer, now)
        if not presence.is_offline(peer):
            return True
        self._unanswered.add(peer)
        if not is_alive:  # a member that sends heartbeats but cannot hear us must not block us again and again
            self._offline.add(peer)
        return False

    def _ask(self, peer: PeerId, wait: _AwaitedMember, now: float) -> list[Send]:
        assert self._query is not None, "members are awaited only after the first update"
        is_connected = self.router.presence.is_connected(peer)
        if now < wait.query_at and is_connected == wait.was_connected:
            return []
        gossip = now >= wait.asked_at + DIRECT_ONLY_S
        # Every member processes each announcement, so the queries must not be repeated faster than they are answered.
        announcements = len(self._awaited) / ANNOUNCED_ENVELOPES_MAX if gossip and not is_connected else 0
        wait.query_at, wait.was_connected = now + QUERY_INTERVAL_S * max(1, announcements), is_connected
        return self.router.send(peer, self._query, gossip=gossip)

    def record_ack(self, peer: PeerId, ack: OfferAck) -> bool:
        """Record an acknowledgement. Return whether it shows that events of the member are missing."""
        wait = self._awaited.get(peer)
        if wait is None or OfferQuery(ack.boot_ms, ack.number) != self._query:
            return False
        if wait.seq is None:
            wait.seq = ack.seq
        return self.clock.get_log_length(peer) < wait.seq

    def answer(self, peer: PeerId, query: OfferQuery, *, by_gossip: bool) -> list[Send]:
        """Acknowledge a member's offer if it is known here. Otherwise the member repeats its query."""
        announcement = self.router.presence.get_status(peer).announcement
        if announcement is None or (announcement.boot_ms, announcement.number) < (query.boot_ms, query.number):
            return []
        if not self.candidates.state.authority.has_role(peer, "work"):
            return []
        ack = OfferAck(query.boot_ms, query.number, self.clock.get_log_length(self.candidates.me))
        return self.router.send(peer, ack, gossip=by_gossip)

    def deadline(self) -> float:
        """Return the time of the next query, or infinity if no member is awaited."""
        if len(self._awaited) > SCANNED_MEMBERS_MAX:
            return self._scan_at
        return min((wait.query_at for wait in self._awaited.values()), default=float("inf"))
