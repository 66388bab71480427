"""Fits a distributed run to the machines of the coterie."""

import json
import sys
from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

from coterie.client.calls.client import Client
from coterie.client.member_slots import count_member_slots
from coterie.client.request import PreparedWorkflow
from coterie.engine.distributed.checks import NotDistributableError, Placement
from coterie.engine.distributed.document import Distribution, add_outputs_step
from coterie.engine.distributed.job_builder import list_labels
from coterie.engine.distributed.payload import WORKFLOW_JOB_ID, QueueOptions, RunOptions
from coterie.engine.functions.values import encode_value
from coterie.engine.handle import Handle
from coterie.engine.nested_handles import find_handles
from coterie.formats.documents import MemberDocument
from coterie.formats.generated_steps import PROJECT_VARIABLE, name_project
from coterie.formats.submitter import SUBMITTER_VARIABLE, Submitter

if TYPE_CHECKING:
    from coterie.client.map_sources import MapSources
    from coterie.client.sending import Sender

RETURNS_CHARS_MAX: Final = 1024


def choose_distribution(
    calls: Client,
    prepared: PreparedWorkflow,
    placement: Placement,
    labels: Sequence[str] = (),
    *,
    sender: "Sender | None" = None,
    care: str = "normal",
    variables: Collection[str] = (),
    sources: "MapSources | None" = None,
) -> Distribution:
    """`labels` apply to all jobs of the run. `variables` are the names of those that the user sets for them.

    Raise UserError if the machines lack what the workflow needs, or if its requirements cannot be read.
    """
    members = calls.members()["members"]
    python_labels = sender.labels if sender else []
    if python_labels:
        steps = prepared.spec.steps
        parts = [steps] if placement == "run" else [[step] for step in steps]
        _require_same_python(members, {(*labels, *list_labels(part)) for part in parts}, python_labels)

    def list_slots(job_labels: Sequence[str]) -> list[int]:
        return [count_member_slots(member, [*labels, *python_labels, *job_labels]) for member in members]

    options = RunOptions(
        requirements=_read_requirements(prepared, variables),
        returned_steps=sorted({handle.step for handle in find_handles([prepared.returned])}),
        returns=_encode_value_of(prepared, placement),
        queue=QueueOptions(is_at_most_once=care == "at-most-once", is_strict=True),
    )
    keeps_repository = sources is not None and sources.has_wanted_repository(prepared.tree)
    submitter = Submitter.describe(prepared.tree, keeps_repository=keeps_repository)
    return Distribution(
        lambda job_labels: sum(list_slots(job_labels)),
        options,
        {PROJECT_VARIABLE: name_project(prepared.tree), SUBMITTER_VARIABLE: submitter.encode()},
        lambda job_labels: sum(map(bool, list_slots(job_labels))),
        python_labels,
    )


def _read_requirements(prepared: PreparedWorkflow, variables: Collection[str]) -> list[str]:
    if prepared.requirements == ():
        return []
    from coterie.client.requirements import read_requirements  # slow to import

    return read_requirements(prepared.requirements, prepared.tree, variables=variables)


def _require_same_python(members: Sequence[MemberDocument], jobs: Iterable[Sequence[str]], python: list[str]) -> None:
    """A paused machine counts, because it takes jobs again."""
    workers: list[MemberDocument] = [
        {**member, "slots": 1} for member in members if member["slots"] or member.get("paused")
    ]
    for labels in jobs:
        if not any(count_member_slots(member, [*labels, *python]) for member in workers):
            wanted = " and ".join((f"Python {sys.version_info.major}.{sys.version_info.minor}", *labels))
            raise NotDistributableError(
                f"no machine that is online has {wanted}; a notebook's functions and classes, lambdas and closures "
                "run only with the same minor version of Python",
                "move them to the top level of a module, or use the machines' Python; see `coterie peer list`",
            )


def _encode_value_of(prepared: PreparedWorkflow, placement: Placement) -> str:
    """A workflow that returns nothing has its outputs as its value. One reference cannot name several steps."""
    steps = [step.id for step in add_outputs_step(prepared.spec).steps if step.type == "output"]
    if prepared.returned is not None or not steps:
        return _encode_returned(prepared.returned)
    if placement == "run":
        steps = [WORKFLOW_JOB_ID]
    return json.dumps({"$result": steps[0]}) if len(steps) == 1 else ""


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
