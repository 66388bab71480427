"""Submits tasks for workers, hands them out, and takes their results."""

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
"""An input of that size goes along with the submission; a larger one is a blob."""
OUTPUT: Final = "output"
KEYS: Final = "coterie/task"
"""Stands for the workflow in the occasions of tasks with a key; no workflow can have that name."""


class NotTheWorkers(UserError):
    """A worker speaks of a task that is not its own, or no longer."""

    code = "not-your-task"
    exit_code = 4


@dataclass(frozen=True, slots=True)
class Tasks:
    """The tasks for workers, by way of the user's own peer."""

    peer: Peer
    blobs: Blobs
    copies: Copies

    # -- for who submits ------------------------------------------------------------------------------------------

    async def submit(self, request: TaskRequest) -> TaskView:
        """Submits a task; returns once it is durable. Raises UserError."""
        text = json.dumps(request.input, separators=(",", ":"), ensure_ascii=False)
        small = len(text) <= INLINE_CHARS_MAX
        op = Submit(
            workflow=request.name,
            event=TASK_EVENT,
            plan=self.blobs.put(NO_PLAN if small else text.encode()),
            source=None,
            inputs={INPUT: text} if small else {},
            priority=request.priority,
            placement="job",
            care=request.care,
            retries=request.retries,
            tasks=(worker_task(tuple(dict.fromkeys(tag.lower() for tag in request.tags))),),
            occasion=Occasion(KEYS, request.key) if request.key else None,
        )
        return await self._whole(self._find(await self.peer.submit(op)))

    async def cancel(self, name: str, reason: str) -> TaskView:
        """Ends a task that has not ended: its worker is told so. Raises UserError."""
        run = self._find(name)
        if not self.peer.replica.runs.has_ended(run):
            await self.peer.cancel(run.id, reason)
        return await self._whole(run)

    async def show(self, name: str, wait_s: float = 0.0) -> TaskView:
        """Describes a task, with its input and output; waits up to `wait_s` for its end. Raises NotFound."""
        run = self._find(name)
        with self.peer.changes.watch() as changes, trio.move_on_after(wait_s):
            while wait_s and not self.peer.replica.runs.has_ended(run):
                await anext(changes)
        return await self._whole(run)

    def newest(self, limit: int) -> tuple[TaskView, ...]:
        """The newest first."""
        runs = sorted(self._runs(), key=_submitted_ms, reverse=True)[:limit]
        return tuple(self._view(run) for run in runs)

    # -- for workers ----------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def next(self, request: NextRequest, client: int) -> AsyncGenerator[TaskView | None]:
        """Waits for a task for the process `client`, which has it once the context ends well. Raises UserError."""
        life = watch(client, is_command=request.for_parent) if request.lease_s is None else request.lease_s
        tags = frozenset(tag.lower() for tag in request.tags)
        task = await self.peer.workers.next(tags, request.wait_s, life)
        if task is None:
            yield None
            return
        try:
            yield replace(self._view(self._find(task.start.run)), input=json.loads(task.input))
        except BaseException:
            task.give_back("its worker left before it had it")
            raise

    def heartbeat(self, name: str) -> TaskView:
        """Notes that the worker of a task is at work. Raises NotTheWorkers where the task is its own no longer."""
        run, task = self._taken(name)
        task.hear()
        return self._view(run)

    async def complete(self, name: str, output: JsonValue) -> TaskView:
        """The worker has done a task; returns once the result is durable. Raises UserError."""
        text = json.dumps(output, separators=(",", ":"), ensure_ascii=False)
        if len(text) <= OUTPUT_CHARS_MAX:
            return await self._end(name, TaskResult("success", {OUTPUT: text}))
        return await self._end(name, TaskResult("success", log=self.blobs.put(text.encode())))

    async def fail(self, name: str, reason: str, retry: bool) -> TaskView:
        """The worker could not do a task; with `retry` another one may try, else it has failed. Raises UserError."""
        if retry:
            run, task = self._taken(name)
            task.give_back(reason or "its worker gave it back")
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
            why = f": {view.reason}" if view.reason else ""
            return f"the task has ended: {view.status}{why}", "stop working on it, and ask for the next one"
        if view.status == "running":
            return f"another worker has the task, on {view.worker_name}", "stop working on it, and ask for the next one"
        return "no worker has the task: it waits for one", "take one with: coterie task next"

    # -- what is --------------------------------------------------------------------------------------------------

    def _runs(self) -> list[Run]:
        return [run for run in self.peer.replica.runs.all if is_task(run)]

    def _find(self, name: str) -> Run:
        """The task with that id, key, or only beginning of an id."""
        exact = self.peer.replica.runs.get(RunId(name))
        if exact is not None and is_task(exact):
            return exact
        keyed = self.peer.replica.runs.for_trigger(Occasion(KEYS, name))
        if keyed is not None:
            return keyed
        found = [run for run in self._runs() if run.id.startswith(name)] if name else []
        if len(found) != 1:
            message = f"{len(found)} tasks begin with {name!r}" if found else f"no task {name!r}"
            raise NotFound(message, "give more of the id" if found else "see: coterie task list")
        return found[0]

    async def _whole(self, run: Run) -> TaskView:
        """The task with its input and output, which may first come from other members."""
        assert run.submission is not None, "only submitted runs are shown"
        op, done = run.submission.op, self._standing(run).done
        view, given = self._view(run), op.inputs.get(INPUT)
        if given is None:
            await self.copies.need((op.plan,), (run.submission.header.author,))
            given = self.blobs.content(op.plan).decode()
        made = "null" if done is None else done.op.outputs.get(OUTPUT, "null")
        if done is not None and done.op.log is not None:
            await self.copies.need((done.op.log,), (done.header.author,))
            made = self.blobs.content(done.op.log).decode()
        return replace(view, input=json.loads(given), output=json.loads(made))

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
    """The status of a task. Unlike a run, it is queued again while no worker has it."""
    ended = runs.status(run)
    if ended not in ("queued", "running"):
        return ended
    view = runs.task(run, next(iter(run.specs)))
    return "running" if view.standing.phase == "claimed" else "queued"


def _submitted_ms(run: Run) -> int:
    return run.origin.submitted_ms if run.origin else 0
