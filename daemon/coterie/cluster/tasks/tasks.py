"""Submits worker tasks, assigns them to workers, and records their results."""

import json
from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Final

import trio
from pydantic import JsonValue

from coterie.cluster.diagnosis.scheduling import explain_queued
from coterie.cluster.tasks.fencing import ANY_CALLER, Caller, WorkerFence
from coterie.cluster.tasks.views import NextRequest, TaskRequest, TaskStatus, TaskView
from coterie.node.peer.peer import Peer
from coterie.node.peer.worker_tasks import INPUT, NO_PLAN, AssignedTask
from coterie.node.ports.blobs import Blobs
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.sandbox.processes.worker_process import read_lineage, watch
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.clock.ops import OUTPUT_CHARS_MAX, RunId, Submit, TriggerKey
from coterie_protocols.errors import NotFound, UserError
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.claims.task_facts import ON_BEHALF_OF_INPUT, PARENT_RUN_INPUT
from coterie_protocols.scheduling.claims.workers import TASK_EVENT, build_worker_task, get_worker_tags, is_user_task
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.task import TaskView as Standing
from coterie_protocols.stimuli import TaskResult

INLINE_CHARS_MAX: Final = 4096
"""Inputs up to this size are stored in the submission. Larger inputs are stored as blobs."""
CLOCK_SKEW_MS_MAX: Final = 24 * 3600 * 1000
OUTPUT: Final = "output"
KEYED_TASK_WORKFLOW: Final = "coterie/task"
"""The workflow name in the trigger keys of tasks that have a key. No real workflow can have this name."""


class TaskNotHeld(UserError):
    """A worker referred to a task that it does not hold, or no longer holds."""

    code = "not-your-task"
    exit_code = 4


