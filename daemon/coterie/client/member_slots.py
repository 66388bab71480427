"""Estimates from the list of members how many jobs can run at the same time."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from coterie_protocols.resources import parse_request, parse_resource_label

if TYPE_CHECKING:
    from coterie.formats.documents import MemberDocument


def count_member_slots(member: "MemberDocument", labels: Sequence[str]) -> int:
    """Estimate how many jobs with these labels a member can run at once. Claims do not depend on the estimate."""
    unlisted = set(map(str.lower, labels)) - {member["peer"].lower(), *map(str.lower, member["labels"])}
    if member["state"] == "gone" or not all(map(parse_resource_label, unlisted)):
        return 0
    capacity = member.get("capacity")
    if not capacity:
        return 0 if unlisted else member["slots"]
    request = parse_request(labels)
    amounts = (
        (1000 * capacity["cpus"], request.millicpus),
        (capacity["memory"], request.memory),
        (len(capacity["gpus"]), request.gpus),
    )
    fitting = min([member["slots"], *(int(total // needed) for total, needed in amounts if needed)])
    if not fitting and not unlisted:  # its owner has set a label such as gpu by hand
        return member["slots"]
    return fitting
