"""The local queue of open tasks. Each task waits for its rank-based claim delay, and then for a free slot."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.clock.ops import RunId
from coterie_protocols.clock.placement import LargeInput
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.policy import TaskFacts
from coterie_protocols.priority_queue import QUEUE_MAX, WorkflowPriorityQueue, compute_aged_priority
from coterie_protocols.resources import parse_request
from coterie_protocols.scheduling.claims.assignment import compute_claim_order
from coterie_protocols.scheduling.claims.repository_turns import RepositoryTurns
from coterie_protocols.scheduling.claims.transfer_delays import MissingInput
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.settings import MemberLimits
from coterie_protocols.stimuli import TransferEstimated
from coterie_protocols.sync.messages import QUEUED, MemberUsage

TaskKey = tuple[RunId, str]
ClaimPrecedence = tuple[float, ...]
POSITION_BYTES: Final = 6
PASSED_OVER_S_MAX: Final = 600.0
"""How long a member may be passed over for members that run as many tasks, as all do on a machine with one slot."""
NO_RUNNING_TASKS: Final[Mapping[PeerId, int]] = {}


def is_careful(run: Run, task: str) -> bool:
    """Return whether a task is claimed cautiously, and only while another member is reachable.

    Grants make that unnecessary. In an at-most-once run that has them, the tasks that need none run no steps.
    """
    guarantee = "normal" if run.submission is None else run.submission.op.guarantee
    has_grants = task in run.protected_tasks or (guarantee == "at-most-once" and run.sequence is not None)
    return guarantee != "normal" and not has_grants


@dataclass(slots=True)
class OpenTask:
    """A task that may be claimed from `opens_at` (monotonic seconds) on. `ranking` is cached for `ranked_for`."""

    key: TaskKey
    member: PeerId
    """The member whose quota on this machine the task counts against (see `Candidates.get_quota_owner`)."""
    attempt: int
    supersedes: Cid | None
    opens_at: float
    priority: float
    lamport: int
    combined: bytes
    labels: frozenset[str]
    careful: bool
    facts: TaskFacts | None = None
    """The facts that policies check. None if there is nothing to execute."""
    tags: frozenset[str] | None = None
    """The tags of a worker task (see `workers.py`). None for a job, which occupies a slot instead."""
    counts_toward_limit: bool = True
    """Whether the task counts toward its member's queue limit. Tasks that this peer leaves to others do not."""
    preferred: PeerId | None = None
    """The member that ranks first, whatever its distance."""
    repository: str = ""
    is_batch: bool = False
    """Whether it is a batch of a distributed map."""
    may_spread: bool = False
    """Whether this is the first attempt of a job that runs steps."""
    is_conditional: bool = False
    assignee: PeerId | None = None
    """The member that claims first, so that the jobs of the run are spread (see `spread.py`)."""
    ranked_for: Authority | None = None
    ranking: tuple[PeerId, ...] = field(default=())
    is_nearest: bool = True
    """Whether this peer is the nearest eligible peer, busy or not.

    The flag steers peers that have a free slot to different tasks.
    """
    large_inputs: tuple[LargeInput, ...] = ()
    input_holder: PeerId | None = None
    """The member that produced the task's large cache or artifacts."""
    missing_blobs: dict[Cid, MissingInput] = field(default_factory=dict[Cid, MissingInput])
    """The large inputs that the shell has not reported as available."""
    requests_resources: bool = field(init=False)

    def __post_init__(self) -> None:
        self.requests_resources = self.tags is None and bool(parse_request(self.labels))

    @property
    def queue_key(self) -> tuple[PeerId, str, bool]:
        return self.member, self.repository, self.is_batch


_Queue = WorkflowPriorityQueue[TaskKey]


@dataclass(frozen=True, slots=True)
class _ReadyQueues:
    """The due tasks of one member and repository: `nearest` if this peer is the nearest candidate, or `fallback`."""

    nearest: _Queue = field(default_factory=_Queue)
    fallback: _Queue = field(default_factory=_Queue)


