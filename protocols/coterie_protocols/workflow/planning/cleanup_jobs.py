"""Recognize the jobs whose `if` may hold after their run was cancelled, without evaluating any context."""

from collections.abc import Iterable, Mapping
from typing import Final

from coterie_protocols.workflow.expressions import has_status_function, parse_expression, to_condition_source
from coterie_protocols.workflow.expressions.syntax import Compare, Constant, ExpressionCall, Logical, Node, Not

_AFTER_CANCELLATION: Final = {"always": True, "cancelled": True, "success": False}


def may_run_after_cancellation(condition: str | None, has_failure: bool = False) -> bool:
    """Return False if the condition is certainly false in a cancelled run.

    `has_failure` says whether any direct or indirect dependency of the job has failed. Contexts count as unknown. In a
    coterie, a running call with `success() || inputs.force` therefore continues even if that input is false, whereas a
    local run stops it.
    """
    expression = parse_expression(to_condition_source(condition or ""))
    # With a failure, the result of `failure(JOB)` still depends on which job failed.
    results = _AFTER_CANCELLATION if has_failure else {**_AFTER_CANCELLATION, "failure": False}
    return has_status_function(expression) and _evaluate(expression.tree, results) is not False


def _evaluate(node: Node | None, results: Mapping[str, bool]) -> bool | None:
    """Return the truth value of a node, given the known `results` of functions, or None if it is not known."""
    match node:
        case ExpressionCall():
            return results.get(node.name)
        case Constant(value=bool(value)):
            return value
        case Not():
            operand = _evaluate(node.operand, results)
            return None if operand is None else not operand
        case Logical():
            return _combine((_evaluate(operand, results) for operand in node.operands), decisive=node.operator == "||")
        case Compare(operator="==" | "!=", left=ExpressionCall(), right=Constant(value=bool(value))):
            left = _evaluate(node.left, results)
            return None if left is None else (left == value) == (node.operator == "==")
        case _:
            return None


def _combine(operands: Iterable[bool | None], decisive: bool) -> bool | None:
    """Combine operands in three-valued logic, where None is unknown. `decisive` is True for `||` and False for `&&`."""
    values = set(operands)
    if decisive in values:
        return decisive
    if None in values:
        return None
    return not decisive
