"""Validates a workflow. Each field is checked in bulk across all steps, and step by step only if that fails."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Any, Final, cast

from coterie.engine.model import FieldsInUse, StepSpec, WorkflowSpec, fields_in_use
from coterie.engine.planning import spec_values as values
from coterie.engine.planning.cycles import cycles
from coterie.engine.planning.spec_steps import MERGES, PRIORITY_MAX, STEPS_MAX
from coterie.engine.planning.spec_values import SpecProblem, problem_of, shown, suggestion

CYCLES_MAX: Final = 20
CYCLE_NAMES_MAX: Final = 24
SUGGESTIONS_MAX: Final = 20
"""Maximum number of unknown names that get a spelling suggestion. More than this indicates a different mistake."""

TIMES: Final = ("timeout_s", "total_timeout_s", "queue_timeout_s", "heartbeat_timeout_s")
CONDITIONAL: Final = "conditional"

CheckStep = Callable[[StepSpec], list[str]]


def head_problems(spec: WorkflowSpec) -> list[SpecProblem]:
    """Return the problems in the workflow's top-level fields."""
    messages: list[str] = []
    if not values.ID.fullmatch(spec.id):
        messages.append(f"invalid workflow id {shown(spec.id)}: it must be {_ID_RULE}")
    if len(spec.steps) > STEPS_MAX:
        messages.append(f"the workflow has {len(spec.steps)} steps; the limit is {STEPS_MAX}")
    if not _is_time(spec.timeout_s):
        messages.append(f"the workflow's timeout_s is {spec.timeout_s}; {_TIME_RULE}")
    if not _is_priority(spec.priority):
        messages.append(f"the workflow's priority is {spec.priority}; it must be from 0 to {PRIORITY_MAX:g}")
    if not 0 <= spec.max_parallel <= values.COUNT_MAX:
        messages.append(f"the workflow's max_parallel is {spec.max_parallel}; it must be from 0 to {values.COUNT_MAX}")
    names = [input_spec.name for input_spec in spec.inputs]
    messages += [f"duplicate input {shown(name)}" for name in sorted({n for n in names if names.count(n) > 1})]
    return [SpecProblem(message) for message in messages]


def id_problems(steps: Sequence[StepSpec], ids: Sequence[str]) -> list[SpecProblem]:
    """Return a problem for each invalid or duplicate step ID."""
    first: dict[str, StepSpec] = {}
    problems: list[SpecProblem] = []
    for step, id_ in zip(steps, ids, strict=True):
        if not values.ID.fullmatch(id_):
            problems.append(problem_of(step, f"invalid step id {shown(id_)}: it must be {_ID_RULE}"))
        if first.setdefault(id_, step) is not step:
            line = first[id_].line
            problems.append(
                problem_of(step, f"duplicate step id {shown(id_)}{f'; first defined on line {line}' if line else ''}")
            )
    return problems


_ID_RULE: Final = f"at most {values.ID_CHARS_MAX} letters, digits, '_' or '-', starting with a letter or '_'"


def unknown_need_problems(steps: Sequence[StepSpec], ids: Collection[str]) -> list[SpecProblem]:
    """Return a problem for each dependency on a step that does not exist."""
    step_ids = list(dict.fromkeys(step.id for step in steps))  # a list, to keep the workflow's order
    unknown = [(step, need) for step in steps for need in dict.fromkeys(step.needs) if need not in ids]
    suggestions = {need: suggestion(need, step_ids) for _, need in unknown[:SUGGESTIONS_MAX]}
    return [
        problem_of(step, f"step {shown(step.id)} needs {shown(need)}, which does not exist{suggestions.get(need, '')}")
        for step, need in unknown
    ]


def self_need_problems(steps: Iterable[StepSpec]) -> list[SpecProblem]:
    """Return a problem for each step that depends on itself."""
    return [problem_of(step, f"step {shown(step.id)} needs itself") for step in steps if step.id in step.needs]


def cycle_problems(steps: Sequence[StepSpec], stuck: Iterable[int], index: Mapping[str, int]) -> list[SpecProblem]:
    """Return one problem per independent cycle. `stuck` must include every step that is in a cycle."""
    needs = {
        position: [index[need] for need in steps[position].needs if index.get(need, position) != position]
        for position in stuck
    }
    shortest_cycles = cycles(needs)
    problems = [_cycle_problem(steps, cycle) for cycle in shortest_cycles[:CYCLES_MAX]]
    if len(shortest_cycles) > CYCLES_MAX:
        problems.append(SpecProblem(f"… and {len(shortest_cycles) - CYCLES_MAX} more dependency cycles"))
    return problems


def _cycle_problem(steps: Sequence[StepSpec], cycle: tuple[int, ...]) -> SpecProblem:
    names = [steps[position].id for position in cycle]
    if len(names) > CYCLE_NAMES_MAX + 1:
        half = CYCLE_NAMES_MAX // 2
        names = [*names[:half], f"… {len(names) - 1 - 2 * half} more …", *names[-half - 1 :]]
    return problem_of(steps[cycle[0]], f"dependency cycle: {' -> '.join(names)}")


