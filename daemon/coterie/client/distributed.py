"""Submits an engine workflow as a distributed run on the coterie."""

from collections.abc import Callable, Mapping
from typing import Any, Literal

from coterie.client.calls.client import Client, Document
from coterie.client.request import PreparedWorkflow, upload_tree
from coterie.client.run import Run


def submit_distributed(
    calls: Client,
    prepared: PreparedWorkflow,
    inputs: Mapping[str, Any],
    placement: Literal["run", "job"],
    priority: float | None,
    with_source: bool,
    on_warning: Callable[[str], None] | None = None,
    care: str = "normal",
) -> Run:
    """Translate the workflow, upload the source tree if a step needs it, and submit the run.

    `on_warning` is called for each file excluded from the tree. Raise InvalidWorkflow, or a UserError that lists the
    features that a distributed run does not support.
    """
    from coterie.client.distribution import OLDER_NOTE, choose_distribution
    from coterie.engine.distributed.document import EVENT, plan_distribution
    from coterie.engine.planning.spec_document import spec_from_json

    spec = spec_from_json(prepared.document)  # functions are referenced by import path
    tree = prepared.root if with_source else None
    distribution = choose_distribution(calls, prepared, placement)
    plan = plan_distribution(spec, inputs, placement=placement, source=tree is not None, distribution=distribution)
    request: Document = {
        "file": f"{spec.id}.yml",
        "text": plan.text,
        "event": EVENT,
        "care": care,
        "payload": dict(plan.payload),
        "priority": spec.priority if priority is None else priority,
    }
    if tree is not None:
        request["source"] = upload_tree(calls, tree) if on_warning is None else upload_tree(calls, tree, on_warning)
    notes = plan.notes if distribution else (*plan.notes, OLDER_NOTE)
    return Run(calls, calls.submit(request), spec, placement, notes, prepared.returned)
