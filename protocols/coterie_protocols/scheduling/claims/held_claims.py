"""Manages this peer's own claims: starts their tasks once they are uncontested, stops them, and records the results.

Theory of operation
-------------------

Writing a claim does not give a peer the task: another member may have claimed the same attempt concurrently, and the
nearest claimant wins. A `HeldClaim` covers the time from writing the claim until the peer has recorded an outcome.
`start_at` and `stop` encode its state:

    waiting ---(settled)---> running ---(TaskEnded)---> dropped, with a result or a release
       |                        |                          ^
     (stop)                   (stop)                       |
       v                        v                          |
    withdrawn                stopping ----(TaskEnded)------+
       |
       +--(no acknowledgement is outstanding)--> dropped, usually with a release

An ordinary claim has *settled* when its delay has passed and every nearer candidate that is alive has acknowledged it
(see `claim_acks`). A protected claim needs neither, because the voters grant the task to one claim. It starts once a
quorum has given it a lease. A settled claim is dropped without starting if its result is predetermined, if it is
protected and its `if` is false (see `conditions`), if its worker has gone, or if a cancelled dependency turns out to be
still running.

The cause of a stop determines what is recorded. After "lost", the attempt belongs to another claim, so no result is
recorded. After "released", the attempt is abandoned, unless the task finished before it could be stopped. After
"cancelled", a task that had started always records a result. A pilot that is stopped because its dispatcher has ended
records the dispatcher's status.

Invariants:

- A claim emits `StartTask` at most once, and never after a stop. It emits `StopTask` only if it has started.
- A claim occupies its slot or worker until it is dropped, which includes the time in which its task is stopping.
  A dispatcher has no slot, and a borrower gives its own up after its set-up (see `scheduling.lists`).
- `lease_until` is counted from a time before the other members saw the claim or its heartbeat, so it passes here first.
  Only protected tasks and tasks that require connectivity are stopped then. Others continue, and may run twice.
- A protected task is killed without a grace period when it loses its lease or its claim, even if it is already
  stopping. Nothing holds back the next task of its concurrency group any longer.
"""

from collections.abc import Iterator, Mapping, ValuesView
from dataclasses import dataclass, replace

from coterie_protocols.clock.ops import REASON_CHARS_MAX, Op, Release
from coterie_protocols.effects import Effect, StartTask, StopCause, StopTask
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.router import Router
from coterie_protocols.scheduling.authority.approval import format_decision, get_gate
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.claims.claim_acks import AwaitedAcks
from coterie_protocols.scheduling.claims.conditions import Conditions
from coterie_protocols.scheduling.claims.open_tasks import TaskKey, is_careful
from coterie_protocols.scheduling.claims.workers import is_for_workers, is_singleton_task
from coterie_protocols.scheduling.fitness import Fitness
from coterie_protocols.scheduling.lists.jobs import PILOT_KINDS, JobKind, ListKey
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.attempts import describe_attempt
from coterie_protocols.scheduling.tasks.task import ClaimRecord
from coterie_protocols.scheduling.tasks.task_inputs import UNCHECKED, StartInputs, describe_inputs
from coterie_protocols.scheduling.tasks.task_results import PredeterminedResults, abandon_claim, build_result_ops
from coterie_protocols.stimuli import ApprovalDecided, TaskEnded, TaskResult
from coterie_protocols.sync.messages import ClaimAck


