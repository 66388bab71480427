"""Assigns tasks to workers: user programs that request one task at a time, as `coterie task next` does.

A worker task is a run with the event `task` and a single task, whose labels are `WORKER_LABEL` and the task's tags. No
machine offers `WORKER_LABEL`, so no machine executes the task as a job, even if it runs a release that does not support
workers. Members announce the tags of their waiting workers. These tags determine which members are candidates for a
task, regardless of slots.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.clock.ops import RunId, Submit, TaskSpec
from coterie_protocols.identity import PeerId
from coterie_protocols.names import RELEASE_LABEL
from coterie_protocols.presence.announcer import WorkerTags
from coterie_protocols.scheduling.claims.open_tasks import OpenTask, OpenTasks, TaskKey
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.settings import MemberLimits
from coterie_protocols.sync.messages import ANNOUNCED_WORKERS_MAX

WORKERS_BYTES_MAX: Final = 400
TAGS_TTL_S: Final = 10.0
TASK_EVENT: Final = "task"
WORKER_LABEL: Final = "coterie/worker"
"""The slash prevents users from configuring this label on a machine."""
SINGLETON_TAG_PREFIX: Final = "duty/"
"""The tag prefix of singleton tasks, which one member executes on behalf of all. Users cannot set such a tag."""

Tags = frozenset[str]
Attempt = tuple[RunId, str, int]


def build_worker_task(tags: Sequence[str]) -> TaskSpec:
    """Build the single task of a run for workers."""
    return TaskSpec("task", "task", (), (WORKER_LABEL, *tags))


def get_worker_tags(run: Submit) -> Tags | None:
    """Return the lowercase tags of a worker task, or None for a workflow run."""
    return _extract_tags(run.event, run.tasks[0].labels)


def _extract_tags(event: str, labels: Iterable[str]) -> Tags | None:
    if event != TASK_EVENT or WORKER_LABEL not in labels:
        return None
    return frozenset(label.lower() for label in labels) - {WORKER_LABEL, RELEASE_LABEL}


def is_singleton_task(run: Submit) -> bool:
    """Return whether the submission is a singleton task rather than one submitted by a user."""
    return has_singleton_tag(get_worker_tags(run))


def has_singleton_tag(tags: Tags | None) -> bool:
    return any(tag.startswith(SINGLETON_TAG_PREFIX) for tag in tags or ())


def is_for_workers(run: Run) -> bool:
    """Return whether the run is a worker task or a singleton task rather than a workflow run."""
    return run.origin is not None and _extract_tags(run.origin.event, run.origin.labels) is not None


def is_user_task(run: Run) -> bool:
    """Return whether the run is a worker task that a user submitted."""
    tags = None if run.origin is None else _extract_tags(run.origin.event, run.origin.labels)
    return tags is not None and not has_singleton_tag(tags)


def accepts_tags(offered: Tags, required: Tags) -> bool:
    """Return whether a worker with the tags `offered` accepts a task with the tags `required`.

    The worker must offer all required tags. A task without tags goes only to a worker without tags.
    """
    return required <= offered and bool(required) == bool(offered)


def select_announced_tags(free: Iterable[Tags], busy: Iterable[Tags] = ()) -> WorkerTags:
    """Return the distinct tag sets of idle and busy workers that fit into an announcement. Idle workers go first."""
    announced: tuple[list[tuple[str, ...]], list[tuple[str, ...]]] = ([], [])
    remaining_bytes = WORKERS_BYTES_MAX
    for kinds, selected in zip((free, busy), announced, strict=True):
        for tags in sorted({tuple(sorted(kind)) for kind in kinds}):
            size = 2 + sum(len(tag.encode()) + 2 for tag in tags)
            if size <= remaining_bytes and len(selected) < ANNOUNCED_WORKERS_MAX:
                selected.append(tags)
                remaining_bytes -= size
    return tuple(announced[0]), tuple(announced[1])


@dataclass(slots=True)
class LocalWorkers:
    """The workers connected to this peer, by a number that is never reused."""

    waiting: dict[int, Tags] = field(default_factory=dict[int, Tags])
    working: dict[int, Tags] = field(default_factory=dict[int, Tags])
    kinds: dict[Tags, float] = field(default_factory=dict[Tags, float])
    """The recently seen tag sets and their expiry times.

    Tag sets are remembered because most workers request another task as soon as they finish one.
    """

    def __bool__(self) -> bool:
        """Return whether any worker is connected or was recently."""
        return bool(self.waiting or self.working or self.kinds)

    def refresh(self, held: Container[int | None], now: float) -> None:
        """Update the known workers and tag sets. `held` contains the workers that have a task."""
        for worker in [worker for worker in self.working if worker not in held]:
            del self.working[worker]
        self.kinds = {tags: until for tags, until in self.kinds.items() if until > now}
        self.kinds |= dict.fromkeys((*self.waiting.values(), *self.working.values()), now + TAGS_TTL_S)

    def mark_working(self, worker: int) -> None:
        if worker in self.waiting:
            self.working[worker] = self.waiting.pop(worker)


@dataclass(slots=True)
class WorkerTaskQueues:
    """The open worker tasks, queued by tags, and the local workers that can take them."""

    limits: MemberLimits
    local: LocalWorkers
    chosen: dict[Attempt, int] = field(default_factory=dict[Attempt, int])
    """The worker assigned to each attempt that this peer has just claimed."""
    competitors: dict[Tags, frozenset[PeerId]] = field(default_factory=dict[Tags, frozenset[PeerId]])
    """For each tag set, the other members that had matching workers when the tasks were last ranked."""
    _queues: dict[Tags, OpenTasks] = field(default_factory=dict[Tags, OpenTasks])
    _tags: dict[TaskKey, Tags] = field(default_factory=dict[TaskKey, Tags])

    def __iter__(self) -> Iterator[OpenTask]:
        return (open_task for queue in self._queues.values() for open_task in queue)

    def __len__(self) -> int:
        return len(self._tags)

    def get(self, key: TaskKey) -> OpenTask | None:
        return self._queues[self._tags[key]].get(key) if key in self._tags else None

    def add(self, open_task: OpenTask) -> None:
        """Add or replace a task."""
        tags = open_task.tags or frozenset()
        self._tags[open_task.key] = tags
        self._queues.setdefault(tags, OpenTasks(self.limits)).add(open_task)

    def remove(self, key: TaskKey) -> None:
        """Remove a task that may no longer be claimed."""
        tags = self._tags.pop(key, None)
        if tags is None:
            return
        self._queues[tags].remove(key)
        if not self._queues[tags]:
            del self._queues[tags]
            self.competitors.pop(tags, None)

    def find_queues(self, offered: Iterable[Tags]) -> tuple[OpenTasks, ...]:
        """Return the queues whose tasks are accepted by workers with these tag sets."""
        tag_sets = set(offered)
        return tuple(
            queue
            for tags, queue in self._queues.items()
            if any(accepts_tags(worker_tags, tags) for worker_tags in tag_sets)
        )

    def update_competitors(self, find_competitors: Callable[[Tags], frozenset[PeerId]]) -> None:
        """Rerank the tasks of each queue whose set of competing members has changed."""
        for tags, queue in self._queues.items():
            competitors = find_competitors(tags)
            if competitors != self.competitors.get(tags):
                self.competitors[tags] = competitors
                queue.rerank()

    def pop_due(
        self, worker: int, now: float, delays: Mapping[TaskKey, float | None], running: Mapping[PeerId, int]
    ) -> OpenTask | None:
        """Remove and return the task to assign to a worker now, if one is due. See `OpenTasks.pop_due`."""
        queues = self.find_queues([self.local.waiting[worker]])
        candidates = [due for queue in queues if (due := queue.peek_due(now, delays, running)) is not None]
        if not candidates:
            return None
        _, open_task = min(candidates, key=lambda candidate: candidate[0])
        for queue in queues:
            queue.record_turn(open_task.member)
        self.remove(open_task.key)
        self.chosen[(*open_task.key, open_task.attempt)] = worker
        return open_task
