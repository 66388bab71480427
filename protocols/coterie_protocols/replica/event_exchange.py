"""Event synchronization: sends sync requests, responds to those of other peers, and handles completed responses."""

from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import ShortFrontier, shortened
from coterie_protocols.clock.ops import CutPart
from coterie_protocols.effects import Send, SendEvents, SendPart
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.excerpts import Excerpts
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import (
    CHECKPOINTS_SHOWN_MAX,
    HEEDS_CHECKPOINTS,
    KNOWS_CUT_PARTS,
    AllWanted,
    Forgotten,
    JoinRefused,
    SyncDone,
    SyncRequest,
)
from coterie_protocols.sync.sync import Recovery, Sync, answer

TOO_OLD: Final = (
    "the other members have pruned old history that this release of Coterie needs; upgrade Coterie on this machine"
)

NO_WORD: Final = (
    "the pruned history has no valid checkpoint; this is fixed automatically once an admin's machine is online"
)

OWN_MAX: Final = 100
"""The number of events that a joining peer may write before its first sync response and still be considered new."""


class EventExchange:
    """Synchronizes the clock with other peers. `Sync` decides when to send a request; this class chooses the peer."""

    def __init__(
        self,
        me: PeerId,
        sync: Sync,
        clock: Clock,
        state: State,
        presence: Presence,
        scheduler: Scheduler,
        recovery: Recovery,
        partial_snapshots: Excerpts,
    ) -> None:
        self._me = me
        self._sync = sync
        self._clock = clock
        self._state = state
        self._presence = presence
        self._scheduler = scheduler
        self._recovery = recovery
        self._excerpts = partial_snapshots
        self._missed: frozenset[Cid] = frozenset()
        self._rumour: tuple[Cid, ...] = ()
        self._signed_at = float("-inf")
        self._unproven: dict[PeerId, float] = {}  # queried peer -> time of our last heartbeat before the request
        self._is_new: bool | None = None
        """Whether this peer had no history at its first request and has not received a complete response since."""
        self._asked_for_excerpt: PeerId | None = None

    def ask(self, peer: PeerId, reaction: Reaction, *, beside: bool = False) -> bool:
        """Request missing events from a peer, unless a request is already open. For `concurrent`, see `Sync.begin`.

        A joining peer always sends a request to the first admin, because it accepts a partial snapshot only from an
        admin.
        """
        if self._is_new is None:
            self._is_new = self._knows_only_entries()
        wants_snapshot = self._is_new and not self._awaits_excerpt() and self._state.authority.may(peer, "admin")
        started = self._sync.begin(peer, reaction.now.monotonic, beside=beside or wants_snapshot)
        if started:
            self._unproven.setdefault(peer, self._signed_at)
            self._asked_for_excerpt = peer if wants_snapshot else self._asked_for_excerpt
            request = SyncRequest(shortened(self._clock.frontier), self._clock.fingerprint, excerpt=wants_snapshot)
            reaction.effects.append(Send(peer, encode_message(request)))
        return started

    def _knows_only_entries(self) -> bool:
        """Return whether this peer has only the entries of other peers, and few events of its own."""
        return all(tip.seq <= (OWN_MAX if author == self._me else 1) for author, tip in self._clock.frontier.items())

    def _awaits_excerpt(self) -> bool:
        return self._asked_for_excerpt is not None and self._sync.is_asked(self._asked_for_excerpt)

    def takes_excerpt_of(self, peer: PeerId) -> bool:
        """Return whether to accept a partial snapshot from the peer: only from the queried admin, and only while
        new.
        """
        return bool(self._is_new) and peer == self._asked_for_excerpt and self._sync.is_asked(peer)

    def ask_anew(self, reaction: Reaction) -> None:
        """Replace the open requests with new ones, because most of their responses would now be redundant."""
        for peer in self._sync.asked:
            self._sync.end(peer)
            self.ask(peer, reaction, beside=True)

    def ask_for_all(self, reaction: Reaction) -> None:
        """Send a request with an empty frontier. If the responder has pruned events, its clock replaces ours."""
        peer = self._sync.choose(self._presence.connected(self._state.members))
        if peer is not None and self._sync.begin(peer, reaction.now.monotonic, beside=True):
            reaction.effects.append(Send(peer, encode_message(SyncRequest((), bytes(32)))))

    def ask_anybody(self, reaction: Reaction, but: PeerId | None = None, *, beside: bool = False) -> bool:
        """Request events from a connected member, choosing `avoid` only if there is no other."""
        peers = self._presence.connected(self._state.members)
        chosen = self._sync.choose([peer for peer in peers if peer != but] or peers)
        return chosen is not None and self.ask(chosen, reaction, beside=beside)

    def ask_when_due(self, reaction: Reaction) -> None:
        """Retry requests that timed out, and send periodic anti-entropy requests because gossip can lose events."""
        now = reaction.now.monotonic
        if any([self._sync.expired(now), self._sync.round_due(now)]):  # evaluate both: after a suspend, both are due
            self.ask_anybody(reaction, beside=True)

    def look_for(self, heads: tuple[Cid, ...], peer: PeerId, reaction: Reaction) -> None:
        """Request events if `peer` announced heads that we do not have."""
        if all(self._clock.knows(head) for head in heads):
            return
        is_connected = self._presence.reaches(peer)
        requested = self.ask(peer, reaction) if is_connected else self.ask_anybody(reaction)
        if not requested:  # the open request may deliver them; otherwise retry when it completes
            self._rumour = heads

    def answer(self, peer: PeerId, request: SyncRequest, reaction: Reaction) -> None:
        """Send a peer the events that it lacks, and in the same response request the events that only it has."""
        now = reaction.now.monotonic
        has_unknown_events = self._lacks_something_of(request)
        if request.have and not has_unknown_events:  # our log is complete; an empty frontier would not prove that
            self._recovery.end(now)
        wants_reply = has_unknown_events and self._sync.begin(peer, now)
        snapshot = (
            self._excerpts.make(peer, reaction.now.wall_ms, reply_wanted=wants_reply) if request.excerpt else None
        )
        if snapshot is not None:
            reaction.effects.append(snapshot)
            return
        self._tell(peer, request.have, request.fingerprint, reaction, reply_wanted=wants_reply)

    def _tell(
        self, peer: PeerId, have: ShortFrontier, fingerprint: bytes, reaction: Reaction, *, reply_wanted: bool
    ) -> None:
        """Send the events that a peer lacks, or the whole clock if some of them have been pruned.

        A peer that has only a partial snapshot does not respond to members that lack events below its horizon. They
        retry with another member.
        """
        if not self._clock.cut.is_behind(have):
            reaction.effects.append(answer(peer, have, fingerprint, self._clock, reply_wanted=reply_wanted))
        elif self._clock.excerpt is not None:
            return
        elif self._hand_over(peer, reaction):
            reaction.effects.append(SendEvents(peer, (), reply_wanted, but_old=True))

    def answer_in_parts(self, peer: PeerId, request: AllWanted, reaction: Reaction) -> None:
        """Send one chunk of the full clock to a joining peer that has a partial snapshot."""
        is_pruned = bool(self._clock.cut)
        if self._clock.excerpt is None and (request.after or not is_pruned or self._hand_over(peer, reaction)):
            reaction.effects.append(SendPart(peer, request.after, but_old=is_pruned))

    def _hand_over(self, peer: PeerId, reaction: Reaction) -> bool:
        """Send the checkpoints by which we pruned to a peer that lacks pruned events.

        Return False and send a rejection instead if the peer does not support them, or if no checkpoint is effective.
        """
        announcement = self._presence.sighting(peer).announcement
        events = map(self._clock.stored, self._state.vouchers(CHECKPOINTS_SHOWN_MAX))
        checkpoint_events = [event for event in events if event is not None]
        in_parts = any(isinstance(op, CutPart) for event in checkpoint_events for op in event.ops)
        required_version = KNOWS_CUT_PARTS if in_parts else HEEDS_CHECKPOINTS
        if announcement is not None and announcement.version < required_version:
            reaction.effects.append(Send(peer, encode_message(JoinRefused(TOO_OLD))))
            return False
        if not checkpoint_events:
            reaction.effects.append(Send(peer, encode_message(JoinRefused(NO_WORD))))
            return False
        for start in range(0, len(checkpoint_events), CHECKPOINTS_SHOWN_MAX):
            message = Forgotten(tuple(event.data for event in checkpoint_events[start : start + CHECKPOINTS_SHOWN_MAX]))
            reaction.effects.append(Send(peer, encode_message(message)))
        return True

    def _lacks_something_of(self, request: SyncRequest) -> bool:
        """Return whether the requester has events that we lack.

        A fork that only the requester knows is detected in the next anti-entropy round.
        """
        if request.fingerprint == self._clock.fingerprint:
            return False
        return bool(self._clock.forks) or self._clock.lacks(request.have)

    def answered(self, peer: PeerId, message: SyncDone, reaction: Reaction) -> None:
        """Handle the end of a sync response, and send another request if events are still missing."""
        self._sync.end(peer)
        self._is_new = False
        if (announced_at := self._unproven.pop(peer, None)) is not None:
            self._scheduler.held.renew(announced_at)
        self._recovery.end(reaction.now.monotonic)
        if message.reply_wanted:
            self._tell(peer, message.have, message.fingerprint, reaction, reply_wanted=False)
        missing = frozenset(self._clock.missing())
        if missing - self._missed:  # only newly missing parents: fabricated ones must not cause endless requests
            self.ask_anybody(reaction, but=peer)
        self._missed = missing
        unknown_heads, self._rumour = self._rumour, ()
        if not all(self._clock.knows(head) for head in unknown_heads):
            self.ask_anybody(reaction, but=peer)

    def announced(self, reaction: Reaction) -> None:
        """Record that we sent an announcement.

        Our leases are renewed only by a later sync response, which proves that another member can hear us.
        """
        self._signed_at = reaction.now.monotonic
        if len(self._state.members) == 1:
            self._scheduler.held.renew(self._signed_at)
        elif self._scheduler.held.needs_company():
            self.ask_anybody(reaction, beside=True)

    def forget(self, peer: PeerId) -> None:
        """Drop the open request to a peer that has disconnected."""
        self._sync.forget(peer)
        self._unproven.pop(peer, None)
