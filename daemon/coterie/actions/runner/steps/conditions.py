"""Evaluates `if` conditions and explains why they are false."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from coterie_protocols.errors import show_or_measure
from coterie_protocols.names import Status
from coterie_protocols.workflow.expressions import (
    Expression,
    ExpressionError,
    Function,
    evaluate,
    evaluate_condition,
    has_status_function,
    parse_expression,
    to_condition_source,
)
from coterie_protocols.workflow.expressions.syntax import Constant, Context, Index, Node, walk
from coterie_protocols.workflow.model import Json

Progress = Literal["success", "failure", "cancelled"]
_SHOWN_MAX = 6


@dataclass(frozen=True, slots=True)
class Decision:
    """The result of an `if`. If it is false, `reason` is a one-line explanation with the values that it read."""

    holds: bool
    reason: str = ""


def build_status_functions(progress: Progress) -> dict[str, Function]:
    """Return the functions `success`, `failure`, `cancelled` and `always` for the given status."""
    return {
        "success": lambda *_: progress == "success",
        "failure": lambda *_: progress == "failure",
        "cancelled": lambda *_: progress == "cancelled",
        "always": lambda *_: True,
    }


def build_needs_functions(results: Mapping[str, Status], cancelled: bool = False) -> dict[str, Function]:
    """Return the status functions for a job's `if`, given the results of its dependencies by key.

    `cancelled` indicates whether the run has been cancelled.
    """

    def select_results(names: tuple[Json, ...]) -> list[Status]:
        keys = {str(name).lower() for name in names}
        return [result for key, result in results.items() if not keys or key.lower() in keys]

    return {
        "success": lambda *names: not cancelled and all(result == "success" for result in select_results(names)),
        "failure": lambda *names: "failure" in select_results(names),
        "cancelled": lambda *_: cancelled,
        "always": lambda *_: True,
    }


def decide_step(if_: str | None, contexts: Mapping[str, Json], functions: Mapping[str, Function]) -> Decision:
    """Evaluate an `if`. Without a status function, `success()` is implied. Raise ExpressionError on failure."""
    source = to_condition_source(if_ or "")
    if evaluate_condition(source, contexts, functions):
        return Decision(True)
    return Decision(False, _explain(source, contexts, functions))


def _explain(source: str, contexts: Mapping[str, Json], functions: Mapping[str, Function]) -> str:
    expression = parse_expression(source)
    implied = not has_status_function(expression)
    effective = source if not implied else f"success() && ({source})" if source else "success()"
    details = (
        [f"success() is {_format_value(evaluate('success()', contexts, functions))}"] if source and implied else []
    )
    details += [
        f"{path} is {_format_value(value)}" for path, value in _collect_referenced_values(expression, contexts).items()
    ]
    suffix = f" ({', '.join(details[:_SHOWN_MAX])})" if details else ""
    return f"the condition {effective} is false{suffix}"


def _collect_referenced_values(expression: Expression, contexts: Mapping[str, Json]) -> dict[str, Json]:
    """Return the value of each context path, such as `needs.build.result`, in an expression."""
    nodes = list(walk(expression.tree))
    inner = {id(node.target) for node in nodes if isinstance(node, Index)}
    values: dict[str, Json] = {}
    for node in nodes:
        path = _format_path(node) if id(node) not in inner else None
        if path is not None:
            try:
                values[path] = evaluate(Expression(path, node), contexts)
            except ExpressionError:
                continue  # a short-circuited operand may fail to evaluate
    return values


def _format_path(node: Node) -> str | None:
    match node:
        case Context():
            return node.name
        case Index(target=target, index=Constant(value=str(name))):
            base = _format_path(target)
            return None if base is None else f"{base}.{name}"
        case _:
            return None


def _format_value(value: Json) -> str:
    text = repr(value) if isinstance(value, str) else json.dumps(value)
    return show_or_measure(text)