@dataclass(frozen=True, slots=True)
class TaskService:
    """Manages worker tasks through the local peer."""

    peer: Peer
    blobs: Blobs
    blob_fetcher: BlobFetcher
    _fence: WorkerFence = field(default_factory=WorkerFence, init=False)

    # -- for submitters -------------------------------------------------------------------------------------------

    async def submit(self, request: TaskRequest, origin: Mapping[str, str] | None = None) -> TaskView:
        """Submit a task, and return once it is durable. `origin` identifies a submitting job. May raise UserError."""
        text = _encode_json(request.input, "input")
        is_inline = len(text) <= INLINE_CHARS_MAX
        op = Submit(
            workflow=request.name,
            event=TASK_EVENT,
            plan=self.blobs.put(NO_PLAN if is_inline else text.encode()),
            source=None,
            inputs={**(origin or {}), **({INPUT: text} if is_inline else {})},
            priority=request.priority,
            placement="job",
            guarantee=request.care,
            retries=request.retries,
            tasks=(build_worker_task(tuple(dict.fromkeys(tag.lower() for tag in request.tags))),),
            trigger_key=TriggerKey(KEYED_TASK_WORKFLOW, request.key) if request.key else None,
        )
        return await self._fetch_full_view(self._find(await self.peer.node.submit(op)))

    async def cancel(self, name: str, reason: str) -> TaskView:
        """Cancel a task unless it has finished, and notify its worker. May raise UserError."""
        run = self._find(name)
        if not self.peer.node.runs.has_ended(run):
            await self.peer.node.cancel(run.id, reason)
        return await self._fetch_full_view(run)

    async def show(self, name: str, wait_s: float = 0.0) -> TaskView:
        """Return a task with its input and output, waiting up to `wait_s` for it to finish. May raise NotFound."""
        run = self._find(name)
        with self.peer.node.changes.watch() as changes, trio.move_on_after(wait_s):
            while wait_s and not self.peer.node.runs.has_ended(run):
                await anext(changes)
        return await self._fetch_full_view(run)

    def list_recent(self, limit: int, parent_run: str = "") -> tuple[TaskView, ...]:
        """Return up to `limit` tasks, newest first. With `parent_run`, return only those that its jobs submitted."""
        runs = self._list_runs()
        if parent_run:
            parent = self.peer.node.runs.get(RunId(parent_run))
            since_ms = (_get_submitted_ms(parent) if parent else 0) - CLOCK_SKEW_MS_MAX  # avoids loading old tasks
            runs = [run for run in runs if _get_submitted_ms(run) >= since_ms and self.is_child(run.id, parent_run)]
        return tuple(self._build_view(run) for run in sorted(runs, key=_get_submitted_ms, reverse=True)[:limit])

    def is_child(self, id: str, parent_run: str) -> bool:
        """Return whether a job of `parent_run` submitted the task with this ID."""
        run = self.peer.node.runs.get(RunId(id))
        if run is None or not is_user_task(run) or run.submission is None:
            return False
        return run.submission.op.inputs.get(PARENT_RUN_INPUT) == parent_run

    # -- for workers ----------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def claim_next(self, request: NextRequest, client: int) -> AsyncGenerator[TaskView | None]:
        """Wait for a task for the process with the ID `client`. May raise UserError.

        The worker holds the task if the context exits normally. Otherwise the task is released.
        """
        liveness = watch(client, is_command=request.for_parent) if request.lease_s is None else request.lease_s
        tags = frozenset(tag.lower() for tag in request.tags)
        task = await self.peer.workers.acquire(tags, request.wait_s, liveness)
        if task is None:
            yield None
            return
        try:
            run, attempt = task.start.run, task.start.attempt
            self._fence.record(run, attempt, read_lineage(client, is_command=request.for_parent))
            yield replace(self._build_view(self._find(run)), attempt=attempt, input=_decode_json(task.input))
        except BaseException:
            task.release("the worker disconnected before receiving the task")
            raise

    def heartbeat(self, name: str, caller: Caller = ANY_CALLER) -> TaskView:
        """Record a heartbeat from the task's worker. Raise TaskNotHeld if the worker no longer holds the task."""
        run, task = self._get_held_task(name, caller)
        task.record_heartbeat()
        return self._build_view(run)

    async def complete(self, name: str, output: JsonValue, caller: Caller = ANY_CALLER) -> TaskView:
        """Record that a task succeeded, and return once the result is durable. May raise UserError."""
        text = _encode_json(output, "output")
        if len(text) <= OUTPUT_CHARS_MAX:
            return await self._finish(name, caller, TaskResult("success", {OUTPUT: text}))
        return await self._finish(name, caller, TaskResult("success", log=self.blobs.put(text.encode())))

    async def fail(self, name: str, reason: str, retry: bool, caller: Caller = ANY_CALLER) -> TaskView:
        """Fail a task or, with `retry`, release it to another worker. May raise UserError."""
        if retry:
            run, task = self._get_held_task(name, caller)
            task.release(reason or "released by the worker")
            return self._build_view(run)
        return await self._finish(name, caller, TaskResult("failure", reason=reason))

    async def _finish(self, name: str, caller: Caller, result: TaskResult) -> TaskView:
        run, task = self._get_held_task(name, caller)
        with self.peer.node.changes.watch() as changes:
            task.complete(result)
            while self.peer.node.local.holds(task.start.claim):
                await anext(changes)
        return self._build_view(run)

    def _get_held_task(self, name: str, caller: Caller) -> tuple[Run, AssignedTask]:
        run = self._find(name)
        task = self.peer.workers.get_assigned(run.id)
        if task is None or task.finished.is_set():
            raise TaskNotHeld(*self._explain_not_held(run))
        attempt = self._fence.identify_attempt(run.id, task.start.attempt, caller)
        if attempt != task.start.attempt:
            raise TaskNotHeld(
                f"the task is held by another worker, in attempt {task.start.attempt}; yours was attempt {attempt}",
                "stop working on it, and request the next task",
            )
        return run, task

    def _explain_not_held(self, run: Run) -> tuple[str, str]:
        view = self._build_view(run)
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

    def _list_runs(self) -> list[Run]:
        return [run for run in self.peer.node.runs.all if is_user_task(run)]

    def _find(self, name: str) -> Run:
        """Find a task by ID, key or unique ID prefix."""
        exact = self.peer.node.runs.get(RunId(name))
        if exact is not None and is_user_task(exact):
            return exact
        keyed = self.peer.node.runs.find_by_trigger(TriggerKey(KEYED_TASK_WORKFLOW, name))
        if keyed is not None:
            return keyed
        matches = [run for run in self._list_runs() if run.id.startswith(name)] if name else []
        if len(matches) != 1:
            message = f"the prefix {name!r} matches {len(matches)} tasks" if matches else f"task {name!r} not found"
            raise NotFound(message, "use a longer prefix" if matches else "see: coterie task list")
        return matches[0]

    async def _fetch_full_view(self, run: Run) -> TaskView:
        """Return the task's view with its input and output, fetching them from other members if necessary."""
        assert run.submission is not None, "only submitted runs are shown"
        op, done = run.submission.op, self._get_task_state(run).done
        view, input_json = self._build_view(run), op.inputs.get(INPUT)
        if input_json is None:
            await self.blob_fetcher.require((op.plan,), (run.submission.header.author,))
            input_json = self.blobs.read_bytes(op.plan).decode()
        output_json = "null" if done is None else done.op.outputs.get(OUTPUT, "null")
        if done is not None and done.op.log is not None:
            await self.blob_fetcher.require((done.op.log,), (done.header.author,))
            output_json = self.blobs.read_bytes(done.op.log).decode()
        return replace(view, input=_decode_json(input_json), output=_decode_json(output_json))

    def _get_task_state(self, run: Run) -> Standing:
        return self.peer.node.runs.get_task(run, next(iter(run.specs)))

    def _describe_setback(self, run: Run) -> str:
        last = self.peer.node.runs.get_last_failed_attempt(run, next(iter(run.specs)))
        if last is None or self._get_task_state(run).status is not None:
            return ""
        return f"{last[1]}, on {self.peer.node.members.get_name(last[0].author)}"

    def _build_view(self, run: Run) -> TaskView:
        submission, replica = run.submission, self.peer.node
        assert submission is not None, "only submitted runs are shown"
        view = self._get_task_state(run)
        claim, claimed = view.state.claim, view.state.phase != "open"
        worker = claim.author if claim is not None and claimed else None
        ended_ms = replica.runs.get_ended_ms(run)
        cancel = replica.runs.get_cancellation(run) if view.status == "cancelled" else None
        return TaskView(
            task=run.id,
            name=submission.op.workflow,
            status=get_task_status(run, replica.runs),
            tags=tuple(sorted(get_worker_tags(submission.op) or ())),
            priority=submission.op.priority,
            submitter=submission.op.inputs.get(ON_BEHALF_OF_INPUT, "").partition(" ")[0] or submission.header.author,
            signer=submission.header.author,
            parent_run=submission.op.inputs.get(PARENT_RUN_INPUT, ""),
            submitted_at=format_rfc3339(submission.header.time_ms),
            ended_at=None if ended_ms is None else format_rfc3339(ended_ms),
            worker=worker,
            worker_name=None if worker is None else replica.members.get_name(worker),
            attempt=view.state.attempt,
            reason=view.reason or (cancel[1].reason if cancel is not None else explain_queued(view, replica, run)),
            key=submission.op.trigger_key.key if submission.op.trigger_key is not None else "",
            setback=self._describe_setback(run),
            priority_now=replica.capacity.get_current_priority((run.id, view.spec.id), trio.current_time()),
        )


