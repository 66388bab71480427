"""Tracks the members whose release ignores admin actions, even while they are offline and across restarts."""

from typing import Final

import structlog

from coterie.cluster.members.left_behind import outdated
from coterie.peer.peer import Peer
from coterie.ports.events import Store
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.messages import HEEDS_REMOVALS

log = structlog.get_logger(__name__)

NOTE: Final = "older-releases"


class OlderReleases:
    """Persists which members reported an old protocol version when they were last seen."""

    def __init__(self, peer: Peer, store: Store) -> None:
        self._peer = peer
        self._store = store
        self._kept = frozenset(map(PeerId, (store.noted(NOTE) or "").split()))

    def members(self) -> frozenset[PeerId]:
        """Return the members that are known to run an old release."""
        members = self._peer.replica.members
        versions = {peer: members.status(peer).version for peer in members}
        return frozenset(
            peer
            for peer, version in versions.items()
            if (peer in self._kept if version is None else version < HEEDS_REMOVALS)
        )

    async def run(self) -> None:
        """Track the members' versions, and log those that need an upgrade, until cancelled."""
        logged = set[PeerId]()
        with self._peer.changes.watch() as changes:
            while True:
                messages = outdated(self._peer.replica)
                for member in messages.keys() - logged:
                    log.warning(messages[member], peer=member, hint="upgrade Coterie on that machine")
                logged = set(messages)
                if (members := self.members()) != self._kept:
                    self._kept = members
                    self._store.note(NOTE, " ".join(sorted(members)))
                changes.pending.clear()
                await changes.wait()
