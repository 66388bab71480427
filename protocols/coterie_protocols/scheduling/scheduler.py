"""Decides which tasks this peer claims, starts and stops, based on the replicated state and the status of other peers.

The nearest candidate claims immediately, and the candidate at rank r waits r times `stagger_s`. Peers that appear to be
offline or full are not waited for, but may still claim. `claim_acks` ensures that only one claimant starts.

A claim stays valid while its holder sends heartbeats. The holder's own lease expires before any observer's timeout,
without synchronized clocks. The result of a task is determined by the replicated state, not by the scheduler.
"""

from collections.abc import Iterable, Iterator
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace

from coterie_protocols.clock.ops import Cancel, Op, Release, RunId
from coterie_protocols.effects import Effect, StartTask, StopCause
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.presence.router import Router
from coterie_protocols.scheduling.authority.approval import must_evaluate_condition
from coterie_protocols.scheduling.authority.environment_holds import explain_hold
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.claims.claim_acks import ClaimAcknowledger
from coterie_protocols.scheduling.claims.claimer import Claimer
from coterie_protocols.scheduling.claims.conditions import Conditions
from coterie_protocols.scheduling.claims.held_claims import HeldClaims
from coterie_protocols.scheduling.claims.leases import Leases
from coterie_protocols.scheduling.claims.open_tasks import OpenTasks, TaskKey
from coterie_protocols.scheduling.claims.repository_turns import get_repository
from coterie_protocols.scheduling.claims.workers import WorkerTaskQueues
from coterie_protocols.scheduling.concurrency.group_watcher import GroupWatcher
from coterie_protocols.scheduling.finality.confirmations import WAIT_REASON, ConfirmationGate
from coterie_protocols.scheduling.finality.quorum import Quorum
from coterie_protocols.scheduling.finality.quorum_loss import QuorumLoss
from coterie_protocols.scheduling.lists.jobs import is_dispatcher, list_pilots_of
from coterie_protocols.scheduling.lists.slot_sharing import SlotSharing
from coterie_protocols.scheduling.lists.slotless_claimer import SlotlessClaimer
from coterie_protocols.scheduling.named_state.writer_queues import WriterQueues
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.settings import MemberLimits, SchedulerSettings
from coterie_protocols.scheduling.state import State, Touched
from coterie_protocols.scheduling.tasks.task import ClaimRecord, TaskView
from coterie_protocols.scheduling.tasks.task_results import PredeterminedResults, abandon_claim, build_kill_report
from coterie_protocols.scheduling.versions import MemberVersions
from coterie_protocols.stimuli import OfferChanged, TaskEnded


