"""The ranking of members, which determines the order in which admins are evaluated.

No peer can choose its own rank. The rank depends on the chain of invitations that leads to the peer and on what the
issuers signed. Lamport times and event hashes are not used, because an author could manipulate them to get a better
rank.
"""

from collections.abc import Mapping, Sequence

from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import AdminOp, Genesis, Join, SetRoles
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.entries import Entry, grants_admin

_RankKey = tuple[int, int, PeerId, PeerId]
"""The sort key of a peer: (rank of the issuer, expiry of the invitation, invitation key, peer id)."""


def find_secondary_keys(
    entries: Mapping[PeerId, Sequence[Entry]], admin_ops: Sequence[tuple[Header, AdminOp]]
) -> dict[PeerId, PeerId]:
    """Map each secondary key to its owner, a member that was promoted to admin with a certificate for that key."""
    owners_by_signature = {
        op.certificate.signature: op.member
        for _, op in admin_ops
        if isinstance(op, SetRoles) and op.certificate and op.certificate.invite == op.member
    }
    if not owners_by_signature:
        return {}
    joins = ((peer, op) for peer, peer_entries in entries.items() for _, op in peer_entries if isinstance(op, Join))
    owners = {
        peer: owners_by_signature[op.certificate.signature]
        for peer, op in joins
        if op.certificate.signature in owners_by_signature
    }
    return {peer: owner for peer, owner in owners.items() if owner not in owners}


def rank_peers(entries: Mapping[PeerId, Sequence[Entry]], owners: Mapping[PeerId, PeerId]) -> dict[PeerId, Entry]:
    """Return all peers in order of rank, starting with the founder, each with the entry that determines its rank.

    A shorter chain of invitations ranks before a longer one. Secondary keys (the keys of `owners`) have no rank.
    """
    entries_by_issuer: dict[PeerId, list[Entry]] = {}
    ranking: dict[PeerId, Entry] = {}
    for peer, peer_entries in entries.items():
        if peer in owners:
            continue
        admin_entries = [entry for entry in peer_entries if grants_admin(entry[1])]
        for header, op in admin_entries or peer_entries:
            if isinstance(op, Genesis):
                ranking[peer] = header, op
            else:
                issuer = op.certificate.issuer
                entries_by_issuer.setdefault(owners.get(issuer, issuer), []).append((header, op))
    generation = list(ranking)
    while generation:
        candidates = dict[PeerId, tuple[_RankKey, Entry]]()
        for issuer_rank, issuer in enumerate(generation):
            for header, op in entries_by_issuer.get(issuer, ()):
                assert isinstance(op, Join)
                rank_key = (issuer_rank, op.certificate.expires_ms, op.certificate.invite, header.author)
                if header.author not in ranking and (
                    header.author not in candidates or rank_key < candidates[header.author][0]
                ):
                    candidates[header.author] = rank_key, (header, op)
        generation = sorted(candidates, key=lambda peer: candidates[peer][0])
        ranking.update((peer, candidates[peer][1]) for peer in generation)
    return ranking
