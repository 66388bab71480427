"""Checks that templates reference only the steps, inputs and variables that exist when they are evaluated."""

from collections.abc import Iterable, Iterator, Mapping
from operator import attrgetter
from typing import Any, Final, cast

from coterie.engine.model import StepSpec, WorkflowSpec
from coterie.engine.planning.spec_values import SpecProblem, build_step_problem, format_suggestion, quote_name
from coterie.engine.templates import NO_REFERENCES, References, find_condition_references, find_template_references

CONDITIONAL: Final = "conditional"
PROCESS: Final = "process"

_EXPRESSION_MARKERS: Final = (b"${{", b'"if":', b'"expression":')
"""Byte strings that indicate a template, or a field that takes an expression without braces."""


def find_reference_problems(spec: WorkflowSpec) -> list[SpecProblem]:
    """Find references to unknown steps, inputs or variables, and to steps that are not upstream.

    Steps without templates are nearly free to check. A reference to a step that is not a direct dependency requires
    walking all upstream steps. Workflow outputs may reference any step.
    """
    return [*find_step_reference_problems(spec), *(SpecProblem(message) for _, message in find_output_problems(spec))]


def may_contain_references(document: bytes) -> bool:
    """Return whether this canonical JSON could contain references. A fast precheck for `find_reference_problems`."""
    return any(mark in document for mark in _EXPRESSION_MARKERS)


def find_output_problems(spec: WorkflowSpec) -> list[tuple[str, str]]:
    """Return (output name, message) for each invalid reference in the workflow's outputs."""
    return list(_ReferenceChecker(spec).check_outputs())


def find_step_reference_problems(spec: WorkflowSpec) -> list[SpecProblem]:
    """Return the invalid references in the workflow's steps."""
    return list(_ReferenceChecker(spec).check_steps())


class _ReferenceChecker:
    def __init__(self, spec: WorkflowSpec) -> None:
        self._spec = spec
        self._ids: list[str] = list(map(attrgetter("id"), spec.steps))
        self._index = dict(zip(self._ids, range(len(self._ids)), strict=True))
        self._inputs = {declared.name.lower() for declared in spec.inputs}
        self._variables = {name.lower() for name in spec.variables}

    def check_steps(self) -> Iterator[SpecProblem]:
        for step, refs, implicit_needs in self._iter_referencing_steps():
            messages = [
                *self._check_inputs_and_variables(refs),
                *self._check_step_references(step, refs, implicit_needs),
            ]
            yield from (
                build_step_problem(step, f"step {quote_name(step.id)} references {message}") for message in messages
            )

    def check_outputs(self) -> Iterator[tuple[str, str]]:
        for name, template in self._spec.outputs.items():
            refs = find_template_references(template)
            messages = [self._describe_unknown_step(id_) for id_ in sorted(refs.steps - self._index.keys())]
            messages += [f"needs.{id_}, but outputs have no needs: write steps.{id_}" for id_ in sorted(refs.needs)]
            messages += self._check_inputs_and_variables(refs)
            yield from ((name, f"the output {quote_name(name)} references {message}") for message in messages)

    def _iter_referencing_steps(self) -> Iterator[tuple[StepSpec, References, tuple[str, ...]]]:
        """Yield each step that has references, with its implicit dependencies. A compensation depends on its step."""
        for step in self._spec.steps:
            refs = _collect_references(step)
            if refs is not NO_REFERENCES:
                yield step, refs, ()
            undo = step.compensate
            if undo is not None and (refs := _collect_references(undo)) is not NO_REFERENCES:
                yield undo, refs, (step.id, *step.needs)

    def _check_step_references(
        self, step: StepSpec, refs: References, implicit_needs: tuple[str, ...]
    ) -> Iterator[str]:
        needs = {*step.needs, *implicit_needs}
        upstream: set[str] | None = None
        for id_ in sorted((refs.steps | refs.needs) - needs):
            if id_ not in self._index:
                yield self._describe_unknown_step(id_)
                continue
            upstream = self._find_upstream(needs) if upstream is None else upstream
            if id_ == step.id:
                yield "itself in a template, before it has a result"
            elif id_ in refs.needs or id_ not in upstream:
                yield f"step {quote_name(id_)} in a template, but does not depend on it: add it to its needs"

    def _describe_unknown_step(self, id_: str) -> str:
        return f"unknown step {quote_name(id_)} in a template{format_suggestion(id_, self._index)}"

    def _check_inputs_and_variables(self, refs: References) -> list[str]:
        """Describe references to unknown inputs and variables. A workflow that declares no inputs accepts any."""
        inputs = sorted(name for name in refs.inputs if self._inputs and name.lower() not in self._inputs)
        unset = sorted(name for name in refs.vars if name.lower() not in self._variables)
        return [
            *(_describe_missing("input", name, self._inputs) for name in inputs),
            *(_describe_missing("variable", name, self._variables) for name in unset),
        ]

    def _find_upstream(self, needs: Iterable[str]) -> set[str]:
        seen: set[str] = set()
        pending = list(needs)
        while pending:
            id_ = pending.pop()
            if id_ not in seen and id_ in self._index:
                seen.add(id_)
                pending += self._spec.steps[self._index[id_]].needs
        return seen


def _describe_missing(kind: str, name: str, candidates: Iterable[str]) -> str:
    return f"the {kind} {quote_name(name)}, which does not exist{format_suggestion(name, candidates)}"


def _collect_references(step: StepSpec) -> References:
    config = step.config
    refs = find_template_references(config) if config else NO_REFERENCES
    if step.if_:
        refs |= find_condition_references(step.if_)
    for expression in _iter_bare_expressions(step.type, config):
        refs |= find_condition_references(expression)
    return refs


def _iter_bare_expressions(type_: str, config: Mapping[str, Any]) -> Iterator[str]:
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