def field_problems(
    steps: Sequence[StepSpec], in_use: FieldsInUse, known_types: Collection[str] | None
) -> list[SpecProblem]:
    """Return the problems in field values that are invalid regardless of other steps."""
    if in_use.sound:
        return [] if known_types is None else _types(steps, known_types)
    problems = _types(steps, known_types)
    for name in TIMES:
        if not all(map(_is_time, _distinct(steps, name))):
            problems += _each(steps, name, _is_time, _TIME_RULE)
    if not all(map(_is_priority, _distinct(steps, "priority"))):
        problems += _each(steps, "priority", _is_priority, f"it must be from 0 to {PRIORITY_MAX:g}")
    if not _distinct(steps, "merge") <= set(MERGES):
        problems += _each(steps, "merge", lambda merge: merge in MERGES, f"it must be one of {', '.join(MERGES)}")
    if any(map(attrgetter("resources"), steps)):
        problems += _each(steps, "resources", _are_amounts, "each amount must be a non-negative number")
    return problems


_TIME_RULE: Final = f"it must be a number of seconds from 0 to {values.SECONDS_MAX:g}"


def _distinct(steps: Sequence[StepSpec], name: str) -> set[Any]:
    return set(map(attrgetter(name), steps))


def _each(steps: Sequence[StepSpec], name: str, is_valid: Callable[[Any], bool], rule: str) -> list[SpecProblem]:
    invalid = ((step, getattr(step, name)) for step in steps if not is_valid(getattr(step, name)))
    return [problem_of(step, f"step {shown(step.id)}: {name} is {_value(value)}; {rule}") for step, value in invalid]


def _value(value: object) -> str:
    return shown(value) if isinstance(value, str) else str(value)


def _is_time(value: float | None) -> bool:
    return value is None or _is_number(value, values.SECONDS_MAX)


def _is_priority(value: float) -> bool:
    return _is_number(value, PRIORITY_MAX)


def _is_number(value: object, high: float) -> bool:
    return isinstance(value, int | float) and 0 <= value <= high  # comparisons with NaN are always false


def _are_amounts(amounts: Mapping[str, float]) -> bool:
    return all(_is_number(amount, values.AMOUNT_MAX) for amount in amounts.values())


def _types(steps: Sequence[StepSpec], known_types: Collection[str] | None) -> list[SpecProblem]:
    used = _distinct(steps, "type")
    invalid = {
        type_name
        for type_name in used
        if (type_name not in known_types if known_types is not None else not values.TYPE.fullmatch(type_name))
    }
    if not invalid:
        return []
    rule = (
        f"available types:{', '.join(sorted(known_types))}"
        if known_types is not None
        else "a type must be an identifier"
    )
    suggestions = {
        type_name: suggestion(type_name, known_types or ()) for type_name in sorted(invalid)[:SUGGESTIONS_MAX]
    }
    return [
        problem_of(
            step,
            f"step {shown(step.id)} has the unknown type {shown(step.type)}{suggestions.get(step.type, '')}; {rule}",
        )
        for step in steps
        if step.type in invalid
    ]


def arm_problems(steps: Sequence[StepSpec], index: Mapping[str, int]) -> list[SpecProblem]:
    """Return a problem for each branch reference to a non-conditional step, a non-dependency or an unknown branch."""
    return [
        problem_of(step, f"step {shown(step.id)} {message}")
        for step in steps
        if step.arms
        for id_, branch in step.arms.items()
        for message in _arm(step, id_, branch, steps, index)
    ]


def _arm(step: StepSpec, id_: str, branch: str, steps: Sequence[StepSpec], index: Mapping[str, int]) -> list[str]:
    if id_ not in index:
        return [f"waits for a branch of {shown(id_)}, which does not exist{suggestion(id_, index)}"]
    conditional = steps[index[id_]]
    if conditional.type != CONDITIONAL:
        return [
            f"waits for a branch of {shown(id_)}, which has type {shown(conditional.type)} instead of {CONDITIONAL}"
        ]
    messages = (
        []
        if id_ in step.needs
        else [f"waits for a branch of {shown(id_)} but does not depend on it: add it to `needs`"]
    )
    branches = arms_of(conditional)
    if branches and branch not in branches:
        names = ", ".join(map(shown, branches))
        messages.append(
            f"waits for branch {shown(branch)} of {shown(id_)}, which has only {names}{suggestion(branch, branches)}"
        )
    return messages


def arms_of(step: StepSpec) -> tuple[str, ...]:
    """Return a conditional step's branch names. A malformed config, which is reported elsewhere, yields none."""
    branches = step.config.get("branches")
    if not isinstance(branches, list):
        return ()
    rows = [cast("dict[str, object]", row) for row in cast("list[object]", branches) if isinstance(row, dict)]
    return tuple(str(row["name"]) for row in rows if "name" in row)


def compensations(steps: Sequence[StepSpec]) -> list[StepSpec]:
    """Return the compensations of all steps that have one."""
    if "compensate" not in fields_in_use(steps).fields:
        return []
    return [step.compensate for step in steps if step.compensate is not None]


def compensation_problems(steps: Sequence[StepSpec], known_types: Collection[str] | None) -> list[SpecProblem]:
    """Return the problems in compensations: invalid fields and nested compensations."""
    compensation_steps = compensations(steps)
    if not compensation_steps:
        return []
    nested = [step for step in compensation_steps if step.compensate is not None]
    problems = [
        problem_of(step, f"step {shown(step.id)} is a compensation and cannot have a compensation itself")
        for step in nested
    ]
    return problems + field_problems(compensation_steps, fields_in_use(compensation_steps), known_types)


def step_problems(steps: Iterable[StepSpec], check: CheckStep) -> list[SpecProblem]:
    """Return the problems that `check` reports for each step."""
    return [problem_of(step, f"step {shown(step.id)}: {message}") for step in steps for message in check(step)]
