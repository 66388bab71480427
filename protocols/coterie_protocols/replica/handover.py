"""State transfer: receives a clock or a partial snapshot from another member.

In response to a `want`, a member may send its whole clock if it has pruned events that this peer lacks, or a partial
snapshot if this peer is joining. A peer with a partial snapshot starts working and downloads the full clock in chunks
in the background.
"""

from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.excerpt import Excerpt
from coterie_protocols.effects import Save, Send
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.event_exchange import EventExchange
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.replica.takeover import Takeover
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import AllWanted, ClockPart, Events, Forgotten, SyncDone
from coterie_protocols.sync.sync import Recovery, Sync

PART_TIMEOUT_S: Final = 10.0
"""The timeout for one chunk. Members with an older release or with only a partial snapshot never respond."""
WHOLE_S_MAX: Final = 3_600.0
"""The time limit for a whole transfer, so that an endless stream of chunks cannot block a retry with another member."""
PATIENCE_S: Final = 600.0
"""How long to wait for a clock that covers the snapshot. After that, the missing events count as fabricated or lost."""


class Handover:
    """Chooses the member to download from, and forwards its messages to `LogReplacement`."""

    def __init__(
        self,
        clock: Clock,
        state: State,
        presence: Presence,
        sync: Sync,
        recovery: Recovery,
        log_replacement: Takeover,
        event_log: EventLog,
        event_exchange: EventExchange,
    ) -> None:
        self._clock = clock
        self._state = state
        self._presence = presence
        self._sync = sync
        self._recovery = recovery
        self._takeover = log_replacement
        self._event_log = event_log
        self._event_exchange = event_exchange
        self._asked: PeerId | None = None
        """The member that is sending the chunks of the full clock."""
        self._giver: PeerId | None = None
        """The member that sent the partial snapshot."""
        self._tries = 0
        self._until = self._latest = float("-inf")
        self._since = float("inf")

    def is_under_way(self, peer: PeerId) -> bool:
        """Return whether the peer's response to a `want` is part of a state transfer."""
        return self._sync.takes_over and self._sync.is_asked(peer)

    def begin(self, peer: PeerId, message: Forgotten | Excerpt, reaction: Reaction) -> None:
        """Start receiving a member's clock or partial snapshot. Raise BadMessage if the message is invalid."""
        if self._takeover.giver not in (None, peer) or not (peer == self._asked or self._sync.is_asked(peer)):
            return
        if isinstance(message, Excerpt):
            if not self._event_exchange.takes_excerpt_of(peer):
                return
            self._takeover.begin_excerpt(peer, message, reaction)
            self._giver = peer
        else:
            checkpoints = [self._event_log.read(data, reaction) for data in message.checkpoints]
            self._takeover.begin(peer, checkpoints, reaction)
        self._sync.takes_over = peer != self._asked

    def hear(self, peer: PeerId, message: Events | SyncDone, reaction: Reaction) -> None:
        """Handle a frame of a sync response. Raise BadMessage if it is invalid.

        Responses from other members are ignored during a transfer, because they contain less.
        """
        if peer != self._takeover.giver:
            if isinstance(message, SyncDone):
                self._sync.end(peer)
        elif isinstance(message, Events):
            self._takeover.take([self._event_log.read(data, reaction) for data in message.events], reaction)
            self._sync.progress(peer, reaction.now.monotonic)
            self._recovery.go_on(reaction.now.monotonic)
        else:
            self._takeover.complete(reaction)
            self._sync.takes_over = False
            self._event_exchange.answered(peer, message, reaction)
            if self._clock.excerpt is not None:
                self._event_exchange.ask_anew(reaction)

    def note_beside(self, reaction: Reaction) -> None:
        """Record the events accepted during a transfer, and abort the transfer if its source is gone."""
        source = self._takeover.giver
        if source is not None and source != self._asked and not self._sync.is_asked(source):
            self._takeover.drop(reaction)
        self._takeover.note(effect.event for effect in reaction.effects if isinstance(effect, Save))
        self._sync.takes_over = self._takeover.giver is not None and self._takeover.giver != self._asked

    # -- chunked download -----------------------------------------------------------------------------------------

    def ask_when_due(self, reaction: Reaction) -> None:
        """Request the full clock from a member, as long as this peer has only a partial snapshot."""
        now = reaction.now.monotonic
        if self._asked is not None and (now >= self._until or not self._presence.reaches(self._asked)):
            self._give_up(reaction)
        if self._clock.excerpt is None or now < self._until:
            return
        self._until = now + PART_TIMEOUT_S
        self._since = min(self._since, now)
        if self._takeover.giver is None and (peer := self._next()) is not None:
            self._asked, self._latest = peer, now + WHOLE_S_MAX
            reaction.effects.append(Send(peer, encode_message(AllWanted(0))))

    def _next(self) -> PeerId | None:
        """Choose a member, alternating between the snapshot's sender, which is known to support this, and another."""
        members = self._presence.connected(self._state.members)
        self._tries += 1
        candidates = [peer for peer in members if (peer == self._giver) == (self._tries % 2 == 0)] or members
        return self._sync.choose(candidates) or next(iter(candidates), None)

    def deadline(self) -> float:
        """Return the time at which to try another member, or infinity if this peer has the full clock."""
        return self._until if self._clock.excerpt is not None else float("inf")

    def hear_part(self, peer: PeerId, part: ClockPart, reaction: Reaction) -> None:
        """Ingest a chunk of the full clock and request the next. Raise BadMessage if it is invalid."""
        if peer != self._asked:
            return
        now = reaction.now.monotonic
        if self._takeover.giver is None:  # the sender has not pruned anything
            self._takeover.begin_whole(peer, reaction)
        try:
            if part.events:
                self._takeover.take([self._event_log.read(data, reaction) for data in part.events], reaction)
            else:
                self._takeover.complete(reaction, in_any_case=now >= self._since + PATIENCE_S)
        except BadMessage:
            self._give_up(reaction)
            raise
        if not part.events:
            self._asked = None
        self._until = min(self._latest, now + PART_TIMEOUT_S)
        if part.events and part.next is not None:
            reaction.effects.append(Send(peer, encode_message(AllWanted(part.next))))

    def _give_up(self, reaction: Reaction) -> None:
        """Discard the received chunks, so that another member is tried immediately."""
        if self._takeover.giver == self._asked:
            self._takeover.drop(reaction)
        self._asked, self._until = None, float("-inf")
