"""Resolves conflicts between tasks that uploaded the same artifact name without seeing each other's upload.

On GitHub, the second upload fails. Here, uploads become visible with their results, so the second result fails.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from coterie_protocols.clock.op_limits import truncate_reason
from coterie_protocols.clock.ops import Done
from coterie_protocols.scheduling.tasks.task import DoneRecord, TaskAttemptState


@dataclass(slots=True)
class ArtifactUploads:
    """The tasks of a run whose results list artifacts, whether or not those results count."""

    tasks: set[str] = field(default_factory=set[str])
    rivals: set[str] = field(default_factory=set[str])
    """The tasks that share the name of an exclusive artifact with another task."""
    _first_uploader: dict[str, str] = field(default_factory=dict[str, str])

    def add(self, op: Done) -> None:
        for artifact in op.artifacts:
            self.tasks.add(op.task)
            if artifact.is_exclusive and (first := self._first_uploader.setdefault(artifact.name, op.task)) != op.task:
                self.rivals |= {first, op.task}


def find_owners(results: Iterable[DoneRecord]) -> dict[str, str]:
    """Return the task that owns each exclusive name. `results` are in order of precedence."""
    owners: dict[str, str] = {}
    for done in results:
        for artifact in done.op.artifacts:
            if artifact.is_exclusive:
                owners.setdefault(artifact.name, done.op.task)
    return owners


def reject_conflicts(state: TaskAttemptState, owners: Mapping[str, str]) -> TaskAttemptState:
    """Remove the artifacts that another task owns from a result. A successful result then becomes a failure."""
    if state.done is None:
        return state
    op = state.done.op
    lost = [item for item in op.artifacts if item.is_exclusive and owners.get(item.name, op.task) != op.task]
    if not lost:
        return state
    op = replace(op, artifacts=tuple(item for item in op.artifacts if item not in lost))
    if op.status == "success":
        reason = (
            f"artifact name conflict: {owners[lost[0].name]} has already uploaded an artifact named {lost[0].name!r}; "
            "give each upload its own name, or set `overwrite: true`"
        )
        op = replace(op, status="failure", reason=truncate_reason(reason))
    return replace(state, done=replace(state.done, op=op), lost_to=tuple(owners[item.name] for item in lost))
