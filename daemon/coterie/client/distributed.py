"""Submits an engine workflow as a distributed run on the coterie."""

import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal

from coterie.client.calls.client import Client, Document
from coterie.client.request import PreparedWorkflow, upload_tree
from coterie.client.run import Run
from coterie.formats.documents import RunDocument
from coterie.formats.generated_steps import LOGIN_SECRET
from coterie.source.project import identify_project
from coterie_protocols.names import STATE_ACTION

if TYPE_CHECKING:
    from coterie.client.map_sources import MapSources
    from coterie.client.run_secrets import RunSecrets
    from coterie.client.sending import Sender
    from coterie.engine.distributed.document import DistributedPlan

INLINE_WORKFLOW_BYTES_MAX: Final = 256 * 1024
"""Every member fetches a run's payload, but only those that run its jobs fetch an artifact."""


def submit_distributed(
    calls: Client,
    prepared: PreparedWorkflow,
    inputs: Mapping[str, Any],
    placement: Literal["run", "job"],
    priority: float | None,
    with_source: bool,
    on_warning: Callable[[str], None] | None = None,
    care: str = "normal",
    sender: "Sender | None" = None,
    sources: "MapSources | None" = None,
) -> Run:
    """Translate the workflow, upload the source tree if a step needs it, and submit the run.

    `on_warning` is called for each file excluded from the tree. `sender` has prepared the workflow, if anything has.
    Raise InvalidWorkflow, or a UserError that lists the features that a distributed run does not support.
    """
    from coterie.client.distribution import choose_distribution
    from coterie.client.sending import Sender
    from coterie.engine.distributed.document import plan_distribution
    from coterie.engine.planning.spec_document import spec_from_json

    sender = sender or Sender(calls)
    distribution = choose_distribution(calls, prepared, placement, sender=sender, care=care, sources=sources)
    secrets = None
    if distribution.options.requirements and os.environ.get(LOGIN_SECRET):
        from coterie.client.map_variables import read_secrets

        secrets = read_secrets(calls, [LOGIN_SECRET], (), prepared.tree)
        distribution = replace(distribution, package_secrets=[LOGIN_SECRET])
    prepared.add_checksums()
    spec = spec_from_json(prepared.document)  # functions are referenced by import path
    with_source = with_source and prepared.root is not None
    plan = plan_distribution(spec, inputs, placement=placement, source=with_source, distribution=distribution)
    priority = spec.priority if priority is None else priority
    run = submit_plan(
        calls,
        prepared,
        plan,
        sender,
        with_source=with_source,
        priority=priority,
        on_warning=on_warning,
        care=care,
        sources=sources,
        secrets=secrets,
    )
    return Run(calls, run, spec, placement, plan.notes, prepared.returned)


def submit_plan(
    calls: Client,
    prepared: PreparedWorkflow,
    plan: "DistributedPlan",
    sender: "Sender",
    *,
    with_source: bool,
    priority: float,
    on_warning: Callable[[str], None] | None = None,
    care: str = "normal",
    sources: "MapSources | None" = None,
    secrets: "RunSecrets | None" = None,
) -> RunDocument:
    from coterie.engine.distributed.document import EVENT
    from coterie.engine.distributed.payload import KEY
    from coterie.engine.functions.messages import encode_json_bytes

    if plan.kind != "workflow":
        calls.require_run_kinds("a distributed map")
    payload = dict(plan.payload[KEY])
    document = encode_json_bytes(payload["workflow"])
    if len(document) > INLINE_WORKFLOW_BYTES_MAX:
        payload["workflow"] = sender.store.put_json(document)
    sender.store.close()
    git: dict[str, str] = {"kind": plan.kind}
    if STATE_ACTION in plan.text:  # asking Git would delay every map
        git["project"] = identify_project(prepared.tree).encode()
    request: Document = {
        "file": f"{prepared.spec.id}.yml",
        "text": plan.text,
        "event": EVENT,
        "care": care,
        "payload": {KEY: payload},
        "priority": priority,
        "git": git,
        **(secrets.request_fields if secrets else {}),
    }
    if with_source:
        upload = partial(upload_tree, calls, prepared.tree, artifacts=sender.artifacts, sources=sources)
        request["source"] = upload() if on_warning is None else upload(on_warning)
    if sender.artifacts:
        request["artifacts"] = sender.artifacts
    if secrets is not None:
        from coterie.client.map_variables import refuse_in_request

        refuse_in_request(secrets, request)
    return calls.submit(request)
