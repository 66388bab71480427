"""Submits worker tasks, assigns them to workers, and records their results."""

import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Final

import trio
from pydantic import JsonValue

from coterie.cluster.diagnosis.scheduling import why_queued
from coterie.cluster.tasks.views import NextRequest, TaskRequest, TaskStatus, TaskView
from coterie.peer.copies import Copies
from coterie.peer.peer import Peer
from coterie.peer.worker_tasks import INPUT, NO_PLAN, TakenTask
from coterie.ports.blobs import Blobs
from coterie.sandbox.processes.worker_process import watch
from coterie.system.wall_clock import rfc3339
from coterie_protocols.clock.ops import OUTPUT_CHARS_MAX, Occasion, RunId, Submit
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.task import TaskView as Standing
from coterie_protocols.scheduling.workers import TASK_EVENT, is_task, tags_of, worker_task
from coterie_protocols.stimuli import TaskResult

INLINE_CHARS_MAX: Final = 4096
"""Inputs up to this size are stored in the submission. Larger inputs are stored as blobs."""
OUTPUT: Final = "output"
KEYS: Final = "coterie/task"
"""The workflow name in the trigger keys of tasks that have a key. No real workflow can have this name."""


class NotTheWorkers(UserError):
    """A worker referred to a task that it does not hold, or no longer holds."""

    code = "not-your-task"
    exit_code = 4


