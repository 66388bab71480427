"""Reruns: decides which tasks are executed again and which reuse their results from the previous run.

A rerun is a separate run, so every peer can take part in it. Its submission names the previous run. A reused result is
recorded like any other result, with a claim and a `done`. The submitter writes both ops if it has the `work` role;
otherwise the peer that claims the task writes them.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from itertools import pairwise
from typing import Final

from coterie_protocols.clock.ops import Done, Rerun, Submit, TaskSpec
from coterie_protocols.clock.reuse import ReuseRecord
from coterie_protocols.membership.authority import Authority
from coterie_protocols.names import EXPANSION_LABEL, RELEASE_LABEL
from coterie_protocols.results import expand_with_dependents
from coterie_protocols.scheduling.authority.approval import KEPT_EXPANSION, get_gate, is_fork_request
from coterie_protocols.scheduling.claims.reserved_tasks import reserve_tasks
from coterie_protocols.scheduling.lists.jobs import list_pilots_of
from coterie_protocols.scheduling.notes import is_authorized_poller
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_numbers import get_first_run
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import TaskResult

SUBMITTER_ATTEMPT_MAX: Final = 10_000
"""The greatest attempt number that counts unless a poller wrote it. The highest attempt of a run is reported."""


def select_tasks_to_rerun(previous: Run, rerun: Rerun, authority: Authority) -> set[str]:
    """Return the tasks of a finished run that the rerun executes again."""
    if rerun.job:
        chosen = [
            spec.id
            for spec in previous.specs.values()
            if any(rerun.jobs & {owner.id, owner.job} for owner in (spec, *previous.get_callers(spec)))
        ]
    elif rerun.failed:
        chosen = [
            task for task in previous.specs if previous.get_view(task, authority).status not in ("success", "skipped")
        ]
    else:
        return set(previous.specs)
    return expand_with_dependents(chosen, previous.get_dependents)


def get_reused_results(run: Run, state: State) -> Mapping[str, TaskResult]:
    """Return the results that a rerun reuses from the previous run, by task. Empty if the run is not a rerun.

    A task that was skipped because of its needs is omitted, because it will be skipped again. An approved job that is
    executed again needs a new approval. No result of a debug run is reused.
    """
    if run.submission is None or (rerun := run.submission.op.rerun) is None:
        return {}
    previous = state.run(rerun.run)
    if previous is None or previous.submission is None or previous.submission.op.is_debug:
        return {}
    rerun_tasks = select_tasks_to_rerun(previous, rerun, state.authority)
    # A dispatcher cannot work without pilots, even if the rerun names only the dispatcher.
    rerun_tasks |= {pilot for task in rerun_tasks for pilot in list_pilots_of(previous, task)}
    # Another plan may name approvers that the earlier expansions did not know, and only a new expansion asks them.
    may_have_new_approvers = run.submission.op.plan != previous.submission.op.plan and any(
        previous.specs[task].environment for task in rerun_tasks
    )
    reused: dict[str, TaskResult] = {}
    for task, placeholder in previous.deferred.items():
        done, replacements = previous.get_task_state(task, state.authority).done, previous.get_replacements(task)
        if done is None or not replacements:
            continue  # not replaced; handled in the next loop
        # A debug run has no gates, so it cannot reuse an expansion that created one.
        created = previous.get_combinations(task, state.authority) if run.submission.op.is_debug else ()
        has_gate = may_have_new_approvers or any(map(get_gate, (placeholder, *created)))
        needs_approval = has_gate and not rerun_tasks.isdisjoint(replacements)
        if not needs_approval and rerun_tasks.isdisjoint(previous.get_needs(replacements[0])):
            combinations = reserve_tasks(run.submission.op, previous.get_combinations(task, state.authority))
            combinations = build_rerun_specs(combinations, previous, rerun, state.authority)
            reused[task] = replace(to_task_result(done.op), reason=KEPT_EXPANSION, combinations=combinations)
    for task in previous.specs:
        view = previous.get_view(task, state.authority)
        if task in rerun_tasks or view.status is None:
            continue
        if view.done is not None:  # use the view's status: an expansion may have failed despite a successful result
            reused[task] = replace(to_task_result(view.done.op), status=view.status, reason=view.reason)
        elif view.status != "skipped":
            ended_ms = previous.get_ended_ms(state.authority) or 0
            reused[task] = TaskResult(view.status, started_ms=ended_ms, ended_ms=ended_ms, reason=view.reason)
    return reused


def build_rerun_specs(
    tasks: Iterable[TaskSpec], previous: Run, rerun: Rerun, authority: Authority
) -> tuple[TaskSpec, ...]:
    """Return the task specs adjusted for a rerun.

    If only part of a matrix is executed again, fail-fast is disabled, so that reused failures do not cancel that part.
    """
    rerun_tasks = select_tasks_to_rerun(previous, rerun, authority) if rerun.job else set(previous.specs)
    partial_jobs = {spec.job for spec in previous.specs.values() if spec.id not in rerun_tasks}
    return tuple(replace(task, fail_fast=task.fail_fast and task.job not in partial_jobs) for task in tasks)


def _find_first_result(run: Run, task: str, state: State) -> tuple[Run | None, ReuseRecord | None]:
    """Return the earlier attempt from which a rerun has kept a task's result, and the first record of its reuse."""
    source, done = None, run.get_task_state(task, state.authority).done
    while done is not None and run.submission is not None and run.submission.op.rerun is not None:
        previous = state.run(run.submission.op.rerun.run)
        earlier = previous.get_task_state(task, state.authority).done if previous is not None else None
        if previous is None or earlier is None or to_task_result(earlier.op) != to_task_result(done.op):
            break
        source, run, done = previous, previous, earlier
    return source, done.op.reuse if done is not None else None


