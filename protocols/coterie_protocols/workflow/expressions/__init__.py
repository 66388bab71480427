"""Evaluate GitHub expressions such as `github.ref == 'refs/heads/main'`, independently of jobs and runs."""

from coterie_protocols.workflow.expressions.evaluator import evaluate, evaluate_condition
from coterie_protocols.workflow.expressions.functions import Function
from coterie_protocols.workflow.expressions.parser import parse_expression
from coterie_protocols.workflow.expressions.syntax import (
    Expression,
    find_contexts,
    find_functions,
    has_status_function,
)
from coterie_protocols.workflow.expressions.template import (
    evaluate_template,
    evaluate_templates,
    interpolate,
    to_condition_source,
)
from coterie_protocols.workflow.expressions.values import CaseSensitive, ExpressionError, to_boolean, to_text

__all__ = [
    "CaseSensitive",
    "Expression",
    "ExpressionError",
    "Function",
    "evaluate",
    "evaluate_condition",
    "evaluate_template",
    "evaluate_templates",
    "find_contexts",
    "find_functions",
    "has_status_function",
    "interpolate",
    "parse_expression",
    "to_boolean",
    "to_condition_source",
    "to_text",
]
