"""Validates a workflow. Each field is checked in bulk across all steps, and step by step only if that fails."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Any, Final, cast

from coterie.engine.model import StepSpec, WorkflowSpec
from coterie.engine.planning import spec_values as values
from coterie.engine.planning.cycles import find_cycles
from coterie.engine.planning.spec_steps import MERGES, PRIORITY_MAX, STEPS_MAX
from coterie.engine.planning.spec_values import SpecProblem, build_step_problem, format_suggestion, quote_name

CYCLES_MAX: Final = 20
CYCLE_NAMES_MAX: Final = 24
SUGGESTIONS_MAX: Final = 20
"""Maximum number of unknown names that get a spelling suggestion. More than this indicates a different mistake."""

TIMEOUT_FIELDS: Final = ("timeout_s", "total_timeout_s", "queue_timeout_s", "heartbeat_timeout_s")
CONDITIONAL: Final = "conditional"

CheckStep = Callable[[StepSpec], list[str]]


def check_workflow_fields(spec: WorkflowSpec) -> list[SpecProblem]:
    """Return the problems in the workflow's top-level fields."""
    messages: list[str] = []
    if not values.ID.fullmatch(spec.id):
        messages.append(f"invalid workflow id {quote_name(spec.id)}: it must be {_ID_RULE}")
    if len(spec.steps) > STEPS_MAX:
        messages.append(f"the workflow has {len(spec.steps)} steps; the limit is {STEPS_MAX}")
    if not _is_time(spec.timeout_s):
        messages.append(f"the workflow's timeout_s is {spec.timeout_s}; {_TIME_RULE}")
    if not _is_priority(spec.priority):
        messages.append(f"the workflow's priority is {spec.priority}; it must be from 0 to {PRIORITY_MAX:g}")
    if not 0 <= spec.max_parallel <= values.COUNT_MAX:
        messages.append(f"the workflow's max_parallel is {spec.max_parallel}; it must be from 0 to {values.COUNT_MAX}")
    names = [input_spec.name for input_spec in spec.inputs]
    messages += [f"duplicate input {quote_name(name)}" for name in sorted({n for n in names if names.count(n) > 1})]
    return [SpecProblem(message) for message in messages]


def check_ids(steps: Sequence[StepSpec], ids: Sequence[str]) -> list[SpecProblem]:
    """Return a problem for each invalid or duplicate step ID."""
    first: dict[str, StepSpec] = {}
    problems: list[SpecProblem] = []
    for step, id_ in zip(steps, ids, strict=True):
        if not values.ID.fullmatch(id_):
            problems.append(build_step_problem(step, f"invalid step id {quote_name(id_)}: it must be {_ID_RULE}"))
        if first.setdefault(id_, step) is not step:
            line = first[id_].line
            problems.append(
                build_step_problem(
                    step, f"duplicate step id {quote_name(id_)}{f'; first defined on line {line}' if line else ''}"
                )
            )
    return problems


_ID_RULE: Final = f"at most {values.ID_CHARS_MAX} letters, digits, '_' or '-', starting with a letter or '_'"


def check_unknown_needs(steps: Sequence[StepSpec], ids: Collection[str]) -> list[SpecProblem]:
    """Return a problem for each dependency on a step that does not exist."""
    step_ids = list(dict.fromkeys(step.id for step in steps))  # a list, to keep the workflow's order
    unknown = [(step, need) for step in steps for need in dict.fromkeys(step.needs) if need not in ids]
    suggestions = {need: format_suggestion(need, step_ids) for _, need in unknown[:SUGGESTIONS_MAX]}
    return [
        build_step_problem(
            step,
            f"step {quote_name(step.id)} needs {quote_name(need)}, which does not exist{suggestions.get(need, '')}",
        )
        for step, need in unknown
    ]


def check_self_needs(steps: Iterable[StepSpec]) -> list[SpecProblem]:
    """Return a problem for each step that depends on itself."""
    return [
        build_step_problem(step, f"step {quote_name(step.id)} needs itself") for step in steps if step.id in step.needs
    ]


def check_cycles(steps: Sequence[StepSpec], stuck: Iterable[int], index: Mapping[str, int]) -> list[SpecProblem]:
    """Return one problem per independent cycle. `stuck` must include every step that is in a cycle."""
    needs = {
        position: [index[need] for need in steps[position].needs if index.get(need, position) != position]
        for position in stuck
    }
    shortest_cycles = find_cycles(needs)
    problems = [_describe_cycle(steps, cycle) for cycle in shortest_cycles[:CYCLES_MAX]]
    if len(shortest_cycles) > CYCLES_MAX:
        problems.append(SpecProblem(f"… and {len(shortest_cycles) - CYCLES_MAX} more dependency cycles"))
    return problems


def _describe_cycle(steps: Sequence[StepSpec], cycle: tuple[int, ...]) -> SpecProblem:
    names = [steps[position].id for position in cycle]
    if len(names) > CYCLE_NAMES_MAX + 1:
        half = CYCLE_NAMES_MAX // 2
        names = [*names[:half], f"… {len(names) - 1 - 2 * half} more …", *names[-half - 1 :]]
    return build_step_problem(steps[cycle[0]], f"dependency cycle: {' -> '.join(names)}")


