"""Queries about which members can run which tasks."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from coterie_protocols.clock.event_graph import EventReader
from coterie_protocols.clock.ops import Claim, RunId, TaskSpec
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import Policy, TaskFacts
from coterie_protocols.resources import MachineStatus, Resources
from coterie_protocols.scheduling.blob_replication import rank_source_fetchers
from coterie_protocols.scheduling.claims.open_tasks import TaskKey
from coterie_protocols.scheduling.claims.workers import Tags
from coterie_protocols.scheduling.file_access import FileAccess
from coterie_protocols.scheduling.fitness import Fitness
from coterie_protocols.scheduling.lists.jobs import JobKind
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.tasks.task import ClaimRecord
from coterie_protocols.sync.messages import MemberUsage


@dataclass(frozen=True, slots=True)
class CapacityQueries:
    """The labels, slots, policies and limits of the members, as far as this peer knows them."""

    _scheduler: Scheduler
    _stored: EventReader

    @property
    def fitness(self) -> Fitness:
        return Fitness(self._scheduler.candidates)

    @property
    def file_access(self) -> FileAccess:
        return FileAccess(self._scheduler.candidates)

    def get_labels(self, peer: PeerId) -> frozenset[str]:
        """Return the labels of a member in lower case."""
        return self._scheduler.candidates.get_labels(peer)

    def offers(self, peer: PeerId, labels: Iterable[str]) -> bool:
        """Return whether a member offers all the labels, ignoring case. Its peer ID counts as a label."""
        return self._scheduler.candidates.offers(peer, frozenset(label.lower() for label in labels))

    def list_ceded_labels(self, peer: PeerId, labels: Iterable[str]) -> list[str]:
        """Return the labels for which a member only substitutes, and that it leaves to other members."""
        return self._scheduler.candidates.list_ceded_labels(peer, frozenset(label.lower() for label in labels))

    def get_machine(self, peer: PeerId) -> MachineStatus | None:
        """Return the capacity and condition of a member, or None if it has not announced them."""
        return self._scheduler.candidates.get_machine(peer)

    def get_pause_reason(self, peer: PeerId) -> str:
        """Return why a member's `pause` setting or a fault stops it from claiming jobs now, or ""."""
        return self._scheduler.candidates.get_pause_reason(peer)

    def get_request(self, peer: PeerId, labels: Iterable[str]) -> Resources:
        """Return the resources that a job with these labels reserves on a member."""
        return self._scheduler.candidates.get_request(peer, labels)

    def sum_reserved(self) -> dict[PeerId, Resources]:
        """Return the resources that the running jobs of each member reserve."""
        return self._scheduler.claimer.sum_reserved()

    def get_slots(self, peer: PeerId) -> int:
        """Return the number of tasks that a member runs concurrently."""
        return self._scheduler.candidates.get_slots(peer)

    def count_free_slots(self) -> dict[PeerId, int]:
        """Return the slots of each member minus its open claims."""
        return self._scheduler.claimer.count_free_slots()

    def list_held_claims(self, peer: PeerId) -> list[ClaimRecord]:
        """Return the claims that an online member holds, including those whose tasks are in their grace period.

        For other members, this reads the last heartbeat, which lists at most `ANNOUNCED_CLAIMS_MAX` claims. The log is
        not enough: a cancelled task can stay claimed forever if its daemon was killed.
        """
        scheduler, state = self._scheduler, self._scheduler.state
        if peer == scheduler.me:
            return [held.claim for held in scheduler.held.values()]
        announcement = scheduler.presence.get_status(peer).announcement
        if announcement is None or not scheduler.presence.is_alive(peer):
            return []
        return [
            claim
            for cid in dict.fromkeys(announcement.claims)
            if (event := self._stored.event(cid)) is not None and event.header.author == peer
            for op in event.ops
            if isinstance(op, Claim) and (run := state.run(op.run)) is not None and op.task in run.specs
            for claim in run.get_claims(op.task)
            if claim.cid == cid and not any(run.get_claim_outcome(claim, state.authority))
        ]

    def has_begun(self, claim: ClaimRecord) -> bool:
        """Return whether another member's job with an `if` counts as running."""
        announcement = self._scheduler.presence.get_status(claim.author).announcement
        if announcement and (claim.cid in announcement.list_begun_claims()):
            return True
        # The lease remembers it for the time between the holder's last announcement of the claim and its result.
        lease = self._scheduler.leases.get((claim.op.run, claim.op.task))
        return lease is not None and lease.claim.cid == claim.cid and lease.has_begun

    def find_stopping_tasks(self) -> dict[TaskKey, ClaimRecord]:
        """Return the tasks that count as ended, but that their machines are still stopping."""
        state = self._scheduler.state
        return {
            (run.id, claim.op.task): claim
            for peer in state.members
            for claim in self.list_held_claims(peer)
            if (run := state.run(claim.op.run)) is not None and claim.op.task in run.specs
            if (view := run.get_view(claim.op.task, state.authority)).status is not None and view.done is None
        }

    def is_draining(self, peer: PeerId) -> bool:
        """Return whether a member has stopped claiming tasks, because of a drain or a duplicate identity."""
        return self._scheduler.candidates.is_draining(peer)

    def has_worker(self, peer: PeerId, tags: Tags, *, free: bool = False) -> bool:
        """Return whether a member has a worker for the tags; with `free`, an idle one."""
        return self._scheduler.candidates.has_worker(peer, tags, free=free)

    def get_task_facts(self, run: Run, spec: TaskSpec) -> TaskFacts | None:
        """Return the facts on which policies evaluate a task; None if policies do not apply to it."""
        return self._scheduler.candidates.get_task_facts(run, spec)

    def get_policy(self, peer: PeerId) -> Policy:
        """Return the policy that a member has announced."""
        return self._scheduler.candidates.get_policy(peer)

    def get_policy_rejection(self, peer: PeerId, facts: TaskFacts | None) -> str:
        """Return why a member's policy rejects a task, or "" if the policy accepts the task."""
        return self._scheduler.candidates.get_policy_rejection(peer, facts)

    def get_restriction(self, peer: PeerId, facts: TaskFacts | None) -> str:
        """Return the part of `get_policy_rejection` that the owner has not chosen, as a phrase without a subject."""
        return self._scheduler.candidates.get_restriction(peer, facts)

    def get_reached_limits(self, peer: PeerId, submitter: PeerId, *limits: str) -> tuple[MemberUsage, ...]:
        """Return the limits, out of `limits`, that a submitter has reached on a member's machine."""
        return self._scheduler.claimer.get_reached_limits(peer, submitter, *limits)

    def get_current_priority(self, task: TaskKey, now: float) -> float | None:
        """Return the aged priority of an open task at a monotonic time; None if the task is not open."""
        return self._scheduler.claimer.get_current_priority(task, now)

    def get_demand(self, peers: Collection[PeerId]) -> list[TaskKey]:
        """Return the tasks that these members run, and the open tasks whose labels one of them offers.

        Dispatchers and open pilots are no demand for slots.
        """
        scheduler = self._scheduler
        offers = scheduler.candidates.offers
        waiting = [task.key for task in scheduler.open_tasks if any(offers(peer, task.labels) for peer in peers)]
        remote = [key for key, lease in scheduler.leases.items() if lease.claim.author in peers and not lease.expired]
        local = [held.key for held in scheduler.held.values()] if scheduler.me in peers else []
        kinds = {key: scheduler.candidates.get_kind(scheduler.me, key) for key in (*remote, *local)}
        return [*waiting, *(key for key, kind in kinds.items() if kind is not JobKind.DISPATCHER)]

    def is_blocked_by_isolation(self, *, at_most_once: bool) -> bool:
        """Return whether this peer must reach another member before it starts a task."""
        candidates = self._scheduler.candidates
        return candidates.is_isolated() and candidates.requires_connectivity(at_most_once)

    def get_ineligibility_reason(self, run: RunId, task: str) -> str | None:
        """Return why this peer leaves a task to other members, or None if it does not."""
        return self._scheduler.claimer.get_ineligibility_reason((run, task))

    def list_source_fetchers(self, run: Run) -> list[PeerId]:
        """Return the online members that may fetch a run's source tree, the most likely first."""
        runners, others = rank_source_fetchers(self._scheduler.candidates, run)
        return [*runners, *others]
