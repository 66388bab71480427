"""Ranks the members that could execute a task, and computes how long this peer waits for nearer ones."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.identity import PEER_LABEL_PREFIX, PeerId
from coterie_protocols.names import (
    DISPATCHER_LABEL,
    FORMATS_LABEL,
    IMPLICIT_LABELS,
)
from coterie_protocols.policy import ALLOW_ALL, LACKS_SANDBOX, Policy, TaskFacts, find_policy_violation
from coterie_protocols.presence.presence import Presence
from coterie_protocols.privileges import explain_missing_privilege
from coterie_protocols.resources import (
    HEAVY_LOAD_PERCENT,
    NO_RESOURCES,
    MachineStatus,
    Resources,
    parse_request,
    parse_resource_label,
)
from coterie_protocols.runner_labels import (
    EXPLICIT_PREFIX,
    has_other_architecture,
    is_x64_label,
    resolve_provider_label,
)
from coterie_protocols.scheduling.authority.approval import get_gate
from coterie_protocols.scheduling.claims.assignment import compute_claim_order, rank
from coterie_protocols.scheduling.claims.open_tasks import OpenTask, TaskKey
from coterie_protocols.scheduling.claims.task_facts import collect_task_facts
from coterie_protocols.scheduling.claims.transfer_delays import compute_transfer_delay, is_short_transfer
from coterie_protocols.scheduling.claims.workers import (
    LocalWorkers,
    Tags,
    accepts_tags,
    get_worker_tags,
    is_singleton_task,
)
from coterie_protocols.scheduling.claims.x64_labels import X64Labels
from coterie_protocols.scheduling.lists.jobs import JobKind, is_dispatcher, is_pilot
from coterie_protocols.scheduling.repositories import INDEX_TOPIC
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.settings import SchedulerSettings
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.tasks.task import ClaimRecord
from coterie_protocols.scheduling.versions import MemberVersions
from coterie_protocols.sync.messages import (
    DISK,
    FORMATS_VERSION,
    RUNNING,
    MemberUsage,
)

ASSIGNEE_STAGGERS: Final = 3
"""The extra wait for a job's assignee, which must first learn of the job, and whose claim must then arrive here."""


