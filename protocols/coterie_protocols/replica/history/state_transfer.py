"""State transfer: receives a clock or a partial snapshot from another member.

Theory of operation
-------------------

An ordinary sync response adds events to the local clock. That is impossible if the responder has pruned events that
this peer lacks, and slow if this peer is joining. In these cases the local clock is *replaced*. `LogReplacement`
collects the events in a staging clock, and this module decides whose messages go there. There are three states:

    idle ---(EventsPruned or PartialSnapshot, in response to an open request)---> receiving a response
    idle ---(the local clock is a partial snapshot, and an attempt is due)------> downloading chunks

*Receiving a response* ends with the source's `SyncDone`, which replaces the local clock, or is aborted when the request
times out or the source disconnects. In this state no other sync request starts, and the responses of other members are
ignored. After `TRANSFER_S_MAX`, further events no longer postpone the timeout.

*Downloading chunks* (`_chunk_source` is set) fetches the full clock in the background. The peer works and synchronizes
as usual, and requests each chunk after the previous one has arrived. An empty chunk ends the download. An invalid
chunk, a disconnect or a timeout aborts it, and the next attempt starts from the beginning. Attempts alternate between
the sender of the snapshot and the other members, so neither can block the download.

A joining peer passes through both states, and so replaces its clock twice.

Invariants:

- There is one source at a time, and only a member that this peer has queried can become the source.
- The local clock is replaced atomically, and only after the staging clock has been validated. An abort or a crash
  leaves the old clock intact.
- Events that the local clock accepts during a transfer are added to the staging clock before the replacement, unless
  they lie below its horizon or descend from an event that it rejects.
- A downloaded clock replaces a snapshot only if it extends at least as far for every author. After
  `COMPLETE_CLOCK_TIMEOUT_S`, a shorter one is accepted, because the snapshot may name events that no member has.
"""

from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.partial_snapshot import PartialSnapshot
from coterie_protocols.effects import Save, Send
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.event_exchange import EventExchange
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.history.log_replacement import LogReplacement
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import ClockChunk, ClockChunkRequest, Events, EventsPruned, SyncDone
from coterie_protocols.sync.sync import StartupRecovery, SyncScheduler

CHUNK_TIMEOUT_S: Final = 10.0
"""The timeout for one chunk. Members with an older release or with only a partial snapshot never respond."""
TRANSFER_S_MAX: Final = 3_600.0
"""The time limit for a whole transfer, so that an endless stream of events cannot block a retry with another member."""
COMPLETE_CLOCK_TIMEOUT_S: Final = 600.0
"""How long to wait for a clock that covers the snapshot. After that, the missing events count as fabricated or lost."""


