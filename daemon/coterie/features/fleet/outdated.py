"""Finds the members that would keep an upgraded daemon from starting work, by asking a daemon of any release."""

import shlex
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from coterie.client.calls.client import Client
from coterie.formats.humanize import format_names
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.versions import name_release
from coterie_protocols.sync.messages import MEMBER_VERSION_MIN

if TYPE_CHECKING:
    from coterie.formats.documents import MemberDocument

_OUTDATED_RELEASES: Final = frozenset(map(name_release, range(1, MEMBER_VERSION_MIN)))


def find_outdated(client: Client) -> "list[MemberDocument]":
    return list(filter(_is_outdated, client.members()["members"]))


def _is_outdated(member: "MemberDocument") -> bool:
    if member.get("is_temporary") and member["state"] not in ("self", "alive"):
        return False
    release = member.get("version")  # a daemon before 0.5.0 reports none, so any member may be outdated
    return not release or release in _OUTDATED_RELEASES


def require_all_outdated(client: Client, upgraded_peers: Collection[str]) -> None:
    """Raise UserError if an outdated member would remain after the upgrade of these peers."""
    remaining = [member for member in find_outdated(client) if member["peer"] not in upgraded_peers]
    if not remaining:
        return
    names = sorted(member["name"] for member in remaining)
    removed = shlex.quote(names[0]) if len(names) == 1 else "NAME"
    hint = f"add each to this command, upgrade it by hand first, or remove it with `coterie peer remove {removed}`"
    if any(member["state"] == "self" for member in remaining):
        hint += "; for this machine, run `coterie peer drain`, and restart its daemon with the new release"
    raise UserError(
        f"nothing was upgraded, because no work would start until these machines run "
        f"{name_release(MEMBER_VERSION_MIN)} or later too: {format_names(names)}",
        hint,
    )
