"""Evaluate the values that are needed before a job starts, such as matrices, labels and names."""

from collections.abc import Mapping
from typing import assert_never

from coterie_protocols.workflow.availability import ExpressionScope
from coterie_protocols.workflow.checker import expression_in, is_insert
from coterie_protocols.workflow.diagnostics import Diagnostics
from coterie_protocols.workflow.expressions.evaluator import evaluate
from coterie_protocols.workflow.expressions.syntax import contexts_used
from coterie_protocols.workflow.expressions.template import OPEN, parts_of
from coterie_protocols.workflow.expressions.values import ExpressionError, bounded, to_text
from coterie_protocols.workflow.model import Json, Position
from coterie_protocols.workflow.yaml_nodes import Mapping as MappingNode
from coterie_protocols.workflow.yaml_nodes import MappingEntry, Node, Scalar, Sequence


class NotStatic(Exception):
    """A value could not be evaluated. The error has already been added to the diagnostics."""


class NeedsUnknown(Exception):
    """A value depends on the results of jobs that have not finished yet."""


class StaticValues:
    """An evaluator for the nodes in one expression scope, using the contexts that are available so far.

    Its methods raise EvaluationFailed on errors, and NeedsUnavailable if an expression uses `needs` before that context
    is available.
    """

    def __init__(self, diagnostics: Diagnostics, scope: ExpressionScope, contexts: Mapping[str, Json]) -> None:
        self._diagnostics = diagnostics
        self._scope = scope
        self._contexts = contexts

    def warn(self, location: Node, message: str) -> None:
        self._diagnostics.warning(location, message)

    def refused(self, location: Node, message: str) -> NotStatic:
        """Record an error, and return the exception that the caller should raise."""
        self._diagnostics.error(location, message)
        return NotStatic()

    def value(self, node: Node) -> Json:
        """Return the value of a node with all of its expressions evaluated."""
        match node:
            case Scalar():
                return self.template(node.value, node) if isinstance(node.value, str) else node.value
            case Sequence():
                return self._sequence(node)
            case MappingNode():
                return self._mapping(node)
            case _:
                assert_never(node)

    def expression(self, source: str, location: Node | Position) -> Json:
        try:
            expression = expression_in(source, self._scope)
            if "needs" not in self._contexts and "needs" in source.lower() and "needs" in contexts_used(expression):
                raise NeedsUnknown
            return evaluate(expression, self._contexts)
        except ExpressionError as error:
            self._diagnostics.error(location, error.message)
            raise NotStatic from None

    def template(self, text: str, location: Node | Position) -> Json:
        """Evaluate a string that may contain expressions."""
        if OPEN not in text:
            return text
        parts = parts_of(text)
        if len(parts) == 1:
            return self.expression(parts[0].text, location)
        chunks = [to_text(self.expression(part.text, location)) if part.is_expression else part.text for part in parts]
        try:
            bounded(sum(map(len, chunks)))
        except ExpressionError as error:
            self._diagnostics.error(location, error.message)
            raise NotStatic from None
        return "".join(chunks)

    def _sequence(self, node: Sequence) -> Json:
        items: list[Json] = []
        for item in node.items:
            value = self.value(item)
            if isinstance(value, list) and isinstance(item, Scalar):
                items.extend(value)  # an expression that evaluates to a list is flattened
            else:
                items.append(value)
        return items

    def _mapping(self, node: MappingNode) -> Json:
        result: dict[str, Json] = {}
        for entry in node.entries:
            if self._is_insert(entry):
                value = self.value(entry.value)
                if not isinstance(value, dict):
                    self._diagnostics.error(entry.value, "A mapping was expected")
                    raise NotStatic
                result.update(value)
            else:
                result[to_text(self.value(entry.key))] = self.value(entry.value)
        return result

    def _is_insert(self, entry: MappingEntry) -> bool:
        key = entry.key.value
        return isinstance(key, str) and is_insert(key)
