"""Checks the guarantees for events of repositories (docs/concepts/guarantees.md) against the true order of pushes."""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import combinations
from typing import Any, Final

from namespaces.chaos_history import Disruption, Execution, Pause, was_paused

DEPLOYED_REF: Final = "main"
CONTEXT_PREFIX: Final = "coterie: ship.yml / "
COMMIT_STATES: Final = {"success": "success", "skipped": "success", "failure": "failure", "cancelled": "error"}
RECONNECT_S_MAX: Final = 30.0
"""How long a machine may take to reach a quorum again after a fault has ended."""


@dataclass(frozen=True, slots=True)
class Push:
    """A new state of a ref, which the forge did not have before `started_at`. A commit is pushed to only one ref."""

    ref: str
    commit: str
    started_at: float
    kind: str = "fast-forward"


@dataclass(slots=True)
class PushHistory:
    """The pushes in their true order, the ledger, and the last state of the clock and of the forge."""

    pushes: list[Push] = field(default_factory=list[Push])
    executions: list[Execution] = field(default_factory=list[Execution])
    pauses: list[Pause] = field(default_factory=list[Pause])
    disruptions: list[Disruption] = field(default_factory=list[Disruption])
    runs: Sequence[Mapping[str, Any]] = ()
    statuses: dict[str, dict[str, str]] = field(default_factory=dict[str, dict[str, str]])
    """For each commit, the state of each context."""


def find_push_violations(history: PushHistory) -> list[str]:
    """Return a description of each violated guarantee."""
    return [
        *_check_deployments(history),
        *_check_overlaps(history),
        *_check_one_run(history),
        *find_missing_runs(history),
        *find_wrong_statuses(history),
    ]


def _check_deployments(history: PushHistory) -> Iterator[str]:
    """Guarantees 1 and 2: the deployments are a subsequence of the pushes.

    A step cannot tell two pushes of one commit apart, so each deployment is matched with the earliest possible push.
    """
    deployments = sorted((it for it in history.executions if it.job == "deploy"), key=lambda it: it.token)
    for run, count in Counter(deployment.run for deployment in deployments).items():
        if count > 1:
            yield f"run {run} deployed {count} times"
    for earlier, later in combinations(deployments, 2):
        if earlier.token == later.token:
            yield f"two deployments have the same fencing token: {earlier} and {later}"
        if earlier.started_at > later.started_at and not was_paused(earlier, history.pauses):
            yield f"deployments started against the order of their tokens: {later}, then {earlier}"
    pushes = [push for push in history.pushes if push.ref == DEPLOYED_REF]
    matched = [-1]
    for deployment in deployments:
        positions = _find_positions(pushes, deployment)
        if unused := [position for position in positions if position > matched[-1]]:
            matched.append(unused[0])
        elif not positions:
            yield f"a commit was deployed that had not been pushed: {deployment}"
        elif positions[-1] in matched:
            yield f"a push was deployed twice: {deployment}"
        else:
            yield f"an earlier push was deployed after {pushes[matched[-1]]}: {deployment}"


def _check_overlaps(history: PushHistory) -> Iterator[str]:
    """Deployments of one group never overlap on running daemons."""
    deployments = sorted((it for it in history.executions if it.job == "deploy"), key=lambda it: it.started_at)
    for first, second in combinations(deployments, 2):
        if first.last_seen_at > second.started_at and not any(was_paused(it, history.pauses) for it in (first, second)):
            yield f"a deployment was still running when the next one started: {first} and {second}"


def _check_one_run(history: PushHistory) -> Iterator[str]:
    """Guarantee 3: the runs that start jobs with a quorum do not outnumber the pushes of their commit."""
    runs = defaultdict[str, set[int]](set)
    for build in history.executions:
        if build.job == "build" and not any(_may_lack_quorum(build, it) for it in history.disruptions):
            runs[build.value].add(build.run)
            if len(runs[build.value]) > len(_find_positions(history.pushes, build)):
                yield f"a second run of a push started although a quorum was reachable: {build}"


def _may_lack_quorum(execution: Execution, disruption: Disruption) -> bool:
    """Of three voters, one loses the quorum if it is cut off from both others, or if two faults combine."""
    kinds = {machine: kind for machine, kind in disruption.kinds.items() if kind != "cut forge"}
    is_affected = len(kinds) > 1 or kinds.get(execution.machine) not in (None, "cut link")
    return is_affected and disruption.start <= execution.started_at <= disruption.end + RECONNECT_S_MAX


def _find_positions(pushes: Sequence[Push], execution: Execution) -> list[int]:
    """Return the indexes of the pushes that can have caused an execution."""
    return [
        index
        for index, push in enumerate(pushes)
        if push.commit == execution.value and push.started_at <= execution.started_at
    ]


def find_missing_runs(history: PushHistory) -> list[str]:
    """Guarantee 4: the newest state of each ref was built.

    After a force push back, the commit's earlier build counts only if no state in between was built, because changes
    that cancel out between two polls start nothing.
    """
    missing = []
    for ref, newest in {push.ref: push for push in history.pushes}.items():
        pushes = [push for push in history.pushes if push.ref == ref]
        builds = [found for it in history.executions if it.job == "build" and (found := _find_positions(pushes, it))]
        latest_seen = max((positions[0] for positions in builds), default=0)
        if not any(
            pushes[positions[-1]].commit == newest.commit and positions[-1] >= latest_seen for positions in builds
        ):
            missing.append(f"the newest state of {ref} got no run: {newest}")
    return missing


def find_wrong_statuses(history: PushHistory) -> list[str]:
    """Guarantee 5: the forge shows the result of each job of each commit."""
    wrong = []
    newest_first = sorted(history.runs, key=lambda run: run["submitted_at"], reverse=True)
    for commit in dict.fromkeys(push.commit for push in history.pushes):
        runs = [run for run in newest_first if commit in re.findall("[0-9a-f]{40}", run["occasion"])]
        for job in ("build", "deploy"):
            state, allowed = history.statuses[commit].get(CONTEXT_PREFIX + job), _list_allowed_states(runs, job)
            if state not in allowed:
                wrong.append(f"the status of {job} on {commit} is {state}, but the clock has {allowed}")
    return wrong


def _list_allowed_states(runs: Sequence[Mapping[str, Any]], job: str) -> list[str | None]:
    """Return the states that the runs of a commit, newest first, permit. None means that there is no status.

    The newest result counts, but a skipped job replaces none, and a cancelled run may be a duplicate that is ignored.
    """
    allowed: list[str | None] = []
    for run in runs:
        status = next(entry["status"] for entry in run["jobs"] if entry["job"] == job)
        allowed.append(COMMIT_STATES.get(status, "pending"))
        if run["status"] != "cancelled" and status != "skipped":
            return allowed
    return [*allowed, None] if all(run["status"] == "cancelled" for run in runs) else allowed
