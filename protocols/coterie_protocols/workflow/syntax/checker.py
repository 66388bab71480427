"""Validate the nodes of a file against their shapes, and report problems with GitHub's messages."""

from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from coterie_protocols.workflow.diagnostics import Diagnostics
from coterie_protocols.workflow.expressions.lexer import SOURCE_CHARS_MAX
from coterie_protocols.workflow.expressions.parser import PARSE_CACHE_SIZE, parse_expression
from coterie_protocols.workflow.expressions.syntax import Constant, Expression
from coterie_protocols.workflow.expressions.template import (
    INSERT,
    OPEN,
    TemplatePart,
    split_template,
    to_format_expression,
)
from coterie_protocols.workflow.expressions.values import ExpressionError, to_text
from coterie_protocols.workflow.syntax.availability import NO_EXPRESSIONS, ExpressionScope
from coterie_protocols.workflow.syntax.shapes import ANYTHING, BOOLEAN, NUMBER, Shape
from coterie_protocols.workflow.syntax.typos import find_intended_key, is_plausible_key
from coterie_protocols.workflow.syntax.yaml_errors import MERGE_KEY_ERROR, describe_unicode_space, is_merge
from coterie_protocols.workflow.syntax.yaml_nodes import Mapping, MappingEntry, Node, Scalar, resolve_plain

_EMBEDDED_INSERT: Final = (
    "The directive 'insert' is not allowed in this context. Directives are not supported for expressions that are "
    "embedded within a string. Directives are only supported when the entire value is an expression."
)
_NOT_ALLOWED: Final = "A template expression is not allowed in this context"
_ALWAYS_TRUE: Final = "text around ${{ }} turns this condition into a string, which is always true"

_TYPE_DESCRIPTIONS: Final = {NUMBER.scalars: "a number", BOOLEAN.scalars: "true or false"}


def check(diagnostics: Diagnostics, node: Node, shape: Shape, scope: ExpressionScope = NO_EXPRESSIONS) -> None:
    """Report everything in `node` that does not match `shape`. `scope` is the enclosing expression scope."""
    scope = shape.scope or scope
    if isinstance(node, Scalar):
        kind = type(node.value)
        if kind not in shape.scalars or (kind is str and OPEN in node.text):
            _check_scalar(diagnostics, node, shape, scope)
    elif isinstance(node, Mapping):
        if shape.variants:
            _check_mapping(diagnostics, node, shape, scope)
        else:
            diagnostics.error(node, "A mapping was not expected")
    elif shape.items is not None:
        for item in node.items:
            check(diagnostics, item, shape.items, scope)
    else:
        diagnostics.error(node, "A sequence was not expected")


def _check_scalar(diagnostics: Diagnostics, node: Scalar, shape: Shape, scope: ExpressionScope) -> None:
    value = node.value
    if isinstance(value, str) and OPEN in value:
        literal = _check_template(diagnostics, node, value, scope)
        if shape.condition:
            if literal is None and len(split_template(value)) > 1:
                diagnostics.warning(node, _ALWAYS_TRUE)
            return
        if literal is None:
            return
        value = literal
    elif shape.condition:
        _check_condition(diagnostics, node, scope)
        return
    if type(value) in shape.scalars:
        return
    text = to_text(value)
    if shape.text and type(value) is float and node.text.endswith("0") and "." in node.text:
        diagnostics.warning(node, f"{node.text} is parsed as a number and becomes {text}; put it in quotes")
    if shape.text and (text in shape.choices if shape.choices is not None else text or not shape.non_empty):
        return
    if not shape.text and (expected_type := _TYPE_DESCRIPTIONS.get(shape.scalars)):
        quote_hint = ", without quotes" if type(resolve_plain(text)) in shape.scalars else ""
        diagnostics.error(node, f"Unexpected value '{text}': it must be {expected_type}{quote_hint}")
    else:
        _report_unexpected(diagnostics, node, text, shape.choices or (), shape)


def _check_template(diagnostics: Diagnostics, node: Scalar, text: str, scope: ExpressionScope) -> str | None:
    """Validate the expressions in a string.

    Return the literal value if the string is a single string constant, `text` itself if an expression is invalid, and
    None otherwise.
    """
    try:
        parts = split_template(text)
    except ExpressionError as error:
        diagnostics.add_expression_error(node, text, 0, error)
        return text
    expressions = [part for part in parts if part.is_expression]
    if any(part.text == INSERT for part in expressions):
        diagnostics.error(node, _EMBEDDED_INSERT if len(parts) > 1 else f"Unexpected value '{text}'")
        return None
    trees = [_check_expression(diagnostics, node, text, part, scope) for part in expressions]
    if None in trees:
        return text
    if len(parts) == 1 and (tree := trees[0]) and isinstance(tree.tree, Constant) and isinstance(tree.tree.value, str):
        return tree.tree.value
    if not scope.contexts:
        diagnostics.error(node, _NOT_ALLOWED)
    elif len(text) > SOURCE_CHARS_MAX / 2 and len(to_format_expression(text)) > SOURCE_CHARS_MAX:
        diagnostics.error(node, f"Exceeded max expression length {SOURCE_CHARS_MAX}")
    return None


def _check_expression(
    diagnostics: Diagnostics, node: Scalar, text: str, part: TemplatePart, scope: ExpressionScope
) -> Expression | None:
    try:
        return parse_in_scope(part.text, scope)
    except ExpressionError as error:
        diagnostics.add_expression_error(node, text, part.offset, error)
        return None


