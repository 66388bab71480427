"""Tracks the members whose release ignores admin actions, even while they are offline and across restarts."""

from typing import Final

import structlog

from coterie.cluster.members.lagging_members import describe_outdated_members
from coterie.node.interface import Node
from coterie.node.ports.events import Store
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.messages import REMOVALS_VERSION

log = structlog.get_logger(__name__)

METADATA_KEY: Final = "older-releases"


class OldReleaseTracker:
    """Persists which members reported an old protocol version when they were last seen."""

    def __init__(self, node: Node, store: Store) -> None:
        self._node = node
        self._store = store
        self._saved = frozenset(map(PeerId, (store.get_metadata(METADATA_KEY) or "").split()))

    def get_members(self) -> frozenset[PeerId]:
        """Return the members that are known to run an old release."""
        members = self._node.members
        versions = {peer: members.get_status(peer).version for peer in members}
        return frozenset(
            peer
            for peer, version in versions.items()
            if (peer in self._saved if version is None else version < REMOVALS_VERSION)
        )

    async def run(self) -> None:
        """Track the members' versions, and log those that need an upgrade, until cancelled."""
        logged = set[PeerId]()
        with self._node.changes.watch() as changes:
            while True:
                messages = describe_outdated_members(self._node)
                for member in messages.keys() - logged:
                    log.warning(messages[member], peer=member, hint="upgrade Coterie on that machine")
                logged = set(messages)
                if (members := self.get_members()) != self._saved:
                    self._saved = members
                    self._store.set_metadata(METADATA_KEY, " ".join(sorted(members)))
                changes.pending.clear()
                await changes.wait()
