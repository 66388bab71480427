"""Holds back the jobs of an added repository's environments while the forge's rules for them are not in force here.

The holds are notes. They only keep a member from claiming, so no result depends on them.
"""

import shlex
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Final

from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.names import FORMATS_LABEL
from coterie_protocols.scheduling.notes import NoteValue
from coterie_protocols.scheduling.repositories import build_topic
from coterie_protocols.scheduling.runs.run import Run

HOLDS: Final = "environments"
"""The subject of the topic that has HELD or RELEASED, by the lowercase name of an environment."""
UNREAD: Final = "*"
"""The key for the environments that have none of their own. It is HELD until the forge has shown its rules."""
HELD: Final = "held"
RELEASED: Final = "released"

GetNotes = Callable[[str], Mapping[str, NoteValue]]


def is_held(repository_id: str, environment: str, get_notes: GetNotes) -> bool:
    notes = get_notes(build_topic(repository_id, HOLDS))
    note = notes.get(environment) or notes.get(UNREAD)
    return note is not None and note.text == HELD


def _holds_task(task: TaskSpec, provenance: Provenance | None, get_notes: GetNotes) -> bool:
    """A placeholder runs no steps, and a shadow run cannot use environments."""
    if not task.environment or task.deferred or task.omitted:
        return False
    if provenance is None or not provenance.is_fetched or provenance.is_shadow:
        return False
    return is_held(provenance.repository_id, task.environment, get_notes)


def explain_hold(run: Run, task: str, get_notes: GetNotes) -> str:
    """Return why a task must not be claimed, or ""."""
    facts = run.submission.op.facts if run.submission else None
    spec = run.specs[task]
    if facts is None or not _holds_task(spec, facts.provenance, get_notes):
        return ""
    command = format_release_command(spec.environment, facts.repository)
    return f"waiting for an admin to set the rules of its environment, which the forge may restrict: {command}"


def format_release_command(environment: str, repository: str) -> str:
    command = shlex.join(("coterie", "environment", "set", environment, "--repository", repository, "--shared"))
    return f"{command} --branch BRANCH"


def reserve_held_tasks(
    tasks: Iterable[TaskSpec], provenance: Provenance | None, get_notes: GetNotes
) -> tuple[TaskSpec, ...]:
    """Keep release 0.7.0, which knows no holds, from the tasks that are held now."""

    def reserve(task: TaskSpec) -> TaskSpec:
        if FORMATS_LABEL in task.labels or not _holds_task(task, provenance, get_notes):
            return task
        return replace(task, labels=(*task.labels, FORMATS_LABEL))

    return tuple(map(reserve, tasks))
