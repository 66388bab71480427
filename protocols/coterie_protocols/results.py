"""Job outcomes: their classification, what dependent jobs see of them, and the merging of several into one.

An outcome is a status and a reason. Most reasons are only displayed, but the ones defined here are also compared, in
stored history and between members of different releases. They must never be reworded. See "Reasons" in SPEC.md.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final, Literal, TypeVar

from coterie_protocols.names import Cid, PeerId, Status

HOLD_S_MAX: Final = 120.0
"""How long a peer that has lost the quorum during a run holds back its results."""
QUORUM_WAIT: Final = "waiting for a quorum"
"""The start of the reason of a job that cannot start until enough voters return."""
NO_MACHINE: Final = "no Windows or macOS machine"
"""The reason of a job that was skipped because of its platform. Its dependents treat it as a success."""
WITHHELD: Final = "it could publish an incomplete release"
"""The reason of a job that was skipped because it can publish, and depends on a job that had no machine."""
OMISSIONS: Final = (WITHHELD, NO_MACHINE)
"""The reasons that leave a run incomplete, in order of precedence. A call reports the omission of its jobs."""
BACKGROUND_FAILED: Final = "background steps failed: "
"""The start of the reason of a step that waited for failed background steps."""
RUN_CANCELLED: Final = "the run was cancelled"
"""The reason of a job that was ended by a cancel that has no reason of its own."""
PULL_REQUEST_CLOSED: Final = "the pull request was closed"
"""The reason with which a poller cancels the request to approve a fork's commit."""
EVENT_LOST: Final = "another member recorded this event, or a later one, first"
"""The reason of the jobs of a run whose transition has lost, if no other run has its trigger key."""
ARTIFACT_UNAVAILABLE: Final = "Unable to download the artifact"
"""The start of the error of a step that needs an artifact that no reachable member has."""
_TIMEOUT: Final = re.compile(r"the job (?:timed out after|took more than its) \S+ minutes\Z")
"""Releases before 0.3.0 wrote the second wording. A call or a whole run puts the ID of the job in front."""
_DEADLOCK: Final = re.compile(r"(?:\A|: )deadlock: concurrency group ")
"""The start of the reasons in `group_rules.py`. A call or a whole run puts the ID of the job in front."""
_SUPERSEDED: Final = re.compile(r"superseded by .+ in concurrency group ")
"""The start of the reason that `group_rules.py` gives a preempted run or job."""
_OVERTAKEN: Final = "run {run} is newer and has already started "
"""The start of the reason with which the voters refuse a protected job. A call puts the ID of the job in front."""

Cause = Literal["timeout", "deadlock", "no-machine", "withheld", "artifact-unavailable"]
RunState = TypeVar("RunState", bound=str)
Job = TypeVar("Job")


def format_timeout(minutes: float) -> str:
    """Return the reason of a job that exceeded `timeout-minutes`."""
    return f"the job timed out after {minutes:g} minutes"


def format_fail_fast(failed: str) -> str:
    """Return the reason of a job that was cancelled because the job `failed` of its matrix failed."""
    return f"fail-fast: {failed} failed"


def format_unmet_need(need: str) -> str:
    """Return the reason of a job without an `if` that was skipped because of the job with the key `need`."""
    return f"needs {need}, which did not succeed"


def format_overtaken(run: str, task: str, group: str | None) -> str:
    """Return the reason of a job that yields to `task` of a newer run. `group` is None if they share only a ref."""
    place = "for a later state of its ref" if group is None else f"in concurrency group {group}"
    return f"{_OVERTAKEN.format(run=run)}{task} {place}"


def is_overtaken(reason: str) -> bool:
    """Return whether a job with this reason was refused because a newer run had already started."""
    return re.search(r"\b" + _OVERTAKEN.format(run=r"\w+"), reason) is not None


def classify(status: str | None, reason: str) -> Cause | None:
    """Return the cause of an outcome, or None if its status says all that a program needs to know."""
    if status == "cancelled" and _SUPERSEDED.search(reason):
        return None  # the reason ends with the name of a group, which can be any text
    if status == "cancelled" and _TIMEOUT.search(reason):
        return "timeout"
    if status == "cancelled" and _DEADLOCK.search(reason):
        return "deadlock"
    if status == "skipped" and reason in OMISSIONS:
        return "no-machine" if reason == NO_MACHINE else "withheld"
    if status == "failure" and ARTIFACT_UNAVAILABLE in reason:
        return "artifact-unavailable"
    return None


def is_withdrawal(reason: str) -> bool:
    """Return whether a cancel with this reason means that its run became obsolete, and not that a person refused it."""
    return reason == PULL_REQUEST_CLOSED or _SUPERSEDED.match(reason) is not None


def escape_cancel_reason(text: str) -> str:
    """Return a user's reason for a cancel, changed only if it would be mistaken for one of the compared reasons."""
    is_ambiguous = classify("cancelled", text) or is_withdrawal(text) or text == EVENT_LOST
    return '"' + text.replace(": ", " - ") + '"' if is_ambiguous else text


def is_failed_job(status: str | None, reason: str) -> bool:
    """Return whether a job is reported to users as failed.

    This includes a job that timed out. As on GitHub, scheduling and expressions see only its status, `cancelled`.
    """
    return status == "failure" or classify(status, reason) == "timeout"


def select_culprits(jobs: Iterable[Job], get_outcome: Callable[[Job], tuple[str | None, str]]) -> list[Job]:
    """Return the jobs that explain why a run did not succeed: those that failed, then those that deadlocked."""
    outcomes = [(job, get_outcome(job)) for job in jobs]
    failed = [job for job, outcome in outcomes if is_failed_job(*outcome)]
    return failed + [job for job, outcome in outcomes if classify(*outcome) == "deadlock"]


def is_failed_run(status: str, outcomes: Iterable[tuple[str | None, str]]) -> bool:
    """Return whether a run is reported to users as failed. This includes a run that a timeout left `cancelled`."""
    return status == "failure" or (status == "cancelled" and any(classify(*job) == "timeout" for job in outcomes))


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
    lacks_machine = any(classify(status, reason) == "no-machine" for status, reason in distinct)
    return lacks_machine and all(status == "skipped" for status, _ in distinct)


def get_conclusion(status: RunState, job_statuses: Iterable[str]) -> RunState | Literal["skipped"]:
    """Return the status of a run as GitHub reports it: a run that skipped all its jobs has not succeeded."""
    return "skipped" if status == "success" and set(job_statuses) == {"skipped"} else status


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
