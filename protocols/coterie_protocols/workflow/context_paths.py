"""Finds the parts of contexts that expressions and programs read, as paths such as `github.event.number`."""

import re
from collections.abc import Iterator, Mapping
from itertools import islice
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
ARGUMENT_GAP: Final = r"""(?:[,\[\\]\r?\n|[ \t"',\[]){1,80}"""
"""The pattern of what separates two arguments, in a shell command or in a list of strings."""
_ARGUMENTS: Final = r"(?:[,\[\\]\r?\n|[^\r\n;&|]){0,300}"
_GIT_OPTIONS: Final = rf"""-{_ARGUMENTS}[\s"',]"""
"""Everything up to some later argument, because the value of an option can contain spaces."""
_GIT_COMMANDS: Final = (
    r"(?:archive|blame|branch|bundle|cat-file|cherry|describe|diff-tree|for-each-ref|format-patch|(?:ref|short)?log"
    r"|merge-base|name-rev|notes|rev-list|show|symbolic-ref|tag|verify-commit|whatchanged|worktree)\b",
    r"rev-parse\b(?! --(?:show-toplevel|git-dir|is-inside-work-tree) *(?:[)`;&|>\n]|$))",
    r"status(?:(?! (?:-[sz]|--short|--porcelain))[^\n;&|]){0,200}(?:[)`>]|\|(?!\|))",
    r"status[^\n;&|]{0,200}(?:-s?bs?|--branch)\b",
)
"""The commands whose results depend on the commit or the ref, and not only on the tree."""
_GIT_CALL: Final = re.compile(f"git{ARGUMENT_GAP}")
GIT_CALLS_MAX: Final = 2000
"""A program with more would take too long to search, and is assumed to read everything."""
_OTHER_MENTIONS: Final = {
    ("runner.name",): re.compile(r"RUNNER_NAME\b"),
    ("github.run_id",): re.compile(r"COTERIE_(?:RUN|TOKEN|ATTEMPT|IDEMPOTENCY_KEY)\b"),
    ("github.sha", "github.ref"): re.compile(
        rf"git(?:/(?:(?:FETCH_)?HEAD|logs|(?:packed-)?refs|shallow)\b"
        rf"|{ARGUMENT_GAP}(?:{_GIT_OPTIONS})?(?:{'|'.join(_GIT_COMMANDS)})"
        rf"|{ARGUMENT_GAP}[a-z-]{_ARGUMENTS}(?:\b(?:origin|refs)/|(?:HEAD|@)[~^]|@\{{))"
    ),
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
    """Return the paths whose values a script or program appears to read from default variables, or from Git."""
    if any(islice(_GIT_CALL.finditer(text), GIT_CALLS_MAX, None)):
        return {"github", "runner"}
    variables = {f"github.{name.lower()}" for name in _VARIABLE.findall(text)}
    return variables | {path for paths, pattern in _OTHER_MENTIONS.items() if pattern.search(text) for path in paths}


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
