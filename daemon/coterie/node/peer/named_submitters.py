"""Resolution of the submitter names in the policy to peer IDs.

Any member can take another member's name. A name is therefore resolved once, when exactly one member has it, and stays
pinned to that peer.
"""

import json
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, cast

import structlog

from coterie.node.peer.peer import Peer
from coterie.node.ports.events import Store
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import Policy
from coterie_protocols.replica.replica import Replica
from coterie_protocols.stimuli import PolicyChanged

HINT: Final = "use the peer ID from `coterie peer list --json` instead"

log = structlog.get_logger(__name__)


class SubmitterResolver:
    """A resolver for `policy` as written in the settings. `own_name` is this machine's name."""

    def __init__(self, policy: Policy, store: Store, own_name: str, setting: str = "policy") -> None:
        self._setting = setting
        self._store = store
        self._own_name = own_name
        self.set_policy(policy)

    def set_policy(self, policy: Policy) -> None:
        """Replace the policy. Names that it still lists stay pinned."""
        self._policy = policy
        stored = cast("dict[str, PeerId]", json.loads(self._store.get_metadata(f"{self._setting}-submitters") or "{}"))
        self._resolved = {name: peer for name, peer in stored.items() if name in (policy.submitters or ())}
        self._warned_counts: dict[str, int] = {}

    @property
    def policy(self) -> Policy:
        """The policy with every resolved name replaced by its peer ID."""
        if self._policy.submitters is None:
            return self._policy
        return replace(self._policy, submitters=tuple(map(self.get_peer, self._policy.submitters)))

    def get_peer(self, name: str) -> str:
        """Return the peer ID for a name that is resolved, and otherwise the name."""
        return self._resolved.get(name, name)

    async def resolve_all(self, peer: Peer) -> None:
        """Resolve names as members appear, until none is left."""
        with peer.node.changes.watch() as changes:
            while self._list_unresolved(peer.replica):
                if self.resolve_unique(peer.replica):
                    await peer.deliver(PolicyChanged(self.policy))
                else:
                    await anext(changes)

    def _list_unresolved(self, replica: Replica) -> Sequence[str]:
        resolved = self._resolved.keys() | replica.members.keys()
        return [name for name in self._policy.submitters or () if name not in resolved]

    def resolve_unique(self, replica: Replica) -> bool:
        """Resolve the names that exactly one member has. Return whether any was resolved."""
        names = {peer: self._get_name(replica, peer) for peer in replica.members}
        resolved: dict[str, PeerId] = {}
        for submitter in self._list_unresolved(replica):
            candidates = [peer for peer, name in names.items() if name in (submitter, None)]
            if len(candidates) == 1 and names[candidates[0]] is not None:
                resolved[submitter] = candidates[0]
                log.info("submitter resolved", name=submitter, peer=candidates[0])
            else:
                self._warn(submitter, sum(names[peer] == submitter for peer in candidates))
        if resolved:
            self._resolved |= resolved
            self._store.set_metadata(f"{self._setting}-submitters", json.dumps(self._resolved))
        return bool(resolved)

    def _warn(self, name: str, count: int) -> None:
        if self._warned_counts.get(name) != count:
            self._warned_counts[name] = count
            reason = f"{count} machines may have that name" if count else "no known machine has that name"
            log.warning(
                f"cannot resolve a submitter named in `{self._setting}`; its runs are not accepted",
                name=name,
                reason=reason,
                hint=HINT,
            )

    def _get_name(self, replica: Replica, peer: PeerId) -> str | None:
        """Return a member's name, or None for a founder that has not announced its name yet."""
        if peer == replica.me:
            return self._own_name
        return replica.members.get_name(peer) if replica.members.has_name(peer) else None
