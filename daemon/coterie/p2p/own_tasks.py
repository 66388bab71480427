"""Worker tasks of a program-local coterie, derived from the events in its ledger."""

import json
from collections.abc import Iterable, Mapping
from typing import Any, Final

from coterie.p2p.clock import json_text, plain_text
from coterie.p2p.ledger import Ledger, cid_of_text
from coterie.p2p.tasks import Standing, WorkerTask
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import Cancel, Claim, Done, Occasion, Release, RunId, Status, Submit, TaskSpec
from coterie_protocols.errors import NotFound
from coterie_protocols.priority_queue import WorkflowPriorityQueue
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.run_records import run_id
from coterie_protocols.scheduling.state import State

TASK: Final = "task"
"""Event name of a submission that a client program executes, and the ID of its only task."""

WORKFLOW_CHARS_MAX: Final = 200


class OwnTasks:
    """`TaskStore` backed by a program-local coterie."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._clock = ledger.clock
        self._state = State(self._clock.causality)
        self._applied = 0

    def submit(self, name: str, input: Mapping[str, Any], tags: Iterable[str], priority: float, key: str = "") -> str:
        """Add a task and return its ID. Tasks with the same `key` are deduplicated, even across merged clocks."""
        trigger_key = Occasion(TASK, key) if key else None
        text = json_text(input)
        spec = TaskSpec(TASK, TASK, (), tuple(dict.fromkeys(tags)))
        title = plain_text(name)[:WORKFLOW_CHARS_MAX]
        op = Submit(
            title, TASK, cid_of_text(text), None, {}, priority, "job", "normal", 0, (spec,), occasion=trigger_key
        )
        return run_id(self._ledger.write(op, texts=[text]).cid, 0)

    def next(self, tag: str) -> WorkerTask | None:
        """Claim and return the most urgent task with this tag, or None if there is none."""
        with self._ledger.turn():
            waiting: WorkflowPriorityQueue[RunId] = WorkflowPriorityQueue()
            for run in self._runs(tag):
                if run.view(TASK, self._state.authority).ready and run.submission is not None:
                    header = run.submission.header
                    waiting.push(run.id, run.submission.op.priority, header.lamport, header.time_ms / 1000)
            waiting.age(unix_ms() / 1000)
            return self._claimed(self._run(waiting.pop().task)) if len(waiting) else None

    def hold(self, id: str) -> bool:
        """Claim a specific task. Return False if it has finished or another peer holds it."""
        with self._ledger.turn():
            run = self._run(id)
            if run.view(TASK, self._state.authority).ready:
                self._claimed(run)
            task = self._seen(self._run(id))
            return task.status == "held" and task.is_ours

    def end(self, id: str, succeeded: bool, output: Any = None, reason: str = "") -> bool:
        """Finish a task, claiming it first if it is unclaimed. Return False if it cannot be claimed."""
        with self._ledger.turn():
            if not self.hold(id):
                return False
            run = self._run(id)
            claim = run.view(TASK, self._state.authority).standing.claim
            assert claim is not None, "a held task must have a claim"
            text = json_text(output)
            status: Status = "success" if succeeded else "failure"
            started_ms, now_ms = claim.header.time_ms, unix_ms()
            self._ledger.write(
                Done(
                    run.id, TASK, claim.op.attempt, claim.cid, status, {}, cid_of_text(text), started_ms, now_ms, reason
                ),
                texts=[text],
            )
            return True

    def cancel(self, id: str, reason: str = "") -> bool:
        """Cancel a task. Return False if it has already finished."""
        with self._ledger.turn():
            run = self._run(id)
            if run.view(TASK, self._state.authority).status is not None:
                return False
            self._ledger.write(Cancel(run.id, reason))
            return True

    def give_back(self, id: str) -> bool:
        """Return a claimed task to the queue. Return False if this peer does not hold it."""
        with self._ledger.turn():
            run = self._run(id)
            view = run.view(TASK, self._state.authority)
            claim = view.standing.claim
            if view.status is not None or view.ready or claim is None or claim.author != self._ledger.peer:
                return False
            self._ledger.write(Release(run.id, TASK, claim.op.attempt, claim.cid, "released"))
            return True

    def find(self, name: str) -> WorkerTask | None:
        """Find a task by ID or key."""
        with self._ledger.turn():
            self._follow()
            run = self._state.run(RunId(name)) or self._state.run_for(Occasion(TASK, name))
            return self._seen(run) if run is not None and _is_task(run) else None

    def all(self, tag: str, with_data: bool = True) -> list[WorkerTask]:
        """Return all tasks with this tag, oldest first."""
        with self._ledger.turn():
            return [self._seen(run) for run in self._runs(tag)]

    def _claimed(self, run: Run) -> WorkerTask:
        task_state = run.view(TASK, self._state.authority).standing
        previous_claim = None if task_state.claim is None else task_state.claim.cid
        self._ledger.write(Claim(run.id, TASK, task_state.attempt, previous_claim, {}))
        return self._seen(self._run(run.id))

    def _runs(self, tag: str) -> list[Run]:
        self._follow()
        return [run for run in self._state.runs if _is_task(run) and tag in run.specs[TASK].labels]

    def _run(self, id: str) -> Run:
        self._follow()
        run = self._state.run(RunId(id))
        if run is None or not _is_task(run):
            raise NotFound(f"task {id!r} not found")
        return run

    def _follow(self) -> None:
        if self._clock is not self._ledger.clock:  # The ledger was reloaded.
            self._clock, self._applied = self._ledger.clock, 0
            self._state = State(self._clock.causality)
        events = self._clock.events
        for event in events[self._applied :]:
            self._state.apply(event)
        self._applied = len(events)

    def _seen(self, run: Run) -> WorkerTask:
        view, submission = run.view(TASK, self._state.authority), run.submission
        assert submission is not None, "a run in the state must have a submission"
        claim, done = view.standing.claim, view.done
        ended_ms = run.ended_ms(self._state.authority)
        log = None if done is None else done.op.log
        return WorkerTask(
            id=run.id,
            status="waiting" if view.ready else "held" if view.status is None else _ended(view.status),
            input=json.loads(self._ledger.text(submission.op.plan) or "{}"),
            priority=submission.op.priority,
            created_at=submission.header.time_ms / 1000,
            peer=None if claim is None else self._ledger.name_of(claim.author),
            is_ours=claim is not None and claim.author == self._ledger.peer,
            started_at=None if claim is None else claim.header.time_ms / 1000,
            ended_at=None if ended_ms is None else ended_ms / 1000,
            output=None if log is None else json.loads(self._ledger.text(log) or "null"),
            reason=view.reason,
            tags=view.spec.labels,
        )


def _is_task(run: Run) -> bool:
    return run.submission is not None and run.submission.op.event == TASK


def _ended(status: Status) -> Standing:
    return "cancelled" if status == "skipped" else status
