"""The tables of `coterie peer list`: an overview for people, and one with all columns."""

import sys
from collections.abc import Iterator, Sequence
from operator import itemgetter
from typing import TYPE_CHECKING

from coterie.cli.render.formatting import format_age, format_ago, format_count, map_peer_names, shorten_peer_id
from coterie.cli.render.output import colorize, print_table, print_text
from coterie.formats.capacity import format_capacity
from coterie_protocols.names import IMAGE_LABEL_PREFIX, OFFLINE_LABEL

if TYPE_CHECKING:
    from coterie.cli.cluster.top_document import TopMachineDocument
    from coterie.formats.documents import FormerMemberDocument, MemberDocument, MembersDocument

MEMBER_STATE_COLORS = {"self": "green", "alive": "green", "suspect": "yellow", "gone": "red", "unknown": "dim"}
MEMBER_STATE_LABELS = {"alive": "online", "gone": "offline"}
RESOURCES_HEADING = "resources (reserved/total)"
NO_SANDBOX = "no sandbox: runs only its own jobs"
_ABSENCES = {"suspect": "unresponsive", "gone": "offline", "unknown": "offline"}


def print_overview(members: Sequence["MemberDocument"]) -> None:
    """Print one row for each member, without what they have in common. The first is this machine."""
    own, *others = members
    # A machine that has not announced itself since this daemon started has only the labels with which it joined.
    announced = [member for member in members if member["state"] != "unknown"]
    workers = [member for member in announced if member["slots"]] or announced
    common = set.intersection(*(set(member["labels"]) for member in workers))
    names = [member["name"] for member in members]
    rows = [
        {
            "name": _format_name(member, is_unique=names.count(member["name"]) == 1),
            "state": colorize(_describe_activity(member), MEMBER_STATE_COLORS.get(member["state"], "dim")),
            "roles": ", ".join(_list_duties(member)),
            "labels": _format_labels(set(member["labels"]) - common),
            "note": "; ".join(_list_notes(member, own)),
        }
        for member in (own, *sorted(others, key=itemgetter("name")))
    ]
    headings = [heading for heading in rows[0] if any(row[heading] for row in rows)]
    print_table(headings, [[row[heading] for heading in headings] for row in rows])


def _format_name(member: "MemberDocument", *, is_unique: bool) -> str:
    return member["name"] if is_unique else f"{member['name']} {shorten_peer_id(member['peer'])}"


def describe_absence(member: "MemberDocument") -> str:
    """Return "" if the member is online."""
    if member["state"] == "unknown" and member["seen_s"] is None:
        return "never seen"
    return _ABSENCES.get(member["state"], "")


def _describe_activity(member: "MemberDocument") -> str:
    if absence := describe_absence(member):
        return absence
    if member["draining"]:
        return "draining"
    if member["paused"]:
        return "paused"
    if not member["slots"]:
        return "runs no jobs"
    busy = member["slots"] - member["free"]
    return f"running {format_count(busy, 'job')}" if busy > 0 else "idle"


def _list_duties(member: "MemberDocument") -> Iterator[str]:
    yield from (role for role in ("admin", "server") if role in member["roles"])
    if member["is_voter"]:
        yield "voter"
    if member["is_temporary"]:
        yield "temporary"


def _format_labels(labels: set[str]) -> str:
    """The label `offline` would read as a state, and `coterie image list` shows the images."""
    shown = sorted(label for label in labels - {OFFLINE_LABEL} if not label.startswith(IMAGE_LABEL_PREFIX))
    return ", ".join(shown)


def _list_notes(member: "MemberDocument", own: "MemberDocument") -> Iterator[str]:
    if member is own:
        yield "this machine"
    if member["state"] not in _ABSENCES:
        if reason := member["paused"]:
            yield reason
        if not member["connected"]:
            yield "not connected to this one"
    elif member["seen_s"] is not None:
        yield f"last seen {format_ago(member['seen_s'])}"
    if member.get("lacks_sandbox") and member["slots"]:
        yield f"{NO_SANDBOX} (see `coterie doctor` there)"
    if privileges := member.get("privileges"):
        yield f"granted {', '.join(privileges)}"
    if member["version"] not in ("", own["version"]):
        yield f"release {member['version']}"


def print_details(document: "MembersDocument", with_former: bool) -> None:
    """Print one line per member. On a terminal, which is too narrow for them, the resources get their own table."""
    members = document["members"]
    header = ["name", "peer ID", "state", "seen", "slots", "version", "roles", "labels"]
    rows = [
        *(_format_row(member) for member in members),
        *(_format_former_row(former, document) for former in document["former"] if with_former),
    ]
    resources = [format_capacity(capacity) if (capacity := member["capacity"]) else "" for member in members]
    if not sys.stdout.isatty():
        rows = [[*row, resources[index] if index < len(members) else ""] for index, row in enumerate(rows)]
        print_table([*header, RESOURCES_HEADING], rows, spare=["roles"])
        return
    print_table(header, rows, spare=["roles"])
    if any(resources):
        print_text("")
        named = [[member["name"], text] for member, text in zip(members, resources, strict=True) if text]
        print_table(["name", RESOURCES_HEADING], named)


def format_member_state(member: "MemberDocument | TopMachineDocument") -> str:
    """Return a member's state for display."""
    is_draining = member["draining"] and member["state"] in ("self", "alive")
    label = MEMBER_STATE_LABELS.get(member["state"], member["state"])
    if not is_draining and member["state"] in ("self", "alive") and (pause_reason := member["paused"]):
        return f"{label}, paused ({pause_reason})"
    return f"{label}, draining" if is_draining else label


def _format_row(member: "MemberDocument") -> list[str]:
    is_disconnected = member["state"] == "alive" and not member["connected"]
    return [
        member["name"],
        shorten_peer_id(member["peer"]),
        colorize(
            format_member_state(member)
            + ", server" * ("server" in member["roles"])
            + f", {NO_SANDBOX}" * bool(member.get("lacks_sandbox") and member["slots"])
            + " (not connected)" * is_disconnected,
            MEMBER_STATE_COLORS.get(member["state"], "dim"),
        ),
        "" if member["seen_s"] is None else format_ago(member["seen_s"]),
        "" if member["state"] == "unknown" else f"{member['free']}/{member['slots']}",
        member["version"],
        ",".join(member["roles"]),
        ", ".join(member["labels"]),
    ]


def _format_former_row(former: "FormerMemberDocument", document: "MembersDocument") -> list[str]:
    """Format a former member: when it left, or when and by whom it was removed."""
    departure = "left" if former["by"] == former["peer"] else f"removed by {map_peer_names(document)[former['by']]}"
    return [
        former["name"],
        shorten_peer_id(former["peer"]),
        colorize(departure, "dim"),
        format_age(former["at"]),
        "",
        "",
        "",
        former["reason"],
    ]
