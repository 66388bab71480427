"""Evaluates the `if` of protected tasks before they are claimed, so that a skipped task needs no grant.

An evaluation has no side effects and writes no event. Every member that could run the task makes its own, and repeats
it when the task's inputs change. Its outcome never starts a task: it only lets this peer record the result `skipped`,
which a grant to any other claim overrides.
"""

from dataclasses import dataclass, field, replace
from math import inf
from typing import Final

from coterie_protocols.effects import Effect, EvaluateCondition, StartTask
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.claims.open_tasks import TaskKey
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.attempts import describe_task
from coterie_protocols.stimuli import ConditionEvaluated, TaskResult

EVALUATION_RETRY_S: Final = 15.0
"""When a peer tries again that could not evaluate a condition, for example because it lacked the plan."""


@dataclass(slots=True)
class Evaluation:
    """An evaluation for the inputs in `task`. `skip` is the task's result if its condition is false."""

    task: StartTask
    is_pending: bool
    retry_at: float
    skip: TaskResult | None = None


@dataclass(slots=True)
class Conditions:
    """The latest evaluation of each unfinished task. Times are monotonic seconds."""

    candidates: Candidates
    evaluations: dict[TaskKey, Evaluation] = field(default_factory=dict[TaskKey, Evaluation])

    def evaluate(self, run: Run, task: str, now: float, effects: list[Effect]) -> bool:
        """Request an evaluation if a ready task needs one. Return whether the claim has to wait for its outcome."""
        if task not in run.protected_tasks or not run.specs[task].conditional:
            return False
        inputs, evaluation = self._describe(run, task), self.evaluations.get((run.id, task))
        if evaluation is None or evaluation.task != inputs:
            may_run = self._may_run(run, task)
            evaluation = Evaluation(inputs, may_run, inf if may_run else now + EVALUATION_RETRY_S)
            self.evaluations[run.id, task] = evaluation
            effects += [EvaluateCondition(inputs)] if may_run else []
        return evaluation.is_pending

    def record(self, outcome: ConditionEvaluated, now: float) -> None:
        """Record an outcome, unless the task has ended or its inputs have changed."""
        evaluation = self.evaluations.get((outcome.task.run, outcome.task.task))
        if evaluation is not None and evaluation.task == outcome.task:
            evaluation.is_pending, evaluation.skip = False, outcome.skip
            evaluation.retry_at = now + EVALUATION_RETRY_S if outcome.is_inconclusive else inf

    def get_skip(self, run: Run, task: str) -> TaskResult | None:
        """Return the result of a task whose condition is false for its current inputs."""
        evaluation = self.evaluations.get((run.id, task))
        if evaluation is None or evaluation.skip is None or task not in run.protected_tasks:
            return None
        return evaluation.skip if evaluation.task == self._describe(run, task) else None

    def may_skip(self, run: Run, task: str) -> bool:
        """Return whether a task's condition is being evaluated, or was found to be false."""
        evaluation = self.evaluations.get((run.id, task))
        return evaluation is not None and (evaluation.is_pending or evaluation.skip is not None)

    def pop_retries(self, now: float) -> list[TaskKey]:
        """Drop the evaluations that are due to be repeated, and return their tasks."""
        due = [key for key, evaluation in self.evaluations.items() if evaluation.retry_at <= now]
        for key in due:
            del self.evaluations[key]
        return due

    def deadline(self) -> float:
        return min((evaluation.retry_at for evaluation in self.evaluations.values()), default=inf)

    def _describe(self, run: Run, task: str) -> StartTask:
        assert run.submission is not None, "only submitted runs have tasks"
        inputs = describe_task(self.candidates.state, run, task, 0, run.submission.header.cid)
        return replace(inputs, account=self.candidates.get_quota_owner(run))

    def _may_run(self, run: Run, task: str) -> bool:
        candidates, me, spec = self.candidates, self.candidates.me, run.specs[task]
        return (
            candidates.state.authority.has_role(me, "work")
            and candidates.get_slots(me) > 0
            and candidates.offers(me, frozenset(label.lower() for label in spec.labels))
            and not candidates.get_policy_rejection(me, candidates.get_task_facts(run, spec))
        )
