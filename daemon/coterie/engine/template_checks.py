"""Checks that templates reference only the steps, inputs and variables that exist when they are evaluated."""

from collections.abc import Iterable, Iterator, Mapping
from operator import attrgetter
from typing import Any, Final, cast

from coterie.engine.model import StepSpec, WorkflowSpec, fields_in_use
from coterie.engine.planning.spec_values import SpecProblem, problem_of, shown, suggestion
from coterie.engine.templates import NO_REFERENCES, References, condition_references, references

CONDITIONAL: Final = "conditional"
PROCESS: Final = "process"

_MARKS: Final = (b"${{", b'"if":', b'"expression":')
"""Byte strings that indicate a template, or a field that takes an expression without braces."""


def reference_problems(spec: WorkflowSpec) -> list[SpecProblem]:
    """Find references to unknown steps, inputs or variables, and to steps that are not upstream.

    Steps without templates are nearly free to check. A reference to a step that is not a direct dependency requires
    walking all upstream steps. Workflow outputs may reference any step.
    """
    return [*step_reference_problems(spec), *(SpecProblem(message) for _, message in output_problems(spec))]


def may_name_steps(document: bytes) -> bool:
    """Return whether this canonical JSON could contain references. A fast precheck for `find_reference_problems`."""
    return any(mark in document for mark in _MARKS)


def output_problems(spec: WorkflowSpec) -> list[tuple[str, str]]:
    """Return (output name, message) for each invalid reference in the workflow's outputs."""
    return list(_Checks(spec).of_outputs())


def step_reference_problems(spec: WorkflowSpec) -> list[SpecProblem]:
    """Return the invalid references in the workflow's steps."""
    return list(_Checks(spec).of_steps())


class _Checks:
    def __init__(self, spec: WorkflowSpec) -> None:
        self._spec = spec
        self._ids: list[str] = list(map(attrgetter("id"), spec.steps))
        self._index = dict(zip(self._ids, range(len(self._ids)), strict=True))
        self._inputs = {declared.name.lower() for declared in spec.inputs}
        self._variables = {name.lower() for name in spec.variables}

    def of_steps(self) -> Iterator[SpecProblem]:
        for step, refs, implicit_needs in self._naming():
            messages = [*self._unknown_values(refs), *self._steps(step, refs, implicit_needs)]
            yield from (problem_of(step, f"step {shown(step.id)} references {message}") for message in messages)

    def of_outputs(self) -> Iterator[tuple[str, str]]:
        for name, template in self._spec.outputs.items():
            refs = references(template)
            messages = [self._unknown(id_) for id_ in sorted(refs.steps - self._index.keys())]
            messages += [f"needs.{id_}, but outputs have no needs: write steps.{id_}" for id_ in sorted(refs.needs)]
            messages += self._unknown_values(refs)
            yield from ((name, f"the output {shown(name)} references {message}") for message in messages)

    def _naming(self) -> Iterator[tuple[StepSpec, References, tuple[str, ...]]]:
        """Yield each step that has references, with its implicit dependencies. A compensation depends on its step."""
        steps, in_use = self._spec.steps, fields_in_use(self._spec.steps).fields
        if not in_use & {"config", "if_", "compensate"}:
            return
        conditions: Iterable[str] = map(attrgetter("if_"), steps) if "if_" in in_use else ("" for _ in steps)
        for step, condition in zip(steps, conditions, strict=True):
            refs = _named(step, condition)
            if refs is not NO_REFERENCES:
                yield step, refs, ()
            undo = step.compensate if "compensate" in in_use else None
            if undo is not None and (refs := _named(undo, undo.if_)) is not NO_REFERENCES:
                yield undo, refs, (step.id, *step.needs)

    def _steps(self, step: StepSpec, refs: References, implicit_needs: tuple[str, ...]) -> Iterator[str]:
        needs = {*step.needs, *implicit_needs}
        upstream: set[str] | None = None
        for id_ in sorted((refs.steps | refs.needs) - needs):
            if id_ not in self._index:
                yield self._unknown(id_)
                continue
            upstream = self._upstream(needs) if upstream is None else upstream
            if id_ == step.id:
                yield "itself in a template, before it has a result"
            elif id_ in refs.needs or id_ not in upstream:
                yield f"step {shown(id_)} in a template, but does not depend on it: add it to its needs"

    def _unknown(self, id_: str) -> str:
        return f"step {shown(id_)} in a template, which does not exist{suggestion(id_, self._index)}"

    def _unknown_values(self, refs: References) -> list[str]:
        """Describe references to unknown inputs and variables. A workflow that declares no inputs accepts any."""
        inputs = sorted(name for name in refs.inputs if self._inputs and name.lower() not in self._inputs)
        unset = sorted(name for name in refs.vars if name.lower() not in self._variables)
        return [
            *(_missing("input", name, self._inputs) for name in inputs),
            *(_missing("variable", name, self._variables) for name in unset),
        ]

    def _upstream(self, needs: Iterable[str]) -> set[str]:
        seen: set[str] = set()
        pending = list(needs)
        while pending:
            id_ = pending.pop()
            if id_ not in seen and id_ in self._index:
                seen.add(id_)
                pending += self._spec.steps[self._index[id_]].needs
        return seen


def _missing(kind: str, name: str, candidates: Iterable[str]) -> str:
    return f"the {kind} {shown(name)}, which does not exist{suggestion(name, candidates)}"


def _named(step: StepSpec, condition: str) -> References:
    config = step.config
    refs = references(config) if config else NO_REFERENCES
    if condition:
        refs |= condition_references(condition)
    for expression in _bare_expressions(step.type, config):
        refs |= condition_references(expression)
    return refs


def _bare_expressions(type_: str, config: Mapping[str, Any]) -> Iterator[str]:
    """Yield the expressions written without `${{ }}`: branch conditions and a process step's expression."""
    if type_ == PROCESS and isinstance(config.get("expression"), str):
        yield config["expression"]
    if type_ != CONDITIONAL:
        return
    branches: list[Any] = config["branches"] if isinstance(config.get("branches"), list) else []
    for branch in branches:
        condition = cast(Mapping[str, Any], branch).get("if") if isinstance(branch, Mapping) else None
        if isinstance(condition, str):
            yield condition
