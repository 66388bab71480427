"""Finds the member that a user has named."""

from collections.abc import Sequence
from typing import Final

from coterie_protocols.errors import NotFound
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries

ID_SUFFIX_CHARS_MIN: Final = 6
"""The minimum length of a suffix that identifies a peer ID."""


def find_member(replica: ReplicaQueries, text: str, *, include_former: bool = False) -> PeerId:
    """Find a member by name, ID or ID suffix."""
    members, former = replica.members, replica.members.former
    matches = _match_members(replica, text, (*members, *(former if include_former else ())))
    if len(matches) == 1:
        return matches[0]
    if matches:
        raise NotFound(f"{len(matches)} machines are named {text!r}", f"use an ID instead: {' or '.join(matches)}")
    if former_matches := _match_members(replica, text, tuple(former)):
        last = max((former[peer] for peer in former_matches), key=lambda removal: removal.time_ms)
        cause = "it left" if last.by == last.member.peer else f"it was removed by {replica.members.get_name(last.by)}"
        raise NotFound(f"{text} is no longer a member: {cause}", "see: coterie peer list --all")
    raise NotFound(f"machine {text!r} not found", "see: coterie peer list")


def _match_members(replica: ReplicaQueries, text: str, candidates: Sequence[PeerId]) -> list[PeerId]:
    """Members choose their own names, so a name never takes precedence over an ID or its suffix."""
    suffix = text.removeprefix("…")
    return [peer for peer in candidates if peer == text] or [
        peer
        for peer in candidates
        if text == replica.members.get_name(peer) or (len(suffix) >= ID_SUFFIX_CHARS_MIN and peer.endswith(suffix))
    ]
