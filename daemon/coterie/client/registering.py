"""Registers workflows of the engine with the daemon, which starts them at the times of a schedule."""

import re
import sys
from collections.abc import Callable, Mapping
from typing import Any, Final

from coterie.client.calls.client import Client, Document
from coterie.client.calls.connection import Refused
from coterie.client.request import PreparedWorkflow, all_steps, upload_tree
from coterie.client.schedule import Schedule
from coterie.formats.documents import RegistrationDocument

_PLACE: Final = re.compile(r"^\S+?:(\d+):\d+: ", re.MULTILINE)


def register_scheduled(
    calls: Client,
    name: str,
    prepared: PreparedWorkflow,
    inputs: Mapping[str, Any],
    schedule: Schedule,
    *,
    priority: float | None = None,
    with_source: bool = True,
    say: Callable[[str], None] | None = None,
) -> RegistrationDocument:
    """Registers it, with its source tree, in the place of an earlier one of that name (coterie.registration/1).

    Without labels this machine runs it, with the interpreter of this process; else a machine that offers them does,
    with its daemon's own. `schedule.python` names another one. Raises InvalidWorkflow, CannotSpread, UserError.
    """
    from coterie.engine.planning.spec_document import spec_from_json
    from coterie.engine.spread.scheduled import scheduled

    python = schedule.python or (None if schedule.labels else sys.executable)
    _use(python, prepared.document)
    tree = prepared.root if with_source else None
    text = scheduled(
        spec_from_json(prepared.document),
        inputs,
        crons=schedule.crons,
        timezone=schedule.timezone,
        labels=schedule.labels or (str(calls.status()["peer"]),),
        python=python,
        env=schedule.env,
        source=tree is not None,
    )
    submit: Document = {
        "file": f"{prepared.spec.id}.yml",
        "text": text,
        "priority": prepared.spec.priority if priority is None else priority,
    }
    if tree is not None:
        submit["source"] = upload_tree(calls, tree) if say is None else upload_tree(calls, tree, say)
    request = {"name": name, "missed": schedule.missed, "overlap": schedule.overlap, "submit": submit}
    try:
        return calls.register(request)
    except Refused as refused:
        raise _without_file(refused, text) from None


def _without_file(refused: Refused, text: str) -> Refused:
    """The same, with what stands at the places that it names: the file was made here, and its user has none."""
    lines = text.splitlines()
    detail = _PLACE.sub(lambda place: f"register: {lines[int(place[1]) - 1].strip()}: ", refused.message)
    return Refused({**refused.problem, "detail": detail})


def _use(python: str | None, document: Document) -> None:
    """Has the functions run with that interpreter, unless a step names its own."""
    if python is None:
        return
    for step in all_steps(document["steps"]):
        if step["type"] == "process" and "function" in step["config"]:
            step["config"].setdefault("python", python)
