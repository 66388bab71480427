"""Ranks the members that could execute a task, and computes how long this peer waits for nearer ones."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import EVERYTHING, Policy, TaskFacts, refusal
from coterie_protocols.presence.presence import Presence
from coterie_protocols.scheduling.assignment import rank
from coterie_protocols.scheduling.open_tasks import OpenTask
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.settings import SchedulerSettings
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.task_facts import task_facts
from coterie_protocols.scheduling.workers import Tags, WorkersHere, is_duty, tags_of, takes
from coterie_protocols.sync.messages import DISK, RUNNING, MemberUsage


@dataclass(slots=True)
class Candidates:
    """The local view of the members' labels, slots, policies and workers."""

    me: PeerId
    settings: SchedulerSettings
    state: State
    presence: Presence
    policy: Policy = field(init=False)
    workers: WorkersHere = field(default_factory=WorkersHere)
    draining: bool = False
    """Whether the user or an admin has asked this peer to claim no new tasks."""
    has_twin: bool = False
    """Whether another daemon is running with this peer's key."""

    def __post_init__(self) -> None:
        self.policy = self.settings.policy

    def wait(self, open_task: OpenTask, free: Mapping[PeerId, int]) -> float | None:
        """Return how many seconds to wait for nearer peers before claiming, or None if this peer cannot execute the
        task.
        """
        if not self.serves(open_task):
            return None
        stagger = self.settings.careful_stagger_s if open_task.careful else self.settings.stagger_s
        nearer = [peer for peer in self._nearer(open_task) if self._fits(peer, open_task)]
        open_task.nearest = not nearer
        return stagger * sum(1 for peer in nearer if self._is_free(peer, open_task.tags, free))

    def serves(self, open_task: OpenTask) -> bool:
        """Return whether this peer's role, labels and policy allow it to execute the task."""
        if not self._offers(self.me, open_task) or not self.state.authority.may(self.me, "work"):
            return False
        return not self.refusal_by(self.me, open_task.facts)

    def _nearer(self, open_task: OpenTask) -> tuple[PeerId, ...]:
        ranking = self._ranking(open_task)
        return ranking[: ranking.index(self.me)]

    def _fits(self, peer: PeerId, open_task: OpenTask) -> bool:
        if not self.presence.alive(peer) or not self._offers(peer, open_task):
            return False
        return not self.refusal_by(peer, open_task.facts) and not self.limits_at(peer, open_task.member, DISK, RUNNING)

    def _offers(self, peer: PeerId, open_task: OpenTask) -> bool:
        if open_task.tags is None:
            return self.offers(peer, open_task.labels)
        return self.has_worker(peer, open_task.tags, free=peer == self.me)

    def has_worker(self, peer: PeerId, tags: Tags, *, free: bool = False) -> bool:
        """Return whether a member has a worker for these tags, as far as is known. With `free`, it must be idle."""
        return any(takes(offered, tags) for offered in self._workers_of(peer, free))

    def rivals(self, tags: Tags) -> frozenset[PeerId]:
        """Return the other online members that have workers for these tags."""
        peers = (peer for peer in self.state.members if peer != self.me)
        return frozenset(peer for peer in peers if self.presence.alive(peer) and self.has_worker(peer, tags))

    def _workers_of(self, peer: PeerId, free: bool) -> Iterable[Tags]:
        if peer == self.me:
            return self.workers.waiting.values() if free else self.workers.kinds
        announcement = self.presence.sighting(peer).announcement
        if announcement is None:
            return ()
        return map(frozenset, (*announcement.workers, *(() if free else announcement.busy_workers)))

    def _is_free(self, peer: PeerId, tags: Tags | None, free: Mapping[PeerId, int]) -> bool:
        return free.get(peer, 0) > 0 if tags is None else self.has_worker(peer, tags, free=True)

    def _ranking(self, open_task: OpenTask) -> tuple[PeerId, ...]:
        authority = self.state.authority
        if open_task.ranked_for is not authority:
            workers = [peer for peer in authority.members if authority.may(peer, "work")]
            open_task.ranked_for, open_task.ranking = authority, tuple(rank(open_task.combined, workers))
        return open_task.ranking

    def labels_of(self, peer: PeerId) -> frozenset[str]:
        """Return a peer's labels in lower case, from its announcement or else from its entry."""
        if peer == self.me:
            return self.settings.labels
        announcement = self.presence.sighting(peer).announcement
        member = self.state.members.get(peer)
        labels = announcement.labels if announcement else member.labels if member else ()
        return frozenset(label.lower() for label in labels)

    def offers(self, peer: PeerId, labels: frozenset[str]) -> bool:
        """Return whether a peer offers all of these lowercase labels.

        Its peer id counts as a label, so that a job can target one machine.
        """
        return labels - {peer.lower()} <= self.labels_of(peer)

    def policy_of(self, peer: PeerId) -> Policy:
        """Return the policy that a peer announces. Without an announcement, everything is allowed."""
        if peer == self.me:
            return self.policy
        announcement = self.presence.sighting(peer).announcement
        return announcement.policy if announcement else EVERYTHING

    def facts_of(self, run: Run, task: TaskSpec) -> TaskFacts | None:
        """Return the facts that policies check. Return None for a singleton task or if the submission is unknown."""
        if run.submission is None or is_duty(run.submission.op):
            return None
        facts = task_facts(run.submission.op, self.state.owners(run), task)
        return facts if tags_of(run.submission.op) is None else replace(facts, for_worker=True)

    def refusal_by(self, peer: PeerId, facts: TaskFacts | None) -> str:
        """Return why a peer's policy rejects a task, or "" if it accepts the task or there are no facts to check."""
        policy = self.policy_of(peer)
        return "" if facts is None or policy == EVERYTHING else refusal(policy, facts)

    def account(self, run: Run) -> PeerId:
        """Return the member whose quota on this machine a run counts against, normally its submitter.

        A run that this machine started for a registered workflow counts against the member that registered the
        workflow.
        """
        assert run.submission is not None, "only submitted runs count against a quota"
        submitter, trigger_key = run.submission.header.author, run.submission.op.occasion
        registration = self.state.registrations.get(trigger_key.workflow) if trigger_key else None
        return (
            submitter
            if submitter != self.me or registration is None or registration.op.shared
            else registration.header.author
        )

    def limits_at(self, peer: PeerId, member: PeerId, *limits: str) -> tuple[MemberUsage, ...]:
        """Return the limits, out of `limits`, that `member` has reached according to the announcement of `peer`."""
        announcement = self.presence.sighting(peer).announcement
        if announcement is None or peer == member:
            return ()
        return tuple(usage for usage in announcement.reached if usage.member == member and usage.limit in limits)

    def slots_of(self, peer: PeerId) -> int:
        """Return the number of tasks that a peer runs concurrently, from its announcement or else from its entry."""
        if peer == self.me:
            return 0 if self.paused else self.settings.slots
        announcement = self.presence.sighting(peer).announcement
        member = self.state.members.get(peer)
        return announcement.slots if announcement else member.slots if member else 0

    @property
    def paused(self) -> bool:
        """Whether this peer claims no new tasks."""
        return self.draining or self.has_twin

    def drains(self, peer: PeerId) -> bool:
        """Return whether a peer has stopped claiming new tasks."""
        announcement = self.presence.sighting(peer).announcement
        return self.paused if peer == self.me else announcement is not None and announcement.draining

    def alone(self) -> bool:
        """Return whether no other member is connected."""
        return not self.presence.connected(self.state.members)

    def needs_company(self, careful: bool) -> bool:
        """Return whether a task must stop while no other member is connected. Never true with a single member."""
        return (self.settings.when_isolated == "stop" or careful) and len(self.state.members) > 1
