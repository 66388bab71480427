"""Fits a distributed run to the machines of the coterie."""

import json
from collections.abc import Sequence
from typing import Any, Final

from coterie.client.calls.client import Client
from coterie.client.member_slots import OLDER_RELEASES, count_member_slots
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
from coterie.formats.generated_steps import name_project
from coterie.formats.nested_steps import iter_all_steps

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
        return sum(count_member_slots(member, [*labels, *job_labels]) for member in among)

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
    return Distribution(count_slots, options, name_project(prepared.tree))


def _needs_current_release(prepared: PreparedWorkflow) -> bool:
    return bool(prepared.requirements) or any("rate" in step for step in iter_all_steps(prepared.document["steps"]))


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
