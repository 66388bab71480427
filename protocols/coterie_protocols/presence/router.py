"""Routes acknowledgements and their queries: over a direct connection, or inside this peer's next announcement.

An announcement reaches every member that receives this peer's heartbeats. Two members that consider each other online
can therefore exchange these messages even if they are connected only through a third.
"""

from dataclasses import dataclass, field
from itertools import islice
from typing import Final

from coterie_protocols.effects import Send
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import ANNOUNCED_ENVELOPES_MAX, Envelope, RoutedMessage

ENVELOPE_BYTES_MAX: Final = 136
QUEUED_ENVELOPES_MAX: Final = 8 * ANNOUNCED_ENVELOPES_MAX
"""Further messages are dropped. A query is repeated until it is answered."""
QUERY_INTERVAL_S: Final = 0.5
DIRECT_ONLY_S: Final = 1.0
"""How long a query stays off gossip, which every member has to process, in favor of a direct connection."""


@dataclass(slots=True)
class Router:
    """Chooses the route of each message, and queues the messages that travel by gossip."""

    presence: Presence
    _queued: dict[Envelope, None] = field(default_factory=dict[Envelope, None])

    def send(self, peer: PeerId, message: RoutedMessage, *, gossip: bool) -> list[Send]:
        """Send a message directly if the peer is connected. With `gossip`, also put it into an announcement."""
        if gossip and len(self._queued) < QUEUED_ENVELOPES_MAX:
            self._queued[Envelope(peer, message)] = None
        return [Send(peer, encode_message(message))] if self.presence.is_connected(peer) else []

    def has_envelopes(self) -> bool:
        """Return whether any message is waiting for an announcement."""
        return bool(self._queued)

    def take_envelopes(self, free_bytes: int) -> tuple[Envelope, ...]:
        """Remove the oldest messages, and return those that fit into the free space of an announcement."""
        envelopes = tuple(islice(self._queued, ANNOUNCED_ENVELOPES_MAX))
        for envelope in envelopes:
            del self._queued[envelope]
        return envelopes[: max(0, free_bytes) // ENVELOPE_BYTES_MAX]
