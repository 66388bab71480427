"""Fits a distributed run to the machines of the coterie."""

import json
from collections.abc import Sequence
from typing import Any, Final

from coterie.client.calls.client import Client
from coterie.client.request import PreparedWorkflow
from coterie.client.requirements import read_requirements
from coterie.engine.distributed.checks import NotDistributableError, Placement
from coterie.engine.distributed.document import Distribution
from coterie.engine.distributed.job_builder import list_labels
from coterie.engine.distributed.payload import RunOptions
from coterie.engine.functions.values import encode_value
from coterie.engine.handle import Handle
from coterie.engine.nested_handles import find_handles
from coterie.formats.documents import MemberDocument
from coterie.formats.nested_steps import iter_all_steps
from coterie_protocols.resources import parse_request, parse_resource_label

OLDER_RELEASES: Final = frozenset({"", "0.1", "0.2", "0.3", "0.4", "0.5"})
OLDER_NOTE: Final = (
    "until its machines run release 0.6, each map is one job, results must be small, and the workflow's modules cannot "
    "use File, or runs_on and batch_size in @task"
)
RETURNS_CHARS_MAX: Final = 1024


def choose_distribution(
    calls: Client, prepared: PreparedWorkflow, placement: Placement, labels: Sequence[str] = ()
) -> Distribution | None:
    """Return None if the run depends on a machine with an older release. `labels` apply to all its jobs.

    Raise UserError if that release lacks an option of the workflow, or if its requirements cannot be read.
    """
    members = calls.members()["members"]
    current = [member for member in members if member.get("version", "") not in OLDER_RELEASES]

    def count_slots(job_labels: Sequence[str], among: Sequence[MemberDocument] = current) -> int:
        return sum(_count_slots(member, [*labels, *job_labels]) for member in among)

    steps = prepared.spec.steps
    jobs = {list_labels(steps)} if placement == "run" else {list_labels([step]) for step in steps}
    is_daemon_current = any(member["state"] == "self" for member in current)
    if not is_daemon_current or any(count_slots(job, members) and not count_slots(job) for job in jobs):
        if _needs_current_release(prepared):
            raise NotDistributableError(
                f"{prepared.spec.id} uses `rate` or `requirements`, which need release 0.6",
                "upgrade this machine and one that can run its steps; see `coterie peer list`",
            )
        return None
    options = RunOptions(
        requirements=read_requirements(prepared.requirements, prepared.tree),
        returned_steps=sorted({handle.step for handle in find_handles([prepared.returned])}),
        returns=_encode_returned(prepared.returned),
    )
    return Distribution(count_slots, options)


def _needs_current_release(prepared: PreparedWorkflow) -> bool:
    return bool(prepared.requirements) or any("rate" in step for step in iter_all_steps(prepared.document["steps"]))


def _count_slots(member: MemberDocument, labels: Sequence[str]) -> int:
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


def _encode_returned(returned: Any) -> str:
    """Return the text of `RunOptions.returns`, which is empty unless the value is small and has only plain data."""

    def encode_leaf(value: Any) -> Any:
        if not isinstance(value, Handle):
            raise TypeError
        return {"$result": value.step}

    try:
        text = json.dumps(encode_value(returned, encode_leaf, reserved="$"))
    except TypeError:
        return ""
    return text if len(text) <= RETURNS_CHARS_MAX else ""
