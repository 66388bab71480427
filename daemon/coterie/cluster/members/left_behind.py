"""Names the members that the others wait for, or that need a newer release, and says what helps."""

import shlex
from typing import Final

from coterie.cluster.view_building import name_of
from coterie.system.wall_clock import rfc3339
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.sync.messages import HEEDS_CHECKPOINTS, HEEDS_REMOVALS

DATE_CHARS: Final = len("2026-12-23")


def hindrance(replica: Replica) -> str | None:
    """What keeps this machine from letting old runs go; None without anything."""
    found = replica.held_up_by()
    if found is None:
        return None
    member = found.member
    name = "a member" if member is None else name_of(replica, member)
    match found.why:
        case "away":
            assert member is not None, "somebody is away"
            since = f" since {rfc3339(found.since_ms)[:DATE_CHARS]}" if found.since_ms else ""
            away = f"been away{since}, and may know more runs: start it"
            behind = f"not caught up{since}: look at its log"
            told = behind if replica.presence.alive(member) else away
            return f"{name} has {told}, or `coterie peer remove {shlex.quote(name)}`; after a year they go anyway"
        case "release":
            return f"{name} runs an older release of Coterie, which needs them: update it"
        case "fork":
            return f"two machines wrote as {name} lately"
        case "runs":
            return "too many old runs go on or are kept"


def outdated(replica: Replica) -> dict[PeerId, str]:
    """The members whose release harms them or others now, each with a sentence about that."""
    said = {member: replica.presence.sighting(member).announcement for member in sorted(replica.state.members)}
    versions = {member: told.version for member, told in said.items() if told is not None}
    found: dict[PeerId, str] = {}
    for member in (member for member, version in versions.items() if version < HEEDS_CHECKPOINTS):
        name = name_of(replica, member)
        if replica.clock.cut:
            found[member] = f"{name} gets no runs: its release of Coterie needs those that the others have forgotten"
        elif versions[member] < HEEDS_REMOVALS and (writing := _write_on(replica)):
            found[member] = f"{name} passes on what {' and '.join(writing)} wrote after being removed"
    return found


def _write_on(replica: Replica) -> list[str]:
    """The names of former members of which there are later events. They count for nothing, but take room."""
    authority, frontier = replica.state.authority, replica.clock.frontier
    tips = (replica.clock.header(frontier[peer].cid) for peer in authority.former if peer in frontier)
    return [name_of(replica, tip.author) for tip in tips if tip is not None and authority.voids(tip)]
