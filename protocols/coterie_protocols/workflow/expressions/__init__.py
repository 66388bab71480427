"""Evaluate GitHub expressions such as `github.ref == 'refs/heads/main'`, independently of jobs and runs."""

from coterie_protocols.workflow.expressions.evaluator import condition, evaluate
from coterie_protocols.workflow.expressions.functions import Function
from coterie_protocols.workflow.expressions.parser import parse_expression
from coterie_protocols.workflow.expressions.syntax import (
    Expression,
    contexts_used,
    functions_used,
    has_status_function,
)
from coterie_protocols.workflow.expressions.template import (
    condition_source,
    evaluate_template,
    evaluate_templates,
    interpolate,
)
from coterie_protocols.workflow.expressions.values import CaseSensitive, ExpressionError, to_boolean, to_text

__all__ = [
    "CaseSensitive",
    "Expression",
    "ExpressionError",
    "Function",
    "condition",
    "condition_source",
    "contexts_used",
    "evaluate",
    "evaluate_template",
    "evaluate_templates",
    "functions_used",
    "has_status_function",
    "interpolate",
    "parse_expression",
    "to_boolean",
    "to_text",
]
