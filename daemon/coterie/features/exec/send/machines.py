"""Resolves `--on`, and counts the machines and slots that can run a command."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from coterie.client.member_slots import count_member_slots
from coterie.features.exec.options import Options
from coterie_protocols.errors import UserError
from coterie_protocols.names import GIT_LABEL

if TYPE_CHECKING:
    from coterie.formats.documents import MemberDocument


@dataclass(frozen=True, slots=True)
class Machines:
    """Those that could run a command, even if they are offline or paused."""

    labels: Sequence[str]
    count: int
    slots: int
    """At least 1, because an offline or paused machine can return."""
    are_temporary: bool
    """If all are, another machine must keep the results of a list."""


def select_machines(members: "Sequence[MemberDocument]", options: Options, *, needs_git: bool) -> Machines:
    """Raise UserError if there are none."""
    labels = _resolve_labels(members, options.on)
    workers = list(filter(_is_worker, members))
    matching = [member for member in workers if count_member_slots({**member, "state": "alive", "slots": 1}, labels)]
    if not matching:
        wish = f" matches --on {','.join(options.on)!r} and" if options.on else ""
        raise UserError(f"no machine{wish} runs jobs", "for the machines and their labels, run: coterie peer list")
    if needs_git:
        matching = _select_with_git(matching)
        labels.append(GIT_LABEL)
    if options.has_items and _are_temporary(workers):
        hint = "give a machine that stays a slot: coterie config set slots 1"
        raise UserError("only temporary machines run jobs, and they cannot keep the results of a list", hint)
    slots = sum(count_member_slots(member, labels) for member in matching)
    return Machines(labels, len(matching), max(1, slots), _are_temporary(matching))


def _resolve_labels(members: "Sequence[MemberDocument]", texts: Iterable[str]) -> list[str]:
    """Replace a machine's name by its peer ID, unless some machine has it as a label. Raise UserError."""
    labels: list[str] = []
    for word in (word.strip().lower() for text in texts for word in text.split(",")):
        offering = [member for member in members if word in map(str.lower, member["labels"])]
        named = [member["peer"] for member in members if _keeps_name(member, word, offering)]
        if len(named) > 1:
            raise UserError(f"several machines have the name {word}", f"use a peer ID: {', '.join(named)}")
        labels += named or [word]
    return labels


def _keeps_name(member: "MemberDocument", word: str, offering: "Sequence[MemberDocument]") -> bool:
    """A temporary machine chooses its own labels, and must not get the runs for a permanent one that way."""
    if member["name"].lower() != word:
        return False
    return not offering or (_are_temporary(offering) and not member.get("is_temporary"))


def _select_with_git(machines: "Sequence[MemberDocument]") -> "list[MemberDocument]":
    """Raise UserError if there are none."""
    selected = [member for member in machines if GIT_LABEL in member["labels"]]
    if not selected:
        names = ", ".join(member["name"] for member in machines)
        raise UserError(f"the machines that could run this lack Git: {names}", "install it, and restart their daemons")
    return selected


def _are_temporary(members: "Sequence[MemberDocument]") -> bool:
    return all(member.get("is_temporary") for member in members)


def _is_worker(member: "MemberDocument") -> bool:
    """A machine that is away may have slots when it returns, but a temporary one does not return."""
    if "work" not in member["roles"]:
        return False
    if member["state"] in ("gone", "unknown"):
        return not member.get("is_temporary")
    return bool(member["slots"] or member.get("paused") or member.get("draining"))
