"""The rules of concurrency groups that a coterie and the scheduler of a local run both apply (SPEC.md, 7.3).

A run or a called workflow holds its group until all of its jobs have ended. A job therefore waits forever if it needs a
group that one of its own callers holds, or if its caller is in a cycle of holders that wait for each other.
"""

import re
from collections.abc import Callable, Container, Hashable, Iterator
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

SCOPE_CHARS: Final = 8
"""The length of the hash that confines a group to its repository. It follows the group's name and an `@`."""
_SCOPE: Final = re.compile(rf"@[0-9a-f]{{{SCOPE_CHARS}}}\Z")

Holder = TypeVar("Holder", bound=Hashable)
Job = TypeVar("Job")


@dataclass(frozen=True, slots=True)
class Wait(Generic[Holder, Job]):
    """`holder` cannot finish without `job`, which waits for the `group` that `blocker` holds.

    `run_arrival` orders the runs from oldest to newest. It is empty if there is only one run.
    """

    holder: Holder
    job: Job
    job_id: str
    group: str
    blocker: Holder
    run_arrival: tuple[int, str] | tuple[()] = ()


def find_yielding_wait(
    start: Holder, iterate_waits: Callable[[Holder], Iterator[Wait[Holder, Job]]]
) -> Wait[Holder, Job] | None:
    """Return the wait whose job must be cancelled to end a deadlock on which `start` depends, or None.

    As in every group, the older run yields. Within a run, the job with the least ID does. Unlike the order in which the
    jobs began to wait, the IDs are the same on every machine.
    """
    return min(_find_cycle(start, iterate_waits), key=lambda wait: (wait.run_arrival, wait.job_id), default=None)


def _find_cycle(
    start: Holder, iterate_waits: Callable[[Holder], Iterator[Wait[Holder, Job]]]
) -> list[Wait[Holder, Job]]:
    """Search depth first, and return the waits of the first cycle."""

    def iterate_in_order(holder: Holder) -> Iterator[Wait[Holder, Job]]:
        return iter(sorted(iterate_waits(holder), key=lambda wait: wait.job_id))

    path: list[Wait[Holder, Job]] = []
    stack, visited = [iterate_in_order(start)], {start}
    while stack:
        wait = next(stack[-1], None)
        if wait is None:
            del stack[-1], path[-1:]
        elif wait.blocker not in visited:
            visited.add(wait.blocker)
            path.append(wait)
            stack.append(iterate_in_order(wait.blocker))
        elif wait.blocker in (holders := [item.holder for item in (*path, wait)]):
            return [*path, wait][holders.index(wait.blocker) :]
    return []


def explain_own_deadlock(group: str, held: Container[str]) -> str:
    """Return why a job can never acquire `group`, or "". `held` has the lowercase groups of its run and callers."""
    if group.lower() not in held:
        return ""
    return f"deadlock: concurrency group {_format_group(group)} is held by the job's own run or caller"


def explain_cycle(group: str, blocker: str, holder: str) -> str:
    """Return the reason for cancelling the job of `holder` that waits for `group`."""
    return f"deadlock: concurrency group {_format_group(group)} is held by {blocker}, which is waiting for {holder}"


def explain_preemption(group: str, newer: str) -> str:
    """Return the reason for cancelling a run or job in favor of a newer one."""
    return f"superseded by {newer} in concurrency group {_format_group(group)}"


def explain_wait(group: str, blocker: str) -> str:
    """Return why a run or job cannot start yet."""
    return f"waiting for {blocker} in concurrency group {_format_group(group)}"


def _format_group(group: str) -> str:
    return _SCOPE.sub("", group.lower())
