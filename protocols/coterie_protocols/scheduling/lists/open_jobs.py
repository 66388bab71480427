"""The open dispatchers and pilots, and the Hamming rule by which this peer chooses among them.

They are not in `OpenTasks`, because most pilots are spares that never run. There, they would count toward their
member's queue limit, have resources set aside, and look like demand for more machines.
"""

from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass, field

from coterie_protocols.clock.ops import RunId, TaskSpec
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.claims.assignment import ClaimOrder, compute_claim_order
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.claims.open_tasks import OpenTask, TaskKey
from coterie_protocols.scheduling.lists.jobs import ListKey, is_dispatcher

_Tasks = dict[TaskKey, OpenTask]


@dataclass(slots=True)
class OpenListJobs:
    """Each open task is in exactly one of `dispatchers`, `pilots` and `leftovers`."""

    dispatchers: _Tasks = field(default_factory=_Tasks)
    pilots: dict[ListKey, _Tasks] = field(default_factory=dict[ListKey, _Tasks])
    leftovers: dict[ListKey, _Tasks] = field(default_factory=dict[ListKey, _Tasks])
    """The pilots whose results are predetermined, usually because their dispatcher has ended."""
    failed_members: dict[RunId, frozenset[PeerId]] = field(default_factory=dict[RunId, frozenset[PeerId]])
    """A cache of the members on which a pilot of a run has failed. `remove` is called for every new result."""
    _groups: dict[TaskKey, ListKey] = field(default_factory=dict[TaskKey, ListKey])

    def __bool__(self) -> bool:
        return bool(self.dispatchers or self._groups)

    def __iter__(self) -> Iterator[OpenTask]:
        for tasks in (self.dispatchers, *self.pilots.values(), *self.leftovers.values()):
            yield from tasks.values()

    def get(self, key: TaskKey) -> OpenTask | None:
        if key not in self._groups:
            return self.dispatchers.get(key)
        group = self._groups[key]
        return self.pilots.get(group, {}).get(key) or self.leftovers[group][key]

    def is_leftover(self, key: TaskKey) -> bool:
        return key in self._groups and key in self.leftovers.get(self._groups[key], {})

    def add(self, task: OpenTask, spec: TaskSpec, *, has_result: bool) -> None:
        """Add or replace a dispatcher or a pilot."""
        self.remove(task.key)
        if is_dispatcher(spec):
            self.dispatchers[task.key] = task
            return
        group = self._groups[task.key] = (task.key[0], spec.job)
        lists = self.leftovers if has_result else self.pilots
        lists.setdefault(group, {})[task.key] = task

    def remove(self, key: TaskKey) -> None:
        """Remove a task that may no longer be claimed."""
        self.failed_members.pop(key[0], None)
        self.dispatchers.pop(key, None)
        group = self._groups.pop(key, None)
        if group is None:
            return
        lists = self.pilots if key in self.pilots.get(group, {}) else self.leftovers
        del lists[group][key]
        if not lists[group]:
            del lists[group]


@dataclass(frozen=True, slots=True)
class RankedTask:
    """An open task, the number of nearer members that could take it now, and when this peer stops waiting for them."""

    task: OpenTask
    nearer: int
    due_at: float


def rank_task(candidates: Candidates, task: OpenTask, takers: Container[PeerId]) -> RankedTask:
    """Apply the Hamming rule. `takers` has the members that could take the task now."""
    settings, ranking = candidates.settings, candidates.get_ranking(task)
    nearer = sum(peer in takers for peer in ranking[: ranking.index(candidates.me)])
    stagger_s = settings.careful_stagger_s if task.careful else settings.stagger_s
    return RankedTask(task, nearer, task.opens_at + nearer * stagger_s)


def sort_by_preference(me: PeerId, ranked: Iterable[RankedTask]) -> list[OpenTask]:
    """Order interchangeable pilots so that members which choose at the same moment tend to take different ones."""

    def get_preference(item: RankedTask) -> tuple[int, int, ClaimOrder]:
        return item.nearer, item.task.attempt, compute_claim_order(item.task.combined, me)

    return [item.task for item in sorted(ranked, key=get_preference)]
