"""Event synchronization: sends sync requests, responds to those of other peers, and handles completed responses.

Theory of operation
-------------------

Gossip can lose events, so peers also pull them. The requester sends its frontier in a `SyncRequest`. The responder
sends the events beyond that frontier, followed by `SyncDone`. If the request shows that the responder lacks events too,
`SyncDone` asks for a reply, so one exchange synchronizes both clocks. The request to each peer is in one of two states,
which `SyncScheduler` tracks:

    idle --(request sent, or reply requested)--> open --(SyncDone, timeout or disconnect)--> idle

Normally only one request is open, because a second would return the same events. Anti-entropy rounds, retries after a
timeout and lease renewals are *concurrent*: they ignore open requests to other peers, so that a peer that stalls cannot
block them. No request starts while a sync response is replacing the clock (see `state_transfer`).

Three mechanisms build on the exchange, each with its own fields:

Following up (`_unknown_heads`, `_missing_parents`). If a peer announces unknown heads while a request is open, the
heads are remembered. When a response completes and they are still unknown, or when a parent is missing that was not
missing after the previous response, another request is sent, preferably to a different member. Each cause is consumed
once, so fabricated heads or parents cannot keep the requests going.

Renewing leases (`_announced_at`, `_unconfirmed_heartbeats`). Sending a heartbeat does not prove that anyone received
it, but a response to a later request shows that a member was reachable after it. Each request therefore records the
time of the preceding heartbeat, and `SyncDone` renews the local leases from that time. The oldest unconfirmed time is
kept for each peer, because a late response may belong to an earlier request. This errs toward early expiry.

Joining (`_is_new`, `_snapshot_source`). `_is_new` is None until the first request. It then becomes True if the clock
has no history yet, and False for good with the first complete response. A new peer asks one admin at a time for a
partial snapshot, and accepts one only from that admin while that request is open. An established peer therefore never
trades its clock for a snapshot.
"""

from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import ShortFrontier, shorten_frontier
from coterie_protocols.effects import Send, SendClockChunk, SendEvents
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.history.partial_snapshots import PartialSnapshotBuilder
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import (
    CHECKPOINTS_PER_FRAME_MAX,
    ClockChunkRequest,
    EventsPruned,
    JoinRejected,
    SyncDone,
    SyncRequest,
)
from coterie_protocols.sync.sync import StartupRecovery, SyncScheduler, build_sync_response

NO_EFFECTIVE_CHECKPOINT: Final = (
    "the pruned history has no valid checkpoint; this is fixed automatically once an admin's machine is online"
)

OWN_EVENTS_MAX: Final = 100
"""The number of events that a joining peer may write before its first sync response and still be considered new."""

SKIPPED_ROUNDS_MAX: Final = 9
"""The number of consecutive anti-entropy rounds that are skipped while the connected members announce our events."""


