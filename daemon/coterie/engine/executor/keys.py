"""Refuses to answer a call with the execution of another call that had the same key."""

import json
from contextlib import suppress
from typing import Any, Final

from coterie.engine.error_classes import ConfigurationFailure
from coterie.engine.executor.plan_cache import PlannedWorkflow
from coterie.engine.executor.submissions import ExecutionRequest, Submissions
from coterie.engine.functions.objects import OBJECT, get_local_object, pickle_value
from coterie.engine.journal.errors import DuplicateKey
from coterie.engine.model import Json, validate_inputs
from coterie.formats.nested_steps import iter_all_steps
from coterie_protocols.errors import UserError

_IGNORED_FIELDS: Final = frozenset({"function", "step", "max_parallel", "machine_globals", "discard"})


class KeyReused(UserError):
    code = DuplicateKey.code


class _LostObject:
    """An object that has been released, or cannot be pickled. Nothing shows that it differs from another."""

    def __eq__(self, other: object) -> bool:
        return True

    def __hash__(self) -> int:
        return 0


def require_same_call(submissions: Submissions, request: ExecutionRequest, *, may_renew: bool) -> None:
    """Raise KeyReused. If it `may_renew`, an execution that has failed gives its key to the request instead."""
    record = None if request.key is None else submissions.core.journal.by_key(request.key)
    if record is None or record.workflow != request.spec.id or (may_renew and record.state in ("failed", "cancelled")):
        return
    planned = request.planned or submissions.plans.plan_spec(request.spec)
    earlier = submissions.plans.get_for_execution(record)
    has_same_steps = planned.hash == earlier.hash or _describe(planned) == _describe(earlier)
    if not has_same_steps or json.loads(json.dumps(validate_inputs(planned.spec, request.inputs))) != record.inputs:
        raise KeyReused(
            f"the key {request.key!r} belongs to {record.id}, an execution of {record.workflow} with other arguments "
            "or steps",
            "use a new key" + ", or add retry=True to replace it" * (record.state in ("failed", "cancelled")),
        )


def _describe(planned: PlannedWorkflow) -> list[Json]:
    """Return what determines the result. A workflow's arguments are in the steps that got them.

    Options such as timeouts can change between a crash and the next call, and so can the name of a function's module.
    """
    document = json.loads(planned.document, object_hook=_replace_reference)
    parts = [document.get("variables"), document.get("outputs")]
    for step in iter_all_steps(document["steps"]):
        config = {name: value for name, value in step.get("config", {}).items() if name not in _IGNORED_FIELDS}
        parts.append([step.get("id"), step["type"], step.get("if"), config])
    return parts


def _replace_reference(document: dict[str, Json]) -> Any:
    """Without a store, plans refer to objects by numbers that differ each time."""
    if OBJECT not in document:
        return document
    with suppress(ConfigurationFailure):
        return pickle_value(get_local_object(document[OBJECT]))
    return _LostObject()
