"""Combined view of the workflows that the coterie runs and those that a client program must execute itself."""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from coterie.client.calls.client import Client, DaemonNotRunning
from coterie.p2p.clock import MerkleClock
from coterie.p2p.memory import Memory
from coterie.p2p.runs import Runs
from coterie.p2p.shared_tasks import ProgramTasks
from coterie.p2p.tasks import WorkerTask
from coterie.p2p.workflows import WorkflowStatus, WorkflowTask
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import InvalidWorkflow, UserError

TAG: Final = "p2p-workflow"
"""Tag of the worker tasks that represent workflows executed by client programs."""

_STANDINGS: Final = {
    "waiting": WorkflowStatus.PENDING,
    "held": WorkflowStatus.ASSIGNED,
    "success": WorkflowStatus.COMPLETED,
    "failure": WorkflowStatus.FAILED,
    "cancelled": WorkflowStatus.CANCELLED,
}


_SAID: Final = frozenset({"name", "workflow_file", "inputs", "tags", "result", "error"})
"""Fields of a run that are overridden by metadata recorded by the program."""


class WorkflowBook:
    """The workflows of a coterie and of one client program. Pass `client=None` to work without a daemon."""

    def __init__(self, clock: MerkleClock, client: Client | None, for_parent: bool = False) -> None:
        self.memory = Memory(clock)
        self._name = clock.peer_id
        self._tasks = ProgramTasks(clock, self.memory, client, for_parent)
        self._client = client
        self._last: dict[str, WorkflowTask] = {}
        self.why_alone = "use of the daemon is disabled"

    def runs(self) -> Runs | None:
        """Return access to the daemon's runs, or None if no daemon is available."""
        if self._client is None:
            return None
        try:
            self._client.health()
        except DaemonNotRunning as error:
            self.why_alone = error.message
            return None
        return Runs(self._client, self._name)

    def submit(self, workflow: str | Path, details: Mapping[str, Any], problem: str, strict: bool) -> tuple[str, str]:
        """Submit a workflow and return its ID and a warning, which may be empty.

        If the workflow is invalid or `problem` is set, it is queued for a client program instead; with `strict`, an
        invalid workflow raises UserError. UserError is also raised if the daemon cannot accept workflows right now.
        """
        runs = self.runs()
        if runs is None and self._remembered():
            problem = problem or "the daemon is no longer responding"
        if runs is not None and not problem:
            try:
                id, warning = runs.submit(workflow, details["inputs"], details["priority"], strict)
            except UserError as error:
                if strict or error.exit_code != InvalidWorkflow.exit_code:
                    raise
                problem = error.message
            else:
                self.memory.say(id, **details)
                return id, warning
        id = self._tasks.submit(details["name"], details, [TAG], details["priority"])
        return id, f"{details['name']} is queued for a client program to execute: {problem}" if problem else ""

    def claim(self) -> None:
        """Claim pending workflows for this program."""
        self._tasks.take_over(TAG)

    def newly_assigned(self) -> list[str]:
        """Return the IDs of this program's submitted or claimed workflows that were assigned since the last call."""
        self.claim()
        local_workflows = {**{task.id: {} for task in self._tasks.own(TAG)}, **self.memory.all()}
        assigned = [workflow.workflow_id for workflow in self.all() if workflow.assigned_peer]
        new_ids = [id for id in assigned if id in local_workflows and not local_workflows[id].get("assigned")]
        self.memory.say(*new_ids, assigned=True)
        return new_ids

    def all(self) -> list[WorkflowTask]:
        """Return all workflows, oldest first."""
        runs = self.runs()
        daemon_workflows = [self._known(run) for run in runs.all()] if runs else self._remembered()
        workflows = [*map(self._seen, self._tasks.all(TAG)), *daemon_workflows]
        return sorted(workflows, key=lambda workflow: workflow.created_at or 0.0)

    def find(self, id: object) -> WorkflowTask | None:
        task = self._tasks.find(str(id), TAG)
        if task is not None:
            return self._seen(task[1])
        runs = self.runs()
        if runs is None:
            return next((run for run in self._remembered() if run.workflow_id == id), None)
        run = runs.find(str(id))
        return None if run is None else self._known(run)

    def update(self, workflow: WorkflowTask, status: WorkflowStatus, fields: Mapping[str, Any]) -> bool:
        """Apply a status update from the program. Return False if the transition is not possible."""
        id, reason = workflow.workflow_id, str(fields.get("error", ""))
        task, runs = self._tasks.find(id, TAG), self.runs()
        if task is None:
            if status is WorkflowStatus.CANCELLED and runs is not None:
                runs.cancel(id, reason)
            changed = True
        elif status in (WorkflowStatus.COMPLETED, WorkflowStatus.FAILED):
            changed = task[0].end(id, status is WorkflowStatus.COMPLETED, fields.get("result"), reason)
        elif status is WorkflowStatus.CANCELLED:
            changed = task[0].cancel(id, reason)
        elif status is WorkflowStatus.PENDING:
            changed = task[0].give_back(id)
        else:
            changed = task[0].hold(id)
            fields = {**fields, "began": unix_ms() / 1000 if status is WorkflowStatus.IN_PROGRESS else None}
        if changed:
            self.memory.say(id, **fields)
        return changed or status is workflow.status

    def _known(self, run: WorkflowTask) -> WorkflowTask:
        """Return the run with this program's metadata applied, and cache the result."""
        fields = self.memory.of(run.workflow_id)
        merged = replace(run, **{name: fields[name] for name in fields.keys() & _SAID})
        self._last[run.workflow_id] = merged
        return merged

    def _remembered(self) -> list[WorkflowTask]:
        """Return the last known state of the runs that this program submitted, for use while the daemon is down."""
        if self._client is None:
            return []
        submitted = [id for id, fields in self.memory.all().items() if "workflow_file" in fields]
        return [self._last.get(id) or self._known(WorkflowTask(id)) for id in submitted]

    def _seen(self, task: WorkerTask) -> WorkflowTask:
        started_at = self.memory.of(task.id).get("began")
        in_progress = task.status == "held" and (started_at or not task.is_ours)
        return WorkflowTask(
            workflow_id=task.id,
            **task.input,
            status=WorkflowStatus.IN_PROGRESS if in_progress else _STANDINGS[task.status],
            assigned_peer=task.peer,
            created_at=task.created_at,
            started_at=started_at or (task.started_at if task.ended_at else None),
            completed_at=task.ended_at,
            result=task.output,
            error=task.reason or None,
        )
