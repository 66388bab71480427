"""Combined view of the workflows that the coterie runs and those that a client program must execute itself."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from coterie.client.calls.client import Client, DaemonNotRunning
from coterie.p2p.clock import MerkleClock
from coterie.p2p.metadata import MetadataStore
from coterie.p2p.runs import DaemonRuns
from coterie.p2p.shared_tasks import CombinedTasks
from coterie.p2p.tasks import WorkerTask
from coterie.p2p.workflows import WorkflowStatus, WorkflowTask
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import InvalidWorkflow, UserError

TAG: Final = "p2p-workflow"
"""Tag of the worker tasks that represent workflows executed by client programs."""

_STATUS_BY_TASK_STATE: Final = {
    "waiting": WorkflowStatus.PENDING,
    "held": WorkflowStatus.ASSIGNED,
    "success": WorkflowStatus.COMPLETED,
    "failure": WorkflowStatus.FAILED,
    "cancelled": WorkflowStatus.CANCELLED,
}

SUBMITTED_FIELD: Final = "workflow_file"
"""The metadata field that a run has only if this program submitted it."""

_OVERRIDABLE_FIELDS: Final = frozenset({"name", "workflow_file", "inputs", "tags", "result", "error"})
"""Fields of a run that are overridden by metadata recorded by the program."""


class WorkflowRegistry:
    """The workflows of a coterie and of one client program. Pass `client=None` to work without a daemon."""

    def __init__(self, clock: MerkleClock, client: Client | None, for_parent: bool = False) -> None:
        self.metadata = MetadataStore(clock)
        self._name = clock.peer_id
        self._tasks = CombinedTasks(clock, self.metadata, client, for_parent)
        self._client = client
        self._last_seen: dict[str, WorkflowTask] = {}
        self.standalone_reason = "use of the daemon is disabled"

    def get_daemon_runs(self) -> DaemonRuns | None:
        """Return access to the daemon's runs, or None if no daemon is available."""
        if self._client is None:
            return None
        try:
            self._client.health()
        except DaemonNotRunning as error:
            if self._client.is_job_socket:  # a workflow that is kept locally would be deleted with the job
                raise
            self.standalone_reason = error.message
            return None
        return DaemonRuns(self._client, self._name, lambda id: SUBMITTED_FIELD in self.metadata.get_fields(id))

    def submit(self, workflow: str | Path, details: Mapping[str, Any], problem: str, strict: bool) -> tuple[str, str]:
        """Submit a workflow and return its ID and a warning, which may be empty.

        If the workflow is invalid or `problem` is set, it is queued for a client program instead; with `strict`, an
        invalid workflow raises UserError. UserError is also raised if the daemon cannot accept workflows right now.
        """
        runs = self.get_daemon_runs()
        if runs is None and self._list_cached_runs():
            problem = problem or "the daemon is no longer responding"
        if runs is not None and not problem:
            try:
                id, warning = runs.submit(workflow, details["inputs"], details["priority"])
            except UserError as error:
                if strict or error.exit_code != InvalidWorkflow.exit_code:
                    raise
                problem = error.message
            else:
                self.metadata.record(id, **details)
                return id, warning
        id = self._tasks.submit(details["name"], details, [TAG], details["priority"])
        return id, f"{details['name']} is queued for a client program to execute: {problem}" if problem else ""

    def claim(self) -> None:
        """Claim pending workflows for this program."""
        self._tasks.claim_pending(TAG)

    def collect_new_assignments(self) -> list[str]:
        """Return the IDs of this program's submitted or claimed workflows that were assigned since the last call.

        The most urgent workflow comes first.
        """
        self.claim()
        local_workflows = {**{task.id: {} for task in self._tasks.list_local(TAG)}, **self.metadata.get_all()}
        assigned = [
            workflow.workflow_id for workflow in _sort_by_urgency(self.list_workflows()) if workflow.assigned_peer
        ]
        new_ids = [id for id in assigned if id in local_workflows and not local_workflows[id].get("assigned")]
        self.metadata.record(*new_ids, assigned=True)
        return new_ids

    def list_workflows(self) -> list[WorkflowTask]:
        """Return all workflows, oldest first."""
        runs = self.get_daemon_runs()
        daemon_workflows = (
            [self._apply_metadata(run) for run in runs.list_workflows()] if runs else self._list_cached_runs()
        )
        workflows = [*map(self._to_workflow, self._tasks.list_tasks(TAG)), *daemon_workflows]
        return sorted(workflows, key=lambda workflow: workflow.created_at or 0.0)

    def list_claimed(self) -> list[WorkflowTask]:
        """Return the workflows that this program is executing or has executed, most urgent first."""
        return _sort_by_urgency(self._to_workflow(task) for task in self._tasks.list_tasks(TAG) if task.is_held_locally)

    def find(self, id: object) -> WorkflowTask | None:
        task = self._tasks.find(str(id), TAG)
        if task is not None:
            return self._to_workflow(task[1])
        runs = self.get_daemon_runs()
        if runs is None:
            return next((run for run in self._list_cached_runs() if run.workflow_id == id), None)
        run = runs.find(str(id))
        return None if run is None else self._apply_metadata(run)

    def update(self, workflow: WorkflowTask, status: WorkflowStatus, fields: Mapping[str, Any]) -> bool:
        """Apply a status update from the program. Return False if the transition is not possible."""
        id, reason = workflow.workflow_id, str(fields.get("error", ""))
        task, runs = self._tasks.find(id, TAG), self.get_daemon_runs()
        if task is None:
            if status is WorkflowStatus.CANCELLED and runs is not None:
                runs.cancel(id, reason)
            changed = True
        elif status in (WorkflowStatus.COMPLETED, WorkflowStatus.FAILED):
            changed = task[0].finish(id, status is WorkflowStatus.COMPLETED, fields.get("result"), reason)
        elif status is WorkflowStatus.CANCELLED:
            changed = task[0].cancel(id, reason)
        elif status is WorkflowStatus.PENDING:
            changed = task[0].release(id)
        else:
            changed = task[0].claim(id)
            fields = {**fields, "began": unix_ms() / 1000 if status is WorkflowStatus.IN_PROGRESS else None}
        if changed:
            self.metadata.record(id, **fields)
        return changed or status is workflow.status

    def _apply_metadata(self, run: WorkflowTask) -> WorkflowTask:
        """Return the run with this program's metadata applied, and cache the result."""
        fields = self.metadata.get_fields(run.workflow_id)
        merged = replace(run, **{name: fields[name] for name in fields.keys() & _OVERRIDABLE_FIELDS})
        self._last_seen[run.workflow_id] = merged
        return merged

    def _list_cached_runs(self) -> list[WorkflowTask]:
        """Return the last known state of the runs that this program submitted, for use while the daemon is down."""
        if self._client is None:
            return []
        return [
            self._last_seen.get(id) or self._apply_metadata(WorkflowTask(id, priority=fields["priority"]))
            for id, fields in self.metadata.get_all().items()
            if SUBMITTED_FIELD in fields
        ]

    def _to_workflow(self, task: WorkerTask) -> WorkflowTask:
        started_at = self.metadata.get_fields(task.id).get("began")
        in_progress = task.status == "held" and (started_at or not task.is_held_locally)
        return WorkflowTask(
            workflow_id=task.id,
            **task.input,
            status=WorkflowStatus.IN_PROGRESS if in_progress else _STATUS_BY_TASK_STATE[task.status],
            assigned_peer=task.peer,
            created_at=task.created_at,
            started_at=started_at or (task.started_at if task.ended_at else None),
            completed_at=task.ended_at,
            result=task.output,
            error=task.reason or None,
        )


def _sort_by_urgency(workflows: Iterable[WorkflowTask]) -> list[WorkflowTask]:
    return sorted(workflows, key=lambda workflow: (workflow.priority, workflow.created_at or 0.0))
