"""Derives the status of each task of a run from its records, its needs, its matrix and any cancellation.

Theory of operation
-------------------

No transition is stored. A task's `TaskView` is a function of the run's records and of the members' roles, so peers with
the same events agree on it, whatever the order of delivery. A late event can therefore change a status until a decision
fixes it. `_derive` applies the first rule that matches:

1. The job could not be expanded: failure.
2. The task has a valid result, or has ended permanently without one (an `Ending`): that status.
3. A cancel applies to the task: cancelled. A task with `always` may survive the cancellation of its workflow. In a run
   with a decision sequence, a status from the rules below stays if it owes nothing to the cancel.
4. Its attempts are used up: failure.
5. Another task of its `fail-fast` matrix has failed: cancelled.
6. Its needs decide. It waits while one of them is unfinished, and is skipped if one did not succeed and the task is not
   conditional. Otherwise it can be claimed, subject to `max-parallel`.

`get_view` finally reports the unfinished tasks of an invalidated run as cancelled. That rule is not cached.

Deriving every view after every event would take quadratic time, so `DerivedTasks` caches the views. Each is absent,
current or stale. A new record marks its task as stale. `_refresh` derives the stale views again, and marks further
tasks only if a value that they read has changed: the other tasks of the matrix, and the dependents. A waiting dependent
is marked only by the one need that it awaits, so a job that needs a large matrix is not derived once per combination.

Some rules are not local: cancels, called workflows and contested artifact names can affect tasks that do not depend on
the changed one. A record that may involve them discards the whole cache, as does a change of the submission or the
roles.

Invariants:

- After `_refresh`, every cached view equals the view that an empty cache would produce.
- Absent views are derived in topological order, so `_derive` finds the views of a task's needs without recursion.
- `pop_changes` may report a task whose view is unchanged, but never omits one whose cached view has changed.
"""

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace

from coterie_protocols.clock.decisions import compute_task_key, get_event_prefix
from coterie_protocols.clock.event import Header
from coterie_protocols.clock.op_limits import truncate_reason
from coterie_protocols.clock.ops import Cancel, RunId, Status, TaskSpec
from coterie_protocols.consensus.sequence import CoterieSequence
from coterie_protocols.membership.authority import Authority
from coterie_protocols.results import RUN_CANCELLED, NeedResult, classify, format_fail_fast, format_unmet_need
from coterie_protocols.scheduling.authority.permissions import RunPermissions
from coterie_protocols.scheduling.runs.run_records import RunRecords
from coterie_protocols.scheduling.tasks.artifact_conflicts import find_owners, reject_conflicts
from coterie_protocols.scheduling.tasks.task import (
    ATTEMPTS_LOST_MAX,
    MatrixState,
    TaskAttemptState,
    TaskView,
    compute_matrix_state,
    has_failed,
    is_finished,
)


@dataclass(slots=True)
class DerivedTasks:
    """Lazily computed values derived from the records of a run, keyed by task or by job."""

    views: dict[str, TaskView] = field(default_factory=dict[str, TaskView])
    matrices: dict[str, MatrixState] = field(default_factory=dict[str, MatrixState])
    results: dict[str, NeedResult] = field(default_factory=dict[str, NeedResult])
    awaited: dict[str, str] = field(default_factory=dict[str, str])
    """For each task that is waiting for its needs, the last need that has not finished."""
    stale: list[str] = field(default_factory=list[str])
    """The tasks whose views do not reflect their latest records."""
    changes: set[str | None] = field(default_factory=set[str | None])
    """The tasks whose views have changed since the last `pop_changes`. None means all tasks."""
    artifact_owners: dict[str, str] | None = None