def get_task_status(run: Run, runs: RunQueries) -> TaskStatus:
    """Return the status of a task. Unlike a run, a task returns to `queued` when no worker holds it."""
    run_status = runs.get_status(run)
    if run_status not in ("queued", "running"):
        return run_status
    view = runs.get_task(run, next(iter(run.specs)))
    return "running" if view.state.phase == "claimed" else "queued"


def _encode_json(value: JsonValue, description: str) -> str:
    """Encode a task's input or output. Raise UserError for values that Python's parser accepts but JSON forbids."""
    try:
        return json.dumps(value, separators=(",", ":"), ensure_ascii=False, allow_nan=False).encode().decode()
    except UnicodeEncodeError:
        raise UserError(f"the task's {description} is not valid Unicode", "encode binary data as Base64") from None
    except ValueError:
        raise UserError(
            f"the task's {description} is not valid JSON: it contains NaN or an infinite number", "use null or a string"
        ) from None


def _decode_json(text: str | bytes) -> JsonValue:
    """Decode a task's input or output. NaN and Infinity, which earlier releases accept, become null."""
    value: JsonValue = json.loads(text, parse_constant=lambda _: None)
    return value


def _get_submitted_ms(run: Run) -> int:
    return run.origin.submitted_ms if run.origin else 0