@dataclass(slots=True)
class HeldClaim:
    """A claim of this peer. `start_at` is None once the task has started. `stop` is set if the task must end early."""

    key: TaskKey
    job: str
    claim: ClaimRecord
    start_at: float | None
    lease_until: float
    acks: AwaitedAcks
    stop: StopCause | None = None
    reason: str = ""
    worker: int | None = None
    """The worker that the task is assigned to. None for a job, which occupies a slot instead."""
    is_protected: bool = False
    """Whether the task runs only under a lease from a quorum, which requires a grant (see `lease_renewal`)."""
    inputs: StartInputs = UNCHECKED
    is_killed: bool = False
    has_begun: bool = False
    """Whether the job has an `if`, which has been found to hold."""
    kind: JobKind = JobKind.ORDINARY
    is_set_up: bool = False
    """Whether a borrower has given up the slot for its set-up. That is permanent, because the slot is soon taken."""
    is_dismissed: bool = False
    """Whether a pilot was stopped because its dispatcher had ended."""

    @property
    def list_key(self) -> ListKey:
        return self.key[0], self.job

    @property
    def occupies_slot(self) -> bool:
        return self.worker is None and self.kind is not JobKind.DISPATCHER and not self.is_set_up

    def build_release(self, *, unstarted: bool = False) -> Release:
        unstarted = self.is_protected and (unstarted or self.start_at is not None)
        return Release(*self.key, self.claim.op.attempt, self.claim.cid, self.reason, unstarted=unstarted)