class StateTransfer:
    """Chooses the member to download from, and forwards its messages to `LogReplacement`."""

    def __init__(
        self,
        clock: Clock,
        state: State,
        presence: Presence,
        sync: SyncScheduler,
        recovery: StartupRecovery,
        log_replacement: LogReplacement,
        event_log: EventLog,
        event_exchange: EventExchange,
    ) -> None:
        self._clock = clock
        self._state = state
        self._presence = presence
        self._sync = sync
        self._recovery = recovery
        self._log_replacement = log_replacement
        self._event_log = event_log
        self._event_exchange = event_exchange
        self._chunk_source: PeerId | None = None
        """The member that is sending the chunks of the full clock."""
        self._snapshot_source: PeerId | None = None
        """The member that sent the partial snapshot."""
        self._attempts = 0
        self._chunk_deadline = self._transfer_deadline = self._response_deadline = float("-inf")
        self._started_at = float("inf")

    def is_in_progress(self, peer: PeerId) -> bool:
        """Return whether the peer's response to a `SyncRequest` is part of a state transfer."""
        return self._sync.is_replacing_log and self._sync.has_open_request(peer)

    def start(self, peer: PeerId, message: EventsPruned | PartialSnapshot, reaction: Reaction) -> None:
        """Start receiving a member's clock or partial snapshot. Raise BadMessage if the message is invalid."""
        if self._log_replacement.source not in (None, peer) or not (
            peer == self._chunk_source or self._sync.has_open_request(peer)
        ):
            return
        if self._log_replacement.source is None:
            self._response_deadline = reaction.now.monotonic + TRANSFER_S_MAX
        if isinstance(message, PartialSnapshot):
            if not self._event_exchange.accepts_snapshot_from(peer):
                return
            self._log_replacement.start_snapshot(peer, message, reaction)
            self._snapshot_source = peer
        else:
            checkpoints = [self._event_log.decode(data, reaction) for data in message.checkpoints]
            self._log_replacement.start(peer, checkpoints, reaction)
        self._sync.is_replacing_log = self._log_replacement.source not in (None, self._chunk_source)

    def on_response(self, peer: PeerId, message: Events | SyncDone, reaction: Reaction) -> None:
        """Handle a frame of a sync response. Raise BadMessage if it is invalid.

        Responses from other members are ignored during a transfer, because they are less complete than the transfer.
        """
        if peer != self._log_replacement.source:
            if isinstance(message, SyncDone):
                self._sync.finish_request(peer)
        elif isinstance(message, Events):
            self._log_replacement.ingest([self._event_log.decode(data, reaction) for data in message.events], reaction)
            if reaction.now.monotonic < self._response_deadline:
                self._sync.record_progress(peer, reaction.now.monotonic)
            self._recovery.extend(reaction.now.monotonic)
        else:
            self._log_replacement.complete(reaction)
            self._sync.is_replacing_log = False
            self._event_exchange.on_response_complete(peer, message, reaction)
            if self._clock.partial_snapshot is not None:
                self._event_exchange.restart_requests(reaction)

    def track_concurrent_events(self, reaction: Reaction) -> None:
        """Record the events accepted during a transfer, and abort the transfer if its source is gone."""
        source = self._log_replacement.source
        if source is not None and source != self._chunk_source and not self._sync.has_open_request(source):
            self._log_replacement.abort(reaction)
        self._log_replacement.track_concurrent_events(
            effect.event for effect in reaction.effects if isinstance(effect, Save)
        )
        self._sync.is_replacing_log = (
            self._log_replacement.source is not None and self._log_replacement.source != self._chunk_source
        )

    # -- chunked download -----------------------------------------------------------------------------------------

    def request_when_due(self, reaction: Reaction) -> None:
        """Request the full clock from a member, as long as this peer has only a partial snapshot."""
        now = reaction.now.monotonic
        if self._chunk_source is not None and (
            now >= self._chunk_deadline or not self._presence.is_connected(self._chunk_source)
        ):
            self._abort(reaction)
        if self._clock.partial_snapshot is None or now < self._chunk_deadline:
            return
        self._chunk_deadline = now + CHUNK_TIMEOUT_S
        self._started_at = min(self._started_at, now)
        if self._log_replacement.source is None and (peer := self._choose_source()) is not None:
            self._chunk_source, self._transfer_deadline = peer, now + TRANSFER_S_MAX
            reaction.effects.append(Send(peer, encode_message(ClockChunkRequest(0))))

    def _choose_source(self) -> PeerId | None:
        """Choose a member, alternating between the snapshot's sender (known to serve chunks) and any other member."""
        members = self._presence.list_connected(self._state.members)
        self._attempts += 1
        candidates = [
            peer for peer in members if (peer == self._snapshot_source) == (self._attempts % 2 == 0)
        ] or members
        return self._sync.choose_peer(candidates) or next(iter(candidates), None)

    def deadline(self) -> float:
        """Return the time at which to try another member, or infinity if this peer has the full clock."""
        return self._chunk_deadline if self._clock.partial_snapshot is not None else float("inf")

    def on_chunk(self, peer: PeerId, part: ClockChunk, reaction: Reaction) -> None:
        """Ingest a chunk of the full clock and request the next. Raise BadMessage if it is invalid."""
        if peer != self._chunk_source:
            return
        now = reaction.now.monotonic
        if self._log_replacement.source is None:  # the sender has not pruned anything
            self._log_replacement.start_unpruned(peer, reaction)
        try:
            if part.events:
                self._log_replacement.ingest([self._event_log.decode(data, reaction) for data in part.events], reaction)
            else:
                self._log_replacement.complete(reaction, force=now >= self._started_at + COMPLETE_CLOCK_TIMEOUT_S)
        except BadMessage:
            self._abort(reaction)
            raise
        if not part.events:
            self._chunk_source = None
        self._chunk_deadline = min(self._transfer_deadline, now + CHUNK_TIMEOUT_S)
        if part.events and part.next is not None:
            reaction.effects.append(Send(peer, encode_message(ClockChunkRequest(part.next))))

    def _abort(self, reaction: Reaction) -> None:
        """Discard the received chunks, so that another member is tried immediately."""
        if self._log_replacement.source == self._chunk_source:
            self._log_replacement.abort(reaction)
        self._chunk_source, self._chunk_deadline = None, float("-inf")
