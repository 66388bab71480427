"""Templates in step configuration, such as `${{ steps.fetch.result.rows }}`, in GitHub's expression language.

There are two differences from GitHub: the available contexts, and that a list or object interpolated into a string is
rendered as JSON.
"""

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final, NamedTuple, cast

from coterie.engine.context import ExecutionContext
from coterie.engine.functions.values import as_json
from coterie.engine.model import Json, StepState
from coterie_protocols.workflow.expressions import ExpressionError, parse_expression, to_condition_source
from coterie_protocols.workflow.expressions import evaluate as evaluate_expression
from coterie_protocols.workflow.expressions.syntax import Constant, Context, Expression, Index, walk
from coterie_protocols.workflow.expressions.template import OPEN, split_template
from coterie_protocols.workflow.expressions.values import (
    CaseSensitive,
    FilteredArray,
    check_result_length,
    normalize_number,
    to_text,
)

CONTEXTS: Final = frozenset({"inputs", "vars", "steps", "needs", "item", "index", "execution"})
"""The contexts that a template may use. The machine's environment is not exposed."""

SOURCES_MAX: Final = 4096
"""The number of templates whose references are cached."""

_ENDED: Final[frozenset[StepState]] = frozenset({"completed", "failed", "skipped", "cancelled"})

Path = tuple[str | int, ...]


@dataclass(frozen=True, slots=True)
class TemplateProblem:
    """An invalid template: its path within the checked value, and the error message."""

    path: Path
    message: str


class References(NamedTuple):
    """The names referenced after `steps.`, `needs.`, `inputs.` and `vars.`."""

    steps: frozenset[str] = frozenset()
    needs: frozenset[str] = frozenset()
    inputs: frozenset[str] = frozenset()
    vars: frozenset[str] = frozenset()

    def __or__(self, other: "References") -> "References":
        return References(*(left | right for left, right in zip(self, other, strict=True)))


NO_REFERENCES: Final = References()


def build_contexts(
    context: ExecutionContext, results: Mapping[str, Any], *, as_values: bool = False
) -> dict[str, Json]:
    """Build the template contexts for one attempt.

    `results` are the results of the step's dependencies, as passed to the executor. `steps.<id>` covers every finished
    step and `needs` the direct dependencies; each entry has `state` and `result`. Missing values are null. Results are
    converted to JSON unless `as_values` is set, which keeps the Python values for passing to other functions.
    """
    convert = _identity if as_values else as_json
    run = context.run
    try:
        needed = run.needs(context.step_id)
    except KeyError:  # compensations and workflow outputs are not steps of the plan
        needed = tuple(results)
    return {
        "inputs": context.inputs,
        "vars": context.variables,
        "steps": _FinishedSteps(context, convert),
        "needs": CaseSensitive({need: _FinishedStep(run.state(need), results.get(need), convert) for need in needed}),
        "item": convert(context.item),
        "index": context.index,
        "execution": {
            "id": context.execution_id,
            "workflow": context.workflow_id,
            "submitter": context.submitter,
            "step": context.step_id,
            "attempt": context.attempt,
        },
    }


def _identity(value: Any) -> Any:
    return value


class _FinishedStep(dict[str, Json]):
    """A step's `state` and `result`. The result is converted on access, because not every value converts to JSON."""

    __slots__ = ("_convert",)

    def __init__(self, state: StepState, result: Any, convert: Callable[[Any], Json]) -> None:
        super().__init__(state=state, result=result)
        self._convert = convert

    def __getitem__(self, name: str) -> Json:
        value = super().__getitem__(name)
        return self._convert(value) if name == "result" else value

    def values(self) -> Any:
        """Return the values, with the result converted."""
        return [self[name] for name in self]

    def items(self) -> Any:
        """Return the items, with the result converted."""
        return [(name, self[name]) for name in self]


class _FinishedSteps(CaseSensitive):
    """Finished steps by ID, looked up lazily because an execution may have a very large number of steps."""

    __slots__ = ("_convert", "_run")

    def __init__(self, context: ExecutionContext, convert: Callable[[Any], Json]) -> None:
        super().__init__()
        self._run = context.run
        self._convert = convert

    def __contains__(self, name: object) -> bool:
        if super().__contains__(name):
            return True
        if not isinstance(name, str):
            return False
        try:
            state = self._run.state(name)
        except KeyError:
            return False
        if state not in _ENDED:
            return False
        self[name] = _FinishedStep(state, self._run.result(name), self._convert)
        return True


def evaluate(source: str, contexts: Mapping[str, Json]) -> Json:
    """Evaluate a template. Raise ExpressionError on failure.

    A template that consists of a single `${{ }}` can yield any type. Any other template yields a string.
    """
    if OPEN not in source:
        return source
    parts = split_template(source)
    if len(parts) == 1 and parts[0].is_expression:
        return _evaluate_source(parts[0].text, contexts)
    strings = [_stringify(_evaluate_source(part.text, contexts)) if part.is_expression else part.text for part in parts]
    check_result_length(sum(map(len, strings)))
    return "".join(strings)


