"""Determines from parsed workflows which optional parts of a source tree their steps request.

The result only selects what is packed in advance. A checkout that needs more, such as one inside another repository's
action, fetches the rest from the remote.
"""

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Final

from coterie.system.input_files import read_workflow_in_tree
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.expressions import ExpressionError, find_contexts, interpolate, parse_expression
from coterie_protocols.workflow.expressions.template import get_sole_expression
from coterie_protocols.workflow.model import Step
from coterie_protocols.workflow.planning.calls import LOCAL_PREFIXES
from coterie_protocols.workflow.syntax.action_file import ActionFile, Composite, read_action_untrusted
from coterie_protocols.workflow.syntax.action_lock import LOCK_FILE
from coterie_protocols.workflow.syntax.action_reference import LocalAction, RepositoryAction, SelfAction, read_reference
from coterie_protocols.workflow.syntax.parser import parse_workflow_untrusted

LOCAL_FILES_MAX: Final = 500
"""The maximum number of local actions, and of called workflows, that are read."""
CACHED_WORKFLOWS_MAX: Final = 64
_CHECKOUT: Final = "actions/checkout"
_EVENT_NAME: Final = re.compile(r"\bgithub\.event_name\b")


@dataclass(frozen=True, slots=True)
class SourceRequirements:
    """What steps need in addition to the latest commit.

    `depth` is the most commits of history that a checkout asks for, or 0 for all, including all branches and tags.
    `tags` is true if one asks for that much of every tag, and `names_ref` if one may select another commit.
    `plain_files` is true if a step uses an action as `$/path`, or if the tree has a lockfile for actions. Both are read
    from the archive without git. `deepens` is true if a script fetches more of the history itself.
    """

    depth: int = 1
    tags: bool = False
    names_ref: bool = False
    lfs_files: bool = False
    plain_files: bool = False
    deepens: bool = False

    def choose_depth(self, may_limit: bool) -> int:
        """Return the depth to pack. Unless `may_limit`, that is either the latest commit or 0 for everything."""
        # A checkout asks the remote for a named ref. One more commit covers the head and the base of a pull request.
        depth = self.depth and self.depth + self.names_ref
        return depth if may_limit or (depth == 1 and not self.tags) else 0


def find_requirements(root: Path, workflows: Iterable[str], event: str = "") -> SourceRequirements:
    """Return the requirements of the given workflow texts, and of the actions and workflows in `root` that they use."""
    steps = list(expand_local_actions(root, _iter_workflow_steps(root, workflows)))
    actions = [(read_reference(step.uses), step) for step in steps if step.uses]
    checkouts = [
        {name.lower(): value.strip().lower() for name, value in step.with_.items()}
        for action, step in actions
        if isinstance(action, RepositoryAction) and action.key == _CHECKOUT
    ]
    depths = [_read_depth(inputs.get("fetch-depth", "1"), event) for inputs in checkouts]
    return SourceRequirements(
        depth=0 if 0 in depths else max(depths, default=1),
        tags=any(inputs.get("fetch-tags", "false") != "false" for inputs in checkouts),
        names_ref=any(inputs.get("ref") for inputs in checkouts),
        lfs_files=any(inputs.get("lfs", "false") != "false" for inputs in checkouts),
        plain_files=has_action_lock(root) or any(isinstance(action, SelfAction) for action, _ in actions),
        deepens=any(map(_deepens, steps)),
    )


def _read_depth(text: str, event: str) -> int:
    """An expression may have any value if it reads more than the name of a known `event`."""
    with suppress(ExpressionError):
        source = get_sole_expression(text)
        if source and not find_contexts(parse_expression(_EVENT_NAME.sub("0", source) if event else source)):
            text = interpolate(text, {"github": {"event_name": event}})
    return int(text) if re.fullmatch("[0-9]{1,9}", text) else 0


def may_deepen(steps: Iterable[Step]) -> bool:
    """Return whether a job may deepen its checkout. Its local actions cannot be read before that checkout."""
    return any(
        _deepens(step) or isinstance(read_reference(step.uses or ""), LocalAction | SelfAction) for step in steps
    )


def _deepens(step: Step) -> bool:
    return any(option in (step.run or "") for option in ("--unshallow", "--deepen"))


def has_action_lock(root: Path) -> bool:
    """Return whether the tree has a lockfile, which every job that uses an action must read."""
    return os.path.lexists(root / LOCK_FILE)


def uses_actions(workflows: Iterable[str]) -> bool:
    """Return whether any of the given workflow texts uses an action or calls a workflow."""
    return any(calls or any(step.uses for step in steps) for steps, calls in map(_parse_workflow, workflows))


def expand_local_actions(root: Path, steps: Iterable[Step]) -> Iterator[Step]:
    """Yield `steps` in order, each followed by the steps of the composite action in `root` that it uses, if any.

    An action is expanded only once. Missing and invalid files are skipped, because the run reports them.
    """
    pending, seen = [*steps][::-1], set[str]()
    while pending:
        yield (step := pending.pop())
        action = read_reference(step.uses or "")
        if isinstance(action, LocalAction | SelfAction) and action.path not in seen and len(seen) < LOCAL_FILES_MAX:
            seen.add(action.path)
            definition = read_local_action(root, action.path)
            pending += reversed(definition.runs.steps) if definition and isinstance(definition.runs, Composite) else ()


def read_local_action(root: Path, path: str) -> ActionFile | None:
    """Return the action in a directory of `root`, or None if it is missing or invalid."""
    with suppress(UserError, OSError):
        for name in (f"./{path}/action.yml", f"./{path}/action.yaml"):
            if (text := read_workflow_in_tree(root, name)) is not None:
                return read_action_untrusted(name, text)
    return None


def _iter_workflow_steps(root: Path, workflows: Iterable[str]) -> Iterator[Step]:
    """Yield the steps of the given workflow texts, and of the workflows in `root` that they call."""
    pending, seen = [*workflows], set[str]()
    while pending:
        steps, calls = _parse_workflow(pending.pop())
        yield from steps
        for call in calls:
            if call.startswith(LOCAL_PREFIXES) and call not in seen and len(seen) < LOCAL_FILES_MAX:
                seen.add(call)
                with suppress(UserError, OSError):
                    pending.append(read_workflow_in_tree(root, call[2:]) or "")


@lru_cache(CACHED_WORKFLOWS_MAX)  # most pushes change no workflow
def _parse_workflow(text: str) -> tuple[tuple[Step, ...], tuple[str, ...]]:
    """Return the steps of a workflow and the workflows that it calls, or nothing if it is invalid."""
    workflow, _ = parse_workflow_untrusted(text)
    jobs = workflow.jobs if workflow else ()
    return tuple(step for job in jobs for step in job.steps), tuple(job.call.uses for job in jobs if job.call)
