"""Determines from parsed workflows which optional parts of a source tree their steps request.

The result only selects what is packed in advance. A checkout that needs more, such as one inside another repository's
action, fetches the rest from the remote.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Final

from coterie.system.input_files import read_workflow_in_tree
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.action_file import Composite, read_action_untrusted
from coterie_protocols.workflow.action_reference import LocalAction, RepositoryAction, SelfAction, read_reference
from coterie_protocols.workflow.calls import LOCAL_PREFIXES
from coterie_protocols.workflow.model import Step
from coterie_protocols.workflow.parser import parse_workflow_untrusted

LOCAL_FILES_MAX: Final = 500
"""The maximum number of local actions and called workflows that are read."""
CACHED_WORKFLOWS_MAX: Final = 64
_CHECKOUT: Final = "actions/checkout"


@dataclass(frozen=True, slots=True)
class SourceRequirements:
    """What steps need in addition to the latest commit.

    `plain_files` is true if a step uses an action as `$/path`, which is read from the archive without git.
    """

    full_history: bool = False
    lfs_files: bool = False
    plain_files: bool = False


def find_requirements(root: Path, workflows: Iterable[str]) -> SourceRequirements:
    """Return the requirements of the given workflow texts, and of the actions and workflows in `root` that they use."""
    steps = list(_iter_steps(root, workflows))
    actions = [(read_reference(step.uses), step) for step in steps if step.uses]
    checkouts = [
        {name.lower(): value.strip().lower() for name, value in step.with_.items()}
        for action, step in actions
        if isinstance(action, RepositoryAction) and action.key == _CHECKOUT
    ]
    return SourceRequirements(
        full_history=any(
            inputs.get("fetch-depth", "1") != "1" or inputs.get("fetch-tags", "false") != "false" or inputs.get("ref")
            for inputs in checkouts
        ),
        lfs_files=any(inputs.get("lfs", "false") != "false" for inputs in checkouts),
        plain_files=any(isinstance(action, SelfAction) for action, _ in actions),
    )


def uses_actions(workflows: Iterable[str]) -> bool:
    """Return whether any of the given workflow texts uses an action or calls a workflow."""
    return any(calls or any(step.uses for step in steps) for steps, calls in map(_parse_workflow, workflows))


def _iter_steps(root: Path, workflows: Iterable[str]) -> Iterator[Step]:
    """Yield the steps of the given workflow texts, and of the actions and workflows in `root` that they use.

    Missing and invalid files are skipped, because the run reports them with their position.
    """
    pending, seen = [*map(_parse_workflow, workflows)], set[str]()
    while pending:
        steps, calls = pending.pop()
        yield from steps
        actions = (read_reference(step.uses or "") for step in steps)
        paths = (action.path for action in actions if isinstance(action, LocalAction | SelfAction))
        for path in (*paths, *(call[2:] for call in calls if call.startswith(LOCAL_PREFIXES))):
            if path not in seen and len(seen) < LOCAL_FILES_MAX:
                seen.add(path)
                with suppress(UserError, OSError):
                    pending.append(_read_local_file(root, path))


_Outline = tuple[tuple[Step, ...], tuple[str, ...]]
"""The steps of a file, and the workflows that it calls."""


def _read_local_file(root: Path, path: str) -> _Outline:
    """Read the workflow at `path`, or the action in that directory."""
    if (text := read_workflow_in_tree(root, path)) is not None:
        return _parse_workflow(text)
    for name in (f"./{path}/action.yml", f"./{path}/action.yaml"):
        if (text := read_workflow_in_tree(root, name)) is not None:
            runs = read_action_untrusted(name, text).runs
            return runs.steps if isinstance(runs, Composite) else (), ()
    return (), ()


@lru_cache(CACHED_WORKFLOWS_MAX)  # most pushes change no workflow
def _parse_workflow(text: str) -> _Outline:
    workflow, _ = parse_workflow_untrusted(text)
    jobs = workflow.jobs if workflow else ()
    return tuple(step for job in jobs for step in job.steps), tuple(job.call.uses for job in jobs if job.call)