def evaluate_deep(value: Json, contexts: Mapping[str, Json]) -> Json:
    """Evaluate every template in a nested value, leaving keys unchanged. Raise ExpressionError on failure."""
    if isinstance(value, str):
        return evaluate(value, contexts)
    if isinstance(value, Mapping):
        mapping = cast(Mapping[str, Json], value)
        return {key: evaluate_deep(item, contexts) for key, item in mapping.items()}
    if isinstance(value, list | tuple):
        return [evaluate_deep(item, contexts) for item in cast(list[Json], value)]
    return value


def evaluate_condition(condition: str, contexts: Mapping[str, Json]) -> Json:
    """Evaluate an `if`, with or without `${{ }}`. An empty condition is true. Raise ExpressionError on failure."""
    source = to_condition_source(condition)
    return _evaluate_source(source, contexts) if source else True


def is_fixed(value: Json) -> bool:
    """Return whether the value contains no templates."""
    return not has_template(value)


def has_template(value: Json) -> bool:
    """Return whether `${{` appears anywhere in the value. Optimized, because it is called for every step."""
    kind: type[Any] = value.__class__
    if kind is str:
        return OPEN in value
    if kind in _ATOMS:
        return False
    if isinstance(value, Mapping):
        items: Iterable[Json] = cast(Mapping[str, Json], value).values()
    elif isinstance(value, list | tuple):
        items = cast(Iterable[Json], value)
    else:
        return isinstance(value, str) and OPEN in value
    for item in items:  # noqa: SIM110 - `any` would create a generator per call
        if has_template(item):
            return True
    return False


_ATOMS: Final[frozenset[type]] = frozenset({type(None), bool, int, float})


def find_template_references(value: Json) -> References:
    """Return the references of all templates in the value. Invalid templates are left to `find_template_problems`."""
    refs = NO_REFERENCES
    if has_template(value):
        for _, text in _iter_templates(value, ()):
            refs |= _read_template(text)[0]
    return refs


def find_condition_references(condition: str) -> References:
    """Return the references of an `if`."""
    return _read_condition(condition)[0] if condition else NO_REFERENCES


def find_template_problems(value: Json) -> list[TemplateProblem]:
    """Return every invalid template in the value, with its path."""
    checked = ((path, _read_template(text)[1]) for path, text in _iter_templates(value, ()))
    return [TemplateProblem(path, message) for path, message in checked if message]


def find_condition_problem(condition: str) -> str | None:
    """Return the error message for an invalid `if`, or None if it is valid."""
    return _read_condition(condition)[1] or None


def _iter_templates(value: Json, path: Path) -> Iterator[tuple[Path, str]]:
    if isinstance(value, str):
        if OPEN in value:
            yield path, value
    elif isinstance(value, Mapping):
        for key, item in cast(Mapping[str, Json], value).items():
            yield from _iter_templates(item, (*path, key))
    elif isinstance(value, list | tuple):
        for index, item in enumerate(cast(list[Json], value)):
            yield from _iter_templates(item, (*path, index))


def _evaluate_source(source: str, contexts: Mapping[str, Json]) -> Any:
    expression = parse_expression(source, CONTEXTS, {})
    value = evaluate_expression(expression, contexts)
    if isinstance(value, FilteredArray):
        return list(value)
    # The expression language parses number literals as floats.
    computed = not isinstance(expression.tree, Context | Index)
    return normalize_number(value) if computed and isinstance(value, float) else value


def _stringify(value: Json) -> str:
    if isinstance(value, list | dict):
        return json.dumps(value, ensure_ascii=False)
    return to_text(value)


@lru_cache(maxsize=SOURCES_MAX)
def _read_template(text: str) -> tuple[References, str]:
    """Return a template's references and its error message, which is "" if it is valid."""
    try:
        sources = [part.text for part in split_template(text) if part.is_expression]
        return _read_expressions(sources)
    except ExpressionError as error:
        return NO_REFERENCES, error.message


@lru_cache(maxsize=SOURCES_MAX)
def _read_condition(text: str) -> tuple[References, str]:
    try:
        return _read_expressions([to_condition_source(text)])
    except ExpressionError as error:
        return NO_REFERENCES, error.message


def _read_expressions(sources: list[str]) -> tuple[References, str]:
    refs = NO_REFERENCES
    for source in sources:
        expression_refs, has_bare_steps = _collect_references(parse_expression(source, CONTEXTS, {}))
        refs |= expression_refs
        if has_bare_steps:
            return refs, f"'{source}' does not specify a step: write steps.<id>"
    return refs, ""


def _collect_references(expression: Expression) -> tuple[References, bool]:
    """Return the expression's references, and whether it uses `steps` without a step ID.

    Only `steps` requires an ID. The other contexts may be used as a whole.
    """
    nodes = list(walk(expression.tree))
    ids: dict[str, set[str]] = {context: set() for context in References._fields}
    indexed_nodes: set[int] = set()
    for node in nodes:
        if isinstance(node, Index) and isinstance(node.target, Context) and isinstance(node.index, Constant):
            indexed_nodes.add(id(node.target))
            ids.setdefault(node.target.name.lower(), set()).add(to_text(node.index.value))
    has_bare_steps = any(
        isinstance(node, Context) and node.name.lower() == "steps" and id(node) not in indexed_nodes for node in nodes
    )
    return References(*(frozenset(ids[context]) for context in References._fields)), has_bare_steps
