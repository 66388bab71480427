"""Recognize the jobs whose `if` may hold after their run was cancelled, without evaluating any context."""

from collections.abc import Iterable
from typing import Final

from coterie_protocols.workflow.expressions import has_status_function, parse_expression, to_condition_source
from coterie_protocols.workflow.expressions.syntax import Compare, Constant, ExpressionCall, Logical, Node, Not

_AFTER_CANCELLATION: Final = {"always": True, "cancelled": True, "success": False, "failure": False}


def may_run_after_cancellation(condition: str | None) -> bool:
    """Return False if the condition is certainly false in a cancelled run."""
    expression = parse_expression(to_condition_source(condition or ""))
    return has_status_function(expression) and _evaluate(expression.tree) is not False


def _evaluate(node: Node | None) -> bool | None:
    """Return the truth value of a node in a cancelled run, or None if it depends on a context."""
    match node:
        case ExpressionCall():
            return _AFTER_CANCELLATION.get(node.name)
        case Constant(value=bool(value)):
            return value
        case Not():
            operand = _evaluate(node.operand)
            return None if operand is None else not operand
        case Logical():
            return _combine(map(_evaluate, node.operands), decisive=node.operator == "||")
        case Compare(operator="==" | "!=", left=ExpressionCall(), right=Constant(value=bool(value))):
            left = _evaluate(node.left)
            return None if left is None else (left == value) == (node.operator == "==")
        case _:
            return None


def _combine(operands: Iterable[bool | None], decisive: bool) -> bool | None:
    values = set(operands)
    return decisive if decisive in values else None if None in values else not decisive
