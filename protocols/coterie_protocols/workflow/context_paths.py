"""Finds the parts of contexts that expressions and programs read, as paths such as `github.event.number`."""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from coterie_protocols.workflow.expressions.syntax import Constant, Context, Expression, Index, Node, walk
from coterie_protocols.workflow.expressions.values import find_member
from coterie_protocols.workflow.model import Json

_KEY: Final = re.compile(r"[\w-]{1,60}", re.ASCII)
_VARIABLE: Final = re.compile(
    r"GITHUB_(SHA|(?:HEAD_|BASE_)?REF(?:_NAME|_TYPE|_PROTECTED)?|EVENT_NAME|(?:TRIGGERING_)?ACTOR(?:_ID)?"
    r"|RUN_(?:ID|NUMBER|ATTEMPT)|WORKFLOW_(?:REF|SHA))\b"
)
"""The default variables that differ between two runs of one workflow."""
_OTHER_MENTIONS: Final = {
    ("runner.name",): re.compile(r"RUNNER_NAME\b"),
    ("github.run_id",): re.compile(r"COTERIE_(?:RUN|TOKEN|ATTEMPT|IDEMPOTENCY_KEY)\b"),
    ("github.sha", "github.ref"): re.compile(
        r"git(?:/HEAD|(?: +-[Cc] +\S{1,200}| +--\S{1,200}| +-[pP]){0,8} +(?:archive|blame|branch|cat-file|describe"
        r"|for-each-ref|(?:ref|short)?log|merge-base|name-rev|rev-list|rev-parse|show|symbolic-ref|tag))\b"
    ),
}


def find_expression_paths(expression: Expression) -> Iterator[str]:
    """Yield what an expression can read. A computed index or a filter counts as reading the whole of its target."""
    nodes = list(walk(expression.tree))
    indexed = {id(node.target): node for node in nodes if isinstance(node, Index)}
    for root in nodes:
        if isinstance(root, Context):
            keys, node = [root.name], indexed.get(id(root))
            while node is not None and (key := _get_key(node.index)):
                keys.append(key)
                node = indexed.get(id(node))
            yield ".".join((keys[0].lower(), *keys[1:]))


def _get_key(index: Node) -> str:
    is_name = isinstance(index, Constant) and isinstance(index.value, str) and _KEY.fullmatch(index.value)
    return is_name[0] if is_name else ""


def find_program_paths(text: str) -> set[str]:
    """Return the paths whose values a script or program appears to read from default variables, or from Git."""
    variables = {f"github.{name.lower()}" for name in _VARIABLE.findall(text)}
    return variables | {path for paths, pattern in _OTHER_MENTIONS.items() if pattern.search(text) for path in paths}


def resolve_path(contexts: Mapping[str, Json], path: str) -> Json:
    """Return the value at a path. If the path leads into something other than an object, return all of that."""
    value: Json = dict(contexts)
    for key in path.split("."):
        if isinstance(value, dict):
            value = find_member(value, key)[1]
    return value
