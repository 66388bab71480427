"""Compares what the steps of a chaos test did with everything that clients were told."""

import json
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import combinations
from typing import Any, Final

START_DELAY_S_MAX: Final = 5.0
"""How long a job that a daemon has started may take to reach its first step."""


@dataclass(slots=True)
class Execution:
    """One execution of a job's step, according to the ledger. Times are Unix seconds.

    `value` is the output of `build`, or the output of `build` that `deploy` received. For a push, it is the commit.
    """

    run: int
    job: str
    machine: str
    value: str
    token: int
    started_at: float
    last_seen_at: float
    is_complete: bool = False


@dataclass(frozen=True, slots=True)
class Observation:
    """A run document that a machine returned to a client no later than `at`."""

    at: float
    machine: str
    document: Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Pause:
    """An interval during which a daemon was stopped, while its steps kept running."""

    machine: str
    start: float
    end: float


@dataclass(frozen=True, slots=True)
class Disruption:
    """An interval with simultaneous faults. `kinds` maps each affected machine to the kind of its fault."""

    kinds: Mapping[str, str]
    start: float
    end: float


@dataclass(slots=True)
class History:
    """Everything that happened. Runs are identified by number, because a lost response hides the ID."""

    executions: list[Execution] = field(default_factory=list[Execution])
    observations: list[Observation] = field(default_factory=list[Observation])
    acknowledged: set[int] = field(default_factory=set[int])
    older_runs: dict[int, frozenset[int]] = field(default_factory=dict[int, frozenset[int]])
    """For each run, the runs that its submitter already knew."""
    healthy_runs: set[int] = field(default_factory=set[int])
    """The runs that became final before the first fault."""
    pauses: list[Pause] = field(default_factory=list[Pause])


def was_paused(execution: Execution, pauses: Sequence[Pause]) -> bool:
    """Return whether the daemon was unable to stop an execution, or to prevent its start."""
    start, end = execution.started_at - START_DELAY_S_MAX, execution.last_seen_at
    return any(pause.machine == execution.machine and pause.start <= end and start <= pause.end for pause in pauses)


def get_run_number(document: Mapping[str, Any]) -> int:
    return int(document["workflow"].removeprefix("run "))


def parse_ledger(text: str) -> list[Execution]:
    """Return the executions in a ledger, in the order in which they started."""
    executions: dict[str, Execution] = {}
    for line in text.splitlines():
        id_, event, at, run, job, machine, value, token = line.split()
        first = Execution(int(run), job, machine, value, int(token), float(at), float(at))
        execution = executions.setdefault(id_, first)
        execution.last_seen_at, execution.is_complete = float(at), event == "end"
    return list(executions.values())


def find_violations(history: History, peers: Mapping[str, str]) -> list[str]:
    """Return a description of each violated guarantee. `peers` maps machine names to peer IDs."""
    finals = {
        get_run_number(seen.document): seen.document
        for seen in history.observations
        if seen.document["finality"] == "final"
    }
    return [
        *(f"run {run} never became final" for run in sorted(history.acknowledged - finals.keys())),
        *_check_final_results(history),
        *_check_start_counts(history),
        *_check_deployments(history),
        *(problem for run, final in finals.items() for problem in _check_record(run, final, history, peers)),
    ]


def _check_final_results(history: History) -> Iterator[str]:
    """A final result never changes, and a machine that knows it starts nothing more."""
    results: dict[int, str] = {}
    final_since: dict[tuple[int, str], float] = {}
    for seen in history.observations:
        run, result = get_run_number(seen.document), _summarize(seen.document)
        if seen.document["finality"] == "final":
            final_since.setdefault((run, seen.machine), seen.at)
            if results.setdefault(run, result) != result:
                yield f"the final result of run {run} changed on {seen.machine}: {results[run]} became {result}"
        elif (run, seen.machine) in final_since:
            yield f"run {run} stopped being final on {seen.machine}"
    for execution in history.executions:
        since = final_since.get((execution.run, execution.machine), float("inf"))
        if execution.started_at > since + START_DELAY_S_MAX:
            yield f"a job started in a final run: {execution}"


def _summarize(document: Mapping[str, Any]) -> str:
    jobs = [[job[key] for key in ("id", "status", "outputs", "log")] for job in document["jobs"]]
    return json.dumps([document["status"], jobs], sort_keys=True)


def _check_start_counts(history: History) -> Iterator[str]:
    """A protected job starts at most once. So does every job while the cluster is healthy."""
    for (run, job), count in Counter((execution.run, execution.job) for execution in history.executions).items():
        if count > 1 and (job == "deploy" or run in history.healthy_runs):
            yield f"{job} of run {run} started {count} times"


def _check_deployments(history: History) -> Iterator[str]:
    """Deployments run one at a time and in order. Those of a paused daemon can be told apart by their tokens."""
    deployments = [execution for execution in history.executions if execution.job == "deploy"]
    for first, second in combinations(deployments, 2):
        earlier, later = sorted((first, second), key=lambda execution: execution.token)
        if earlier.token == later.token:
            yield f"two deployments have the same fencing token: {earlier} and {later}"
        if later.run in history.older_runs[earlier.run]:
            yield f"an older run was deployed after a newer one: {earlier}, then {later}"
        if earlier.last_seen_at > later.started_at and not was_paused(earlier, history.pauses):
            yield f"a deployment was still running when the next one started: {earlier} and {later}"


def _check_record(run: int, final: Mapping[str, Any], history: History, peers: Mapping[str, str]) -> Iterator[str]:
    """The final record describes what happened."""
    jobs = {job["id"]: job for job in final["jobs"]}
    executions: Sequence[Execution] = [execution for execution in history.executions if execution.run == run]
    built = jobs["build"]["outputs"].get("value")
    for job in jobs.values():
        completed = [it.value for it in executions if it.job == job["id"] and it.is_complete]
        if job["status"] == "success" and built not in completed:
            yield f"{job['id']} of run {run} is recorded as a success with {built}, but the ledger has {completed}"
    for execution in executions:
        if execution.job == "deploy" and execution.value != built:
            yield f"run {run} records the build {built}, but deployed {execution.value}"
        if peers[execution.machine] not in {attempt["peer"] for attempt in jobs[execution.job]["attempts"]}:
            yield f"the history of run {run} omits an attempt: {execution}"
