"""Names the members that the others wait for, or that need a newer release, and says what helps."""

import shlex
from typing import Final

from coterie.system.wall_clock import rfc3339
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.sync.messages import HEEDS_CHECKPOINTS, HEEDS_REMOVALS

DATE_CHARS: Final = len("2026-12-23")


def hindrance(replica: Replica) -> str | None:
    """What keeps this machine from letting old runs go; None without anything."""
    found = replica.log.pruning_blocker()
    if found is None:
        return None
    member = found.member
    name = "a member" if member is None else replica.members.name_of(member)
    match found.why:
        case "away":
            assert member is not None, "somebody is away"
            since = f" since {rfc3339(found.since_ms)[:DATE_CHARS]}" if found.since_ms else ""
            away = f"been away{since}, and may know more runs: start it"
            behind = f"not caught up{since}: look at its log"
            told = behind if replica.members.is_alive(member) else away
            return f"{name} has {told}, or `coterie peer remove {shlex.quote(name)}`; after a year they go anyway"
        case "release":
            return f"{name} runs an older release of Coterie, which needs them: update it"
        case "fork":
            return f"two machines wrote as {name} lately"
        case "runs":
            return "too many old runs go on or are kept"


def outdated(replica: Replica) -> dict[PeerId, str]:
    """The members whose release harms them or others now, each with a sentence about that."""
    members = replica.members
    versions = {peer: version for peer in sorted(members) if (version := members.status(peer).version) is not None}
    found: dict[PeerId, str] = {}
    for member in (member for member, version in versions.items() if version < HEEDS_CHECKPOINTS):
        name = replica.members.name_of(member)
        if replica.log.is_pruned:
            found[member] = f"{name} gets no runs: its release of Coterie needs those that the others have forgotten"
        elif versions[member] < HEEDS_REMOVALS and (authors := replica.log.invalidated_authors()):
            writing = map(members.name_of, authors)
            found[member] = f"{name} passes on what {' and '.join(writing)} wrote after being removed"
    return found