class EventExchange:
    """Synchronizes the clock with other peers.

    `SyncScheduler` decides when to send a request, and this class chooses the peer.
    """

    def __init__(
        self,
        me: PeerId,
        sync: SyncScheduler,
        clock: Clock,
        state: State,
        presence: Presence,
        scheduler: Scheduler,
        recovery: StartupRecovery,
        partial_snapshots: PartialSnapshotBuilder,
    ) -> None:
        self._me = me
        self._sync = sync
        self._clock = clock
        self._state = state
        self._presence = presence
        self._scheduler = scheduler
        self._recovery = recovery
        self._partial_snapshots = partial_snapshots
        self._missing_parents: frozenset[Cid] = frozenset()
        self._unknown_heads: tuple[Cid, ...] = ()
        self._announced_at = float("-inf")
        self._unconfirmed_heartbeats: dict[PeerId, float] = {}
        """For each queried peer, the time of our last heartbeat before the request."""
        self._is_new: bool | None = None
        """Whether this peer had no history at its first request and has not received a complete response since."""
        self._snapshot_source: PeerId | None = None
        self._skipped_rounds = 0

    def request_events(self, peer: PeerId, reaction: Reaction, *, concurrent: bool = False) -> bool:
        """Request missing events from a peer, unless a request is already open.

        For `concurrent`, see `SyncScheduler.start_request`. A joining peer sends a request to the first admin that it
        reaches even if other requests are open, because it accepts a partial snapshot only from an admin.
        """
        if self._is_new is None:
            self._is_new = self._has_only_join_events()
        wants_snapshot = (
            self._is_new and not self._is_awaiting_snapshot() and self._state.authority.has_role(peer, "admin")
        )
        started = self._sync.start_request(peer, reaction.now.monotonic, concurrent=concurrent or wants_snapshot)
        if started:
            self._unconfirmed_heartbeats.setdefault(peer, self._announced_at)
            self._snapshot_source = peer if wants_snapshot else self._snapshot_source
            request = SyncRequest(
                shorten_frontier(self._clock.frontier), self._clock.fingerprint, accepts_snapshot=wants_snapshot
            )
            reaction.effects.append(Send(peer, encode_message(request)))
        return started

    def _has_only_join_events(self) -> bool:
        """Return whether this peer has only the first event of each other peer, and few events of its own."""
        return all(
            tip.seq <= (OWN_EVENTS_MAX if author == self._me else 1) for author, tip in self._clock.frontier.items()
        )

    def _is_awaiting_snapshot(self) -> bool:
        return self._snapshot_source is not None and self._sync.has_open_request(self._snapshot_source)

    def accepts_snapshot_from(self, peer: PeerId) -> bool:
        """Return whether to accept a partial snapshot from `peer`.

        A snapshot is accepted only from the queried admin, and only while the local peer is new.
        """
        return bool(self._is_new) and peer == self._snapshot_source and self._sync.has_open_request(peer)

    def restart_requests(self, reaction: Reaction) -> None:
        """Replace the open requests with new ones, because most of their responses would now be redundant."""
        for peer in self._sync.requested_peers:
            self._sync.finish_request(peer)
            self.request_events(peer, reaction, concurrent=True)

    def request_all_events(self, reaction: Reaction) -> None:
        """Send a request with an empty frontier. If the responder has pruned events, its clock replaces ours."""
        peer = self._sync.choose_peer(self._presence.list_connected(self._state.members))
        if peer is not None and self._sync.start_request(peer, reaction.now.monotonic, concurrent=True):
            reaction.effects.append(Send(peer, encode_message(SyncRequest((), bytes(32)))))

    def request_from_any_member(
        self, reaction: Reaction, avoid: PeerId | None = None, *, concurrent: bool = False
    ) -> bool:
        """Request events from a connected member, choosing `avoid` only if there is no other."""
        peers = self._presence.list_connected(self._state.members)
        chosen = self._sync.choose_peer([peer for peer in peers if peer != avoid] or peers)
        return chosen is not None and self.request_events(chosen, reaction, concurrent=concurrent)

    def request_when_due(self, reaction: Reaction) -> None:
        """Retry requests that timed out, and send periodic anti-entropy requests because gossip can lose events."""
        now = reaction.now.monotonic
        # Both calls change state, and after a suspend both are due.
        timed_out, is_round_due = self._sync.expire_requests(now), self._sync.start_round_if_due(now)
        if is_round_due and not timed_out and self._skipped_rounds < SKIPPED_ROUNDS_MAX and self._is_in_sync():
            self._skipped_rounds += 1
        elif timed_out or is_round_due:
            self._skipped_rounds = 0
            self.request_from_any_member(reaction, concurrent=True)

    def _is_in_sync(self) -> bool:
        """Return whether a request would achieve nothing, according to the connected members' last announcements."""
        if not self._recovery.is_synced or self._scheduler.held.has_user_work() or self._clock.get_missing_parents():
            return False
        statuses = map(self._presence.get_status, self._presence.list_connected(self._state.members))
        return {status.announcement and status.announcement.fingerprint for status in statuses} == {
            self._clock.fingerprint
        }

    def request_missing_heads(self, heads: tuple[Cid, ...], peer: PeerId, reaction: Reaction) -> None:
        """Request events if `peer` announced heads that we do not have."""
        if all(self._clock.has_event(head) for head in heads):
            return
        if not self.request_events_of(peer, reaction):
            self._unknown_heads = heads  # the open request may deliver them; otherwise retry when it completes

    def request_events_of(self, peer: PeerId, reaction: Reaction) -> bool:
        """Request the events that a member has, through another member if it is not connected."""
        is_connected = self._presence.is_connected(peer)
        return self.request_events(peer, reaction) if is_connected else self.request_from_any_member(reaction)

    def respond(self, peer: PeerId, request: SyncRequest, reaction: Reaction) -> None:
        """Send a peer the events that it lacks. In the same response, request the events that we lack."""
        now = reaction.now.monotonic
        has_unknown_events = self._has_unknown_events(request)
        if request.have and not has_unknown_events:  # our log is the longest; an empty frontier would not prove that
            self._recovery.finish(now, may_lack_events=request.fingerprint != self._clock.fingerprint)
        wants_reply = has_unknown_events and self._sync.start_request(peer, now)
        snapshot = (
            self._partial_snapshots.build(peer, reaction.now.wall_ms, reply_wanted=wants_reply)
            if request.accepts_snapshot
            else None
        )
        if snapshot is not None:
            reaction.effects.append(snapshot)
            return
        self._send_events(peer, request.have, request.fingerprint, reaction, reply_wanted=wants_reply)

    def _send_events(
        self, peer: PeerId, have: ShortFrontier, fingerprint: bytes, reaction: Reaction, *, reply_wanted: bool
    ) -> None:
        """Send the events that a peer lacks, or the whole clock if some of them have been pruned.

        If we have only a partial snapshot and the requester lacks events below our horizon, send nothing. The requester
        then retries with another member.
        """
        if not self._clock.horizon.is_ahead_of(have):
            reaction.effects.append(
                build_sync_response(peer, have, fingerprint, self._clock, reply_requested=reply_wanted)
            )
        elif self._clock.partial_snapshot is not None:
            return
        elif self._send_checkpoints(peer, reaction):
            reaction.effects.append(SendEvents(peer, (), reply_wanted, skip_prunable=True))

    def send_clock_chunk(self, peer: PeerId, request: ClockChunkRequest, reaction: Reaction) -> None:
        """Send one chunk of the full clock to a joining peer that has a partial snapshot."""
        is_pruned = bool(self._clock.horizon)
        if self._clock.partial_snapshot is None and (
            request.after or not is_pruned or self._send_checkpoints(peer, reaction)
        ):
            reaction.effects.append(SendClockChunk(peer, request.after, skip_prunable=is_pruned))

    def _send_checkpoints(self, peer: PeerId, reaction: Reaction) -> bool:
        """Send our applied checkpoints to a peer that lacks pruned events.

        Return False and send a rejection instead if no checkpoint is effective.
        """
        events = map(self._clock.load_event, self._state.get_effective_checkpoints(CHECKPOINTS_PER_FRAME_MAX))
        checkpoint_events = [event for event in events if event is not None]
        if not checkpoint_events:
            reaction.effects.append(Send(peer, encode_message(JoinRejected(NO_EFFECTIVE_CHECKPOINT))))
            return False
        for start in range(0, len(checkpoint_events), CHECKPOINTS_PER_FRAME_MAX):
            message = EventsPruned(
                tuple(event.data for event in checkpoint_events[start : start + CHECKPOINTS_PER_FRAME_MAX])
            )
            reaction.effects.append(Send(peer, encode_message(message)))
        return True

    def _has_unknown_events(self, request: SyncRequest) -> bool:
        """Return whether the requester has events that we lack.

        A fork that only the requester knows is detected in the next anti-entropy round.
        """
        if request.fingerprint == self._clock.fingerprint:
            return False
        return bool(self._clock.forks) or self._clock.is_behind(request.have)

    def on_response_complete(self, peer: PeerId, message: SyncDone, reaction: Reaction) -> None:
        """Handle the end of a sync response, and send another request if events are still missing."""
        self._sync.finish_request(peer)
        self._is_new = False
        if (announced_at := self._unconfirmed_heartbeats.pop(peer, None)) is not None:
            self._scheduler.held.renew(announced_at)
        missing = frozenset(self._clock.get_missing_parents())
        self._recovery.finish(reaction.now.monotonic, may_lack_events=bool(missing))
        if message.reply_requested:
            self._send_events(peer, message.have, message.fingerprint, reaction, reply_wanted=False)
        # Only newly missing parents count, so that fabricated ones cannot cause endless requests.
        if missing - self._missing_parents:
            self.request_from_any_member(reaction, avoid=peer)
        self._missing_parents = missing
        unknown_heads, self._unknown_heads = self._unknown_heads, ()
        if not all(self._clock.has_event(head) for head in unknown_heads):
            self.request_from_any_member(reaction, avoid=peer)

    def on_announcement_sent(self, reaction: Reaction) -> None:
        """Record that we sent an announcement.

        Our leases are renewed only by a later sync response, which proves that another member can hear us.
        """
        self._announced_at = reaction.now.monotonic
        if len(self._state.members) == 1:
            self._scheduler.held.renew(self._announced_at)
        elif self._scheduler.held.requires_connectivity():
            self.request_from_any_member(reaction, concurrent=True)

    def drop_peer(self, peer: PeerId) -> None:
        """Drop the open request to a peer that has disconnected."""
        self._sync.cancel_request(peer)
        self._unconfirmed_heartbeats.pop(peer, None)