@lru_cache(maxsize=PARSE_CACHE_SIZE)
def parse_in_scope(source: str, scope: ExpressionScope) -> Expression:
    """Parse an expression. Raise ExpressionError if it is invalid in `scope`."""
    return parse_expression(source, scope.contexts, scope.functions)


def _check_condition(diagnostics: Diagnostics, node: Scalar, scope: ExpressionScope) -> None:
    text = to_text(node.value)
    source = text.strip()
    try:
        parse_in_scope(source, scope)
    except ExpressionError as error:
        diagnostics.add_expression_error(node, text, text.find(source), error)


def _check_mapping(diagnostics: Diagnostics, node: Mapping, shape: Shape, scope: ExpressionScope) -> None:
    variants = (1 << len(shape.variants)) - 1
    seen: set[str] = set()
    other_keys: set[str] = set()  # these are accepted, so one must not pass for a required key in another case
    computed = False
    for entry in node.entries:
        name = entry.key.value
        if not isinstance(name, str) or OPEN in name:
            name = _check_key(diagnostics, entry, scope)
        if name is None:
            computed = True
            if scope.contexts:
                check(
                    diagnostics, entry.value, ANYTHING if shape.fields or shape.others is None else shape.others, scope
                )
            continue
        folded = name.lower()
        if folded in seen:
            diagnostics.error(entry.key, f"'{name}' is already defined")
            continue
        seen.add(folded)
        if shape is not ANYTHING and is_merge(entry):
            diagnostics.error(entry.key, MERGE_KEY_ERROR)
            continue
        bits, value_shape = shape.fields.get(name, (0, None))
        if value_shape is not None and bits & variants:
            variants &= bits
            check(diagnostics, entry.value, value_shape, scope)
        elif name in shape.extensions:
            diagnostics.warning(entry.key, shape.extensions[name])
        elif shape.others is not None and name:
            other_keys.add(folded)
            check(diagnostics, entry.value, shape.others, scope)
        elif shape.extensible and is_plausible_key(name):
            _report_unknown_key(diagnostics, entry.key, name, shape)
        else:
            _report_unexpected(diagnostics, entry.key, name, shape.fields, shape)
    if variants & (variants - 1):
        _report_ambiguous(diagnostics, node, shape, variants)
    elif not computed:
        for missing in sorted(shape.variants[variants.bit_length() - 1].difference(seen - other_keys)):
            diagnostics.error(node, f"Required property is missing: {missing}")


def _check_key(diagnostics: Diagnostics, entry: MappingEntry, scope: ExpressionScope) -> str | None:
    """Validate a mapping key and return it, or None if it is an expression."""
    name = to_text(entry.key.value)
    if OPEN not in name:
        return name
    if not is_insert(name):
        return _check_template(diagnostics, entry.key, name, scope)
    if not scope.contexts:
        diagnostics.error(entry.key, _NOT_ALLOWED)
    return None


def is_insert(key: str) -> bool:
    """Return whether a key is `${{ insert }}`, which merges its value into the enclosing mapping."""
    return key.startswith(OPEN) and key.endswith("}}") and key[3:-2].strip() == INSERT


def _report_unknown_key(diagnostics: Diagnostics, node: Node, name: str, shape: Shape) -> None:
    """Report a likely mistake as an error, and any other unknown key as a warning."""
    intended = find_intended_key(name, shape.fields)
    if intended is not None and intended != name:
        diagnostics.error(node, f"Unexpected value '{name}'; did you mean '{intended}'?")
    elif name in shape.fields:  # it belongs to another kind of job or step
        diagnostics.error(node, f"Unexpected value '{name}'")
    elif name in shape.misplaced:
        diagnostics.error(node, f"Unexpected value '{name}': this key is not allowed here; check its indentation")
    else:
        diagnostics.warning(node, f"Unexpected value '{name}': it is not recognized and has no effect")


def _report_unexpected(
    diagnostics: Diagnostics, node: Node, name: str, candidates: Iterable[str], shape: Shape
) -> None:
    """Report an unknown key or value, and suggest the closest valid one."""
    from difflib import get_close_matches  # imported lazily, since most files never need it

    suggestions = get_close_matches(name.lower(), list(candidates), n=1, cutoff=0.6)
    if whitespace := describe_unicode_space(name):
        diagnostics.error(node, f"Unexpected value '{name}': {whitespace} is not a regular space")
    elif suggestions and suggestions[0] != name:
        report = diagnostics.warning if shape.open_ended else diagnostics.error
        report(node, f"Unexpected value '{name}'; did you mean '{suggestions[0]}'?")
    elif shape.lenient and name and not suggestions:
        diagnostics.warning(node, f"Unexpected value '{name}': it is not recognized and has no effect")
    else:
        diagnostics.error(node, f"Unexpected value '{name}'")


def _report_ambiguous(diagnostics: Diagnostics, node: Node, shape: Shape, variants: int) -> None:
    """Report a mapping that matches several alternatives, and list the keys that distinguish them."""
    distinguishing_keys = [key for key, (bits, _) in shape.fields.items() if (bits & variants).bit_count() == 1]
    key_list = ", ".join(sorted(set(distinguishing_keys) - shape.hidden))
    message = f"There's not enough info to determine what you meant. Add one of these properties: {key_list}"
    diagnostics.error(node, message)
