"""Worker tasks of a program-local coterie, derived from the events in its ledger."""

import json
from collections.abc import Iterable, Mapping
from typing import Any, Final

from coterie.p2p.clock import to_canonical_json, to_encodable_str
from coterie.p2p.ledger import Ledger, compute_text_cid
from coterie.p2p.tasks import WorkerTask, WorkerTaskState
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import Cancel, Claim, Done, Release, RunId, Status, Submit, TaskSpec, TriggerKey
from coterie_protocols.errors import NotFound
from coterie_protocols.priority_queue import WorkflowPriorityQueue
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_records import compute_run_id
from coterie_protocols.scheduling.state import State

TASK: Final = "task"
"""Event name of a submission that a client program executes, and the ID of its only task."""

WORKFLOW_CHARS_MAX: Final = 200


class LocalTasks:
    """`TaskStore` backed by a program-local coterie."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._clock = ledger.clock
        self._state = State(self._clock.causality)
        self._applied = 0

    def submit(self, name: str, input: Mapping[str, Any], tags: Iterable[str], priority: float, key: str = "") -> str:
        """Add a task and return its ID. Tasks with the same `key` are deduplicated, even across merged clocks."""
        trigger_key = TriggerKey(TASK, key) if key else None
        text = to_canonical_json(input)
        spec = TaskSpec(TASK, TASK, (), tuple(dict.fromkeys(tags)))
        title = to_encodable_str(name)[:WORKFLOW_CHARS_MAX]
        op = Submit(
            title,
            TASK,
            compute_text_cid(text),
            None,
            {},
            priority,
            "job",
            "normal",
            0,
            (spec,),
            trigger_key=trigger_key,
        )
        return compute_run_id(self._ledger.write(op, texts=[text]).cid, 0)

    def claim_next(self, tag: str) -> WorkerTask | None:
        """Claim and return the most urgent task with this tag, or None if there is none."""
        with self._ledger.lock():
            waiting: WorkflowPriorityQueue[RunId] = WorkflowPriorityQueue()
            for run in self._list_runs(tag):
                if run.get_view(TASK, self._state.authority).ready and run.submission is not None:
                    header = run.submission.header
                    waiting.push(run.id, run.submission.op.priority, header.lamport, header.time_ms / 1000)
            waiting.age(unix_ms() / 1000)
            return self._claim(self._get_run(waiting.pop().task)) if len(waiting) else None

    def claim(self, id: str) -> bool:
        """Claim a specific task. Return False if it has finished or another peer holds it."""
        with self._ledger.lock():
            run = self._get_run(id)
            if run.get_view(TASK, self._state.authority).ready:
                self._claim(run)
            task = self._to_worker_task(self._get_run(id))
            return task.status == "held" and task.is_held_locally

    def finish(self, id: str, succeeded: bool, output: Any = None, reason: str = "") -> bool:
        """Finish a task, claiming it first if it is unclaimed. Return False if it cannot be claimed."""
        with self._ledger.lock():
            if not self.claim(id):
                return False
            run = self._get_run(id)
            claim = run.get_view(TASK, self._state.authority).state.claim
            assert claim is not None, "a held task must have a claim"
            text = to_canonical_json(output)
            status: Status = "success" if succeeded else "failure"
            started_ms, now_ms = claim.header.time_ms, unix_ms()
            self._ledger.write(
                Done(
                    run.id,
                    TASK,
                    claim.op.attempt,
                    claim.cid,
                    status,
                    {},
                    compute_text_cid(text),
                    started_ms,
                    now_ms,
                    reason,
                ),
                texts=[text],
            )
            return True

    def cancel(self, id: str, reason: str = "") -> bool:
        """Cancel a task. Return False if it has already finished."""
        with self._ledger.lock():
            run = self._get_run(id)
            if run.get_view(TASK, self._state.authority).status is not None:
                return False
            self._ledger.write(Cancel(run.id, reason))
            return True

    def release(self, id: str) -> bool:
        """Return a claimed task to the queue. Return False if this peer does not hold it."""
        with self._ledger.lock():
            run = self._get_run(id)
            view = run.get_view(TASK, self._state.authority)
            claim = view.state.claim
            if view.status is not None or view.ready or claim is None or claim.author != self._ledger.peer:
                return False
            self._ledger.write(Release(run.id, TASK, claim.op.attempt, claim.cid, "released"))
            return True

    def find(self, name: str) -> WorkerTask | None:
        """Find a task by ID or key."""
        with self._ledger.lock():
            self._apply_new_events()
            run = self._state.run(RunId(name)) or self._state.get_run_for_trigger(TriggerKey(TASK, name))
            return self._to_worker_task(run) if run is not None and _is_task(run) else None

    def list_tasks(self, tag: str, with_data: bool = True) -> list[WorkerTask]:
        """Return all tasks with this tag, oldest first."""
        with self._ledger.lock():
            return [self._to_worker_task(run) for run in self._list_runs(tag)]

    def _claim(self, run: Run) -> WorkerTask:
        task_state = run.get_view(TASK, self._state.authority).state
        previous_claim = None if task_state.claim is None else task_state.claim.cid
        self._ledger.write(Claim(run.id, TASK, task_state.attempt, previous_claim, {}))
        return self._to_worker_task(self._get_run(run.id))

    def _list_runs(self, tag: str) -> list[Run]:
        self._apply_new_events()
        return [run for run in self._state.runs if _is_task(run) and tag in run.specs[TASK].labels]

    def _get_run(self, id: str) -> Run:
        self._apply_new_events()
        run = self._state.run(RunId(id))
        if run is None or not _is_task(run):
            raise NotFound(f"task {id!r} not found")
        return run

    def _apply_new_events(self) -> None:
        if self._clock is not self._ledger.clock:  # The ledger was reloaded.
            self._clock, self._applied = self._ledger.clock, 0
            self._state = State(self._clock.causality)
        events = self._clock.events
        for event in events[self._applied :]:
            self._state.apply(event)
        self._applied = len(events)

    def _to_worker_task(self, run: Run) -> WorkerTask:
        view, submission = run.get_view(TASK, self._state.authority), run.submission
        assert submission is not None, "a run in the state must have a submission"
        claim, done = view.state.claim, view.done
        ended_ms = run.get_ended_ms(self._state.authority)
        log = None if done is None else done.op.log
        return WorkerTask(
            id=run.id,
            status="waiting" if view.ready else "held" if view.status is None else _to_final_state(view.status),
            input=json.loads(self._ledger.get_payload(submission.op.plan) or "{}"),
            priority=submission.op.priority,
            created_at=submission.header.time_ms / 1000,
            peer=None if claim is None else self._ledger.get_peer_name(claim.author),
            is_held_locally=claim is not None and claim.author == self._ledger.peer,
            started_at=None if claim is None else claim.header.time_ms / 1000,
            ended_at=None if ended_ms is None else ended_ms / 1000,
            output=None if log is None else json.loads(self._ledger.get_payload(log) or "null"),
            reason=view.reason,
            tags=view.spec.labels,
        )


def _is_task(run: Run) -> bool:
    return run.submission is not None and run.submission.op.event == TASK


def _to_final_state(status: Status) -> WorkerTaskState:
    return "cancelled" if status == "skipped" else status
