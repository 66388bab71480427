"""Detect script injection: `${{ }}` expressions in `run:` that expand to attacker-controlled text.

Expressions are substituted before the shell parses the script, so anyone who can name a branch or write a title or
comment could run commands in the job. Source: GitHub's documentation, "Script injections".
"""

from collections.abc import Iterable, Iterator
from typing import Final

from coterie_protocols.workflow.expressions.parser import parse_expression
from coterie_protocols.workflow.expressions.syntax import Constant, Context, Filter, Index, Node, walk
from coterie_protocols.workflow.expressions.template import split_template
from coterie_protocols.workflow.expressions.values import ExpressionError
from coterie_protocols.workflow.model import PlannedJob, Problem, Step
from coterie_protocols.workflow.syntax.parser import JobFile

_UNTRUSTED_PROPERTIES: Final = frozenset(
    {"body", "description", "display_title", "email", "label", "message", "name", "page_name", "title"}
    | {"base_ref", "default_branch", "head_branch", "head_ref", "ref", "tag_name", "target_commitish"}
)
"""The properties of `github.event` that can contain untrusted input."""
_PLAIN_NAMES: Final = frozenset({"github.event.repository.name", "github.event.repository.owner.name"})
"""Forges allow no shell syntax in these."""
_BRANCH_PATHS: Final = frozenset(
    {"github.base_ref", "github.head_ref", "github.ref", "github.ref_name", "github.workflow_ref"}
)


def find_script_injections(jobs: Iterable[PlannedJob | JobFile]) -> tuple[Problem, ...]:
    """Return a warning for each untrusted expression in a script. Matrix jobs share one warning."""
    steps = {step.position: step for job in jobs for step in job.steps if step.run is not None}
    return tuple(
        _build_warning(step, path)
        for _, step in sorted(steps.items())
        for path in _find_untrusted_paths(step.run or "")
    )


def _build_warning(step: Step, path: str) -> Problem:
    variable = path.rsplit(".", 1)[-1].upper()
    advice = f'pass it through `env: {{{variable}: ${{{{ {path} }}}}}}` and use "${variable}"'
    message = f"{path} is untrusted input and can inject commands into this script: {advice}"
    return Problem(message, step.position, "warning")


def _find_untrusted_paths(script: str) -> Iterator[str]:
    """Yield the distinct untrusted property paths that a script uses."""
    try:
        trees = [parse_expression(part.text).tree for part in split_template(script) if part.is_expression]
    except ExpressionError:
        return  # an invalid expression is never evaluated
    paths = [path for tree in trees for node in walk(tree) if (path := _format_path(node))]
    yield from (path for path in dict.fromkeys(paths) if _is_untrusted(path.lower()))


def _is_untrusted(path: str) -> bool:
    in_event = path.startswith("github.event.") and path not in _PLAIN_NAMES
    return path in _BRANCH_PATHS or (in_event and path.rsplit(".", 1)[-1] in _UNTRUSTED_PROPERTIES)


def _format_path(node: Node) -> str:
    """Return the property path that a node reads, such as `github.event.issue.title`.

    Return an empty string if the node is not a simple path.
    """
    match node:
        case Context(name):
            return name
        case Index(target, Constant(str(key))) if path := _format_path(target):
            return f"{path}.{key}"
        case Index(target, Constant(float(index))) if path := _format_path(target):
            return f"{path}[{index:g}]"
        case Filter(target) if path := _format_path(target):
            return f"{path}.*"
        case _:
            return ""