@dataclass(frozen=True, slots=True)
class Tasks:
    """Manages worker tasks through the local peer."""

    peer: Peer
    blobs: Blobs
    copies: Copies

    # -- for submitters -------------------------------------------------------------------------------------------

    async def submit(self, request: TaskRequest) -> TaskView:
        """Submit a task, and return once it is durable. May raise UserError."""
        text = json.dumps(request.input, separators=(",", ":"), ensure_ascii=False)
        is_inline = len(text) <= INLINE_CHARS_MAX
        op = Submit(
            workflow=request.name,
            event=TASK_EVENT,
            plan=self.blobs.put(NO_PLAN if is_inline else text.encode()),
            source=None,
            inputs={INPUT: text} if is_inline else {},
            priority=request.priority,
            placement="job",
            care=request.care,
            retries=request.retries,
            tasks=(worker_task(tuple(dict.fromkeys(tag.lower() for tag in request.tags))),),
            occasion=Occasion(KEYS, request.key) if request.key else None,
        )
        return await self._whole(self._find(await self.peer.submit(op)))

    async def cancel(self, name: str, reason: str) -> TaskView:
        """Cancel a task unless it has finished, and notify its worker. May raise UserError."""
        run = self._find(name)
        if not self.peer.replica.runs.has_ended(run):
            await self.peer.cancel(run.id, reason)
        return await self._whole(run)

    async def show(self, name: str, wait_s: float = 0.0) -> TaskView:
        """Return a task with its input and output, waiting up to `wait_s` for it to finish. May raise NotFound."""
        run = self._find(name)
        with self.peer.changes.watch() as changes, trio.move_on_after(wait_s):
            while wait_s and not self.peer.replica.runs.has_ended(run):
                await anext(changes)
        return await self._whole(run)

    def newest(self, limit: int) -> tuple[TaskView, ...]:
        """Return up to `limit` tasks, newest first."""
        runs = sorted(self._runs(), key=_submitted_ms, reverse=True)[:limit]
        return tuple(self._view(run) for run in runs)

    # -- for workers ----------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def next(self, request: NextRequest, client: int) -> AsyncGenerator[TaskView | None]:
        """Wait for a task for the process with the ID `client`. May raise UserError.

        The worker holds the task if the context exits normally. Otherwise the task is released.
        """
        liveness = watch(client, is_command=request.for_parent) if request.lease_s is None else request.lease_s
        tags = frozenset(tag.lower() for tag in request.tags)
        task = await self.peer.workers.next(tags, request.wait_s, liveness)
        if task is None:
            yield None
            return
        try:
            yield replace(self._view(self._find(task.start.run)), input=json.loads(task.input))
        except BaseException:
            task.give_back("the worker disconnected before receiving the task")
            raise

    def heartbeat(self, name: str) -> TaskView:
        """Record a heartbeat from the task's worker. Raise TaskNotHeld if the worker no longer holds the task."""
        run, task = self._taken(name)
        task.hear()
        return self._view(run)

    async def complete(self, name: str, output: JsonValue) -> TaskView:
        """Record that a task succeeded, and return once the result is durable. May raise UserError."""
        text = json.dumps(output, separators=(",", ":"), ensure_ascii=False)
        if len(text) <= OUTPUT_CHARS_MAX:
            return await self._end(name, TaskResult("success", {OUTPUT: text}))
        return await self._end(name, TaskResult("success", log=self.blobs.put(text.encode())))

    async def fail(self, name: str, reason: str, retry: bool) -> TaskView:
        """Fail a task or, with `retry`, release it to another worker. May raise UserError."""
        if retry:
            run, task = self._taken(name)
            task.give_back(reason or "released by the worker")
            return self._view(run)
        return await self._end(name, TaskResult("failure", reason=reason))

    async def _end(self, name: str, result: TaskResult) -> TaskView:
        run, task = self._taken(name)
        with self.peer.changes.watch() as changes:
            task.end(result)
            while self.peer.replica.local.holds(task.start.claim):
                await anext(changes)
        return self._view(run)

    def _taken(self, name: str) -> tuple[Run, TakenTask]:
        run = self._find(name)
        task = self.peer.workers.taken(run.id)
        if task is None or task.over.is_set():
            raise NotTheWorkers(*self._why_not_taken(run))
        return run, task

    def _why_not_taken(self, run: Run) -> tuple[str, str]:
        view = self._view(run)
        if view.status in ("success", "failure", "cancelled"):
            detail = f": {view.reason}" if view.reason else ""
            return f"the task has finished: {view.status}{detail}", "stop working on it, and request the next task"
        if view.status == "running":
            return (
                f"the task is held by another worker, on {view.worker_name}",
                "stop working on it, and request the next task",
            )
        return "the task is queued and no worker holds it", "claim a task with: coterie task next"

    # -- queries --------------------------------------------------------------------------------------------------

    def _runs(self) -> list[Run]:
        return [run for run in self.peer.replica.runs.all if is_task(run)]

    def _find(self, name: str) -> Run:
        """Find a task by ID, key or unique ID prefix."""
        exact = self.peer.replica.runs.get(RunId(name))
        if exact is not None and is_task(exact):
            return exact
        keyed = self.peer.replica.runs.for_trigger(Occasion(KEYS, name))
        if keyed is not None:
            return keyed
        matches = [run for run in self._runs() if run.id.startswith(name)] if name else []
        if len(matches) != 1:
            message = f"the prefix {name!r} matches {len(matches)} tasks" if matches else f"task {name!r} not found"
            raise NotFound(message, "use a longer prefix" if matches else "see: coterie task list")
        return matches[0]

    async def _whole(self, run: Run) -> TaskView:
        """Return the task's view with its input and output, fetching them from other members if necessary."""
        assert run.submission is not None, "only submitted runs are shown"
        op, done = run.submission.op, self._standing(run).done
        view, input_json = self._view(run), op.inputs.get(INPUT)
        if input_json is None:
            await self.copies.need((op.plan,), (run.submission.header.author,))
            input_json = self.blobs.content(op.plan).decode()
        output_json = "null" if done is None else done.op.outputs.get(OUTPUT, "null")
        if done is not None and done.op.log is not None:
            await self.copies.need((done.op.log,), (done.header.author,))
            output_json = self.blobs.content(done.op.log).decode()
        return replace(view, input=json.loads(input_json), output=json.loads(output_json))

    def _standing(self, run: Run) -> Standing:
        return self.peer.replica.runs.task(run, next(iter(run.specs)))

    def _setback(self, run: Run) -> str:
        last = self.peer.replica.runs.last_setback(run, next(iter(run.specs)))
        if last is None or self._standing(run).status is not None:
            return ""
        return f"{last[1]}, on {self.peer.replica.members.name_of(last[0].author)}"

    def _view(self, run: Run) -> TaskView:
        submission, replica = run.submission, self.peer.replica
        assert submission is not None, "only submitted runs are shown"
        view = self._standing(run)
        claim, claimed = view.standing.claim, view.standing.phase != "open"
        worker = claim.author if claim is not None and claimed else None
        ended_ms = replica.runs.ended_ms(run)
        cancel = replica.runs.cancellation(run) if view.status == "cancelled" else None
        return TaskView(
            task=run.id,
            name=submission.op.workflow,
            status=task_status(run, replica.runs),
            tags=tuple(sorted(tags_of(submission.op) or ())),
            priority=submission.op.priority,
            submitter=submission.header.author,
            submitted_at=rfc3339(submission.header.time_ms),
            ended_at=None if ended_ms is None else rfc3339(ended_ms),
            worker=worker,
            worker_name=None if worker is None else replica.members.name_of(worker),
            attempt=view.standing.attempt,
            reason=view.reason or (cancel[1].reason if cancel is not None else why_queued(view, replica, run)),
            key=submission.op.occasion.key if submission.op.occasion is not None else "",
            setback=self._setback(run),
            priority_now=replica.capacity.priority_now((run.id, view.spec.id), trio.current_time()),
        )


def task_status(run: Run, runs: RunQueries) -> TaskStatus:
    """Return the status of a task. Unlike a run, a task returns to `queued` when no worker holds it."""
    run_status = runs.status(run)
    if run_status not in ("queued", "running"):
        return run_status
    view = runs.task(run, next(iter(run.specs)))
    return "running" if view.standing.phase == "claimed" else "queued"


def _submitted_ms(run: Run) -> int:
    return run.origin.submitted_ms if run.origin else 0