@dataclass(slots=True)
class Candidates:
    """The local view of the members' labels, slots, resources, policies and workers."""

    me: PeerId
    settings: SchedulerSettings
    state: State
    presence: Presence
    versions: MemberVersions
    policy: Policy = field(init=False)
    machine: MachineStatus | None = field(init=False)
    x64_labels: X64Labels = field(init=False)
    workers: LocalWorkers = field(default_factory=LocalWorkers)
    draining: bool = False
    """Whether the user or an admin has asked this peer to claim no new tasks."""
    has_duplicate: bool = False
    """Whether another daemon is running with this peer's key."""
    is_offer_known: bool = True
    """Whether the online members know which jobs this peer accepts (see `replica/offer_acks.py`)."""
    is_unanswered: bool = False
    """Whether a lease has expired for lack of a response, and no member has responded since."""

    def __post_init__(self) -> None:
        self.policy = self.settings.policy
        self.machine = self.settings.machine
        self.x64_labels = X64Labels(self.me, self.state, self.presence)

    def compute_claim_delay(
        self, open_task: OpenTask, free: Mapping[PeerId, int], reserved: Mapping[PeerId, Resources]
    ) -> float | None:
        """Return how many seconds to wait for better-placed peers before claiming the task.

        `free` has each member's free slots, and `reserved` the resources of its running jobs. Return None if this peer
        cannot execute the task.
        """
        if not self.can_execute(open_task):
            return None
        stagger = self.settings.careful_stagger_s if open_task.careful else self.settings.stagger_s
        preferred = [peer for peer in self._list_preferred_peers(open_task) if self.is_eligible(peer, open_task)]
        open_task.is_nearest = not preferred

        def count_free(peers: Iterable[PeerId]) -> int:
            return sum(
                self._is_free(peer, open_task.tags, free) and self.has_resources(peer, open_task, reserved)
                for peer in peers
            )

        is_assigned = open_task.assignee == self.me
        if open_task.assignee is None:
            delay = stagger * count_free(preferred)
        else:
            delay = 0.0 if is_assigned else stagger * (count_free({open_task.assignee, *preferred}) + ASSIGNEE_STAGGERS)
        if open_task.missing_blobs and not (is_assigned and is_short_transfer(open_task.missing_blobs.values())):
            runners = (peer for peer in self.get_ranking(open_task) if peer != self.me and self.get_slots(peer))
            if others := [peer for peer in runners if self.is_eligible(peer, open_task)]:
                free_count = count_free(others)
                turn_s = stagger * (free_count + 1) if free_count else 0.0
                delay = compute_transfer_delay(open_task.missing_blobs.values(), delay, turn_s, others)
        return delay

    def find_nearer_rivals(self, run: Run, claim: ClaimRecord) -> set[PeerId]:
        """Return the members that must acknowledge our claim: the nearer ones that could claim the same attempt.

        Busy, paused and draining members are included, because they may become available at any moment, and so are
        members that lack only disk space. A member whose lease on the previous attempt has expired is not.
        """
        assert run.submission is not None, "only submitted runs have claims"
        authority, spec = self.state.authority, run.specs[claim.op.task]
        if get_gate(spec) is not None:  # a gate runs no steps
            return set()
        combined, tags = run.compute_ranking_hash(spec.id, claim.op.attempt), get_worker_tags(run.submission.op)
        labels = frozenset(label.lower() for label in spec.labels if not parse_resource_label(label).disk)
        facts = self.get_task_facts(run, spec)
        superseded = (previous for previous in run.get_claims(spec.id) if previous.cid == claim.op.supersedes)
        lost = {previous.author for previous in superseded if not any(run.get_claim_outcome(previous, authority))}

        def is_rival(peer: PeerId) -> bool:
            if not authority.has_role(peer, "work") or compute_claim_order(combined, peer) >= claim.order:
                return False
            announcement = self.presence.get_status(peer).announcement
            if announcement is None:
                return False
            if self.get_policy_rejection(peer, facts):
                return False
            if tags is not None:
                return self.has_worker(peer, tags)
            runs_jobs = announcement.slots > 0 or announcement.draining or bool(self.get_pause_reason(peer))
            return runs_jobs and self.matches(peer, labels)  # it may not know yet that it must leave the job to others

        return {peer for peer in authority.members.keys() - lost if self.presence.is_alive(peer) and is_rival(peer)}

    def find_other_runners(self) -> set[PeerId]:
        """Return the other online members that may be running jobs."""
        authority = self.state.authority
        return {
            peer
            for peer in authority.members.keys() - {self.me}
            if authority.has_role(peer, "work") and self.presence.is_alive(peer)
        }

    def can_execute(self, open_task: OpenTask) -> bool:
        """Return whether this peer's role, labels and policy allow it to execute the task."""
        if not self._offers(self.me, open_task) or not self.state.authority.has_role(self.me, "work"):
            return False
        return not self.get_policy_rejection(self.me, open_task.facts)

    def _list_preferred_peers(self, open_task: OpenTask) -> Iterable[PeerId]:
        """Return the peers that claim before this one: the nearer ones, unless one machine is much busier."""
        ranking = self.get_ranking(open_task)
        position = ranking.index(self.me)
        if self.machine is None or open_task.tags is not None:
            return ranking[:position]
        return [
            *(peer for peer in ranking[:position] if not self.is_much_busier(peer, self.me)),
            *(peer for peer in ranking[position + 1 :] if self.is_much_busier(self.me, peer)),
        ]

    def is_much_busier(self, peer: PeerId, other: PeerId) -> bool:
        """Return whether `peer` is so heavily loaded that it lets `other` claim first."""
        machine = self.get_machine(peer)
        if machine is None or machine.load_percent < HEAVY_LOAD_PERCENT:
            return False
        other_machine = self.get_machine(other)
        return other_machine is not None and machine.is_much_busier_than(other_machine)

    def has_resources(self, peer: PeerId, open_task: OpenTask, reserved: Mapping[PeerId, Resources]) -> bool:
        """Return whether the unreserved resources of a peer cover a task's request."""
        if not open_task.requests_resources:
            return True
        return self.get_request(peer, open_task.labels).fits_in(self.get_available(peer, reserved))

    def get_machine(self, peer: PeerId) -> MachineStatus | None:
        """Return the capacity and condition of a peer, or None if it has not announced them."""
        if peer == self.me:
            return self.machine
        announcement = self.presence.get_status(peer).announcement
        return announcement.machine if announcement else None

    def get_pause_reason(self, peer: PeerId) -> str:
        """Return why a peer's `pause` setting or a fault stops it from claiming jobs now, or ""."""
        machine = self.get_machine(peer)
        return machine.pause_reason if machine else ""

    def get_request(self, peer: PeerId, labels: Iterable[str]) -> Resources:
        """Return the resources that a job with these labels reserves on a peer."""
        return parse_request(labels, self.get_labels(peer))

    def get_kind(self, peer: PeerId, key: TaskKey) -> JobKind:
        """Return how a task uses the slots of a peer."""
        run = self.state.run(key[0])
        spec = None if run is None else run.specs.get(key[1])
        if spec is not None and is_dispatcher(spec):
            return JobKind.DISPATCHER
        if spec is None or not is_pilot(spec):
            return JobKind.ORDINARY
        return JobKind.RESERVING_PILOT if self.get_request(peer, spec.labels) else JobKind.BORROWER

    def get_available(self, peer: PeerId, reserved: Mapping[PeerId, Resources]) -> Resources:
        """Return the resources of a peer that its running jobs have not reserved."""
        machine = self.get_machine(peer)
        return machine.total - reserved.get(peer, NO_RESOURCES) if machine else NO_RESOURCES

    def is_eligible(self, peer: PeerId, open_task: OpenTask, limits: Iterable[str] = (DISK, RUNNING)) -> bool:
        """Return whether a member is online and would accept the task within `limits`, if it had a free slot."""
        if (peer != self.me and not self.presence.is_alive(peer)) or not self._offers(peer, open_task):
            return False
        return not self.get_policy_rejection(peer, open_task.facts) and not self.get_reached_limits(
            peer, open_task.member, *limits
        )

    def _offers(self, peer: PeerId, open_task: OpenTask) -> bool:
        if open_task.tags is None:
            return self.offers(peer, open_task.labels)
        return self.has_worker(peer, open_task.tags, free=peer == self.me)

    def has_worker(self, peer: PeerId, tags: Tags, *, free: bool = False) -> bool:
        """Return whether a member is known to have a worker for these tags. With `free`, the worker must be idle."""
        return any(accepts_tags(offered, tags) for offered in self._get_worker_tags(peer, free))

    def find_competitors(self, tags: Tags) -> frozenset[PeerId]:
        """Return the other online members that have workers for these tags."""
        peers = (peer for peer in self.state.members if peer != self.me)
        return frozenset(peer for peer in peers if self.presence.is_alive(peer) and self.has_worker(peer, tags))

    def _get_worker_tags(self, peer: PeerId, free: bool) -> Iterable[Tags]:
        if peer == self.me:
            return self.workers.waiting.values() if free else self.workers.kinds
        announcement = self.presence.get_status(peer).announcement
        if announcement is None:
            return ()
        return map(frozenset, (*announcement.workers, *(() if free else announcement.busy_workers)))

    def _is_free(self, peer: PeerId, tags: Tags | None, free: Mapping[PeerId, int]) -> bool:
        return free.get(peer, 0) > 0 if tags is None else self.has_worker(peer, tags, free=True)

    def get_ranking(self, open_task: OpenTask) -> tuple[PeerId, ...]:
        """Return the members with the `work` role: the preferred one, and then the nearest first."""
        authority = self.state.authority
        if open_task.ranked_for is not authority:
            workers = [peer for peer in authority.members if authority.has_role(peer, "work")]
            ranking = sorted(rank(open_task.combined, workers), key=lambda peer: peer != open_task.preferred)
            open_task.ranked_for, open_task.ranking = authority, tuple(ranking)
        return open_task.ranking

    def get_labels(self, peer: PeerId) -> frozenset[str]:
        """Return a peer's labels in lower case, from its announcement or else its membership record."""
        if peer == self.me:
            return self.settings.labels
        announcement = self.presence.get_status(peer).announcement
        member = self.state.members.get(peer)
        labels = announcement.labels if announcement else member.labels if member else ()
        return frozenset(label.lower() for label in labels)

    def offers(self, peer: PeerId, labels: frozenset[str]) -> bool:
        """Return whether a peer matches all of these lowercase labels, and leaves none of them to other members."""
        return self.matches(peer, labels) and not self.list_ceded_labels(peer, labels)

    def list_ceded_labels(self, peer: PeerId, labels: frozenset[str]) -> list[str]:
        """Return the labels for which a peer only substitutes, and that another member offers itself.

        A job that also names the peer or its architecture has chosen it.
        """
        hosted = [label for label in labels if is_x64_label(label) or resolve_provider_label(label) != label]
        if not hosted or peer.lower() in labels:
            return []
        own = self.get_labels(peer)
        is_foreign = has_other_architecture(own) and not labels & own & {"arm64", "arm", "x86"}

        def is_ceded(label: str) -> bool:
            if (implied := resolve_provider_label(label)) != label:
                if label in own:
                    return False
                workers = (other for other in self.state.members if self.state.authority.has_role(other, "work"))
                if any(label in self.get_labels(other) for other in workers):
                    return True
            if not is_foreign or not is_x64_label(implied) or EXPLICIT_PREFIX + implied in own:
                return False
            return self.x64_labels.is_offered(implied, self.settings.labels, self.settings.slots)

        return sorted(label for label in hosted if {label, resolve_provider_label(label)} & own and is_ceded(label))

    def matches(self, peer: PeerId, labels: frozenset[str]) -> bool:
        """Return whether a peer has all of these lowercase labels, or the GitHub labels that they imply.

        Its peer id counts as a label, so that a job can target one machine. It also has the resource labels that its
        capacity covers.
        """
        if self.state.authority.is_temporary(peer) and any(_is_reserved(label, peer) for label in labels):
            return False
        if FORMATS_LABEL in labels and peer in self.state.members and self.versions.get_version(peer) < FORMATS_VERSION:
            return False
        own = self.get_labels(peer)
        unlisted = labels - {peer.lower(), *IMPLICIT_LABELS} - own
        if unlisted:
            unlisted = frozenset(map(resolve_provider_label, unlisted)) - own
        if not unlisted:
            return True
        machine = self.get_machine(peer)
        if machine is None or not all(map(parse_resource_label, unlisted)):
            return False
        return parse_request(unlisted).fits_in(machine.per_job)

    def get_policy(self, peer: PeerId) -> Policy:
        """Return the policy that a peer announces. Without an announcement, everything is allowed."""
        if peer == self.me:
            return self.policy
        announcement = self.presence.get_status(peer).announcement
        return announcement.policy if announcement else ALLOW_ALL

    def get_task_facts(self, run: Run, task: TaskSpec) -> TaskFacts | None:
        """Return the facts that policies check. Return None for a singleton task or if the submission is unknown."""
        if run.submission is None or is_singleton_task(run.submission.op):
            return None
        facts = collect_task_facts(run.submission.op, self.state.get_owners(run), task)
        if run.origin is not None and run.origin.claims_fetched:
            facts = replace(facts, added_by=self.state.list_note_authors(INDEX_TOPIC, run.origin.repository_id))
        return facts if get_worker_tags(run.submission.op) is None else replace(facts, for_worker=True)

    def get_policy_rejection(self, peer: PeerId, facts: TaskFacts | None) -> str:
        """Return why a peer's restrictions or policy reject a task, or "" if they do not or there are no facts."""
        if restriction := self.get_restriction(peer, facts):
            return f"it {restriction}"
        policy = self.get_policy(peer)
        return "" if facts is None or policy == ALLOW_ALL else find_policy_violation(policy, facts)

    def get_restriction(self, peer: PeerId, facts: TaskFacts | None) -> str:
        """Return what keeps a task from a peer whatever its owner's policy is, as a phrase without a subject, or ""."""
        if facts is None:
            return ""
        for privilege in facts.privileges:
            if self.state.authority.lacks_privilege(peer, privilege):
                return explain_missing_privilege(privilege)
        # A worker is a program of the machine's owner, and never has a sandbox.
        if self.get_policy(peer).lacks_sandbox and not facts.for_worker and not facts.belongs_to(peer):
            return LACKS_SANDBOX
        return ""

    def get_quota_owner(self, run: Run) -> PeerId:
        """Return the member whose quota on this machine a run counts against, normally the run's submitter.

        A run that this machine started for a registered workflow counts against the member that registered the
        workflow.
        """
        assert run.submission is not None, "only submitted runs count against a quota"
        submitter, trigger_key = run.submission.header.author, run.submission.op.trigger_key
        registration = self.state.registrations.get(trigger_key.workflow) if trigger_key else None
        return (
            submitter
            if submitter != self.me or registration is None or registration.op.shared
            else registration.header.author
        )

    def get_reached_limits(self, peer: PeerId, member: PeerId, *limits: str) -> tuple[MemberUsage, ...]:
        """Return the subset of `limits` that `member` has reached, according to the announcement of `peer`."""
        announcement = self.presence.get_status(peer).announcement
        if announcement is None or peer == member:
            return ()
        return tuple(usage for usage in announcement.reached_quotas if usage.member == member and usage.limit in limits)

    def get_slots(self, peer: PeerId) -> int:
        """Return the number of concurrent tasks for a peer, from its announcement or else its membership record."""
        if peer == self.me:
            return 0 if self.paused or self.get_pause_reason(peer) else self.settings.slots
        announcement = self.presence.get_status(peer).announcement
        member = self.state.members.get(peer)
        return announcement.slots if announcement else member.slots if member else 0

    @property
    def paused(self) -> bool:
        """Whether this peer claims no new tasks."""
        return self.draining or self.has_duplicate

    def is_draining(self, peer: PeerId) -> bool:
        """Return whether a peer has stopped claiming new tasks."""
        announcement = self.presence.get_status(peer).announcement
        return self.paused if peer == self.me else announcement is not None and announcement.draining

    def is_isolated(self) -> bool:
        """Return whether no other member is reachable. A frozen member keeps its connections open."""
        return self.is_unanswered or not self.presence.has_connected(self.state.members)

    def requires_connectivity(self, careful: bool) -> bool:
        """Return whether a task must stop while no other member is connected. Never true for the only permanent one."""
        if self.settings.when_isolated != "stop" and not careful:
            return False
        return bool(self.state.members.keys() - self.state.authority.temporary - {self.me})


def _is_reserved(label: str, temporary: PeerId) -> bool:
    """A temporary member announces its own labels. With another member's id, it would get the runs for that member."""
    return label == DISPATCHER_LABEL or (label.startswith(PEER_LABEL_PREFIX) and label != temporary.lower())
