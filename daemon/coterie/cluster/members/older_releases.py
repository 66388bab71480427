"""Remembers which members run a release that heeds no admin, also while they are off, and over restarts."""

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
    """What the members said of themselves when they were last heard, by this daemon or one before it."""

    def __init__(self, peer: Peer, store: Store) -> None:
        self._peer = peer
        self._store = store
        self._kept = frozenset(map(PeerId, (store.noted(NOTE) or "").split()))

    def members(self) -> frozenset[PeerId]:
        """Those of the members that are known to run one."""
        members = self._peer.replica.members
        versions = {peer: members.status(peer).version for peer in members}
        return frozenset(
            peer
            for peer, version in versions.items()
            if (peer in self._kept if version is None else version < HEEDS_REMOVALS)
        )

    async def run(self) -> None:
        """Keeps up with what members say, and logs which of them need an update, until cancelled."""
        told = set[PeerId]()
        with self._peer.changes.watch() as changes:
            while True:
                found = outdated(self._peer.replica)
                for member in found.keys() - told:
                    log.warning(found[member], peer=member, hint="install a newer release of Coterie there")
                told = set(found)
                if (members := self.members()) != self._kept:
                    self._kept = members
                    self._store.note(NOTE, " ".join(sorted(members)))
                changes.pending.clear()
                await changes.wait()
