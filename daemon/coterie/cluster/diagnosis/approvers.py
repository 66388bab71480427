"""Determines whether anyone can still approve the jobs of an environment."""

from collections.abc import Callable, Container, Iterable, Sequence
from typing import Final, TypeVar

from coterie.formats.humanize import format_names
from coterie_protocols.clock.ops import Role
from coterie_protocols.clock.people import name_forge_approver
from coterie_protocols.names import PeerId

NEW_APPROVERS_HINT: Final = "repeat `coterie environment set NAME` with its rules and a new `--approver MACHINE`"
_APPROVER_ROLE: Final[Role] = "work"

Peer = TypeVar("Peer", bound=str)


def select_remaining_approvers(approvers: Iterable[Peer], has_role: Callable[[Peer, Role], bool]) -> list[Peer]:
    """Return the approvers that can still approve. `has_role` is false for a peer that is not a member."""
    return [peer for peer in approvers if name_forge_approver(peer) or has_role(peer, _APPROVER_ROLE)]


def has_former_approver(approvers: Iterable[str], members: Container[str]) -> bool:
    return any(not name_forge_approver(approver) and approver not in members for approver in approvers)


def name_approver(approver: str, get_member_name: Callable[[PeerId], str]) -> str:
    """Return the name of the member, user or team in an entry of a list of approvers."""
    return name_forge_approver(approver) or get_member_name(PeerId(approver))


def format_lost_approvers(environments: Sequence[str]) -> str:
    """Return the message for environments that have no remaining approver."""
    return f"no approver of {format_names(environments)} is still a member with the `{_APPROVER_ROLE}` role"
