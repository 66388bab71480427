"""Marks the values that a dry run cannot know, because the jobs that produce them have not run."""

from collections.abc import Mapping
from typing import Final

from coterie_protocols.workflow.expressions.parser import parse_expression
from coterie_protocols.workflow.expressions.syntax import Constant, Context, Index, walk
from coterie_protocols.workflow.expressions.template import split_template
from coterie_protocols.workflow.expressions.values import fold_case, to_text
from coterie_protocols.workflow.model import Json


class _Pending(str):
    """It is recognized by identity, so no text of a real run can pass for it."""


PENDING: Final[str] = _Pending("$UNKNOWN")
"""Stands for a whole context, or for the value of one of its keys."""


def reads_pending(source: str, contexts: Mapping[str, Json]) -> bool:
    """Return whether an expression may read a pending value. Raise ExpressionError if it is invalid."""
    pending = {
        (name, fold_case(key))
        for name, context in contexts.items()
        if isinstance(context, dict)
        for key, value in context.items()
        if value is PENDING
    }
    whole = {name for name, context in contexts.items() if context is PENDING}
    nodes = list(walk(parse_expression(source).tree)) if pending or whole else []
    indexes = {id(node.target): node.index for node in nodes if isinstance(node, Index)}
    for node in (node for node in nodes if isinstance(node, Context)):
        name, index = node.name.lower(), indexes.get(id(node))
        keys = {key for context, key in pending if context == name}
        if name in whole or (fold_case(to_text(index.value)) in keys if isinstance(index, Constant) else keys):
            return True
    return False


def hide_pending(template: str, contexts: Mapping[str, Json]) -> str:
    """Return PENDING if a template reads a pending value, and otherwise the template."""
    is_pending = any(part.is_expression and reads_pending(part.text, contexts) for part in split_template(template))
    return PENDING if is_pending else template
