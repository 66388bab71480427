"""Neighbors: non-members that this peer stays connected to, such as DHT nodes, relays and bootstrap nodes.

They may stay connected for as long as they are needed, but have no access to the coterie. Public nodes have many
connections and drop most peers within a minute. A node that has disconnected is not redialed during a cooldown.
"""

from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

import trio

from coterie_protocols.identity import PeerId

NEIGHBOURS_MAX: Final = 64
REST_S: Final = 600.0
"""How long to wait before redialing a neighbor that disconnected."""


class Neighbours:
    """The current neighbors and the purposes for which they are kept."""

    def __init__(self) -> None:
        self._uses: dict[PeerId, list[str]] = {}
        self._rest_until: dict[PeerId, float] = {}
        self.afresh = trio.Event()
        """Set, then replaced, when all cooldowns are cleared."""
        self.relays: set[PeerId] = set()
        """The relays that have granted a reservation. They are exempt from the cooldown."""

    def __contains__(self, peer: object) -> bool:
        return peer in self._uses

    def note_end(self, peer: PeerId, now: float) -> None:
        """Start the cooldown for `peer`. `now` is monotonic time in seconds."""
        self._rest_until = {neighbor: until for neighbor, until in self._rest_until.items() if until > now}
        self._rest_until[peer] = now + REST_S

    def rests(self, peer: PeerId, now: float) -> bool:
        return peer not in self.relays and self._rest_until.get(peer, now) > now

    def start_afresh(self) -> None:
        """Clear all cooldowns, after a network change or a manual search."""
        self._rest_until.clear()
        self.afresh.set()
        self.afresh = trio.Event()

    def uses(self) -> dict[PeerId, tuple[str, ...]]:
        """Return the human-readable purposes of each neighbor."""
        return {peer: tuple(purposes) for peer, purposes in self._uses.items()}

    @contextmanager
    def kept(self, peer: PeerId, purpose: str) -> Generator[bool]:
        """Allow `peer` to stay connected during the context. Yield False if there are too many neighbors."""
        if len(self._uses) >= NEIGHBOURS_MAX and peer not in self._uses:
            yield False
            return
        self._uses.setdefault(peer, []).append(purpose)
        try:
            yield True
        finally:
            self._uses[peer].remove(purpose)
            if not self._uses[peer]:
                del self._uses[peer]
