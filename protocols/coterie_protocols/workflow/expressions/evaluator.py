"""Evaluate a parsed expression against contexts and functions."""

import math
from collections.abc import Callable, Mapping
from typing import Final, assert_never

from coterie_protocols.workflow.expressions.functions import BUILT_IN, Function
from coterie_protocols.workflow.expressions.parser import CONTEXTS, parse_expression
from coterie_protocols.workflow.expressions.syntax import (
    Compare,
    ComparisonOperator,
    Constant,
    Context,
    Expression,
    ExpressionCall,
    Filter,
    Index,
    Logical,
    Node,
    Not,
    has_status_function,
)
from coterie_protocols.workflow.expressions.values import (
    CaseSensitive,
    ExpressionError,
    FilteredArray,
    check_result_length,
    equals,
    find_member,
    is_less,
    is_primitive,
    to_boolean,
    to_number,
    to_text,
)
from coterie_protocols.workflow.model import Json

NO_FUNCTIONS: Final[Mapping[str, Function]] = {}


class ObservedFunctions(dict[str, Function]):
    """Functions with observers: of each expression that is evaluated with them, and of its result."""

    def __init__(
        self,
        functions: Mapping[str, Function],
        observe: Callable[[Expression], None] | None,
        observe_result: Callable[[Json], None],
    ) -> None:
        super().__init__(functions)
        self.observe = observe
        self.observe_result = observe_result


def evaluate(
    expression: str | Expression,
    contexts: Mapping[str, Json],
    functions: Mapping[str, Function] = NO_FUNCTIONS,
) -> Json:
    """Evaluate an expression, written without `${{ }}`. Raise ExpressionError if it fails.

    `functions` supplies the job-dependent functions: success, failure, always, cancelled and hashFiles. Their names are
    case-insensitive. A valid context that is missing from `contexts` evaluates to null.
    """
    if isinstance(expression, str):
        expression = parse_expression(expression, CONTEXTS.union(name.lower() for name in contexts))
    if expression.tree is None:
        return None
    if isinstance(functions, ObservedFunctions) and functions.observe:
        functions.observe(expression)
    result = _Evaluator(contexts, functions).evaluate_node(expression.tree)
    if isinstance(functions, ObservedFunctions):
        functions.observe_result(result)
    return result


def evaluate_condition(
    source: str | None,
    contexts: Mapping[str, Json],
    functions: Mapping[str, Function],
) -> bool:
    """Evaluate an `if` condition. Unless it calls a status function, `success()` must also be true.

    `source` is an expression without `${{ }}`. None and the empty string are equivalent to `success()`.
    """
    expression = parse_expression(source or "", CONTEXTS.union(name.lower() for name in contexts))
    if expression.tree is None:
        return to_boolean(evaluate("success()", contexts, functions))
    if not has_status_function(expression) and not to_boolean(evaluate("success()", contexts, functions)):
        return False
    return to_boolean(evaluate(expression, contexts, functions))


class _Evaluator:
    __slots__ = ("_built", "_contexts", "_functions")

    def __init__(self, contexts: Mapping[str, Json], functions: Mapping[str, Function]) -> None:
        self._contexts = {name.lower(): value for name, value in contexts.items()}
        self._functions = {name.lower(): function for name, function in functions.items()}
        self._built = 0

    def _count(self, value: Json) -> Json:
        """Limit the total size of the intermediate results, since a call holds all its arguments at once."""
        if isinstance(value, str | FilteredArray):
            self._built += len(value)
            check_result_length(self._built)
        return value

    def evaluate_node(self, node: Node) -> Json:
        match node:
            case Constant():
                return node.value
            case Context():
                return self._get_context(node.name.lower())
            case Index():
                index = self.evaluate_node(node.index)
                value = _apply_index(self.evaluate_node(node.target), index)
                return self._count(value) if isinstance(value, FilteredArray) else value
            case Filter():
                return self._count(_apply_filter(self.evaluate_node(node.target)))
            case Not():
                return not to_boolean(self.evaluate_node(node.operand))
            case Compare():
                return self._compare(node)
            case Logical():
                return self._evaluate_logical(node)
            case ExpressionCall():
                return self._call(node)
            case _:
                assert_never(node)

    def _get_context(self, name: str) -> Json:
        value = self._contexts.get(name)
        if name == "env" and isinstance(value, dict) and not isinstance(value, CaseSensitive):
            value = self._contexts[name] = CaseSensitive(value)
        return value

    def _compare(self, node: Compare) -> Json:
        chain = [node]
        # iterative, because the depth limit does not apply to `a == b == c == …`.
        while isinstance(chain[-1].left, Compare):
            chain.append(chain[-1].left)
        value = self.evaluate_node(chain[-1].left)
        for comparison in reversed(chain):
            value = _apply_comparison(comparison.operator, value, self.evaluate_node(comparison.right))
        return value

    def _evaluate_logical(self, node: Logical) -> Json:
        short_circuit_value = node.operator == "||"
        result: Json = None
        for operand in node.operands:
            result = self.evaluate_node(operand)
            if to_boolean(result) is short_circuit_value:
                break
        return result

    def _call(self, node: ExpressionCall) -> Json:
        if node.name == "case":
            return self._evaluate_case(node)
        function = self._functions.get(node.name) or BUILT_IN.get(node.name)
        if function is None:
            raise ExpressionError(
                "evaluation", f"the function '{node.name}' is not available in this context", node.offset
            )
        arguments = [self.evaluate_node(argument) for argument in node.arguments]
        if node.name == "fromjson":  # its result is as large as its argument
            self._count(arguments[0])
        return self._count(function(*arguments))

    def _evaluate_case(self, node: ExpressionCall) -> Json:
        *pairs, default = node.arguments
        for predicate, value in zip(pairs[::2], pairs[1::2], strict=True):
            is_true = self.evaluate_node(predicate)
            if not isinstance(is_true, bool):
                raise ExpressionError("evaluation", "case predicate must evaluate to a boolean value", node.offset)
            if is_true:
                return self.evaluate_node(value)
        return self.evaluate_node(default)


def _apply_comparison(operator: ComparisonOperator, left: Json, right: Json) -> bool:
    match operator:
        case "==":
            return equals(left, right)
        case "!=":
            return not equals(left, right)
        case "<":
            return is_less(left, right)
        case "<=":
            return equals(left, right) or is_less(left, right)
        case ">":
            return is_less(right, left)
        case ">=":
            return equals(left, right) or is_less(right, left)
        case _:
            assert_never(operator)


def _apply_index(target: Json, index: Json) -> Json:
    if isinstance(target, FilteredArray):
        lookups = [_lookup(element, index) for element in target]
        return FilteredArray(value for present, value in lookups if present)
    return _lookup(target, index)[1]


def _lookup(target: Json, index: Json) -> tuple[bool, Json]:
    if isinstance(target, dict):
        return find_member(target, to_text(index)) if is_primitive(index) else (False, None)
    if not isinstance(target, list):
        return False, None
    position = to_number(index)
    if not 0 <= position < len(target):
        return False, None
    return True, target[math.floor(position)]


def _apply_filter(target: Json) -> FilteredArray:
    if isinstance(target, FilteredArray):
        return FilteredArray(item for element in target for item in _get_children(element))
    return FilteredArray(_get_children(target))


def _get_children(target: Json) -> list[Json]:
    if isinstance(target, dict):
        return list(target.values())
    return target if isinstance(target, list) else []
