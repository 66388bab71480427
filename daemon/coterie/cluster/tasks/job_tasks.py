"""The worker tasks that one job may submit and read."""

import json
from dataclasses import dataclass
from typing import Final

from coterie.cluster.tasks.tasks import KEYED_TASK_WORKFLOW, TaskService
from coterie.cluster.tasks.views import TaskRequest, TaskView
from coterie.node.ports.job_api import JobIdentity
from coterie_protocols.clock.ops import TriggerKey
from coterie_protocols.errors import NotAllowed, NotFound, UserError
from coterie_protocols.policy import Policy, TaskFacts, find_policy_violation
from coterie_protocols.scheduling.claims.task_facts import ON_BEHALF_OF_INPUT, PARENT_RUN_INPUT
from coterie_protocols.scheduling.claims.workers import TASK_EVENT

JOB_TASKS_MAX: Final = 1000
"""The number of tasks that one attempt of a job may submit."""


class TaskKeyTaken(UserError):
    """The key belongs to a task that the job may not read."""

    code = "task-key-taken"


@dataclass(slots=True)
class JobTasks:
    """Submits tasks on behalf of a job's owners, within this machine's `policy`, and shows only its run's tasks."""

    tasks: TaskService
    policy: Policy
    job: JobIdentity
    _submitted: int = 0

    async def submit(self, request: TaskRequest) -> TaskView:
        """Submit a task, and return once it is durable. May raise UserError."""
        self._check_permission()
        texts = (request.name, request.key, *request.tags, json.dumps(request.input, ensure_ascii=False))
        if any(map(self.job.contains_secret, texts)):
            raise NotAllowed(
                "the task contains a secret, and all machines can read tasks", "give it to the worker instead"
            )
        if self._submitted >= JOB_TASKS_MAX:
            raise NotAllowed(f"a job may submit at most {JOB_TASKS_MAX} tasks", "put more work into each task")
        self._submitted += 1
        origin = {PARENT_RUN_INPUT: self.job.run, ON_BEHALF_OF_INPUT: " ".join(self.job.owners)}
        task = await self.tasks.submit(request, origin)
        if task.parent_run != self.job.run:
            raise TaskKeyTaken(f"a task with the key {request.key!r} already exists", "include the run ID in the key")
        return task

    async def show(self, name: str, wait_s: float = 0.0) -> TaskView:
        """Return a task of this run by ID or key. Raise NotFound for all other tasks."""
        runs = self.tasks.peer.node.runs
        keyed = runs.find_by_trigger(TriggerKey(KEYED_TASK_WORKFLOW, name))
        id = keyed.id if keyed is not None else name
        if not self.tasks.is_child(id, self.job.run):
            raise NotFound(f"this run has no task {name!r}", "use the full ID or the key; see: coterie task list")
        return await self.tasks.show(id, wait_s)

    def list_recent(self, limit: int) -> tuple[TaskView, ...]:
        """Return up to `limit` tasks of this run, newest first."""
        return self.tasks.list_recent(limit, self.job.run)

    def _check_permission(self) -> None:
        replica = self.tasks.peer.node
        for peer in (*self.job.owners, replica.me):
            if not replica.members.may(peer, "submit"):
                raise NotAllowed(
                    f"this job cannot submit tasks, because {replica.members.get_name(peer)} lacks the `submit` role",
                    "both the run's submitter and the machine that runs the job need that role",
                )
        facts = TaskFacts(self.job.owners, TASK_EVENT, frozenset(), for_worker=True)
        if reason := find_policy_violation(self.policy, facts):
            raise NotAllowed(f"this machine's policy denies the task: {reason}", "ask its owner to change `policy`")