def check_fields(steps: Sequence[StepSpec], known_types: Collection[str] | None) -> list[SpecProblem]:
    """Return the problems in field values that are invalid regardless of other steps."""
    problems = _check_types(steps, known_types)
    for name in TIMEOUT_FIELDS:
        if not all(map(_is_time, _get_distinct_values(steps, name))):
            problems += _check_field(steps, name, _is_time, _TIME_RULE)
    if not all(map(_is_priority, _get_distinct_values(steps, "priority"))):
        problems += _check_field(steps, "priority", _is_priority, f"it must be from 0 to {PRIORITY_MAX:g}")
    if not _get_distinct_values(steps, "merge") <= set(MERGES):
        problems += _check_field(
            steps, "merge", lambda merge: merge in MERGES, f"it must be one of {', '.join(MERGES)}"
        )
    if any(map(attrgetter("resources"), steps)):
        problems += _check_field(steps, "resources", _are_amounts, "each amount must be a non-negative number")
    return problems


_TIME_RULE: Final = f"it must be a number of seconds from 0 to {values.SECONDS_MAX:g}"


def _get_distinct_values(steps: Sequence[StepSpec], name: str) -> set[Any]:
    return set(map(attrgetter(name), steps))


def _check_field(steps: Sequence[StepSpec], name: str, is_valid: Callable[[Any], bool], rule: str) -> list[SpecProblem]:
    invalid = ((step, getattr(step, name)) for step in steps if not is_valid(getattr(step, name)))
    return [
        build_step_problem(step, f"step {quote_name(step.id)}: {name} is {_format_value(value)}; {rule}")
        for step, value in invalid
    ]


def _format_value(value: object) -> str:
    return quote_name(value) if isinstance(value, str) else str(value)


def _is_time(value: float | None) -> bool:
    return value is None or _is_number(value, values.SECONDS_MAX)


def _is_priority(value: float) -> bool:
    return _is_number(value, PRIORITY_MAX)


def _is_number(value: object, high: float) -> bool:
    return isinstance(value, int | float) and 0 <= value <= high  # comparisons with NaN are always false


def _are_amounts(amounts: Mapping[str, float]) -> bool:
    return all(_is_number(amount, values.AMOUNT_MAX) for amount in amounts.values())


def _check_types(steps: Sequence[StepSpec], known_types: Collection[str] | None) -> list[SpecProblem]:
    used = _get_distinct_values(steps, "type")
    invalid = {
        type_name
        for type_name in used
        if (type_name not in known_types if known_types is not None else not values.TYPE.fullmatch(type_name))
    }
    if not invalid:
        return []
    rule = (
        f"available types: {', '.join(sorted(known_types))}"
        if known_types is not None
        else "a type must be an identifier"
    )
    suggestions = {
        type_name: format_suggestion(type_name, known_types or ()) for type_name in sorted(invalid)[:SUGGESTIONS_MAX]
    }
    return [
        build_step_problem(
            step,
            (
                f"step {quote_name(step.id)} has the unknown type "
                f"{quote_name(step.type)}{suggestions.get(step.type, '')}; {rule}"
            ),
        )
        for step in steps
        if step.type in invalid
    ]


def check_branches(steps: Sequence[StepSpec], index: Mapping[str, int]) -> list[SpecProblem]:
    """Return a problem for each branch reference to a non-conditional step, a non-dependency or an unknown branch."""
    return [
        build_step_problem(step, f"step {quote_name(step.id)} {message}")
        for step in steps
        if step.arms
        for id_, branch in step.arms.items()
        for message in _check_branch(step, id_, branch, steps, index)
    ]


def _check_branch(
    step: StepSpec, id_: str, branch: str, steps: Sequence[StepSpec], index: Mapping[str, int]
) -> list[str]:
    if id_ not in index:
        return [f"waits for a branch of {quote_name(id_)}, which does not exist{format_suggestion(id_, index)}"]
    conditional = steps[index[id_]]
    if conditional.type != CONDITIONAL:
        return [
            (
                f"waits for a branch of {quote_name(id_)}, which has type {quote_name(conditional.type)} instead "
                f"of {CONDITIONAL}"
            )
        ]
    messages = (
        []
        if id_ in step.needs
        else [f"waits for a branch of {quote_name(id_)} but does not depend on it: add it to `needs`"]
    )
    branches = get_branch_names(conditional)
    if branches and branch not in branches:
        names = ", ".join(map(quote_name, branches))
        messages.append(
            f"waits for branch {quote_name(branch)} of {quote_name(id_)}, which has only "
            f"{names}{format_suggestion(branch, branches)}"
        )
    return messages


def get_branch_names(step: StepSpec) -> tuple[str, ...]:
    """Return a conditional step's branch names. A malformed config, which is reported elsewhere, yields none."""
    branches = step.config.get("branches")
    if not isinstance(branches, list):
        return ()
    rows = [cast("dict[str, object]", row) for row in cast("list[object]", branches) if isinstance(row, dict)]
    return tuple(str(row["name"]) for row in rows if "name" in row)


def get_compensations(steps: Sequence[StepSpec]) -> list[StepSpec]:
    """Return the compensations of all steps that have one."""
    return [step.compensate for step in steps if step.compensate is not None]


def check_compensations(steps: Sequence[StepSpec], known_types: Collection[str] | None) -> list[SpecProblem]:
    """Return the problems in compensations: invalid fields and nested compensations."""
    compensation_steps = get_compensations(steps)
    if not compensation_steps:
        return []
    nested = [step for step in compensation_steps if step.compensate is not None]
    problems = [
        build_step_problem(step, f"step {quote_name(step.id)} is a compensation and cannot have a compensation itself")
        for step in nested
    ]
    return problems + check_fields(compensation_steps, known_types)


def check_steps(steps: Iterable[StepSpec], check: CheckStep) -> list[SpecProblem]:
    """Return the problems that `check` reports for each step."""
    return [
        build_step_problem(step, f"step {quote_name(step.id)}: {message}") for step in steps for message in check(step)
    ]
