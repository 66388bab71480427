"""Claims open tasks for this peer, within its free slots, its resources and the per-member limits."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from coterie_protocols.clock.ops import Claim, RunId, Submit
from coterie_protocols.clock.placement import PlacementRecord
from coterie_protocols.effects import WatchBlob
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import TryLater
from coterie_protocols.identity import PeerId
from coterie_protocols.names import BATCH_SUFFIX
from coterie_protocols.presence.announcer import NO_WORKERS, WorkerTags
from coterie_protocols.priority_queue import compute_aged_priority
from coterie_protocols.resources import NO_RESOURCES, Resources
from coterie_protocols.scheduling.authority.approval import check_decision
from coterie_protocols.scheduling.authority.requesters import list_all_initiators
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.claims.held_claims import HeldClaims
from coterie_protocols.scheduling.claims.leases import Leases
from coterie_protocols.scheduling.claims.open_tasks import OpenTask, OpenTasks, TaskKey, is_careful
from coterie_protocols.scheduling.claims.placement import record_placement
from coterie_protocols.scheduling.claims.repository_turns import get_repository
from coterie_protocols.scheduling.claims.resource_budget import ResourceBudget
from coterie_protocols.scheduling.claims.spread import spread_jobs
from coterie_protocols.scheduling.claims.transfer_delays import MissingInput
from coterie_protocols.scheduling.claims.workers import (
    Tags,
    WorkerTaskQueues,
    get_worker_tags,
    is_for_workers,
    select_announced_tags,
)
from coterie_protocols.scheduling.fitness import Fitness
from coterie_protocols.scheduling.lists.jobs import JobKind, is_dispatcher, is_pilot, list_pilots
from coterie_protocols.scheduling.lists.loan import Loan
from coterie_protocols.scheduling.lists.open_jobs import OpenListJobs
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_files import find_large_inputs
from coterie_protocols.scheduling.settings import MemberLimits
from coterie_protocols.scheduling.tasks.task import TaskView
from coterie_protocols.scheduling.tasks.task_results import PredeterminedResults
from coterie_protocols.stimuli import ApprovalDecided
from coterie_protocols.sync.messages import ANNOUNCED_QUOTAS_MAX, RUNNING, MemberUsage

REVOKED_JOIN_DELAY_S: Final = 15.0
"""How long to wait before repeating the work of a peer that was admitted by a revoked invitation.

