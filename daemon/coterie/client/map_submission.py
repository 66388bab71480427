"""Submits the call of `Client.map` as a run that has only a list."""

import os
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any, Final, cast

from coterie.client.calls.client import Client
from coterie.client.distributed import submit_plan
from coterie.client.distribution import choose_distribution
from coterie.client.map_variables import read_env, read_secrets
from coterie.client.request import prepare
from coterie.client.sending import Sender
from coterie.engine.decorators import task
from coterie.engine.definition import Requirements, TaskOptions, Workflow
from coterie.engine.distributed.document import plan_map
from coterie.engine.distributed.job_builder import list_labels
from coterie.engine.error_classes import ConfigurationFailure
from coterie.engine.functions.binding import get_parameters
from coterie.engine.functions.location import unwrap_task
from coterie.engine.functions.mapping import get_parameter_names, together
from coterie.engine.functions.stored_values import ValueStore
from coterie.engine.functions.values import encode_value
from coterie.engine.model import Json
from coterie.engine.planning.spec_document import spec_from_json
from coterie.engine.queue.listing import build_plan, get_child, write_documents
from coterie.engine.recording import RECORDING, WorkflowBuilder
from coterie.engine.task_function import MAP_OPTIONS, TaskFunction, take_options
from coterie.lists.plan import ITEMS_MAX, name_list, write_plan
from coterie_protocols.errors import UserError

_TASK_OPTIONS: Final = frozenset(field.name for field in fields(TaskOptions)).difference(MAP_OPTIONS)
_RUN_OPTIONS: Final = ("env", "secrets", "reveal_secrets", "include", "exclude")


@dataclass(frozen=True, slots=True)
class SubmittedMap:
    run: str
    job: str
    inputs: Sequence[Any]
    is_tolerant: bool
    """Whether the result of a failed item is None."""
    classes: Mapping[tuple[str, str], type]


def submit_map(
    calls: Client,
    function: Callable[..., Any],
    lists: Sequence[Iterable[Any]],
    keywords: Mapping[str, Any],
    requirements: Requirements,
    source: bool | str | Path,
) -> SubmittedMap | None:
    """Return None if there are no items. Raise UserError, or TypeError if the arguments do not fit the function."""
    keywords = dict(keywords)
    options = take_options(unwrap_task(function), keywords, _RUN_OPTIONS)
    mapped, arguments = _apply_options(function, keywords)
    workflow = _record(mapped, len(lists), arguments, requirements)
    inputs = _list_inputs(mapped, lists)
    if not inputs:
        return None
    sender = Sender(calls)
    prepared = prepare(workflow, None if isinstance(source, bool) else Path(source), sender)
    if isinstance(prepared.requirements, str | os.PathLike):  # they are next to the modules, also in a wider tree
        prepared = replace(prepared, requirements=prepared.tree.resolve() / prepared.requirements)
    if source is not False:
        prepared = prepared.enter_working_dir(may_widen=source is True)
    env = read_env(options.get("env", ()))
    secrets = read_secrets(calls, options.get("secrets", ()), options.get("reveal_secrets", ()), prepared.tree)
    names = secrets.names if secrets else ()
    sources = prepared.select_sources(options.get("include", ()), options.get("exclude", ()))
    values = chain.from_iterable(inputs) if len(lists) > 1 else inputs
    sources = replace(sources, arguments=[*values, *arguments.values()], secrets=secrets)
    spec = spec_from_json(prepared.document)
    [step] = spec.steps
    child = get_child(step)
    with sender.create_artifact(name_list(step.id)) as archive:
        store = ValueStore(step.id, sender.create_artifact)
        documents = (_encode_input(sender, store, index, value) for index, value in enumerate(inputs))
        pack_starts = write_documents(archive, documents, store)
        distribution = choose_distribution(
            calls, prepared, "job", sender=sender, variables=[*env, *names], sources=sources
        )
        fleet = distribution.find_fleet(step)
        plan = build_plan(child, len(inputs), step.config["max_parallel"], fleet, is_at_most_once=False)
        write_plan(archive, replace(plan, pack_starts=pack_starts))
    if not distribution.count_slots(list_labels([step])):
        wanted = ", ".join(list_labels([step])) or "a slot"
        warnings.warn(f"the map waits, because no machine that is online has {wanted}", stacklevel=3)
    prepared.add_checksums()
    has_source = source is not False and prepared.root is not None
    if secrets is not None:
        distribution = replace(distribution, env={**distribution.env, **secrets.build_job_variables()})
    planned = plan_map(spec_from_json(prepared.document), plan, distribution, source=has_source, env=env, secrets=names)
    run = submit_plan(
        calls,
        prepared,
        planned,
        sender,
        with_source=has_source,
        priority=child.priority,
        sources=sources,
        secrets=secrets,
    )
    return SubmittedMap(run["run"], step.id, inputs, child.tolerated, sender.pickler.classes)


def _apply_options(
    function: Callable[..., Any], keywords: Mapping[str, Any]
) -> tuple[TaskFunction[..., Any], dict[str, Any]]:
    """Return the task, and the keywords that are for its `map`."""
    mapped = function if isinstance(function, TaskFunction) else task(function)
    options = {name: value for name, value in keywords.items() if name in _TASK_OPTIONS}
    parameters = get_parameters(mapped.fn)
    for name in options:
        if parameters is not None and name in parameters.names:
            raise UserError(
                f"`{name}` is both an option of tasks and a parameter of {mapped.task_name}",
                f"map functools.partial(function, {name}=...) for the parameter, or task({name}=...)(function)",
            )
    return mapped.options(**options), {name: value for name, value in keywords.items() if name not in options}


def _record(
    mapped: TaskFunction[..., Any], list_count: int, arguments: dict[str, Any], requirements: Requirements
) -> Workflow:
    """Return a workflow whose only step is the map, without its items."""
    builder = WorkflowBuilder(Workflow(mapped.task_name, requirements=requirements))
    token = RECORDING.set(builder)
    try:
        cast("Any", mapped).map(*[()] * list_count, **arguments)
        builder.finish(None)
    finally:
        RECORDING.reset(token)
    return builder.workflow


def _list_inputs(mapped: TaskFunction[..., Any], lists: Sequence[Iterable[Any]]) -> list[Any]:
    limited = [islice(entries, ITEMS_MAX + 1) for entries in lists]
    inputs = together(get_parameter_names(mapped.fn, len(lists), 0), *limited) if len(lists) > 1 else list(limited[0])
    if len(inputs) > ITEMS_MAX:
        raise UserError(f"a map can have at most {ITEMS_MAX:,} items", "give each call several of them")
    return inputs


def _encode_input(sender: Sender, store: ValueStore, index: int, value: Any) -> Json:
    try:
        return encode_value(value, partial(sender.encode_object, store=store))
    except ConfigurationFailure as error:
        raise UserError(f"cannot send item {index}: {error}") from None