class RunTasks(RunRecords):
    """The views of a run's tasks. They are cached, and recomputed only where a new record can change them."""

    def __init__(
        self, id: RunId, permissions: RunPermissions, shared: CoterieSequence, reload: Callable[[RunRecords], None]
    ) -> None:
        super().__init__(id, shared, reload)
        self._permissions = permissions
        self._invalidation = ""

    def _init_records(self) -> None:
        super()._init_records()
        self._derived = DerivedTasks()

    @property
    def invalidation(self) -> str:
        """Why the run was invalidated, such as another run winning its trigger key. Empty if it was not."""
        return self._invalidation

    @invalidation.setter
    def invalidation(self, reason: str) -> None:
        self._invalidation, self._outcome = reason, None

    def _invalidate_task(self, task: str) -> None:
        super()._invalidate_task(task)
        if task in self._uploads.rivals:
            self.clear_derived()
        # Some cancels apply only while no task has started, and a call affects tasks that do not depend on it.
        if self.cancels or self._graph.has_calls:
            self._derived = DerivedTasks()
        self._derived.stale.append(task)

    def clear_derived(self) -> None:
        """Discard all derived values after the submission, a cancel or the authority has changed."""
        super().clear_derived()
        if self.is_loaded:
            self._derived = DerivedTasks()

    def _resolve(self, task: str, authority: Authority) -> TaskAttemptState:
        task_state = super()._resolve(task, authority)
        if self.sequence is None or task not in self._uploads.rivals:
            return task_state
        if self._derived.artifact_owners is None:
            self._derived.artifact_owners = self._find_artifact_owners(authority)
        return reject_conflicts(task_state, self._derived.artifact_owners)

    def _find_artifact_owners(self, authority: Authority) -> dict[str, str]:
        """Give each contested name to the first result. A result that a protected task has consumed comes first."""
        fixed_at, resolve = self.get_decisions(authority).fixed_at, super()._resolve
        dones = [done for task in self._uploads.rivals & self.specs.keys() if (done := resolve(task, authority).done)]
        dones.sort(key=lambda done: (done.header.lamport, done.header.cid, done.op.task))
        return find_owners(sorted(dones, key=lambda done: fixed_at.get(compute_task_key(done.op.task), math.inf)))

    def pop_changes(self, authority: Authority) -> set[str | None]:
        """Return the tasks whose views have changed since the last call. None means the whole run."""
        self._refresh(authority)
        changes, self._derived.changes = self._derived.changes, set()
        return changes

    def _refresh(self, authority: Authority) -> None:
        """Recompute the views of stale tasks, and propagate any changes to the tasks that they affect."""
        if len(self._derived.views) < len(self.specs):
            self._derived = DerivedTasks(changes={None})
        derived = self._derived
        while derived.stale:
            task = derived.stale.pop()
            old_view = derived.views.get(task)
            if old_view is None:
                continue  # the run has no such task
            new_view = derived.views[task] = self._derive(old_view.spec, authority)
            derived.changes.add(task)
            derived.results.pop(new_view.spec.job, None)
            if _get_matrix_inputs(new_view) != _get_matrix_inputs(old_view):
                derived.stale += self._refresh_matrix(new_view.spec.job, authority)
            if _get_dependent_inputs(new_view) != _get_dependent_inputs(old_view):
                dependents = self._graph.get_dependents(task)
                derived.stale += [dependent for dependent in dependents if derived.awaited.get(dependent, task) == task]

    def _refresh_matrix(self, job: str, authority: Authority) -> Iterable[str]:
        """Recompute the state of a matrix, and return the tasks that the change affects."""
        old_matrix = self._derived.matrices.pop(job, None)
        if old_matrix is None:
            return ()
        new_matrix = self._get_matrix(job, authority)
        return (
            self._graph.jobs[job]
            if new_matrix.failed != old_matrix.failed
            else new_matrix.runnable ^ old_matrix.runnable
        )

    def get_view(self, task: str, authority: Authority) -> TaskView:
        """Return the view of a task, which accounts for its needs and for cancellation or invalidation of the run."""
        view = self._get_cached_view(task, authority)
        if self.invalidation and view.status is None:
            return TaskView(view.spec, view.state, False, "cancelled", None, self.invalidation)
        return view

    def _get_cached_view(self, task: str, authority: Authority) -> TaskView:
        if self._derived.stale:
            self._refresh(authority)
        if task not in self._derived.views:
            # `specs` is in topological order, which avoids recursion on long chains of needs.
            for spec in self.specs.values():
                if spec.id not in self._derived.views:
                    self._derived.views[spec.id] = self._derive(spec, authority)
                if spec.id == task:
                    break
        return self._derived.views[task]

    def _derive(self, spec: TaskSpec, authority: Authority) -> TaskView:
        task_state = self.get_task_state(spec.id, authority)
        if spec.id in self._expansion_errors:
            return TaskView(spec, task_state, False, "failure", task_state.done, self._expansion_errors[spec.id])
        if (done := task_state.done) is not None:
            return TaskView(spec, task_state, False, done.op.status, done, done.op.reason, done.op.after_cancel)
        if (ending := task_state.ending) is None:
            return self._derive_without_result(spec, task_state, authority)
        view = TaskView(spec, task_state, False, ending.status, None, ending.reason)
        if ending.status == "cancelled" and self.get_decisions(authority).seal is None:
            # A decision records the reason, which shows whether the workflow's cancellation ended the task. Every
            # release must therefore derive the same text, which is why `results.py` defines it.
            derived = self._derive_without_result(spec, task_state, authority)
            return replace(view, after_cancel=derived.after_cancel and ending.reason == truncate_reason(derived.reason))
        return view

    def _derive_without_result(self, spec: TaskSpec, task_state: TaskAttemptState, authority: Authority) -> TaskView:
        own_cancel = self.get_cancel_op(authority, spec.id) if self.cancels else None
        cancel = self.get_workflow_cancel(spec, authority)
        if cancel is None or self._survives(spec, cancel, authority):
            cancel = own_cancel
        if cancel is None and (call := self._graph.opened_calls.get(spec.id)) is not None:
            cancel = self._get_call_cancel(self.specs[call], (*spec.callers, call), authority)
        view = self._derive_uncancelled(spec, task_state, authority)
        if cancel is None or self._ended_before_cancel(view):
            return view
        reason = cancel.reason or RUN_CANCELLED
        return TaskView(spec, task_state, False, "cancelled", None, reason, after_cancel=own_cancel is None)

    def _ended_before_cancel(self, view: TaskView) -> bool:
        """Return whether a status owes nothing to a cancel. It must then stay, because dependents may have used it."""
        if view.status is None or self.sequence is None:
            return False
        needs = (self._derived.views[need] for need in self._graph.needs[view.spec.id])
        return not any(need.after_cancel and need.spec.callers == view.spec.callers for need in needs)

    def _derive_uncancelled(self, spec: TaskSpec, task_state: TaskAttemptState, authority: Authority) -> TaskView:
        if task_state.lost:
            attempts = task_state.attempt - 1
            reason = (
                f"abandoned after {attempts} unfinished attempts"
                if attempts - task_state.failures >= ATTEMPTS_LOST_MAX
                else "the task may run at most once, and the machine that was running it was removed"
            )
            return TaskView(spec, task_state, False, "failure", None, reason)
        if spec.fail_fast and (failed := self._get_matrix(spec.job, authority).failed):
            return TaskView(spec, task_state, False, "cancelled", None, format_fail_fast(failed))
        return self._derive_from_needs(spec, task_state, authority)

    def get_workflow_cancel(self, spec: TaskSpec, authority: Authority) -> Cancel | None:
        """Return the cancellation of the run or called workflow that contains a task, if any.

        A call that survives the cancellation of its own workflow continues as if nothing had happened.
        """
        cancel = self.get_cancel_op(authority) if self.cancels else None
        for depth, call in enumerate(spec.callers, 1):
            if cancel is None or self._survives(self.specs[call], cancel, authority):
                cancel = self._get_call_cancel(self.specs[call], spec.callers[:depth], authority)
        return cancel

    def _get_call_cancel(self, call: TaskSpec, scope: tuple[str, ...], authority: Authority) -> Cancel | None:
        for task in (call.id, *self._graph.locks.get(scope, ())) if self.cancels else ():
            if (cancel := self.get_cancel_op(authority, task)) is not None:
                return cancel
        if call.fail_fast and (failed := self._get_matrix(call.job, authority).failed):
            return Cancel(self.id, format_fail_fast(failed))
        return None

    def _survives(self, spec: TaskSpec, cancel: Cancel, authority: Authority) -> bool:
        """Return whether a task outlives the cancellation of its workflow. An unstarted run has nothing to clean up."""
        if not spec.always or cancel.waiting or self._is_force_cancelled(authority):
            return False
        if spec.after_failure and not any(
            view.spec.callers == spec.callers and (blocks_dependents(view) or get_effective_status(view) == "failure")
            for view in self._iter_ancestor_views(spec)
        ):
            return False
        return any(self.get_task_state(task, authority).claim is not None for task in (*self.specs, *self.deferred))

    def _is_force_cancelled(self, authority: Authority) -> bool:
        return any(
            op.force and self._is_effective_cancel(header, op, authority) for header, op in self.cancels.values()
        )

    def get_cancel_op(self, authority: Authority, task: str = "") -> Cancel | None:
        """Return the effective cancel op of the run or, if `task` is set, of only that task."""
        cancellation = self.get_cancellation(authority, task)
        return None if cancellation is None else cancellation[1]

    def get_cancellation(self, authority: Authority, task: str = "") -> tuple[Header, Cancel] | None:
        """Return the effective cancel op together with the header of its event."""
        keys = [key for key, (_, op) in self.cancels.items() if op.task == task]
        if keys and (seal := self.get_decisions(authority).seal) is not None:
            if not task:
                return next((self.cancels[key] for key in keys if get_event_prefix(key[0]) == seal.cancel), None)
            if task in self.specs and self._get_cached_view(task, authority).status != "cancelled":
                return None
        valid = [key for key in keys if self._is_effective_cancel(*self.cancels[key], authority)]
        if valid and self.get_first_claim(authority, task):
            valid = [key for key in valid if not self.cancels[key][1].waiting]
        return self.cancels[min(valid)] if valid else None

    def get_cancel_request(self, authority: Authority) -> tuple[Header, Cancel] | None:
        """Like `get_cancellation` for the run, but include a cancel that arrived after the seal."""
        late = (self.cancels[key] for key in sorted(self.cancels))
        return self.get_cancellation(authority) or next(
            (
                (header, op)
                for header, op in late
                if not (op.task or op.waiting) and self._is_effective_cancel(header, op, authority)
            ),
            None,
        )

    def _is_effective_cancel(self, header: Header, op: Cancel, authority: Authority) -> bool:
        has_role = authority.had_role(header, "submit") or (bool(op.task) and authority.had_role(header, "work"))
        if self.submission is None or not has_role:
            return False
        target = self.specs.get(op.task) or self.deferred.get(op.task) if op.task else self.submission.op
        run, is_ungrouped = (self.submission.header, self.submission.op), target is not None and target.group is None
        return self._permissions.may_cancel(header, op, run, authority, is_ungrouped=is_ungrouped)

    def _get_matrix(self, job: str, authority: Authority) -> MatrixState:
        """Return the state that the tasks of a job share."""
        if job not in self._derived.matrices:
            tasks = self._graph.jobs[job]
            self._derived.matrices[job] = compute_matrix_state(
                (self.specs[task], self.get_task_state(task, authority), self._is_dropped(task, authority))
                for task in tasks
            )
        return self._derived.matrices[job]

    def _is_dropped(self, task: str, authority: Authority) -> bool:
        """Return whether the task was cancelled individually and is no longer claimed."""
        is_cancelled = bool(self.cancels) and self.get_cancel_op(authority, task) is not None
        return is_cancelled and self.get_task_state(task, authority).phase != "claimed"

    def _derive_from_needs(self, spec: TaskSpec, task_state: TaskAttemptState, authority: Authority) -> TaskView:
        needs = self._graph.needs[spec.id]
        # Wait for the last unfinished need. Needs finish roughly in order, so this rarely has to be recomputed.
        awaited = next((need for need in reversed(needs) if blocks_dependents(self._derived.views[need])), None)
        reads_results = spec.always or spec.role == "close" or (spec.conditional and self.sequence is not None)
        if awaited is None and reads_results and (self.cancels or self._graph.has_calls):
            awaited = self._find_stopping_ancestor(spec)
        if awaited is not None:
            self._derived.awaited[spec.id] = awaited
            return TaskView(spec, task_state, False, None, None, "waiting for its dependencies")
        self._derived.awaited.pop(spec.id, None)
        unmet = [view for need in needs if not _is_met(view := self._derived.views[need])]
        if spec.role != "close" and (lock := next((view for view in unmet if view.spec.role == "lock"), None)):
            return TaskView(spec, task_state, False, "cancelled", None, lock.reason)
        # The needs of the calling job only provide context, since its own `if` has already allowed the call.
        unmet = [view for view in unmet if view.spec.callers == spec.callers]
        if unmet and not spec.conditional:
            return TaskView(spec, task_state, False, "skipped", None, format_unmet_need(unmet[0].spec.job))
        limited = self.specs[self._graph.opened_calls.get(spec.id, spec.id)]
        if limited.max_parallel and not self._has_parallel_slot(limited, authority):
            return TaskView(spec, task_state, False, None, None, f"max-parallel is {limited.max_parallel}")
        return TaskView(spec, task_state, task_state.phase == "open", None, None)

    def _has_parallel_slot(self, spec: TaskSpec, authority: Authority) -> bool:
        """Return whether `max_parallel` lets a task or call run. A finished call reopens if its jobs are discarded."""
        is_runnable = spec.id in self._get_matrix(spec.job, authority).runnable
        return is_runnable or is_finished(self.get_task_state(spec.id, authority))

    def _find_stopping_ancestor(self, spec: TaskSpec) -> str | None:
        """Return an indirect dependency that is still running although the tasks between them were cancelled."""
        return next((view.spec.id for view in self._iter_ancestor_views(spec) if blocks_dependents(view)), None)

    def _iter_ancestor_views(self, spec: TaskSpec) -> Iterable[TaskView]:
        """Return the views of a task's direct and indirect dependencies that have been derived so far."""
        return filter(None, map(self._derived.views.get, self.get_ancestor_tasks(spec.id)))

    def get_ancestor_tasks(self, task: str) -> list[str]:
        """Return the tasks that a task depends on, directly or indirectly."""
        return [ancestor for job in self._graph.get_ancestors(task) for ancestor in self._graph.jobs[job]]


def _get_matrix_inputs(view: TaskView) -> tuple[bool, bool]:
    return has_failed(view.spec, view.state), bool(view.spec.max_parallel) and is_finished(view.state)


def _is_met(need: TaskView) -> bool:
    return get_effective_status(need) == "success" or classify(need.status, need.reason) == "no-machine"


def blocks_dependents(view: TaskView) -> bool:
    """Return whether a task blocks its dependents. A cancelled task may still be cleaning up and produce outputs."""
    return view.status is None or view.state.phase == "claimed"


def _get_dependent_inputs(view: TaskView) -> tuple[Status | None, bool]:
    return get_effective_status(view), blocks_dependents(view)


def get_effective_status(view: TaskView) -> Status | None:
    """Return the status as dependents and the run see it: `continue-on-error` turns a failure into a success."""
    return "success" if view.status == "failure" and view.spec.continue_on_error else view.status