@dataclass(slots=True)
class Scheduler:
    """The scheduler of the local peer `me`. `consider` reacts to new events, and `decide` to the passage of time."""

    me: PeerId
    settings: SchedulerSettings
    state: State
    presence: Presence
    versions: MemberVersions
    name: str = ""
    candidates: Candidates = field(init=False)
    conditions: Conditions = field(init=False)
    group_watcher: GroupWatcher = field(init=False)
    held: HeldClaims = field(init=False)
    leases: Leases = field(init=False)
    quorum: Quorum = field(init=False)
    confirmations: ConfirmationGate = field(init=False)
    quorum_loss: QuorumLoss = field(init=False)
    router: Router = field(init=False)
    acknowledger: ClaimAcknowledger = field(init=False)
    member_limits: MemberLimits = field(init=False)
    open_tasks: OpenTasks = field(init=False)
    claimer: Claimer = field(init=False)
    slotless: SlotlessClaimer = field(init=False)
    sharing: SlotSharing = field(init=False)
    killed_during: set[Cid] = field(default_factory=set[Cid])
    """The claims whose tasks were running when the previous daemon was killed, and that have not been reported yet."""
    _waiting_writers: dict[TaskKey, str] = field(default_factory=dict[TaskKey, str])
    """The tasks in the queue of a named state, each with the reason why it waits, if it does."""
    _awaiting_rules: set[TaskKey] = field(default_factory=set[TaskKey])
    """The ready tasks whose environment is held. The note that releases them touches no task."""

    def __post_init__(self) -> None:
        self.candidates = Candidates(self.me, self.settings, self.state, self.presence, self.versions)
        self.leases = Leases(self.settings.lease_s)
        self.quorum = Quorum(self.me, self.state, self.presence)
        self.confirmations = ConfirmationGate(self.quorum)
        self.quorum_loss = QuorumLoss(self.quorum)
        self.router = Router(self.presence)
        self.acknowledger = ClaimAcknowledger(self.leases, self.router)
        self.group_watcher = GroupWatcher(self.me, self.state, self.presence, self.confirmations)
        self.member_limits = MemberLimits(self.me, self.settings.member_queued, self.settings.member_running)
        self.open_tasks = OpenTasks(self.member_limits)
        results = PredeterminedResults(self.state, self.get_name)
        self.conditions = Conditions(self.candidates)
        self.held = HeldClaims(self.candidates, results, self.conditions, self.router)
        workers = WorkerTaskQueues(self.member_limits, self.candidates.workers)
        self.claimer = Claimer(
            self.candidates, self.held, self.leases, results, self.member_limits, self.open_tasks, workers
        )
        self.slotless, self.sharing = SlotlessClaimer(self.claimer), SlotSharing(self.claimer)

    # -- state changes --------------------------------------------------------------------------------------------

    def change_offer(self, offer: OfferChanged) -> None:
        """Apply the offer to all tasks that this peer has not claimed yet."""
        self.settings = self.candidates.settings = replace(self.settings, labels=offer.labels, slots=offer.slots)
        self.candidates.policy = offer.policy
        self.member_limits.queued_max, self.member_limits.running_max = offer.member_queued, offer.member_running
        self.claimer.reevaluate_open_tasks()

    def consider(self, touched: Iterable[Touched], now: float) -> tuple[list[Op], list[Effect]]:
        """Examine the tasks that may have changed. Return the ops to write and the effects that start or stop tasks."""
        effects: list[Effect] = []
        self.quorum_loss.advance(now)
        gated = [(id, None) for id in self.confirmations.advance(now)]
        resumed = *self.conditions.pop_retries(now), *self._pop_released()
        affected = self._find_affected_tasks([*touched, *gated, *resumed], effects)
        if not affected and not self._has_lost_writer():
            return [], effects
        for run in {run.id: run for run, _ in affected.values()}.values():
            self.confirmations.watch(run, now)
        groups = sorted({name for run, _ in affected.values() for name in run.groups})
        for run in self.group_watcher.find_affected_runs(groups):
            affected |= {(run.id, task): (run, task) for task in run.specs}
        ops: list[Op] = [*self.group_watcher.build_cancels(groups), *self._update_writer_queues(affected)]
        for run, task in affected.values():
            self._consider(run, task, now, ops, effects)
        return ops, effects

    def _pop_released(self) -> set[TaskKey]:
        released = {key for key in self._awaiting_rules if not self.get_rules_wait(key)}
        self._awaiting_rules -= released
        return released

    def get_rules_wait(self, key: TaskKey) -> str:
        """Return why a ready task waits for the rules of its environment, or "". One that runs no steps need not."""
        run = self._find_run_with(key)
        if run is None:
            return ""
        reason = explain_hold(run, key[1], self.state.get_notes)
        if not reason or not run.get_view(key[1], self.state.authority).ready:
            return ""
        is_skipped = self.conditions.get_skip(run, key[1]) is not None
        return "" if is_skipped or self.claimer.needs_no_execution(key, run) else reason

    def _has_lost_writer(self) -> bool:
        """Return whether a queued task no longer exists, which no affected task shows."""
        return any(self._find_run_with(key) is None for key in self._waiting_writers)

    def _find_run_with(self, key: TaskKey) -> Run | None:
        run = self.state.run(key[0])
        return run if run is not None and key[1] in run.specs else None

    def _update_writer_queues(self, affected: dict[TaskKey, tuple[Run, str]]) -> list[Cancel]:
        """Add the writers that start or stop waiting to `affected`, and return the cancels for full queues."""
        if not any(run.specs[task].state for run, task in affected.values()) and not self._has_lost_writer():
            return []
        queues = WriterQueues(self.state)
        for key, reason in queues.reasons.items():
            run = self._find_run_with(key)
            if run is not None and bool(reason) != bool(self._waiting_writers.get(key)):
                affected[key] = run, key[1]
        self._waiting_writers = queues.reasons
        return queues.build_cancels(self.me)

    def get_writer_wait(self, key: TaskKey) -> str:
        """Return why a ready task waits for another writer of its named state, or ""."""
        return self._waiting_writers.get(key, "")

    def _find_affected_tasks(self, touched: Iterable[Touched], effects: list[Effect]) -> dict[TaskKey, tuple[Run, str]]:
        affected: dict[TaskKey, tuple[Run, str]] = {}
        for id, task in sorted(touched, key=lambda item: (item[0], item[1] or "")):
            run = self.state.run(id)
            if run is None or self.state.is_archived(run):
                self._drop_run(id, effects)
                continue
            if task is None and run.deferred:
                self._drop_replaced_tasks(run, effects)
            for item in run.specs if task is None else {task} & run.specs.keys():
                affected[(id, item)] = (run, item)
            if task is not None and run.get_dependents(task):
                # A protected task also waits for its indirect dependencies.
                affected |= {(id, item): (run, item) for item in run.protected_tasks if run.get_needs(item)}
            if task is not None and task in run.specs and is_dispatcher(run.specs[task]):
                affected |= {(id, pilot): (run, pilot) for pilot in self._list_affected_pilots(run, task)}
        return affected

    def _list_affected_pilots(self, run: Run, dispatcher: str) -> list[str]:
        """Return the pilots of a dispatcher that may have ended or reopened. Its frequent saves affect none."""
        pilots, view = list_pilots_of(run, dispatcher), run.get_view(dispatcher, self.state.authority)
        if view.status is not None:
            return pilots
        return [pilot for pilot in pilots if self.claimer.list_jobs.is_leftover((run.id, pilot))]

    def _drop_run(self, id: RunId, effects: list[Effect]) -> None:
        """Stop tracking a run whose submission is unknown, unauthorized or pruned."""
        self.confirmations.forget(id)
        self._drop_tasks(
            {key for key in self._iterate_tracked_tasks() if key[0] == id}, "the run is no longer valid", effects
        )

    def _drop_replaced_tasks(self, run: Run, effects: list[Effect]) -> None:
        """Stop tracking the tasks that were replaced by matrix combinations."""
        replaced = {key for key in self._iterate_tracked_tasks() if key[0] == run.id and key[1] not in run.specs}
        self._drop_tasks(replaced, "the task was replaced by its matrix combinations", effects)

    def get_watched_runs(self) -> frozenset[RunId]:
        """Return the runs with a task that this peer is tracking. New events about them are processed immediately."""
        return frozenset(run for run, _ in self._iterate_tracked_tasks())

    def _iterate_tracked_tasks(self) -> Iterator[TaskKey]:
        yield from (open_task.key for open_task in (*self.open_tasks, *self.claimer.workers, *self.claimer.list_jobs))
        yield from self.leases
        yield from self.claimer.local_attempts
        yield from self.conditions.evaluations
        yield from (held.key for held in self.held.values())

    def _drop_tasks(self, keys: AbstractSet[TaskKey], reason: str, effects: list[Effect]) -> None:
        for key in keys:
            self._close(key)
            self.claimer.local_attempts.pop(key, None)
            self.claimer.declined.pop(key, None)
            self.conditions.evaluations.pop(key, None)
        for cid, held in self.held.items():
            if held.key in keys:
                self.held.withdraw(cid, "lost", reason, effects)

    def _consider(self, run: Run, task: str, now: float, ops: list[Op], effects: list[Effect]) -> None:
        key = (run.id, task)
        view = run.get_view(task, self.state.authority)
        if reports := self._build_kill_reports(run, view):
            ops += reports  # the task is considered again after they are written
            return
        # An invalidated run must not get results, because they could make it win its trigger key.
        stop_kind: StopCause = "lost" if view.status != "cancelled" else "released" if run.invalidation else "cancelled"
        self._stop_losing_claims(key, view, stop_kind, effects)
        self.claimer.reopen_pilot(key, run, now)
        claim = view.state.claim if view.state.phase == "claimed" else None
        wait_reason = self.state.groups.get_wait_reason(run, view.spec, self.state.authority) if run.groups else ""
        if not wait_reason and view.status is None and (view.ready or claim is not None):
            wait_reason = self._get_wait_for_voters(run, task) or self.get_writer_wait(key)
        if not wait_reason and (wait_reason := self.get_rules_wait(key)):
            self._awaiting_rules.add(key)
        if view.ready and self.conditions.evaluate(run, task, now, effects):
            self._close(key)
        elif view.status is not None:
            self.conditions.evaluations.pop(key, None)
            self.claimer.drop_task(key, run)
            self._handle_finished(key, run, claim, now, ops)
        elif claim is not None:
            self._handle_claimed(key, run, claim, now, ops)
            held = self.held.get(claim.cid)
            if held is not None:
                self.held.dismiss_pilot(claim.cid, now, effects)
            if held is not None and held.is_protected != (task in run.protected_tasks):
                wait_reason = "a different expansion of the job won, which changed whether it is protected"
            self._release_if_blocked(claim.cid, wait_reason, effects)
        elif view.ready and not wait_reason:
            self.leases.drop(key)
            self.claimer.open(key, run, view, now)
            if must_evaluate_condition(run, view, self.me, self.state.authority) and (
                own_claim := self.claimer.claim_immediately(key)
            ):
                ops.append(own_claim)
        else:
            self._close(key)

    def _get_wait_for_voters(self, run: Run, task: str) -> str:
        """Return why the voters hold back a task, or "". One that will be skipped waits as an ordinary task does."""
        is_skipped = self.conditions.get_skip(run, task) is not None
        if self.confirmations.holds(run, "" if is_skipped else task):
            return WAIT_REASON
        return self.quorum.get_wait_reason(run, task, is_skipped=is_skipped)

    def _build_kill_reports(self, run: Run, view: TaskView) -> list[Op]:
        """Report that the previous daemon was killed while running the task, even if another peer has taken it over."""
        if not self.killed_during or self.candidates.has_duplicate or view.status is not None:
            return []
        claims = [claim for claim in run.get_claims(view.spec.id) if claim.cid in self.killed_during]
        self.killed_during.difference_update(claim.cid for claim in claims)
        return [build_kill_report(claim) for claim in claims if not run.is_released(claim, self.state.authority)]

    def _stop_losing_claims(self, key: TaskKey, view: TaskView, stop_kind: StopCause, effects: list[Effect]) -> None:
        task_state = view.state
        holding_cid = (
            task_state.claim.cid if task_state.claim and task_state.phase == "claimed" and view.status is None else None
        )
        for cid, held in self.held.items():
            if held.key == key and cid != holding_cid:
                self.held.withdraw(cid, stop_kind, view.reason or "another member's claim won", effects)

    def _handle_finished(self, key: TaskKey, run: Run, claim: ClaimRecord | None, now: float, ops: list[Op]) -> None:
        """Handle a task that has finished or was cancelled.

        Its concurrency groups and dependents wait until its last claim is released.
        """
        if claim is None or not run.is_awaited(key[1]):
            self._close(key)
        elif claim.author != self.me or self._is_held_by_duplicate(claim):
            self._observe(key, claim, now)
        else:
            self._close(key)
            if claim.cid not in self.held and self.me in self.state.members:
                ops.append(Release(key[0], key[1], claim.op.attempt, claim.cid, "the task is no longer running"))

    def _release_if_blocked(self, claim: Cid, wait_reason: str, effects: list[Effect]) -> None:
        """Release a claim whose task has not started if it has to wait, for example for its concurrency group."""
        held = self.held.get(claim)
        if wait_reason and held is not None and held.start_at is not None and held.stop is None:
            self.held.stop(claim, "released", wait_reason, effects)

    def _close(self, key: TaskKey) -> None:
        self.claimer.close(key)
        self.leases.drop(key)

    def _handle_claimed(self, key: TaskKey, run: Run, claim: ClaimRecord, now: float, ops: list[Op]) -> None:
        self.open_tasks.repository_turns.record_claim(get_repository(run))
        if claim.author != self.me or self._is_held_by_duplicate(claim):
            self._observe(key, claim, now)
            return
        self._close(key)
        if claim.cid in self.held:
            return
        if self._was_claimed_since_start(key, run, claim):
            self.held.hold(key, run, claim, now, self.claimer.workers.chosen.get((*key, claim.op.attempt)))
        elif self.me in self.state.members:
            ops += abandon_claim(run, claim, "the peer was restarted", self.state.authority)

    def _was_claimed_since_start(self, key: TaskKey, run: Run, claim: ClaimRecord) -> bool:
        """Return whether this daemon has certainly written a claim, and so has reserved a slot for it.

        A restored peer can claim an attempt again, and then receive its earlier claim from another member.
        """
        own = (item for item in run.get_claims(key[1]) if item.author == self.me and item.cid != claim.cid)
        is_ambiguous = any(item.op.attempt == claim.op.attempt for item in own)
        return claim.op.attempt in self.claimer.local_attempts.get(key, ()) and not is_ambiguous

    def _is_held_by_duplicate(self, claim: ClaimRecord) -> bool:
        """Return whether another daemon with our key holds the claim."""
        return self.candidates.has_duplicate and claim.cid not in self.held

    def _observe(self, key: TaskKey, claim: ClaimRecord, now: float) -> None:
        lease = self.leases.get(key)
        if lease is not None and lease.claim.cid == claim.cid:
            return
        self._close(key)
        self.leases.start(key, claim, now)

    # -- timers ---------------------------------------------------------------------------------------------------

    def decide(self, now: float) -> tuple[list[Op], list[Effect]]:
        """Start settled claims, expire leases, and claim due tasks while there are free slots."""
        effects: list[Effect] = []
        ops = self.held.start_settled(now, effects)
        for start in effects:
            if isinstance(start, StartTask) and start.fencing_token is not None:  # never hold that claim again
                self.claimer.local_attempts.get((start.run, start.task), set()).discard(start.attempt)
        ops += self.group_watcher.build_overdue_cancels()
        self.held.expire(now, effects)
        self._expire_remote_leases(now)
        effects += self.acknowledger.answer(self.state.get_log_length(self.me), now)
        effects += self.claimer.take_blob_watches()
        ops += self.held.release_unstarted()
        ops += self.slotless.claim_due(now)
        ops += self.sharing.claim_due(now, effects)
        return ops, effects

    def get_name(self, peer: PeerId) -> str:
        """Return a member's latest known name, from its announcement, its name note or its entry."""
        if peer == self.me:
            return self.name
        announcement, name_note = self.presence.get_status(peer).announcement, self.state.get_name_note(peer)
        if announcement is None or (name_note is not None and name_note.time_ms >= announcement.boot_ms):
            return self.state.get_name(peer)
        return announcement.name

    def _expire_remote_leases(self, now: float) -> None:
        for key, claim in self.leases.expire(now):
            run = self.state.run(key[0])
            if run is None or run.submission is None:
                continue
            if run.get_grant(key[1], self.state.authority) is not None:
                continue  # only the voters can end a granted task
            is_finished = run.get_view(key[1], self.state.authority).status is not None
            if is_finished or run.submission.op.guarantee != "at-most-once" or run.sequence is not None:
                # If the task has already killed a daemon, give the holder time to restart and report a kill too.
                delay = (
                    self.settings.kill_report_timeout_s if run.get_kill_reports(key[1], self.state.authority) else 0.0
                )
                self.claimer.open_at(now + delay, key, run, claim.op.attempt + 1, claim.cid)

    def deadline(self) -> float:
        """Return the time at which `decide` next has work to do, or infinity if only new events can create work."""
        expiries = [lease.expires_at for lease in self.leases.get_active()]
        timers = self.claimer.get_next_due(), self.confirmations.deadline(), self.conditions.deadline()
        return min(*self.held.get_deadlines(), *expiries, *timers, self.slotless.next_due, self.sharing.next_due)

    # -- heartbeats and task completion ---------------------------------------------------------------------------

    def renew_leases(self, claims: Iterable[Cid], holder: PeerId, now: float) -> None:
        """Renew the leases of the claims that a holder lists in its heartbeat."""
        for key in self.leases.renew(claims, holder, now):
            self.claimer.close(key)

    def on_worker_left(self, worker: int) -> list[Effect]:
        """Stop claiming tasks for a worker, and release any unstarted task that was assigned to it."""
        self.candidates.workers.waiting.pop(worker, None)
        effects: list[Effect] = []
        for cid, held in self.held.items():
            if held.worker == worker and held.start_at is not None and held.stop is None:
                self.held.stop(cid, "released", "the worker has disconnected", effects)
        return effects

    def on_task_ended(self, stimulus: TaskEnded) -> list[Op]:
        """Return the ops that record the outcome of a locally executed task."""
        if stimulus.ineligible:
            self.claimer.mark_ineligible(stimulus.run, stimulus.reason)
        if stimulus.declined:
            self.claimer.decline((stimulus.run, stimulus.task), stimulus.reason)
        return self.held.on_task_ended(stimulus)

    def drop_unstarted(self, reason: str) -> list[Op]:
        """Release the claims whose tasks have not started yet."""
        for cid, held in self.held.items():
            if held.start_at is not None and held.stop is None:
                self.held.stop(cid, "released", reason, [])
        return self.held.release_unstarted()

    @property
    def stopping(self) -> bool:
        """Whether this peer is shutting down and claims no more tasks."""
        return self.claimer.stopping

    def stop(self, reason: str, *, finish: bool) -> tuple[list[Op], list[Effect]]:
        """Stop claiming and stop all held tasks. With `finish`, tasks that have already started keep running."""
        self.claimer.stopping = True
        effects: list[Effect] = []
        for cid, held in self.held.items():
            if not (finish and held.start_at is None):
                self.held.withdraw(cid, "released", reason, effects)
        return self.held.release_unstarted(), effects
