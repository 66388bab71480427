"""Evaluates the expressions of a step as far as their values are known before the job runs."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from coterie.actions.runner.steps.conditions import build_status_functions
from coterie_protocols.workflow.expressions import (
    Expression,
    ExpressionError,
    evaluate,
    parse_expression,
    to_condition_source,
    to_text,
)
from coterie_protocols.workflow.expressions.syntax import Constant, Context, Index, Logical, Node, Not, walk
from coterie_protocols.workflow.expressions.template import split_template
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.planning.pending_values import PENDING

UNKNOWN: Final = PENDING
"""What an expression without a known value leaves in a script."""
VALUES_CHARS_MAX: Final = 16 * 1024
"""The limit on the values that fill one template. An action that calls itself could double an input each time."""
_FUNCTIONS: Final = build_status_functions("success")


@dataclass(frozen=True, slots=True)
class KnownValues:
    """Every key of a `complete` context is known, even if it is absent. A `partial` one has only the known keys."""

    complete: Mapping[str, Json] = field(default_factory=dict[str, Json])
    partial: Mapping[str, Mapping[str, Json]] = field(default_factory=dict[str, Mapping[str, Json]])

    def extend(self, context: str, values: Mapping[str, Json]) -> "KnownValues":
        """Return these values with further keys in a context, which becomes partial."""
        complete = {name: value for name, value in self.complete.items() if name != context}
        return KnownValues(complete, {**self.partial, context: {**self.partial.get(context, {}), **values}})

    def decide(self, condition: str | None) -> bool | None:
        """Return whether a condition holds in a job that has not failed, or None if that is not known."""
        try:
            tree = parse_expression(to_condition_source(condition or "")).tree
            return True if tree is None else self._decide(tree)
        except ExpressionError:
            return None

    def _decide(self, node: Node) -> bool | None:
        if isinstance(node, Logical):
            results, deciding = [self._decide(operand) for operand in node.operands], node.operator == "||"
            return deciding if deciding in results else None if None in results else not deciding
        if isinstance(node, Not):
            result = self._decide(node.operand)
            return None if result is None else not result
        try:
            return not self._evaluate(Not(node))
        except ExpressionError:
            return None

    def render(self, template: str) -> str:
        """Replace each expression with its value, or with UNKNOWN."""
        try:
            parts = split_template(template)
        except ExpressionError:
            return UNKNOWN
        texts, remaining = list[str](), VALUES_CHARS_MAX
        for part in parts:
            text = part.text
            if part.is_expression:
                value = self._render(text) if remaining >= 0 else UNKNOWN
                remaining -= len(value)
                text = value if remaining >= 0 else UNKNOWN
            texts.append(text)
        return "".join(texts)

    def _render(self, source: str) -> str:
        try:
            return to_text(self._evaluate(parse_expression(source).tree))
        except ExpressionError:
            return UNKNOWN

    def _evaluate(self, tree: Node | None) -> Json:
        """Raise ExpressionError if the value is not known."""
        nodes = list(walk(tree))
        known = {id(node.target) for node in nodes if isinstance(node, Index) and self._is_known_key(node)}
        for node in nodes:
            if isinstance(node, Context) and id(node) not in known and node.name.lower() not in self.complete:
                raise ExpressionError("evaluation", f"{node.name} is not known yet")
        contexts: dict[str, Json] = {**{name: dict(values) for name, values in self.partial.items()}, **self.complete}
        return evaluate(Expression("", tree), contexts, _FUNCTIONS)

    def _is_known_key(self, node: Index) -> bool:
        if not isinstance(node.target, Context) or not isinstance(node.index, Constant):
            return False
        value = self.partial.get(node.target.name.lower(), {}).get(str(node.index.value), UNKNOWN)
        return not (isinstance(value, str) and UNKNOWN in value)
