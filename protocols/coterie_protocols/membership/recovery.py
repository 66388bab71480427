"""Lookup of the peers that joined with an admin's recovery key. These peers rank directly before that admin.

A recovery key is printed once and stored on paper, for use if all admins are lost. The recovery key therefore stays
valid when its issuer leaves. An attacker who steals the issuer's key cannot undo the earlier event that declared the
recovery key.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from coterie_protocols.clock.event import Header, Tip
from coterie_protocols.clock.ops import Join, RecoveryKey
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.entries import Entry, grants_admin
from coterie_protocols.membership.role_history import LogOrder, RoleHistory


class RecoveryIndex:
    """The recovery keys of all peers in (Lamport time, CID) order, and the peers that joined with each key."""

    def __init__(
        self,
        entries: Mapping[PeerId, Sequence[Entry]],
        owners: Mapping[PeerId, PeerId],
        keys: Sequence[tuple[Header, RecoveryKey]],
        logs: LogOrder,
    ) -> None:
        self._logs = logs
        self._keys: dict[PeerId, list[tuple[Header, RecoveryKey]]] = {}
        self._peers_by_key: dict[tuple[PeerId, PeerId], list[PeerId]] = {}
        for header, key in keys:
            self._keys.setdefault(header.author, []).append((header, key))
        invites = {key.invite for _, key in keys}
        for peer, peer_entries in entries.items() if keys else ():
            for _, op in peer_entries:
                if isinstance(op, Join) and op.certificate.invite in invites and grants_admin(op):
                    issuer = owners.get(op.certificate.issuer, op.certificate.issuer)
                    self._peers_by_key.setdefault((issuer, op.certificate.invite), []).append(peer)

    def get_recovered_peers(self, issuer: PeerId, get_history: Callable[[PeerId], RoleHistory]) -> list[PeerId]:
        """Return the peers that joined with the issuer's effective recovery keys, earliest key first."""
        if issuer not in self._keys:
            return []
        history, peers = replace(get_history(issuer), in_admin_set=True), list[PeerId]()
        for header, op in self._keys[issuer] if history.was_admin else ():
            if "admin" in history.get_roles_at(header):
                peers += sorted(self._peers_by_key.get((issuer, op.invite), ()))
        return peers

    def survives_removal(self, join: Join, issuer: PeerId, removal: Header) -> bool:
        """Return whether `join` uses a recovery key that its issuer declared before leaving in the event `removal`."""
        return removal.author == issuer and any(
            op.invite == join.certificate.invite and self._logs.is_covered_by(header, Tip(removal.seq, removal.cid))
            for header, op in self._keys.get(issuer, ())
        )
