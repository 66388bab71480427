"""Job results as seen by dependent jobs, and the merging of several results into one."""

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field

from coterie_protocols.names import Cid, PeerId, Status


@dataclass(frozen=True, slots=True)
class LargeOutputRef:
    """A reference to an output that is too large for the clock.

    The output is stored on `peer` in `blob`, which contains the step results of `task`.
    """

    blob: Cid
    task: str
    peer: PeerId


@dataclass(frozen=True, slots=True)
class NeedResult:
    """The result of a dependency, as shown in the `needs` context. `kept` locates outputs stored in blobs."""

    result: Status
    outputs: Mapping[str, str]
    kept: Mapping[str, LargeOutputRef] = field(default_factory=dict[str, LargeOutputRef])


def combine_statuses(results: AbstractSet[Status | None]) -> Status:
    """Return the worst of several statuses. The result is `skipped` only if all of them are."""
    if results == {"skipped"}:
        return "skipped"
    return "failure" if "failure" in results else "cancelled" if "cancelled" in results else "success"


def merge_matrix_results(results: AbstractSet[Status | None], outputs: Iterable[Mapping[str, str]]) -> NeedResult:
    """Return the worst status and the merged outputs of a matrix.

    `outputs` must be in the order in which the jobs finished. For each name, the last non-empty value wins.
    """
    merged: dict[str, str] = {}
    for job_outputs in outputs:
        merged.update({name: value for name, value in job_outputs.items() if value or name not in merged})
    return NeedResult(combine_statuses(results), merged)


def expand_with_dependents(selected: Iterable[str], dependents: Callable[[str], Iterable[str]]) -> set[str]:
    """Return the tasks in `selected` together with all their direct and indirect dependents."""
    closure, pending = set[str](), list(selected)
    while pending:
        task = pending.pop()
        if task not in closure:
            closure.add(task)
            pending.extend(dependents(task))
    return closure
