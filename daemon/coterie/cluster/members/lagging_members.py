"""Describes the members that block history pruning or need a newer release, and how to fix that."""

import shlex
from typing import Final

from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.sync.messages import CHECKPOINTS_VERSION, REMOVALS_VERSION

DATE_CHARS: Final = len("2026-12-23")


def describe_pruning_blocker(replica: ReplicaQueries) -> str | None:
    """Describe what prevents this machine from pruning old runs. Return None if nothing does."""
    blocker = replica.log.find_pruning_blocker()
    if blocker is None:
        return None
    member = blocker.member
    name = "a machine" if member is None else replica.members.get_name(member)
    match blocker.cause:
        case "away":
            assert member is not None, "an offline blocker always names a member"
            since = f" since {format_rfc3339(blocker.since_ms)[:DATE_CHARS]}" if blocker.since_ms else ""
            offline = f"been offline{since} and may hold runs that others lack: start it"
            lagging = f"not caught up{since}: check its log"
            problem = lagging if replica.members.is_alive(member) else offline
            return (
                f"{name} has {problem}, or run `coterie peer remove {shlex.quote(name)}`; pruning resumes after a "
                "year regardless"
            )
        case "release":
            return f"{name} runs an older release of Coterie that needs the full history: upgrade it"
        case "fork":
            return (
                f"two machines recently wrote events with the key of {name}: if both still exist, run "
                "`coterie peer renew` on one; pruning resumes after `keep.days`"
            )
        case "runs":
            return (
                "too many old runs are unfinished or pinned: find them with `coterie list -s queued` and "
                "`coterie disk`, then run `coterie cancel RUN` or `coterie workflow keep --undo RUN`"
            )


def describe_outdated_members(replica: ReplicaQueries) -> dict[PeerId, str]:
    """Return a message for each member whose outdated release currently causes a problem."""
    members = replica.members
    versions = {peer: version for peer in sorted(members) if (version := members.get_status(peer).version) is not None}
    messages: dict[PeerId, str] = {}
    for member in (member for member, version in versions.items() if version < CHECKPOINTS_VERSION):
        name = replica.members.get_name(member)
        if replica.log.is_pruned:
            messages[member] = (
                f"{name} receives no runs: its release of Coterie needs history that the other machines have pruned"
            )
        elif versions[member] < REMOVALS_VERSION and (authors := replica.log.find_invalidated_authors()):
            author_names = map(members.get_name, authors)
            messages[member] = f"{name} forwards events that {' and '.join(author_names)} wrote after being removed"
    return messages