def find_reuse_record(run: Run, task: str, state: State) -> ReuseRecord | None:
    """Return the record of a task's reuse. A rerun does not repeat the records of the results that it keeps."""
    return _find_first_result(run, task, state)[1]


def find_result_source(run: Run, task: str, state: State) -> Run | None:
    """Return the earlier run that executed a task whose result this run reuses, or None if it is not reused."""
    source, record = _find_first_result(run, task, state)
    identical = state.run(record.source) if record and record.source and record.state == "reused" else None
    return identical if identical is not None and task in identical.specs else source


def get_next_attempt(run: Run, state: State) -> int:
    """Return the attempt number of the next rerun, considering all reruns of the same original run."""
    original = get_original_run(run, state)
    reruns = (other for other in state.runs if other.origin is not None and other.origin.rerun is not None)
    attempts = (other for other in reruns if get_original_run(other, state) is original)
    return 1 + max((get_run_attempt(other) for other in attempts if _has_valid_attempt(other, state)), default=1)


def _has_valid_attempt(run: Run, state: State) -> bool:
    """A submitter could otherwise take the last number, and so prevent all later reruns."""
    return get_run_attempt(run) <= SUBMITTER_ATTEMPT_MAX or (
        run.submission is not None and is_authorized_poller(run.submission.header, state.authority)
    )


def get_run_attempt(run: Run) -> int:
    """Return the attempt number of a run, which is 1 unless it is a rerun."""
    rerun = run.origin.rerun if run.origin is not None else None
    return 1 if rerun is None else rerun.attempt


def get_original_run(run: Run, state: State) -> Run:
    """Return the first run in a chain of reruns. The chain has no cycles, because a rerun names an earlier run."""
    while run.origin is not None and run.origin.rerun is not None:
        previous = state.run(run.origin.rerun.run)
        if previous is None:
            break
        run = previous
    return run


def is_faithful_rerun(run: Run, state: State) -> bool:
    """Return whether a run's result can stand for that of its original run. An original run is faithful.

    Any submitter can write a rerun with other files, jobs or secrets, so each rerun in the chain must either come from
    an authorized poller or repeat the previous run unchanged. It cannot do that for a job with an environment, because
    only a poller's run gets that environment's shared secrets.
    """
    attempts = [run]
    while run.origin is not None and run.origin.rerun is not None and (previous := state.run(run.origin.rerun.run)):
        if run.submission is None or previous.submission is None or is_fork_request(previous):
            return False
        attempts.append(run := previous)
    headers = (attempt.submission.header for attempt in attempts[:-1] if attempt.submission)
    if all(is_authorized_poller(header, state.authority) for header in headers):
        return True  # this spares loading the tasks of finished runs
    names, deployments, firsts = set[tuple[str, str]](), set[str](), set[str | None]([None])
    for previous, attempt in pairwise(reversed(attempts)):
        assert previous.submission is not None, "the chain has only submitted runs"
        assert attempt.submission is not None, "the chain has only submitted runs"
        # A rerun can drop these, so they accumulate. Release 0.3.0 always drops the names.
        names.update((task.id, task.name) for task in previous.submission.op.tasks)
        deployments.update(spec.id for spec in previous.specs.values() if spec.environment or spec.protected)
        firsts.add(get_first_run(previous))
        op = attempt.submission.op
        if op.rerun is not None and not is_authorized_poller(attempt.submission.header, state.authority):
            is_renamed = not names.issuperset((task.id, task.name) for task in op.tasks if task.name)
            if is_renamed or _describe_work(op) != _describe_work(previous.submission.op):
                return False
            if op.rerun.first not in firsts or not _has_valid_attempt(attempt, state):
                return False
            if _repeats_deployment(attempt, previous, op.rerun, deployments, state.authority):
                return False
    return True


def _repeats_deployment(run: Run, previous: Run, rerun: Rerun, deployments: set[str], authority: Authority) -> bool:
    """Besides the tasks that it selects, a rerun executes those that had no result yet. Their logs then differ."""
    if not previous.has_ended(authority) or not deployments.isdisjoint(
        select_tasks_to_rerun(previous, rerun, authority)
    ):
        return True

    def get_log(attempt: Run, task: str) -> str | None:
        done = attempt.get_task_state(task, authority).done if task in attempt.specs else None
        return None if done is None else done.op.log

    tasks = (spec.id for spec in run.specs.values() if spec.id in deployments or spec.environment or spec.protected)
    return any(get_log(run, task) not in (None, get_log(previous, task)) for task in tasks)


def _describe_work(op: Submit) -> tuple[object, ...]:
    """Return what determines the results of a run. A rerun may change how its tasks are queued and protected."""
    reserving = RELEASE_LABEL, EXPANSION_LABEL  # all releases must agree, so any other label is part of the work
    tasks = [
        (
            (task.id, task.job, task.needs, [label for label in task.labels if label not in reserving], task.role),
            (task.deferred, task.conditional, task.continue_on_error, task.omitted),
        )
        for task in op.tasks
    ]
    provenance = op.facts.provenance if op.facts else None  # it selects the shared secrets and the token
    repository = None if provenance is None else (provenance.repository_id, provenance.is_fork, provenance.is_shadow)
    return op.plan, op.source, op.artifacts, op.event, op.placement, tasks, repository


def to_task_result(op: Done) -> TaskResult:
    """Return what a later run carries over from a result."""
    return TaskResult(
        status=op.status,
        outputs=op.outputs,
        log=op.log,
        started_ms=op.started_ms,
        ended_ms=op.ended_ms,
        reason=op.reason,
        jobs=op.jobs,
        artifacts=op.artifacts,
        steps=op.steps,
        reuse=op.reuse.reduce_to_taint() if op.reuse else None,
    )
