"""Shows the voters, and changes them on behalf of an admin."""

from dataclasses import dataclass
from typing import Final, Literal

import trio

from coterie.node.peer.peer import Peer
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries

HANDOVER_TIMEOUT_S: Final = 10.0
"""How long a request waits for the current voters to hand over."""


@dataclass(frozen=True, slots=True)
class VoterView:
    """A voter. `reachable` is whether this machine is connected to it. A `restored` voter has lost its votes."""

    peer: str
    name: str
    reachable: bool
    restored: bool = False


@dataclass(frozen=True, slots=True)
class VotersView:
    """The members that make results final and grant protected jobs, the most senior first.

    `named` is whether an admin chose them. `forced_by` is the admin that appointed them without a quorum, if any.
    `pending` lists the next voters while a change waits for a quorum. `outdated` lists the members that must be
    upgraded or removed before any work starts.
    """

    voters: tuple[VoterView, ...]
    has_quorum: bool
    named: bool
    forced_by: str | None = None
    pending: tuple[VoterView, ...] = ()
    outdated: tuple[str, ...] = ()
    servers: tuple[VoterView, ...] = ()
    follows_servers: bool = False
    """Whether the voters change with the servers."""
    schema: Literal["coterie.voters/1"] = "coterie.voters/1"


def build_voters_view(replica: ReplicaQueries) -> VotersView:
    finality, get_name = replica.finality, replica.members.get_name

    def describe(peers: tuple[PeerId, ...]) -> tuple[VoterView, ...]:
        return tuple(
            VoterView(peer, get_name(peer), finality.is_reachable(peer), finality.is_restored(peer)) for peer in peers
        )

    return VotersView(
        voters=describe(finality.voters),
        has_quorum=not finality.missing_voters,
        named=finality.has_named_voters,
        forced_by=finality.epoch.forced_by and get_name(finality.epoch.forced_by),
        pending=() if finality.desired_voters == finality.voters else describe(finality.desired_voters),
        outdated=tuple(map(get_name, replica.members.outdated)),
        servers=describe(finality.servers),
        follows_servers=finality.follows_servers,
    )


async def change_voters(peer: Peer, voters: tuple[PeerId, ...], *, force: bool) -> VotersView:
    """Name the voters, or choose the default if there are none, and wait for the handover. May raise UserError."""
    finality = peer.node.finality
    with peer.node.changes.watch() as changes:
        await peer.set_voters(voters, force=force)
        with trio.move_on_after(HANDOVER_TIMEOUT_S):
            while finality.is_handover_due:
                await anext(changes)
    return build_voters_view(peer.node)