class HeldClaims(Mapping[Cid, HeldClaim]):
    """The claims that this peer holds, by event CID. Times are monotonic seconds."""

    def __init__(
        self, candidates: Candidates, results: PredeterminedResults, conditions: Conditions, router: Router
    ) -> None:
        self._conditions = conditions
        self._router = router
        self._candidates = candidates
        self._settings = candidates.settings
        self._state = candidates.state
        self._results = results
        self._held: dict[Cid, HeldClaim] = {}
        self.approvals: dict[tuple[str, str, int], ApprovalDecided] = {}
        """The decision for each attempt that was approved on this machine."""

    def __getitem__(self, claim: Cid) -> HeldClaim:
        return self._held[claim]

    def __iter__(self) -> Iterator[Cid]:
        return iter(self._held)

    def __len__(self) -> int:
        return len(self._held)

    def values(self) -> ValuesView[HeldClaim]:
        return self._held.values()

    def has_user_work(self) -> bool:
        """Return whether any claim is for something other than a singleton task."""
        runs = (self._state.run(held.key[0]) for held in self._held.values())
        return any(run is None or run.submission is None or not is_singleton_task(run.submission.op) for run in runs)

    def count_jobs(self) -> int:
        """Return the number of occupied slots, without those that are lent."""
        return sum(held.occupies_slot for held in self._held.values())

    def list_kind(self, kind: JobKind) -> list[HeldClaim]:
        """Return the claims for one kind of job, oldest first."""
        return [held for held in self._held.values() if held.kind is kind]

    def hold(self, key: TaskKey, run: Run, claim: ClaimRecord, now: float, worker: int | None = None) -> None:
        """Start holding a claim. Its task starts once competing claims have had time to arrive."""
        settings, state = self._settings, self._state
        job = run.specs[key[1]].job
        kind = self._candidates.get_kind(self._candidates.me, key)
        if key[1] in run.protected_tasks:  # the grant decides between competing claims
            acks = AwaitedAcks(claim.cid, set(), now)
            self._held[claim.cid] = HeldClaim(
                key, job, claim, now, float("-inf"), acks, worker=worker, is_protected=True, kind=kind
            )
            return
        stable = now - self._candidates.presence.changed_at >= settings.stable_after_s
        has_competitors = any(
            state.authority.has_role(peer, "work") for peer in state.members if peer != self._candidates.me
        )
        settled = stable or not has_competitors
        delay = settings.careful_settle_s if is_careful(run, key[1]) else 0.0 if settled else settings.settle_s
        if has_competitors and self._acquires_group(run, key[1], claim):
            delay = max(delay, settings.group_settle_s)
        if self._results.get(key) is not None:
            acks = AwaitedAcks(claim.cid, set(), now)
            if kind in PILOT_KINDS:
                delay = 0.0  # the run waits for it, and a competing claim would record the same status
        elif self._presumes_unstarted_need(run, key[1]):
            acks = AwaitedAcks(claim.cid, self._candidates.find_other_runners(), now, needs_events=True)
        else:
            acks = AwaitedAcks(claim.cid, self._candidates.find_nearer_rivals(run, claim), now)
        self._held[claim.cid] = HeldClaim(
            key, job, claim, now + delay, now + settings.lease_s, acks, worker=worker, kind=kind
        )

    def _presumes_unstarted_need(self, run: Run, task: str) -> bool:
        """Return whether a dependency was cancelled without a result. Another member may have started it meanwhile."""
        if not run.specs[task].conditional or run.sequence is None:
            return False
        views = (run.get_view(ancestor, self._state.authority) for ancestor in run.get_ancestor_tasks(task))
        return any(view.status == "cancelled" and view.done is None for view in views)

    def record_ack(self, peer: PeerId, ack: ClaimAck) -> bool:
        """Record that a member has acknowledged a claim. Return whether its events have to be requested."""
        held = self._held.get(ack.claim)
        return held is not None and held.acks.record(peer, ack, self._state.get_log_length(peer))

    def _acquires_group(self, run: Run, task: str, claim: ClaimRecord) -> bool:
        """Return whether this claim acquires a concurrency group."""
        if run.submission is None or not run.groups:
            return False
        is_first_claim = run.get_first_claim(self._state.authority) == (claim.header.lamport, claim.cid)
        return run.specs[task].group is not None or (run.submission.op.group is not None and is_first_claim)

    def stop(self, cid: Cid, stop: StopCause, reason: str, effects: list[Effect]) -> None:
        """Mark a claim as stopped, and stop its task if it has started."""
        held = self._held[cid]
        held.stop, held.reason = stop, reason
        if held.is_protected and stop == "lost":
            self._kill(held, effects)
        elif held.start_at is None:
            effects.append(StopTask(*held.key, cid, reason, stop))

    def _kill(self, held: HeldClaim, effects: list[Effect]) -> None:
        """Kill a protected task. Its claim must be marked as stopped."""
        assert held.stop is not None, "the cause of the stop determines what is recorded"
        if held.start_at is None and not held.is_killed:
            held.is_killed = True
            effects.append(StopTask(*held.key, held.claim.cid, held.reason, held.stop, is_immediate=True))

    def withdraw(self, cid: Cid, stop: StopCause, reason: str, effects: list[Effect]) -> None:
        """Stop a claim unless it is stopped already, and stop waiting for its acknowledgements."""
        self._held[cid].acks.peers.clear()
        if self._held[cid].stop is None:
            self.stop(cid, stop, reason, effects)
        elif stop == "lost" and self._held[cid].is_protected:
            self._kill(self._held[cid], effects)

    def dismiss_pilot(self, cid: Cid, now: float, effects: list[Effect]) -> None:
        """End a pilot if its dispatcher has ended. If it has not started, `start_settled` records its result."""
        held = self._held[cid]
        if held.stop is not None or self._results.get_from_dispatcher(held.key) is None:
            return
        if held.start_at is None:
            held.is_dismissed = True
            self.stop(cid, "released", "the list has ended", effects)
        else:
            held.start_at = now
            held.acks.peers.clear()

    def start_settled(self, now: float, effects: list[Effect]) -> list[Op]:
        """Start the tasks whose claims have settled. Record predetermined results instead of executing their tasks."""
        ops: list[Op] = []
        for cid, held in list(self._held.items()):
            if held.acks.peers:
                effects += held.acks.poll(self._router, now)
            if held.start_at is not None and held.start_at <= now and held.stop is None and not held.acks.peers:
                result = self._results.get(held.key)
                if result is not None:
                    del self._held[cid]
                    ops += self._build_predetermined_ops(held, result)
                elif (run := self._state.run(held.key[0])) and (skip := self._conditions.get_skip(run, held.key[1])):
                    del self._held[cid]
                    held.reason, held.inputs = "its condition is false", self._describe_inputs(held)
                    # The release voids any grant to this claim, which would keep the result even if its inputs change.
                    ops += [held.build_release(), *self._build_result_ops(held, skip)]
                elif held.worker is None and self._is_for_worker(held):
                    del self._held[cid]
                    held.reason = "no worker is waiting on this machine anymore"
                    ops.append(held.build_release())
                elif held.acks.needs_events and not self._has_settled_needs(held):
                    del self._held[cid]
                    held.reason = "a cancelled job that this job needs is still stopping"
                    ops.append(held.build_release())
                elif not held.is_protected or held.lease_until > now:
                    held.start_at, held.inputs = None, self._describe_inputs(held)
                    if held.worker is not None:
                        self._candidates.workers.mark_working(held.worker)
                    effects.append(self._build_start_effect(held))
        return ops

    def _build_predetermined_ops(self, held: HeldClaim, result: TaskResult) -> list[Op]:
        if result != self._results.get_from_dispatcher(held.key):
            return build_result_ops(held.claim, result)
        held.inputs = self._describe_inputs(held)  # if they change, the pilot must reopen with its dispatcher
        return self._build_result_ops(held, result)

    def _has_settled_needs(self, held: HeldClaim) -> bool:
        run = self._state.run(held.key[0])
        return run is None or run.has_settled_needs(held.key[1], self._state.authority)

    def _describe_inputs(self, held: HeldClaim) -> StartInputs:
        run = self._state.run(held.key[0])
        return UNCHECKED if run is None else describe_inputs(run, held.key[1], self._state.authority)

    def _is_for_worker(self, held: HeldClaim) -> bool:
        run = self._state.run(held.key[0])
        return run is not None and is_for_workers(run)

    def _build_start_effect(self, held: HeldClaim) -> StartTask:
        run = self._state.run(held.key[0])
        assert run is not None, "a held claim belongs to a known run"
        task = describe_attempt(self._state, run, held.claim)
        return replace(task, account=self._candidates.get_quota_owner(run), worker=held.worker)

    def release_unstarted(self) -> list[Op]:
        """Drop the stopped claims whose tasks never started, and release them unless a competing claim won.

        A release opens the next attempt, which would supersede a nearer claim that has started without our knowledge.
        It therefore needs the same acknowledgements as a start.
        """
        stopped = [
            (cid, held)
            for cid, held in self._held.items()
            if held.start_at is not None and held.stop is not None and not held.acks.peers
        ]
        ops: list[Op] = []
        for cid, held in stopped:
            del self._held[cid]
            if held.stop != "lost" or held.is_protected:  # a protected claim may still be granted
                ops.append(held.build_release())
        return self._mark_unfit(ops)

    def _mark_unfit(self, ops: list[Op]) -> list[Op]:
        if not ops or Fitness(self._candidates).is_fit(self._candidates.me):
            return ops
        return [replace(op, unfit=True) if isinstance(op, Release) else op for op in ops]

    def renew(self, announced_at: float) -> None:
        """Renew all leases from `announced_at`, the time of a heartbeat after which another member responded."""
        self._candidates.is_unanswered = False
        for held in self._held.values():
            if not held.is_protected:
                held.lease_until = max(held.lease_until, announced_at + self._settings.lease_s)

    def expire(self, now: float, effects: list[Effect]) -> None:
        """Stop the tasks whose leases have expired, if they may not continue while this peer is isolated."""
        for cid, held in self._held.items():
            if held.lease_until > now or not self._can_expire(held):
                continue
            if not held.is_protected:
                self._candidates.is_unanswered = True
                self.stop(cid, "released", "the lease expired while no other member was reachable", effects)
                continue
            if held.stop in (None, "cancelled"):
                held.stop, held.reason = "released", "the lease expired while no quorum was reachable"
            self._kill(held, effects)

    def _can_expire(self, held: HeldClaim) -> bool:
        if held.is_protected:  # its cleanup and its grace period need the lease too
            return held.start_at is None and not held.is_killed
        return held.stop is None and self._must_stop_when_isolated(held)

    def _must_stop_when_isolated(self, held: HeldClaim) -> bool:
        if held.is_protected:
            return False
        run = self._state.run(held.key[0])
        return self._candidates.requires_connectivity(run is not None and is_careful(run, held.key[1]))

    def requires_connectivity(self) -> bool:
        """Return whether a member must respond for this peer to keep a claim, or to claim such tasks again."""
        return self._candidates.is_unanswered or any(map(self._must_stop_when_isolated, self._held.values()))

    def get_deadlines(self) -> list[float]:
        """Return the times at which claims settle and leases expire."""
        live = [held for held in self._held.values() if held.acks.peers or not (held.stop or held.is_protected)]
        starts = [
            held.acks.query_at if held.acks.peers else held.start_at for held in live if held.start_at is not None
        ]
        return starts + [held.lease_until for held in self._held.values() if self._can_expire(held)]

    def on_task_ended(self, stimulus: TaskEnded) -> list[Op]:
        """Drop the claim of a task that has finished locally, and return the ops that record the outcome."""
        held = self._held.pop(stimulus.claim, None)
        return [] if held is None else self._mark_unfit(self._build_outcome(held, stimulus))

    def _build_outcome(self, held: HeldClaim, stimulus: TaskEnded) -> list[Op]:
        result = self._apply_approval(held, stimulus.result)
        match held.stop:
            case "lost":  # the release has no effect on the task, but shows in its history that the attempt started
                return [] if self._state.run(held.key[0]) is None else [held.build_release()]
            case "released" if held.is_dismissed and (result is None or result.status != "failure"):
                return self._build_dismissal(held, result)
            case "released" if result is not None and result.status != "cancelled":
                return self._build_result_ops(held, result)  # it finished before it could be stopped
            case "released":
                return self._abandon(held, result)
            case "cancelled":
                return self._build_result_ops(held, result or TaskResult("cancelled", reason=held.reason))
            case None:
                if result is not None:
                    return self._build_result_ops(held, result)
                held.reason = stimulus.reason[:REASON_CHARS_MAX]
                is_returned = held.is_protected and stimulus.unstarted
                return [held.build_release(unstarted=True)] if is_returned else self._abandon(held, None)

    def _build_dismissal(self, held: HeldClaim, partial: TaskResult | None) -> list[Op]:
        """Record the dispatcher's status with the pilot's log, unless the dispatcher has reopened in the meantime."""
        ending = self._results.get_from_dispatcher(held.key)
        if ending is None:
            return self._abandon(held, partial)
        return self._build_result_ops(held, replace(partial or ending, status=ending.status, reason=""))

    def _build_result_ops(self, held: HeldClaim, result: TaskResult) -> list[Op]:
        run = self._state.run(held.key[0])
        after_cancel = (
            run is not None
            and run.sequence is not None
            and held.key[1] in run.specs
            and run.get_workflow_cancel(run.specs[held.key[1]], self._state.authority) is not None
        )
        return build_result_ops(held.claim, result, held.inputs, after_cancel=after_cancel)

    def _abandon(self, held: HeldClaim, partial: TaskResult | None) -> list[Op]:
        run = self._state.run(held.key[0])
        return (
            [held.build_release()]
            if run is None
            else abandon_claim(run, held.claim, held.reason, self._state.authority, partial)
        )

    def _apply_approval(self, held: HeldClaim, result: TaskResult | None) -> TaskResult | None:
        """Return the result to record. A gate may succeed only if the user approved it on this machine."""
        run = self._state.run(held.key[0])
        spec = None if run is None else run.specs.get(held.key[1])
        if result is None or result.status != "success" or spec is None or get_gate(spec) is None:
            return result
        decision = self.approvals.get((*held.key, held.claim.op.attempt))
        return None if decision is None else replace(result, reason=format_decision(decision), person=decision.person)
