"""Read values from validated YAML nodes. The nodes already match their shapes, so nothing here reports errors."""

from collections.abc import Callable
from collections.abc import Mapping as MappingOf
from typing import Any, Final

from coterie_protocols.workflow.expressions.template import (
    INSERT_KEY,
    OPEN,
    get_sole_expression,
    interpolate,
    to_condition_source,
    to_format_expression,
)
from coterie_protocols.workflow.expressions.values import to_text
from coterie_protocols.workflow.model import Expr
from coterie_protocols.workflow.syntax.checker import is_insert
from coterie_protocols.workflow.syntax.yaml_nodes import Mapping, Node, Scalar, Sequence

Readers = MappingOf[str, tuple[str, Callable[[Node], Any]]]
"""A mapping from each YAML key to its field name in the model and the function that reads its value."""

_NO_FIELDS: Final[dict[str, Node]] = {}


def get_fields(node: Node | None) -> dict[str, Node]:
    """Return the value nodes of a mapping by key, or an empty dict if the node is not a mapping."""
    if not isinstance(node, Mapping):
        return _NO_FIELDS
    return {to_text(entry.key.value): entry.value for entry in node.entries}


def read_model_fields(nodes: MappingOf[str, Node], readers: Readers) -> dict[str, Any]:
    """Convert a mapping to keyword arguments for a model class. Missing keys are omitted, so that defaults apply."""
    return {readers[key][0]: readers[key][1](node) for key, node in nodes.items() if key in readers}


def read_template(node: Node) -> str:
    """Return a scalar as a string, with its expressions unevaluated."""
    assert isinstance(node, Scalar)
    return node.value if isinstance(node.value, str) else to_text(node.value)


def read_optional_template(node: Node | None) -> str | None:
    """Return a scalar as a template, or None if there is no node."""
    return None if node is None else read_template(node)


def read_literal(node: Node) -> str:
    """Return the string value of a scalar that can only contain constant expressions such as `${{ 'a' }}`."""
    text = read_template(node)
    return interpolate(text, {}) if OPEN in text else text


def get_items(node: Node) -> tuple[Node, ...]:
    """Return the items of a sequence. Any other node is treated as a sequence of one item."""
    return node.items if isinstance(node, Sequence) else (node,)


def read_literals(node: Node) -> tuple[str, ...]:
    """Read a literal string or a list of them."""
    return tuple(read_literal(item) for item in get_items(node))


def read_template_list(node: Node) -> tuple[str, ...]:
    """Read a template or a list of them."""
    return tuple(read_template(item) for item in get_items(node))


def read_template_map(node: Node) -> dict[str, str]:
    """Read a mapping of templates. An expression that provides the whole mapping is stored under `${{ insert }}`."""
    if isinstance(node, Mapping):
        return {_read_key(entry.key): read_template(entry.value) for entry in node.entries}
    return {INSERT_KEY: read_template(node)}


def _read_key(node: Scalar) -> str:
    text = read_template(node)
    return INSERT_KEY if is_insert(text) else text


def has_expression(node: Node) -> bool:
    """Return whether the node or any of its descendants contains an expression."""
    if isinstance(node, Scalar):
        return OPEN in node.text
    children = node.items if isinstance(node, Sequence) else (part for entry in node.entries for part in entry)
    return any(map(has_expression, children))


def read_flag(node: Node) -> bool | Expr:
    """Read a boolean or an expression."""
    value = _read_scalar(node)
    return value if isinstance(value, bool | Expr) else False


def read_number(node: Node) -> float | Expr | None:
    """Read a number or an expression."""
    value = _read_scalar(node)
    return value if isinstance(value, float | int | Expr) else None


def _read_scalar(node: Node) -> bool | float | Expr | str | None:
    assert isinstance(node, Scalar)
    value = node.value
    if not isinstance(value, str) or OPEN not in value:
        return value
    return Expr(get_sole_expression(value) or to_format_expression(value))


def read_condition(node: Node) -> str:
    """Return the expression source of an `if` value."""
    return to_condition_source(read_template(node))
