"""Registers engine workflows with the daemon, which runs them on a schedule."""

import re
import sys
from collections.abc import Callable, Mapping
from typing import Any, Final

from coterie.client.calls.client import Client, Document
from coterie.client.calls.connection import RequestRejected
from coterie.client.request import PreparedWorkflow, upload_tree
from coterie.client.schedule import Schedule
from coterie.formats.documents import RegistrationDocument
from coterie.formats.nested_steps import iter_all_steps
from coterie_protocols.errors import UserError

_FILE_POSITION: Final = re.compile(r"^\S+?:(\d+):\d+: ", re.MULTILINE)


def register_scheduled(
    calls: Client,
    name: str,
    prepared: PreparedWorkflow,
    inputs: Mapping[str, Any],
    schedule: Schedule,
    *,
    priority: float | None = None,
    with_source: bool = True,
    on_warning: Callable[[str], None] | None = None,
) -> RegistrationDocument:
    """Register a workflow and its source tree, replacing any registration with the same name.

    If the schedule has no labels, the workflow runs on this machine with the current interpreter. Otherwise it runs on
    a matching machine with the interpreter of that machine's daemon. `schedule.python` overrides the interpreter in
    both cases. Return a coterie.registration/1 document. Raise InvalidWorkflow or another UserError.
    """
    from coterie.client.distribution import choose_distribution
    from coterie.engine.distributed.document import choose_kind
    from coterie.engine.distributed.scheduled import build_scheduled_workflow
    from coterie.engine.planning.spec_document import spec_from_json
    from coterie.source.project import identify_project

    if schedule.python and prepared.requirements:
        raise UserError("register: requirements are installed for the daemon's interpreter", "omit python=")
    has_labels = schedule.labels or any("runs_on" in step for step in iter_all_steps(prepared.document["steps"]))
    is_here = schedule.placement == "run" and not has_labels
    labels = (str(calls.status()["peer"]),) if is_here else schedule.labels
    python = schedule.python or (sys.executable if is_here and not prepared.requirements else None)
    _set_interpreter(python, prepared.document)
    tree = prepared.root if with_source else None
    spec = spec_from_json(prepared.document)
    kind = choose_kind(spec, schedule.placement)
    if kind != "workflow":
        calls.require_run_kinds("a distributed map")
    text = build_scheduled_workflow(
        spec,
        inputs,
        crons=schedule.crons,
        timezone=schedule.timezone,
        labels=labels,
        placement=schedule.placement,
        distribution=choose_distribution(calls, prepared, schedule.placement, labels, variables=schedule.env),
        python=python,
        env=schedule.env,
        source=tree is not None,
    )
    submit: Document = {
        "file": f"{prepared.spec.id}.yml",
        "text": text,
        "git": {"kind": kind, "project": identify_project(prepared.tree).encode()},
        "priority": prepared.spec.priority if priority is None else priority,
    }
    if tree is not None:
        submit["source"] = upload_tree(calls, tree) if on_warning is None else upload_tree(calls, tree, on_warning)
    request = {"name": name, "missed": schedule.missed, "overlap": schedule.overlap, "submit": submit}
    try:
        return calls.register(request)
    except RequestRejected as error:
        raise _replace_file_positions(error, text) from None


def _replace_file_positions(error: RequestRejected, text: str) -> RequestRejected:
    """Replace file positions in the error with the lines they refer to. The user never sees the generated file."""
    lines = text.splitlines()
    detail = _FILE_POSITION.sub(lambda match: f"register: {lines[int(match[1]) - 1].strip()}: ", error.message)
    return RequestRejected({**error.problem, "detail": detail})


def _set_interpreter(python: str | None, document: Document) -> None:
    """Set the interpreter of every function step that does not specify one."""
    if python is None:
        return
    for step in iter_all_steps(document["steps"]):
        if step["type"] == "process" and "function" in step["config"]:
            step["config"].setdefault("python", python)
