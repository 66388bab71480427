"""Evaluate the values that are needed before a job starts, such as matrices, labels and names."""

from collections.abc import Iterable, Mapping
from typing import assert_never

from coterie_protocols.workflow.diagnostics import Diagnostics
from coterie_protocols.workflow.expressions.evaluator import evaluate
from coterie_protocols.workflow.expressions.syntax import find_contexts
from coterie_protocols.workflow.expressions.template import OPEN, split_template
from coterie_protocols.workflow.expressions.values import ExpressionError, check_result_length, to_text
from coterie_protocols.workflow.model import Json, Position
from coterie_protocols.workflow.planning.pending_values import reads_pending
from coterie_protocols.workflow.syntax.availability import ExpressionScope
from coterie_protocols.workflow.syntax.checker import is_insert, parse_in_scope
from coterie_protocols.workflow.syntax.yaml_nodes import Mapping as MappingNode
from coterie_protocols.workflow.syntax.yaml_nodes import MappingEntry, Node, Scalar, Sequence


class EvaluationFailed(Exception):
    """A value could not be evaluated. The error has already been added to the diagnostics."""


class NeedsUnavailable(Exception):
    """A value depends on the results of jobs that have not finished yet."""


class StaticEvaluator:
    """An evaluator for the nodes in one expression scope, using the contexts that are available so far.

    Its methods raise EvaluationFailed on errors, and NeedsUnavailable if an expression uses `needs` before that context
    is available, or reads a PENDING value. `pending` names the other contexts that are unknown until then.
    """

    def __init__(
        self,
        diagnostics: Diagnostics,
        scope: ExpressionScope,
        contexts: Mapping[str, Json],
        pending: Iterable[str] = (),
    ) -> None:
        self._pending = {"needs", *pending} - contexts.keys()
        self._diagnostics = diagnostics
        self._scope = scope
        self._contexts = contexts

    def warn(self, location: Node, message: str) -> None:
        self._diagnostics.warning(location, message)

    def report_error(self, location: Node, message: str) -> EvaluationFailed:
        """Record an error, and return the exception that the caller should raise."""
        self._diagnostics.error(location, message)
        return EvaluationFailed()

    def evaluate_node(self, node: Node) -> Json:
        """Return the value of a node with all of its expressions evaluated."""
        match node:
            case Scalar():
                return self.evaluate_template(node.value, node) if isinstance(node.value, str) else node.value
            case Sequence():
                return self._evaluate_sequence(node)
            case MappingNode():
                return self._evaluate_mapping(node)
            case _:
                assert_never(node)

    def evaluate_expression(self, source: str, location: Node | Position) -> Json:
        try:
            expression = parse_in_scope(source, self._scope)
            if any(name in source.lower() and name in find_contexts(expression) for name in self._pending):
                raise NeedsUnavailable
            if reads_pending(source, self._contexts):
                raise NeedsUnavailable
            return evaluate(expression, self._contexts)
        except ExpressionError as error:
            self._diagnostics.error(location, error.message)
            raise EvaluationFailed from None

    def evaluate_template(self, text: str, location: Node | Position) -> Json:
        """Evaluate a string that may contain expressions."""
        if OPEN not in text:
            return text
        parts = split_template(text)
        if len(parts) == 1:
            return self.evaluate_expression(parts[0].text, location)
        chunks = [
            to_text(self.evaluate_expression(part.text, location)) if part.is_expression else part.text
            for part in parts
        ]
        try:
            check_result_length(sum(map(len, chunks)))
        except ExpressionError as error:
            self._diagnostics.error(location, error.message)
            raise EvaluationFailed from None
        return "".join(chunks)

    def _evaluate_sequence(self, node: Sequence) -> Json:
        items: list[Json] = []
        for item in node.items:
            value = self.evaluate_node(item)
            if isinstance(value, list) and isinstance(item, Scalar):
                items.extend(value)  # an expression that evaluates to a list is flattened
            else:
                items.append(value)
        return items

    def _evaluate_mapping(self, node: MappingNode) -> Json:
        result: dict[str, Json] = {}
        for entry in node.entries:
            if self._is_insert(entry):
                value = self.evaluate_node(entry.value)
                if not isinstance(value, dict):
                    self._diagnostics.error(entry.value, "A mapping was expected")
                    raise EvaluationFailed
                result.update(value)
            else:
                result[to_text(self.evaluate_node(entry.key))] = self.evaluate_node(entry.value)
        return result

    def _is_insert(self, entry: MappingEntry) -> bool:
        key = entry.key.value
        return isinstance(key, str) and is_insert(key)
