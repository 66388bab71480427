"""Job results as seen by dependent jobs, and the merging of several results into one."""

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.names import Cid, PeerId, Status

NO_MACHINE: Final = "no Windows or macOS machine"
"""The reason of a job that was skipped because of its platform. Its dependents treat it as a success."""
WITHHELD: Final = "it could publish an incomplete release"
"""The reason of a job that was skipped because it can publish, and depends on a job that had no machine."""
OMISSIONS: Final = (WITHHELD, NO_MACHINE)
"""The reasons that leave a run incomplete, in order of precedence. A call reports the omission of its jobs."""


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
    """The result of a dependency, as shown in the `needs` context. `kept` locates outputs stored in blobs.

    `omission` is one of OMISSIONS if all or part of the job was left out.
    """

    result: Status
    outputs: Mapping[str, str]
    kept: Mapping[str, LargeOutputRef] = field(default_factory=dict[str, LargeOutputRef])
    omission: str = ""


def find_omission(reasons: Iterable[str]) -> str:
    """Return the omission among the reasons of several jobs, or an empty string."""
    present = set(reasons)
    return next((omission for omission in OMISSIONS if omission in present), "")


def is_all_omitted(outcomes: Iterable[tuple[Status | None, str]]) -> bool:
    """Return whether all jobs were skipped, some of them for their platform. Each is given as (status, reason)."""
    distinct = set(outcomes)
    return ("skipped", NO_MACHINE) in distinct and all(status == "skipped" for status, _ in distinct)


def combine_statuses(results: AbstractSet[Status | None]) -> Status:
    """Return the worst of several statuses. The result is `skipped` only if all of them are."""
    if results == {"skipped"}:
        return "skipped"
    return "failure" if "failure" in results else "cancelled" if "cancelled" in results else "success"


def merge_matrix_results(
    results: AbstractSet[Status | None], outputs: Iterable[Mapping[str, str]], reasons: Iterable[str] = ()
) -> NeedResult:
    """Return the worst status and the merged outputs of a matrix.

    `outputs` must be in the order in which the jobs finished. For each name, the last non-empty value wins.
    """
    merged: dict[str, str] = {}
    for job_outputs in outputs:
        merged.update({name: value for name, value in job_outputs.items() if value or name not in merged})
    return NeedResult(combine_statuses(results), merged, omission=find_omission(reasons))


def expand_with_dependents(selected: Iterable[str], dependents: Callable[[str], Iterable[str]]) -> set[str]:
    """Return the tasks in `selected` together with all their direct and indirect dependents."""
    closure, pending = set[str](), list(selected)
    while pending:
        task = pending.pop()
        if task not in closure:
            closure.add(task)
            pending.extend(dependents(task))
    return closure
