"""Neighbors: non-members that this peer stays connected to, such as DHT nodes, relays and bootstrap nodes.

They may stay connected for as long as they are needed, but have no access to the coterie. Public nodes have many
connections and drop most peers within a minute. A node that has disconnected is not redialed during a cooldown.
"""

from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

import trio

from coterie_protocols.identity import PeerId

NEIGHBORS_MAX: Final = 64
COOLDOWN_S: Final = 600.0
"""How long to wait before redialing a neighbor that disconnected."""


class Neighbors:
    """The current neighbors, each with the number of its users."""

    def __init__(self) -> None:
        self._users = Counter[PeerId]()
        self._cooldown_until: dict[PeerId, float] = {}
        self.reset_event = trio.Event()
        """Set, then replaced, when all cooldowns are cleared."""
        self.relays: set[PeerId] = set()
        """The relays that have granted a reservation. They are exempt from the cooldown."""

    def __contains__(self, peer: object) -> bool:
        return peer in self._users

    def record_disconnect(self, peer: PeerId, now: float) -> None:
        """Start the cooldown for `peer`. `now` is monotonic time in seconds."""
        self._cooldown_until = {neighbor: until for neighbor, until in self._cooldown_until.items() if until > now}
        self._cooldown_until[peer] = now + COOLDOWN_S

    def is_cooling_down(self, peer: PeerId, now: float) -> bool:
        return peer not in self.relays and self._cooldown_until.get(peer, now) > now

    def reset(self) -> None:
        """Clear all cooldowns, after a network change or a manual search."""
        self._cooldown_until.clear()
        self.reset_event.set()
        self.reset_event = trio.Event()

    @contextmanager
    def retain(self, peer: PeerId) -> Generator[bool]:
        """Allow `peer` to stay connected during the context. Yield False if there are too many neighbors."""
        if len(self._users) >= NEIGHBORS_MAX and peer not in self._users:
            yield False
            return
        self._users[peer] += 1
        try:
            yield True
        finally:
            self._users -= Counter((peer,))
