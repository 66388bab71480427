"""Describes the members that block history pruning, and how to fix that."""

import shlex
from typing import Final

from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.replica.queries.interface import ReplicaQueries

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
            return f"{name} runs a release of Coterie that is no longer supported: upgrade it"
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
