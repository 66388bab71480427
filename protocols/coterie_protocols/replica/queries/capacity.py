"""Queries about which members can run which tasks."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from coterie_protocols.clock.ops import RunId, TaskSpec
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import TaskFacts
from coterie_protocols.scheduling.open_tasks import TaskKey
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.workers import Tags
from coterie_protocols.sync.messages import MemberUsage


@dataclass(frozen=True, slots=True)
class CapacityQueries:
    """The labels, slots, policies and limits of the members, as far as this peer knows them."""

    _scheduler: Scheduler

    def labels_of(self, peer: PeerId) -> frozenset[str]:
        """Return the labels of a member in lower case."""
        return self._scheduler.candidates.labels_of(peer)

    def offers(self, peer: PeerId, labels: Iterable[str]) -> bool:
        """Return whether a member offers all the labels, ignoring case. Its peer ID counts as a label."""
        return self._scheduler.candidates.offers(peer, frozenset(label.lower() for label in labels))

    def slots_of(self, peer: PeerId) -> int:
        """Return the number of tasks that a member runs concurrently."""
        return self._scheduler.candidates.slots_of(peer)

    def free_slots(self) -> dict[PeerId, int]:
        """Return the slots of each member minus its open claims."""
        return self._scheduler.claimer.free_slots()

    def is_draining(self, peer: PeerId) -> bool:
        """Return whether a member has stopped claiming tasks, because of a drain or a duplicate identity."""
        return self._scheduler.candidates.drains(peer)

    def has_worker(self, peer: PeerId, tags: Tags, *, free: bool = False) -> bool:
        """Return whether a member has a worker for the tags; with `free`, an idle one."""
        return self._scheduler.candidates.has_worker(peer, tags, free=free)

    def facts_of(self, run: Run, spec: TaskSpec) -> TaskFacts | None:
        """Return the facts on which policies evaluate a task; None if policies do not apply to it."""
        return self._scheduler.candidates.facts_of(run, spec)

    def policy_rejection(self, peer: PeerId, facts: TaskFacts | None) -> str:
        """Return why a member's policy rejects a task, or "" if it accepts it."""
        return self._scheduler.candidates.refusal_by(peer, facts)

    def limits_at(self, peer: PeerId, submitter: PeerId, *limits: str) -> tuple[MemberUsage, ...]:
        """Return the limits, out of `limits`, that a submitter has reached on a member's machine."""
        return self._scheduler.claimer.limits_at(peer, submitter, *limits)

    def priority_now(self, task: TaskKey, now: float) -> float | None:
        """Return the aged priority of an open task at a monotonic time; None if the task is not open."""
        return self._scheduler.claimer.priority_now(task, now)

    def demand_on(self, peers: Collection[PeerId]) -> list[TaskKey]:
        """Return the tasks that these members run, and the open tasks whose labels one of them offers."""
        scheduler = self._scheduler
        offered = [self.labels_of(peer) for peer in peers]
        waiting = [task.key for task in scheduler.open_tasks if any(task.labels <= labels for labels in offered)]
        remote = [key for key, lease in scheduler.leases.items() if lease.claim.author in peers and not lease.expired]
        local = [held.key for held in scheduler.held.values()] if scheduler.me in peers else []
        return [*waiting, *remote, *local]

    def is_blocked_by_isolation(self, *, at_most_once: bool) -> bool:
        """Return whether this peer must reach another member before it starts a task."""
        candidates = self._scheduler.candidates
        return candidates.alone() and candidates.needs_company(at_most_once)

    def ineligibility(self, run: RunId) -> str | None:
        """Return why this peer leaves a run to other members, or None if it does not."""
        return self._scheduler.claimer.unfit.get(run)
