"""Parse and evaluate templates: strings that contain `${{ … }}` expressions."""

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from coterie_protocols.workflow.expressions.evaluator import NO_FUNCTIONS, evaluate
from coterie_protocols.workflow.expressions.functions import Function
from coterie_protocols.workflow.expressions.values import ExpressionError, check_result_length, to_text
from coterie_protocols.workflow.model import Json

OPEN: Final = "${{"
CLOSE: Final = "}}"
INSERT: Final = "insert"
INSERT_KEY: Final = "${{ insert }}"
"""The mapping key whose value is merged into the enclosing mapping."""
_UP_TO_CLOSE: Final = re.compile(r"[^'}]*(?:(?:'[^']*'|}(?!}))[^'}]*)*(?=}})")
"""Matches an expression up to its closing `}}`. The pattern is unambiguous, which keeps backtracking cheap.

Possessive quantifiers (`*+`) would prevent backtracking, but they match incorrectly before Python 3.11.5.
"""
TEMPLATE_CACHE_SIZE: Final = 1024
"""The size of the cache of split templates."""


class TemplatePart(NamedTuple):
    """A segment of literal text, or the source of one expression. `offset` is its position in the template."""

    text: str
    is_expression: bool
    offset: int


@lru_cache(maxsize=TEMPLATE_CACHE_SIZE)
def split_template(template: str) -> tuple[TemplatePart, ...]:
    """Split a template into literal text and expressions. `}}` in a string literal does not close an expression.

    Raise ExpressionError if an expression is empty or not closed.
    """
    parts: list[TemplatePart] = []
    offset = 0
    while (start := template.find(OPEN, offset)) >= 0:
        if start > offset:
            parts.append(TemplatePart(template[offset:start], False, offset))
        end = _find_close(template, start)
        source = template[start + len(OPEN) : end]
        stripped = source.strip()
        if not stripped:
            raise ExpressionError("parsing", "An expression was expected", start)
        parts.append(TemplatePart(stripped, True, start + len(OPEN) + source.index(stripped[0])))
        offset = end + len(CLOSE)
    if offset < len(template):
        parts.append(TemplatePart(template[offset:], False, offset))
    return tuple(parts)


def _find_close(template: str, start: int) -> int:
    """Return the offset of the `}}` that closes the expression at `start`."""
    match = _UP_TO_CLOSE.match(template, start + len(OPEN))
    if match:
        return match.end()
    raise ExpressionError(
        "parsing",
        "The expression is not closed. An unescaped ${{ sequence was found, but the closing }} sequence was not found.",
        start,
    )


def get_sole_expression(template: str) -> str | None:
    """Return the expression's source if the template is a single expression with nothing around it, or else None.

    Whitespace outside the braces counts as text.
    """
    if OPEN not in template:
        return None
    parts = split_template(template)
    return parts[0].text if len(parts) == 1 and parts[0].is_expression else None


def evaluate_template(
    template: str, contexts: Mapping[str, Json], functions: Mapping[str, Function] = NO_FUNCTIONS
) -> Json:
    """Evaluate a template. Raise ExpressionError if it fails.

    The result can have any type if the template is a single expression. Otherwise it is a string.
    """
    if OPEN not in template:
        return template
    source = get_sole_expression(template)
    return interpolate(template, contexts, functions) if source is None else evaluate(source, contexts, functions)


def interpolate(template: str, contexts: Mapping[str, Json], functions: Mapping[str, Function] = NO_FUNCTIONS) -> str:
    """Replace each expression in the template with its string value. Raise ExpressionError if one fails."""
    if OPEN not in template:
        return template
    chunks: list[str] = []
    for part in split_template(template):
        chunks.append(to_text(evaluate(part.text, contexts, functions)) if part.is_expression else part.text)
    check_result_length(sum(map(len, chunks)))
    return "".join(chunks)


def evaluate_templates(
    templates: Mapping[str, str], contexts: Mapping[str, Json], functions: Mapping[str, Function] = NO_FUNCTIONS
) -> dict[str, str]:
    """Evaluate the keys and values of a string mapping such as `env` or `with`. Raise ExpressionError if one fails."""
    evaluated: dict[str, str] = {}
    for key, template in templates.items():
        if key == INSERT_KEY:
            value = evaluate_template(template, contexts, functions)
            if not isinstance(value, dict):
                raise ExpressionError("evaluation", "A mapping was expected")
            evaluated.update({name: to_text(item) for name, item in value.items()})
        else:
            evaluated[interpolate(key, contexts, functions)] = interpolate(template, contexts, functions)
    return evaluated


def to_condition_source(text: str) -> str:
    """Return the expression of an `if` value, for which the surrounding `${{ }}` is optional.

    As on GitHub, a mixture of text and expressions becomes a format string, which is true unless it is empty.
    """
    if OPEN not in text:
        return text.strip()
    source = get_sole_expression(text)
    return to_format_expression(text) if source is None else source


def to_format_expression(template: str) -> str:
    """Convert a template to an equivalent `format('…', …)` expression."""
    pattern: list[str] = []
    arguments: list[str] = []
    for part in split_template(template):
        if part.is_expression:
            pattern.append(f"{{{len(arguments)}}}")
            arguments.append(part.text)
        else:
            pattern.append(part.text.replace("'", "''").replace("{", "{{").replace("}", "}}"))
    return f"format('{''.join(pattern)}', {', '.join(arguments)})"
