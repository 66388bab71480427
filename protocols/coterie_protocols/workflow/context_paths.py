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
_OTHER_VARIABLES: Final = {
    "runner.name": re.compile(r"RUNNER_NAME\b"),
    "github.run_id": re.compile(r"COTERIE_(?:RUN|TOKEN|ATTEMPT|IDEMPOTENCY_KEY)\b"),
}
_COMPUTED_NAME: Final = re.compile(r"GITHUB_(?![A-Z])")
_LISTING: Final = re.compile(
    r"""(?:^|[;&|(`!{"']|bin/|\b(?:if|then|else|do|command|exec|time|sudo(?: -\S{1,80}){0,8}) )"""
    r"[ \t]{0,80}(?:(?:print)?env(?: -u \w+| -[\w=-]+| \w+=[^\s;&|]{0,200}){0,16}"
    r"|(?:export|declare|typeset)(?: -[px]+)?|(?<!\w\()set)"
    r"""(?:[ \t]+[12]>|[ \t]*(?:[|>)`;&#]|$)|["'][ \t]*[|>])""",
    re.MULTILINE,
)
"""A command that prints the whole environment."""
_CAPTURE: Final = re.compile(r"[|>)`]")
"""A pipe, redirection or substitution. Through a group, a function or `exec`, it can apply to any line of a script."""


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
    """Return the paths whose values a script or program appears to read from default variables."""
    variables = {f"github.{name.lower()}" for name in _VARIABLE.findall(text)}
    return variables | {path for path, pattern in _OTHER_VARIABLES.items() if pattern.search(text)}


def find_script_paths(text: str) -> set[str]:
    """Like `find_program_paths`, for a step's own text. Every bundled action computes names such as `GITHUB_OUTPUT`."""
    paths = set[str]()
    for form in {text, text.replace("\\\n", "")}:  # a backslash continues a command, but not a comment
        paths |= find_program_paths(form)
        if _COMPUTED_NAME.search(form) or (_LISTING.search(form) and _CAPTURE.search(form)):
            paths.add("github")
    return paths


def resolve_path(contexts: Mapping[str, Json], path: str) -> Json:
    """Return the value at a path. If the path leads into something other than an object, return all of that."""
    value: Json = dict(contexts)
    for key in path.split("."):
        if isinstance(value, dict):
            value = find_member(value, key)[1]
    return value
