"""The ranking of members, which determines the order in which admins are evaluated.

No peer can choose its own rank. The rank depends on the chain of invitations that leads to the peer and on what the
issuers signed. Lamport times and event hashes are not used, because an author could manipulate them to get a better
rank.
"""

from collections.abc import Mapping, Sequence

from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import MS_MAX, AdminOp, Genesis, Join, SetRoles
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.entries import Entry, grants_admin

_RankKey = tuple[int, int, PeerId, PeerId]
"""The sort key of a peer: (rank of the issuer, expiry of the invitation, invitation key, peer id)."""


def find_secondary_keys(
    entries: Mapping[PeerId, Sequence[Entry]], admin_ops: Sequence[tuple[Header, AdminOp]]
) -> dict[PeerId, PeerId]:
    """Map each secondary key to its owner, a member that was promoted to admin with a certificate for that key."""
    owners = _find_entry_owners(entries, admin_ops)
    return {peer: owners[own[0][0].cid] for peer, own in entries.items() if own[0][0].cid in owners}


def find_mixed_entries(
    entries: Mapping[PeerId, Sequence[Entry]], admin_ops: Sequence[tuple[Header, AdminOp]]
) -> set[Cid]:
    """Return the void entries that would make a key secondary although it is a member, or has another owner."""
    owners = _find_entry_owners(entries, admin_ops)
    mixed = (own for own in entries.values() if len({owners.get(header.cid) for header, _ in own}) > 1)
    return {header.cid for own in mixed for header, _ in own if header.cid in owners}


def _find_entry_owners(
    entries: Mapping[PeerId, Sequence[Entry]], admin_ops: Sequence[tuple[Header, AdminOp]]
) -> dict[Cid, PeerId]:
    """Map the entries that use the certificate of a secondary key to that key's owner.

    Roles are not known yet, so anyone may have written these ops. Only the certificate in the entry is verified, and
    its expiry tells it from an ordinary invitation.
    """
    certificates = {
        op.certificate
        for _, op in admin_ops
        if isinstance(op, SetRoles)
        and op.certificate
        and (op.certificate.invite, op.certificate.expires_ms) == (op.member, MS_MAX)
    }
    return {
        header.cid: op.certificate.invite
        for own in (entries.values() if certificates else ())
        for header, op in own
        if isinstance(op, Join) and op.certificate in certificates
    }


def rank_peers(entries: Mapping[PeerId, Sequence[Entry]], owners: Mapping[PeerId, PeerId]) -> dict[PeerId, Entry]:
    """Return all peers in order of rank, starting with the founder, each with the entry that determines its rank.

    A shorter chain of invitations ranks before a longer one. Secondary keys (the keys of `owners`) have no rank,
    and neither do the peers whose chain does not lead to the founder.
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