class OpenTasks:
    """The tasks that this peer may claim.

    Among the due tasks, those of the member with the fewest tasks running here go first, so that one member cannot
    starve the others. Among equals, a member that has been passed over for too long is next. Otherwise, tasks are
    ordered by priority. At equal priority, a member's repositories take turns, and then the tasks for which this peer
    is the nearest candidate go first.
    """

    def __init__(self, limits: MemberLimits) -> None:
        self._limits = limits
        self.repository_turns = RepositoryTurns()
        self._open_tasks: dict[TaskKey, OpenTask] = {}
        self.with_requests: dict[TaskKey, OpenTask] = {}
        """The tasks whose labels request resources."""
        self._overflow: dict[PeerId, dict[TaskKey, OpenTask]] = {}
        self._admitted: Counter[PeerId] = Counter()
        self._waiting: dict[TaskKey, OpenTask] = {}
        self._ready: dict[tuple[PeerId, str, bool], _ReadyQueues] = {}
        self._passed_over_since: dict[PeerId, float] = {}
        self._batches_yield_until = float("inf")

    def __iter__(self) -> Iterator[OpenTask]:
        return iter(self._open_tasks.values())

    def __len__(self) -> int:
        return len(self._open_tasks)

    @property
    def waiting(self) -> Iterable[OpenTask]:
        """The tasks whose claim delay has not elapsed, and therefore still depends on rank and peer status."""
        return self._waiting.values()

    def get(self, key: TaskKey) -> OpenTask | None:
        return self._open_tasks.get(key)

    def add(self, open_task: OpenTask) -> None:
        """Add or replace a task. If its member's queue is full, the task waits in the overflow."""
        self.remove(open_task.key)
        self._open_tasks[open_task.key] = open_task
        if open_task.requests_resources:
            self.with_requests[open_task.key] = open_task
        if not open_task.counts_toward_limit or self._limits.may_queue(
            open_task.member, self._admitted[open_task.member]
        ):
            self._admit(open_task)
        else:
            self._overflow.setdefault(open_task.member, {})[open_task.key] = open_task

    def _admit(self, open_task: OpenTask) -> None:
        self._admitted[open_task.member] += open_task.counts_toward_limit
        self._waiting[open_task.key] = open_task

    def admit(self, now: float) -> None:
        """Move tasks from the overflow into the queue, as far as each member's limit allows."""
        for member, overflow in list(self._overflow.items()):
            while overflow and self._limits.may_queue(member, self._admitted[member]):
                open_task = overflow.pop(next(iter(overflow)))
                open_task.opens_at = max(open_task.opens_at, now)
                self._admit(open_task)
            if not overflow:
                del self._overflow[member]

    def record_estimate(self, estimate: TransferEstimated, now: float) -> None:
        """Record how long the tasks that read a blob would have to wait for it."""
        for open_task in self._open_tasks.values():
            missing = open_task.missing_blobs.pop(estimate.blob, None)
            if missing is not None and estimate.remaining_s:
                delay_s = estimate.remaining_s + (max(0.0, now - open_task.opens_at) if estimate.is_running else 0.0)
                open_task.missing_blobs[estimate.blob] = MissingInput(
                    missing.holder, delay_s, estimate.is_running, True
                )

    def get_reached_limits(self) -> tuple[MemberUsage, ...]:
        """Return the usage of the members that have reached their queue limit on this machine."""
        return tuple(
            MemberUsage(member, QUEUED, count + len(self._overflow.get(member, ())), self._limits.queued_max)
            for member, count in self._admitted.items()
            if not self._limits.may_queue(member, count)
        )

    def remove(self, key: TaskKey) -> None:
        """Remove a task that may no longer be claimed."""
        open_task = self._open_tasks.pop(key, None)
        self.with_requests.pop(key, None)
        if open_task is None or self._overflow.get(open_task.member, {}).pop(key, None) is not None:
            return
        self._admitted[open_task.member] -= open_task.counts_toward_limit
        if open_task.is_batch:
            self._batches_yield_until = float("inf")
        if self._waiting.pop(key, None) is None:
            ready = self._ready[open_task.queue_key]
            (ready.nearest if key in ready.nearest else ready.fallback).remove(key)
            if not ready.nearest and not ready.fallback:
                del self._ready[open_task.queue_key]

    def pop_due(
        self, now: float, delays: Mapping[TaskKey, float | None], running: Mapping[PeerId, int] = NO_RUNNING_TASKS
    ) -> OpenTask | None:
        """Remove and return the task to claim now, if one is due.

        `delays` has the claim delay of each waiting task in seconds, or None if this peer is not eligible. `running`
        has the number of tasks that run here for each member.
        """
        candidate = self.peek_due(now, delays, running)
        if candidate is None:
            return None
        self.remove(candidate[1].key)
        self.record_turn(candidate[1].member)
        return candidate[1]

    def preview(self, now: float, delays: Mapping[TaskKey, float | None]) -> tuple[list[OpenTask], float]:
        """Return the tasks that are due and the time at which the next one is, without changing the queue."""
        due, next_due = list[OpenTask](), float("inf")
        for key, task in self._open_tasks.items():
            if key in self._overflow.get(task.member, ()):
                continue
            due_at = _get_due_time(task, delays) if key in self._waiting else now
            if due_at <= now:
                due.append(task)
            else:
                next_due = min(next_due, due_at)
        return due, next_due

    def record_turn(self, member: PeerId) -> None:
        """Record that one of a member's tasks was chosen."""
        self._passed_over_since.pop(member, None)

    def peek_due(
        self, now: float, delays: Mapping[TaskKey, float | None], running: Mapping[PeerId, int]
    ) -> tuple[ClaimPrecedence, OpenTask] | None:
        """Return the precedence and the task to claim now, if one is due. The least precedence goes first."""
        for item in [item for item in self._waiting.values() if _get_due_time(item, delays) <= now]:
            ready = self._ready.setdefault(item.queue_key, _ReadyQueues())
            queue = ready.nearest if item.is_nearest else ready.fallback
            if len(queue) < QUEUE_MAX:
                queue.push(item.key, item.priority, self._get_position(item), item.opens_at)
                del self._waiting[item.key]
        candidates: list[tuple[ClaimPrecedence, OpenTask]] = []
        runnable = list(self._get_runnable_queues(running))
        self._passed_over_since = {member: self._passed_over_since.get(member, now) for member, _ in runnable}
        for member, queue in runnable:
            queue.age(now)
            first = queue.peek()
            task = self._open_tasks[first.task]
            is_fallback = queue is self._ready[task.queue_key].fallback
            turn = min(self._passed_over_since[member] + PASSED_OVER_S_MAX, now)
            precedence = (running.get(member, 0), turn, first.aged, is_fallback, first.lamport)
            candidates.append((precedence, task))
        yielding = self._find_yielding_batches([task for _, task in candidates], now)
        candidates = [(precedence, task) for precedence, task in candidates if task.key not in yielding]
        candidates.sort(key=lambda item: item[0])
        return (
            (candidates[0][0], self._choose_repository([task for _, task in candidates], now)) if candidates else None
        )

    def _find_yielding_batches(self, tasks: Sequence[OpenTask], now: float) -> set[TaskKey]:
        """Return the batches that let other jobs of their priority go first. A map would otherwise block them all."""
        priority = min((task.priority for task in tasks if not task.is_batch), default=float("inf"))
        batches = {task.key for task in tasks if task.is_batch and task.priority >= priority}
        if batches:
            self._batches_yield_until = min(self._batches_yield_until, now + PASSED_OVER_S_MAX)
        return batches if now < self._batches_yield_until else set()

    def _choose_repository(self, tasks: Sequence[OpenTask], now: float) -> OpenTask:
        """Return the task of the repository whose turn it is, among those of the first task's member.

        A task may pass those that were submitted with a priority that it has reached. Their aging does not count, or
        an old backlog would stay ahead of every new task.
        """
        rivals, priority_max = list[OpenTask](), float("inf")
        for task in (task for task in tasks if task.member == tasks[0].member):
            if compute_aged_priority(task.priority, now - task.opens_at) <= priority_max:
                rivals.append(task)
            priority_max = min(priority_max, task.priority)
        return min(rivals, key=lambda task: self.repository_turns.get_precedence(task.repository))

    def _get_position(self, open_task: OpenTask) -> int:
        """Return the position of a task among tasks of equal priority.

        A peer that is not the nearest takes worker tasks in pseudorandom order, because the nearest member is about to
        claim the oldest ones.
        """
        if open_task.is_nearest or open_task.tags is None:
            return open_task.lamport
        return int.from_bytes(compute_claim_order(open_task.combined, self._limits.me)[1][:POSITION_BYTES], "big")

    def rerank(self) -> None:
        """Return all tasks to the waiting state, because the nearest candidate may have changed."""
        for open_task in list(self._open_tasks.values()):
            self.add(open_task)

    def _get_runnable_queues(self, running: Mapping[PeerId, int]) -> Iterator[tuple[PeerId, _Queue]]:
        """Yield the nonempty ready queues of the members that may run another task here."""
        for (member, _, _), ready in self._ready.items():
            if self._limits.may_run(member, running.get(member, 0)):
                yield from ((member, queue) for queue in (ready.nearest, ready.fallback) if queue)

    def get_next_due(
        self, delays: Mapping[TaskKey, float | None], running: Mapping[PeerId, int] = NO_RUNNING_TASKS
    ) -> float:
        """Return when the next task may be claimed: infinity if there is none, minus infinity if one is due."""
        if any(self._get_runnable_queues(running)):
            return float("-inf")
        return min((_get_due_time(open_task, delays) for open_task in self._waiting.values()), default=float("inf"))


def _get_due_time(open_task: OpenTask, delays: Mapping[TaskKey, float | None]) -> float:
    delay = delays.get(open_task.key)
    return float("inf") if delay is None else open_task.opens_at + delay
