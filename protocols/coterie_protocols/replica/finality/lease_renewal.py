"""Renews the leases of this peer's protected tasks with a quorum.

A lease runs from the time at which a request was sent, so it ends no later than the voters assume.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.consensus.paxos import has_enough_votes
from coterie_protocols.consensus.sequence import Epoch
from coterie_protocols.effects import Send
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.finality.voter import Voter
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.claims.held_claims import HeldClaim
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.votes import LeaseAck, LeaseRequest

RENEWALS_PER_LEASE: Final = 6
FIRST_RETRY_S: Final = 0.25
"""The interval between requests while the task waits for its first lease."""


@dataclass(slots=True)
class Renewal:
    """The newest acknowledgement of each voter of an epoch. Request times count from `started_at`."""

    epoch: Epoch
    lease_s: float
    started_at: float
    due: float
    acks: dict[PeerId, LeaseAck] = field(default_factory=dict[PeerId, LeaseAck])


class LeaseRenewal:
    """The renewals of the granted claims that this peer holds. Times are monotonic seconds."""

    def __init__(self, scheduler: Scheduler, voter: Voter) -> None:
        self._scheduler = scheduler
        self._voter = voter
        self._renewals: dict[Cid, Renewal] = {}

    def _find_granted(self) -> Iterator[tuple[HeldClaim, Epoch, float]]:
        state, quorum = self._scheduler.state, self._scheduler.quorum
        for held in self._scheduler.held.values():
            run = quorum.get_run(held.key[0]) if held.is_protected and quorum.me in state.members else None
            grant = None if run is None else run.get_grant(held.key[1], state.authority)
            epoch = None if run is None else quorum.get_epoch(run)
            if epoch is not None and grant is not None and grant.claim.cid == held.claim.cid:
                yield held, epoch, grant.op.lease_ms / 1000

    def renew_when_due(self, reaction: Reaction) -> None:
        now, previous, self._renewals = reaction.now.monotonic, self._renewals, {}
        for held, epoch, lease_s in self._find_granted():
            renewal = previous.get(held.claim.cid)
            if renewal is None or renewal.epoch != epoch:
                renewal = Renewal(epoch, lease_s, now, now)
            self._renewals[held.claim.cid] = renewal
            if renewal.due <= now:
                self._request(held, renewal, reaction)

    def _request(self, held: HeldClaim, renewal: Renewal, reaction: Reaction) -> None:
        now, quorum = reaction.now.monotonic, self._scheduler.quorum
        interval_s = renewal.lease_s / RENEWALS_PER_LEASE
        renewal.due = now + (interval_s if held.lease_until > now else min(interval_s, FIRST_RETRY_S))
        sent_ms = int(1000 * (now - renewal.started_at))
        request = LeaseRequest(*held.key, held.claim.cid, renewal.epoch.position, sent_ms)
        for voter in renewal.epoch.voters:
            if voter != quorum.me and quorum.is_reachable(voter):
                reaction.effects.append(Send(voter, encode_message(request)))
            elif voter == quorum.me and (ack := self._voter.acknowledge(request)) is not None:
                self.on_acknowledgement(voter, ack, now)

    def on_acknowledgement(self, peer: PeerId, ack: LeaseAck, now: float) -> None:
        request = ack.request
        renewal, held = self._renewals.get(request.claim), self._scheduler.held.get(request.claim)
        if (
            renewal is None
            or held is None
            or request.epoch != renewal.epoch.position
            or peer not in renewal.epoch.voters
        ):
            return
        renewal.acks[peer] = ack
        for sent_ms in {item.request.sent_ms for item in renewal.acks.values()}:
            since = {voter: item.restored for voter, item in renewal.acks.items() if item.request.sent_ms >= sent_ms}
            if has_enough_votes(renewal.epoch.voters, since):
                sent_at = min(now, renewal.started_at + sent_ms / 1000)
                held.lease_until = max(held.lease_until, sent_at + renewal.lease_s)

    def deadline(self, now: float) -> float:
        renewals = (self._renewals.get(held.claim.cid) for held, _, _ in self._find_granted())
        return min((now if renewal is None else renewal.due for renewal in renewals), default=float("inf"))
