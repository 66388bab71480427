"""Resolves `--on`, and counts the slots that can run items."""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from coterie.client.member_slots import count_member_slots
from coterie_protocols.errors import UserError
from coterie_protocols.names import GIT_LABEL

if TYPE_CHECKING:
    from coterie.formats.documents import MemberDocument


def require_current_daemon(members: "Sequence[MemberDocument]") -> None:
    """Raise UserError if the daemon could not read the results of a new run."""
    if any(member["state"] == "self" and member["version"] == "0.7" for member in members):
        raise UserError("the daemon runs 0.7, which is older than this command", "upgrade it, or restart it")


def resolve_labels(members: "Sequence[MemberDocument]", texts: Iterable[str]) -> list[str]:
    """Replace a machine's name by its peer ID, unless some machine has it as a label. Raise UserError."""
    offered = {label.lower() for member in members for label in member["labels"]}
    labels: list[str] = []
    for word in (word.strip().lower() for text in texts for word in text.split(",")):
        named = [member["peer"] for member in members if member["name"].lower() == word and word not in offered]
        if len(named) > 1:
            raise UserError(f"several machines have the name {word}", f"use a peer ID: {', '.join(named)}")
        labels += named or [word]
    return labels


def select_machines(
    members: "Sequence[MemberDocument]", labels: Sequence[str], texts: Sequence[str]
) -> "list[MemberDocument]":
    """Return those that could run a command, even if they are offline or paused. Raise UserError if there are none."""
    workers = [member for member in members if "work" in member["roles"] and _may_get_slots(member)]
    workers = [member for member in workers if not (member.get("is_temporary") and _is_away(member))]
    matching = [member for member in workers if count_member_slots({**member, "state": "alive", "slots": 1}, labels)]
    if not matching:
        wish = f" matches --on {','.join(texts)!r} and" if texts else ""
        raise UserError(f"no machine{wish} runs jobs", "for the machines and their labels, run: coterie peer list")
    return matching


def select_machines_with_git(machines: "Sequence[MemberDocument]") -> "list[MemberDocument]":
    """Raise UserError if there are none."""
    selected = [member for member in machines if GIT_LABEL in member["labels"]]
    if not selected:
        names = ", ".join(member["name"] for member in machines)
        raise UserError(f"the machines that could run this lack Git: {names}", "install it, and restart their daemons")
    return selected


def count_slots(machines: "Sequence[MemberDocument]", labels: Sequence[str]) -> int:
    """Return at least 1, because an offline or paused machine can return."""
    return max(1, sum(count_member_slots(member, labels) for member in machines))


def can_dispatch(members: "Sequence[MemberDocument]") -> bool:
    return any(
        "work" in member["roles"] and _may_get_slots(member) and not member.get("is_temporary") for member in members
    )


def _is_away(member: "MemberDocument") -> bool:
    return member["state"] in ("gone", "unknown")


def _may_get_slots(member: "MemberDocument") -> bool:
    return bool(member["slots"] or member.get("paused") or member.get("draining") or _is_away(member))