The delay gives admins time to validate that work.
"""


@dataclass(slots=True)
class Claimer:
    """Tracks the open tasks and decides which of them this peer claims."""

    candidates: Candidates
    held: HeldClaims
    leases: Leases
    results: PredeterminedResults
    member_limits: MemberLimits
    open_tasks: OpenTasks
    workers: WorkerTaskQueues
    stopping: bool = False
    list_jobs: OpenListJobs = field(default_factory=OpenListJobs)
    loan: Loan = field(default_factory=Loan)
    """The slots that borrowers have. `SlotSharing` sets it."""
    jobs_max: int | None = None
    """How many jobs may be claimed without taking the slot of a list that has waited too long (see `SlotSharing`)."""
    ineligible: dict[RunId, str] = field(default_factory=dict[RunId, str])
    """The runs that this peer cannot execute, each with the reason."""
    declined: dict[TaskKey, str] = field(default_factory=dict[TaskKey, str])
    """The single tasks that this peer has declined, each with the reason."""
    local_attempts: dict[TaskKey, set[int]] = field(default_factory=dict[TaskKey, set[int]])
    """The attempts of unfinished tasks that this peer has claimed since it started."""
    _blob_watches: dict[Cid, WatchBlob] = field(default_factory=dict[Cid, WatchBlob])

    def open(self, key: TaskKey, run: Run, view: TaskView, now: float) -> None:
        """Open the next attempt of a task, with a backoff if earlier attempts failed."""
        task_state = view.state
        supersedes = task_state.claim.cid if task_state.claim else None
        existing = self.open_tasks.get(key) or self.list_jobs.get(key)
        has_result = self.results.get(key) is not None
        delay = (
            0.0 if has_result else self.candidates.settings.compute_retry_delay(task_state.attempt, task_state.failures)
        )
        if not self.candidates.state.authority.revoked_joins.isdisjoint(
            claim.author for claim in run.get_claims(key[1])
        ):
            delay = max(delay, REVOKED_JOIN_DELAY_S)
        is_new = existing is None or (existing.attempt, existing.supersedes) != (task_state.attempt, supersedes)
        if is_new or (existing is not None and existing.opens_at > now + delay):
            self.open_at(now + delay, key, run, task_state.attempt, supersedes)

    def open_at(self, opens_at: float, key: TaskKey, run: Run, attempt: int, supersedes: Cid | None) -> None:
        """Open an attempt that may be claimed from `opens_at` on."""
        if run.submission is None or self._lacks_original_run(run.submission.op):
            return
        is_finished = self.needs_no_execution(key, run)
        open_task = OpenTask(
            key=key,
            member=self.candidates.get_quota_owner(run),
            attempt=attempt,
            supersedes=supersedes,
            opens_at=opens_at,
            priority=run.submission.op.priority,
            lamport=run.submission.header.lamport,
            combined=run.compute_ranking_hash(key[1], attempt),
            # Any peer can record a predetermined result.
            labels=frozenset() if is_finished else frozenset(label.lower() for label in run.specs[key[1]].labels),
            careful=is_careful(run, key[1]),
            facts=None if is_finished else self.candidates.get_task_facts(run, run.specs[key[1]]),
            tags=None if is_finished else get_worker_tags(run.submission.op),
            preferred=dict(run.submission.op.preferred).get(key[1]) if attempt == 1 else None,
            repository=get_repository(run),
            is_batch=not is_finished and run.specs[key[1]].job.endswith(BATCH_SUFFIX),
        )
        if open_task.tags is not None:
            open_task.counts_toward_limit = False  # queued for a worker, so exempt from this machine's queue limit
            self.workers.add(open_task)
            return
        spec = run.specs[key[1]]
        if is_pilot(spec) or (is_dispatcher(spec) and not is_finished):
            self.close(key)
            self.list_jobs.add(open_task, spec, has_result=is_finished)
            return
        self.list_jobs.remove(key)
        is_eligible = self.get_ineligibility_reason(key) is None
        open_task.counts_toward_limit = is_eligible and self.candidates.can_execute(open_task)
        if not is_finished and not run.specs[key[1]].deferred:  # a placeholder runs no steps
            open_task.may_spread, open_task.is_conditional = attempt == 1, run.specs[key[1]].conditional
            self._watch_large_inputs(open_task, run)
        self.open_tasks.add(open_task)

    def needs_no_execution(self, key: TaskKey, run: Run) -> bool:
        has_ended = run.get_view(key[1], self.candidates.state.authority).status is not None
        return has_ended or self.results.get(key) is not None

    def reopen_pilot(self, key: TaskKey, run: Run, now: float) -> None:
        """Open a pilot anew if it has become a leftover, or has ceased to be one. The members stagger from now on."""
        pilot = self.list_jobs.get(key) if is_pilot(run.specs[key[1]]) else None
        if pilot is not None and self.list_jobs.is_leftover(key) != self.needs_no_execution(key, run):
            self.open_at(now, key, run, pilot.attempt, pilot.supersedes)

    def _watch_large_inputs(self, open_task: OpenTask, run: Run) -> None:
        holders = find_large_inputs(self.candidates.state, run, open_task.key[1])
        open_task.large_inputs = tuple(holders)
        open_task.input_holder = next((holder for item, holder in holders.items() if item.task), None)
        for item, holder in holders.items():
            open_task.missing_blobs[item.blob] = MissingInput(holder)
            self._blob_watches[item.blob] = WatchBlob(item.blob, item.size_bytes, holder)

    def take_blob_watches(self) -> list[WatchBlob]:
        """Return the effects for the large inputs of the tasks that have opened since the previous call."""
        watches, self._blob_watches = list(self._blob_watches.values()), {}
        return watches

    def _lacks_original_run(self, op: Submit) -> bool:
        """Return whether the op submits a rerun whose original run has not arrived yet.

        The results to reuse are unknown until the original run arrives.
        """
        state = self.candidates.state
        return state.is_partial and op.rerun is not None and state.run(op.rerun.run) is None

    def get_current_priority(self, key: TaskKey, now: float) -> float | None:
        """Return the priority of an open task after aging, or None if the task is not open."""
        open_task = self.open_tasks.get(key) or self.workers.get(key)
        return None if open_task is None else compute_aged_priority(open_task.priority, now - open_task.opens_at)

    def close(self, key: TaskKey) -> None:
        """Remove a task that may no longer be claimed."""
        self.open_tasks.remove(key)
        self.workers.remove(key)
        self.list_jobs.remove(key)

    def drop_task(self, key: TaskKey, run: Run) -> None:
        """Drop the local state of a finished task. If the run is over, drop the local state of the run too."""
        self.local_attempts.pop(key, None)
        self.declined.pop(key, None)
        if run.id in self.ineligible and run.is_over(self.candidates.state.authority):
            del self.ineligible[run.id]

    def mark_ineligible(self, run: RunId, reason: str) -> None:
        """Leave all tasks of a run to other peers."""
        self.ineligible[run] = reason
        for open_task in [open_task for open_task in self.open_tasks if open_task.key[0] == run]:
            # The task returns to the waiting state, now indefinitely.
            self.open_tasks.add(replace(open_task, counts_toward_limit=False))

    def decline(self, key: TaskKey, reason: str) -> None:
        """Leave a task to other peers. The other pilots of its list would be declined for the same reason."""
        self.declined[key] = reason
        state = self.candidates.state
        run = state.run(key[0])
        if run is None or key[1] not in run.specs:
            return
        for pilot in list_pilots(run, run.specs[key[1]].job):
            if run.get_view(pilot, state.authority).status is None:
                self.declined[run.id, pilot] = reason

    def would_accept(self, open_task: OpenTask) -> bool:
        """Return whether this peer would claim a task if it had room for it."""
        return (
            self.candidates.can_execute(open_task)
            and not self._is_blocked(open_task, self.candidates.is_isolated())
            and self.member_limits.may_run(open_task.member, 0)
        )

    def get_ineligibility_reason(self, key: TaskKey) -> str | None:
        """Return why this peer leaves a task to other members, or None if it does not."""
        return self.declined.get(key, self.ineligible.get(key[0]))

    def reevaluate_open_tasks(self) -> None:
        """Determine again which open tasks this peer can execute. Due tasks return to the waiting state."""
        self.ineligible.clear()  # the previous policy may have been the reason
        self.declined.clear()
        for open_task in list(self.open_tasks):
            self.open_tasks.add(replace(open_task, counts_toward_limit=self.candidates.can_execute(open_task)))
        for open_task in list(self.workers):
            self.workers.add(open_task)

    def claim_due(self, now: float) -> list[Claim]:
        """Claim the tasks that are due, as long as there are free slots or idle workers."""
        return [*self._claim_jobs(now), *self._claim_for_workers(now)]

    def _claim_jobs(self, now: float) -> list[Claim]:
        if not len(self.open_tasks) or not (free := self._count_claimable_jobs()) or not self.may_claim_jobs():
            return []
        claims: list[Claim] = []
        self.open_tasks.admit(now)
        budget, running = self._build_budget(), self.count_running()
        delays = self._compute_delays(self.open_tasks, budget=budget)
        is_isolated, turns = self.candidates.is_isolated(), self.open_tasks.repository_turns
        turns.running = self._count_repository_jobs()
        while len(claims) < free:
            open_task = self.open_tasks.pop_due(now, delays, running)
            if open_task is None:
                break
            if not budget.admits(open_task) or (
                is_isolated and self.candidates.requires_connectivity(open_task.careful)
            ):
                self.open_tasks.add(open_task)
                delays[open_task.key] = None
                continue
            placement = record_placement(self.candidates, open_task, self.count_free_slots(), self.sum_reserved())
            claims.append(self.claim(open_task, placement))
            running[open_task.member] += 1
            turns.running[open_task.repository] += 1
            turns.record_claim(open_task.repository)
            if self.open_tasks.with_requests:
                budget = self._build_budget(claims, running)
                delays = self._compute_delays(self.open_tasks, budget=budget, new_claims=claims)
        return claims

    def _count_claimable_jobs(self) -> int:
        free = self.count_local_free_slots()
        return free if self.jobs_max is None else min(free, self.jobs_max)

    def preview_jobs(self, now: float, available: Resources, running: Counter[PeerId]) -> tuple[list[OpenTask], float]:
        """Return the jobs that would be due with these resources and running tasks, and when the next one would be."""
        if not len(self.open_tasks) or not self.may_claim_jobs():
            return [], float("inf")
        self.open_tasks.admit(now)
        budget = self._build_budget(running=running, available=available)
        due, next_due = self.open_tasks.preview(now, self._compute_delays(self.open_tasks, budget=budget))
        is_isolated = self.candidates.is_isolated()
        claimable = [
            task
            for task in due
            if budget.admits(task)
            and self.member_limits.may_run(task.member, running[task.member])
            and not self._is_blocked(task, is_isolated)
        ]
        return claimable, next_due

    def get_available(self, returned: Resources = NO_RESOURCES) -> Resources:
        """Return the unreserved resources of this machine, if some reservations were `returned`."""
        me = self.candidates.me
        reserved = sum((self.get_request(me, held.key) for held in self.held.values()), NO_RESOURCES)
        return self.candidates.get_available(me, {me: reserved - returned})

    def _count_repository_jobs(self) -> Counter[str]:
        """Count each repository's jobs on all members. Only those that could have run here compete for our slots."""
        counts = Counter[str]()
        for _, (id, task) in self._list_claims():
            run = self.candidates.state.run(id)
            if run is not None and task in run.specs and not is_for_workers(run):
                labels = frozenset(label.lower() for label in run.specs[task].labels)
                counts[get_repository(run)] += self.candidates.matches(self.candidates.me, labels)
        return counts

    def _list_claims(self, new_claims: Sequence[Claim] = ()) -> list[tuple[PeerId, TaskKey]]:
        """Return the holder and the task of each active claim, and of this peer's `new_claims`.

        Dispatchers are left out, because they take nothing from other jobs.
        """
        own = (*(held.key for held in self.held.values()), *((claim.run, claim.task) for claim in new_claims))
        others = ((lease.claim.author, key) for key, lease in self.leases.items() if not lease.expired)
        claims = [*((self.candidates.me, key) for key in own), *others]
        return [(peer, key) for peer, key in claims if self.candidates.get_kind(peer, key) is not JobKind.DISPATCHER]

    def _build_budget(
        self,
        new_claims: Sequence[Claim] = (),
        running: Counter[PeerId] | None = None,
        available: Resources | None = None,
    ) -> ResourceBudget:
        """Build the budget for the next claim. `new_claims` are not held yet, but are included in `running`."""
        candidates, me = self.candidates, self.candidates.me
        if not self.open_tasks.with_requests:
            return ResourceBudget(NO_RESOURCES, (), candidates.settings.labels)
        if available is None:
            available = self.get_available()
        for claim in new_claims:
            available -= self.get_request(me, (claim.run, claim.task))
        if running is None:
            running = self.count_running()
        is_isolated = candidates.is_isolated()
        claimable = (
            task
            for task in self.open_tasks.with_requests.values()
            if not self._is_blocked(task, is_isolated)
            and self.member_limits.may_run(task.member, running[task.member])
            and candidates.can_execute(task)
        )
        return ResourceBudget(available, claimable, candidates.settings.labels)

    def sum_reserved(self) -> dict[PeerId, Resources]:
        """Return the resources that each member's active claims reserve."""
        reserved: dict[PeerId, Resources] = {}
        for peer, key in self._list_claims():
            reserved[peer] = reserved.get(peer, NO_RESOURCES) + self.get_request(peer, key)
        return reserved

    def get_request(self, peer: PeerId, key: TaskKey) -> Resources:
        """Return the resources that a task reserves on a peer."""
        run = self.candidates.state.run(key[0])
        if run is None or key[1] not in run.specs or is_for_workers(run) or is_dispatcher(run.specs[key[1]]):
            return NO_RESOURCES
        return self.candidates.get_request(peer, run.specs[key[1]].labels)

    def _claim_for_workers(self, now: float) -> Iterator[Claim]:
        self.workers.chosen.clear()  # earlier claims are in `held` by now, unless they were lost
        if not self.workers.local:
            return
        self.workers.local.refresh({held.worker for held in self.held.values()}, now)
        free = self.get_free_workers()
        if not free or not len(self.workers):
            return
        self.workers.update_competitors(self.candidates.find_competitors)
        delays, running = (
            self._compute_delays(*self.workers.find_queues(free.values())),
            self.count_running(for_workers=True),
        )
        is_isolated = self.candidates.is_isolated()
        for worker in free:
            open_task = self.workers.pop_due(worker, now, delays, running)
            if open_task is None:
                continue
            if is_isolated and self.candidates.requires_connectivity(open_task.careful):
                self.workers.add(open_task)
            else:
                running[open_task.member] += 1
                yield self.claim(open_task)

    def get_free_workers(self) -> Mapping[int, Tags]:
        """Return the waiting local workers that have not been assigned a task."""
        if not self.workers.local.waiting or not self.may_claim():
            return {}
        assigned = {held.worker for held in self.held.values()}
        may_serve = Fitness(self.candidates).may_serve
        waiting = self.workers.local.waiting.items()
        return {worker: tags for worker, tags in waiting if worker not in assigned and may_serve(tags)}

    def get_announced_workers(self) -> WorkerTags:
        """Return the tags of the idle and the busy local workers, for an announcement."""
        if not self.workers.local:
            return NO_WORKERS
        free = set(self.get_free_workers().values())
        return select_announced_tags(free, self.workers.local.kinds.keys() - free)

    def claim_immediately(self, key: TaskKey) -> Claim | None:
        """Claim a task regardless of its labels and of free slots."""
        open_task = self.open_tasks.get(key)
        if open_task is None or not self.may_claim():
            return None
        return self.claim(open_task)

    def approve(self, request: ApprovalDecided) -> Claim:
        """Claim a gate to record the user's decision. Raise UserError if that is not possible."""
        me, state = self.candidates.me, self.candidates.state
        run = state.run(request.run)
        check_decision(run, request, me, state.authority, list_all_initiators(run, state) if run else ())
        claim = self.claim_immediately((request.run, request.task))
        if claim is None:
            hint = f"check the run's status and try again in a moment: coterie status {request.run}"
            raise TryLater(f"{request.task} is not currently waiting for approval", hint)
        if not request.reject:
            self.held.approvals[request.run, request.task, claim.attempt] = request
        return claim

    def may_claim(self) -> bool:
        if self.stopping or self.candidates.versions.is_on_hold:
            return False
        return self.candidates.state.authority.has_role(self.candidates.me, "work")

    def may_claim_jobs(self) -> bool:
        return self.candidates.is_offer_known and self.may_claim()

    def claim(self, open_task: OpenTask, placement: PlacementRecord | None = None) -> Claim:
        """Close an open task, and return the op that claims it."""
        self.close(open_task.key)
        id, task = open_task.key
        self.local_attempts.setdefault(open_task.key, set()).add(open_task.attempt)
        run = self.candidates.state.run(id)
        assert run is not None, "an open task belongs to a known run"
        consumed = run.get_consumed(run.specs[task], self.candidates.state.authority)
        return Claim(id, task, open_task.attempt, open_task.supersedes, consumed, placement)

    def _compute_delays(
        self, *queues: OpenTasks, budget: ResourceBudget | None = None, new_claims: Sequence[Claim] = ()
    ) -> dict[TaskKey, float | None]:
        """Return the claim delay in seconds for each waiting task, or None for tasks that cannot run here now."""
        waiting = [task for queue in queues for task in queue.waiting]
        if not any(map(self.candidates.can_execute, waiting)):  # counting the free slots visits every member
            return dict.fromkeys(task.key for task in waiting)
        free, is_isolated = self.count_free_slots(), self.candidates.is_isolated()
        reserved = self.sum_reserved() if self.open_tasks.with_requests else {}
        spread_jobs(self.candidates, waiting, self._list_claims(new_claims), free, reserved)
        delays: dict[TaskKey, float | None] = {}
        for open_task in waiting:
            if self._is_blocked(open_task, is_isolated) or (budget is not None and not budget.admits(open_task)):
                delays[open_task.key] = None
            else:
                delays[open_task.key] = self.candidates.compute_claim_delay(open_task, free, reserved)
        return delays

    def _is_blocked(self, open_task: OpenTask, is_isolated: bool) -> bool:
        return self.get_ineligibility_reason(open_task.key) is not None or (
            is_isolated and self.candidates.requires_connectivity(open_task.careful)
        )

    def count_local_free_slots(self) -> int:
        """Return the number of additional jobs that this peer would accept now."""
        return max(0, self.candidates.get_slots(self.candidates.me) - self.held.count_jobs() - self.loan.lent)

    def count_free_slots(self) -> dict[PeerId, int]:
        """Return each member's declared slots minus its active claims.

        Lent slots count as free, because a due job recalls them. So does the slot for a borrower's set-up, whose end
        other members cannot see.
        """
        candidates = self.candidates
        slotless = (JobKind.DISPATCHER, JobKind.BORROWER)
        free = {peer: candidates.get_slots(peer) for peer in candidates.state.members}
        own = sum(held.worker is None and held.kind not in slotless for held in self.held.values())
        free[candidates.me] = max(0, candidates.get_slots(candidates.me) - own)
        for key, lease in self.leases.items():
            peer = lease.claim.author
            if lease.expired or peer not in free or self._is_for_worker(key[0]):
                continue
            if candidates.get_kind(peer, key) not in slotless:
                free[peer] -= 1
        return free

    def _is_for_worker(self, id: RunId) -> bool:
        run = self.candidates.state.run(id)
        return run is not None and is_for_workers(run)

    def count_running(self, *, for_workers: bool = False) -> Counter[PeerId]:
        """Count the jobs that this peer holds for each member or, with `for_workers`, the worker tasks."""
        if for_workers:
            held = (claim for claim in self.held.values() if claim.worker is not None)
        else:
            held = (claim for claim in self.held.values() if claim.occupies_slot)
        runs = (self.candidates.state.run(claim.key[0]) for claim in held)
        return Counter(self.candidates.get_quota_owner(run) for run in runs if run is not None)

    def get_local_reached_limits(self) -> tuple[MemberUsage, ...]:
        """Return the limits that members have reached on this machine, truncated to fit into an announcement."""
        running_max = self.member_limits.running_max
        running = [
            MemberUsage(member, RUNNING, count, running_max)
            for member, count in self.count_running().items()
            if running_max is not None and count >= running_max and member != self.candidates.me
        ]
        return (*self.member_limits.over_disk_quota.values(), *running, *self.open_tasks.get_reached_limits())[
            :ANNOUNCED_QUOTAS_MAX
        ]

    def get_reached_limits(self, peer: PeerId, member: PeerId, *limits: str) -> tuple[MemberUsage, ...]:
        """Return the subset of `limits` that `member` has reached on `peer`, which may be the local peer."""
        if peer != self.candidates.me:
            return self.candidates.get_reached_limits(peer, member, *limits)
        return tuple(
            usage for usage in self.get_local_reached_limits() if usage.member == member and usage.limit in limits
        )

    def get_next_due(self) -> float:
        """Return the time at which the next task may be claimed, or infinity if there is none."""
        due = float("inf")
        if len(self.open_tasks) and self._count_claimable_jobs() and self.may_claim_jobs():
            job_delays = self._compute_delays(self.open_tasks, budget=self._build_budget())
            due = self.open_tasks.get_next_due(job_delays, self.count_running())
        if len(self.workers) and (queues := self.workers.find_queues(self.get_free_workers().values())):
            delays, running = self._compute_delays(*queues), self.count_running(for_workers=True)
            due = min(due, *(queue.get_next_due(delays, running) for queue in queues))
        return due
