"""Records or rejects the requests of the local user and runner. Requests are queued while the peer is recovering."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from math import inf
from typing import Final, assert_never

from coterie_protocols.clock.event import PARENTS_MAX, Event
from coterie_protocols.clock.op_limits import batch_ops, find_op_error, fit_to_limits, truncate_reason
from coterie_protocols.clock.ops import (
    MS_MAX,
    RULES_V3,
    Cancel,
    Claim,
    Note,
    Op,
    Register,
    Role,
    RunId,
    Saved,
    Submit,
    Unregister,
)
from coterie_protocols.clock.submission import ForgeOrder, TransitionRef
from coterie_protocols.clock.transitions import AWAITED_MAX, HASH_CHARS, Observe, Transition
from coterie_protocols.effects import Reply
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import MISSING_ROLE_HINT, NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.drain import DrainController
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.finality.finalizer import Finalizer
from coterie_protocols.replica.members.member_requests import MemberRequest, MemberRequests
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.authority.approval import format_decision
from coterie_protocols.scheduling.authority.permissions import may_change
from coterie_protocols.scheduling.authority.vouching import may_vouch, require_voucher
from coterie_protocols.scheduling.claims.reserved_tasks import reserve_tasks
from coterie_protocols.scheduling.finality.chains import OutdatedTransition
from coterie_protocols.scheduling.named_state.addresses import STATE_TOPIC_PREFIX, may_write_state
from coterie_protocols.scheduling.notes import SIGN_OUTS_TOPIC_PREFIX, is_pause_note
from coterie_protocols.scheduling.runs.reruns import get_reused_results
from coterie_protocols.scheduling.runs.run_records import compute_run_id
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.tasks.task_results import build_result_ops
from coterie_protocols.scheduling.triggers.workflow_starter import WorkflowStarter
from coterie_protocols.scheduling.versions import OnHold
from coterie_protocols.stimuli import (
    ApprovalDecided,
    DrainRequested,
    JobSaved,
    NoteWritten,
    RegistrationChanged,
    RunCancelled,
    RunSubmitted,
    TaskEnded,
    TaskResult,
    TransitionsObserved,
    VotersChosen,
    WorkerWaiting,
)

QUEUED_REQUESTS_MAX: Final = 256
MEETING_S_MAX: Final = 10.0
"""For this long after the start, a request waits for members that may have been upgraded while this peer was down."""

RequestOp = Submit | Cancel | Register | Unregister | Note | Saved
UserRequest = (
    RunSubmitted
    | RunCancelled
    | ApprovalDecided
    | RegistrationChanged
    | NoteWritten
    | JobSaved
    | TransitionsObserved
    | WorkerWaiting
    | MemberRequest
    | DrainRequested
    | VotersChosen
)
LocalRequest = UserRequest | TaskEnded


class LocalRequests:
    def __init__(
        self,
        me: PeerId,
        state: State,
        scheduler: Scheduler,
        starter: WorkflowStarter,
        event_log: EventLog,
        members: MemberRequests,
        drain: DrainController,
        finalizer: Finalizer,
    ) -> None:
        self._me = me
        self._state = state
        self._scheduler = scheduler
        self._starter = starter
        self._event_log = event_log
        self._members = members
        self._drain = drain
        self._finalizer = finalizer
        self._queued: list[LocalRequest] = []
        self._meeting_until = -inf

    def start(self, now: float) -> None:
        self._meeting_until = now + MEETING_S_MAX

    def deadline(self) -> float:
        """Return when the requests that wait for outdated members are refused. Valid only after recovery."""
        return self._meeting_until if self._queued else inf

    def enqueue(self, request: LocalRequest, reaction: Reaction) -> None:
        """Queue a request, or reject it if the queue is full.

        `TaskEnded` is always queued, because the runner reports it only once.
        """
        if isinstance(request, TaskEnded) or len(self._queued) < QUEUED_REQUESTS_MAX:
            self._queued.append(request)
            return
        error = TryLater("the daemon is still starting and has too many queued requests", "try again in a moment")
        reaction.effects.append(Reply(request.request, None, error))

    def handle_queued(self, reaction: Reaction) -> None:
        """Handle the queued requests in order."""
        waiting, self._queued = self._queued, []
        for request in waiting:
            self.handle_request(request, reaction)

    def handle_request(self, request: LocalRequest, reaction: Reaction) -> None:
        """Record a request and respond to it. The response is sent after the event has been saved."""
        if isinstance(request, TaskEnded):
            reaction.ops += self._scheduler.on_task_ended(self._reserve_combinations(request))
            return
        try:
            self._record(request, reaction)
        except UserError as error:
            if isinstance(error, OnHold) and self._may_be_stale(reaction.now.monotonic):
                self.enqueue(request, reaction)
            else:
                reaction.effects.append(Reply(request.request, None, error))

    def _may_be_stale(self, now: float) -> bool:
        """Return whether the hold rests only on recorded versions, which an announcement may be about to correct."""
        outdated, presence = self._scheduler.versions.find_outdated(), self._scheduler.presence
        return now < self._meeting_until and not any(presence.get_status(peer).announcement for peer in outdated)

    def _require_no_hold(self) -> None:
        if hold := self._scheduler.versions.explain_hold(self._scheduler.get_name):
            raise hold

    def _record(self, request: UserRequest, reaction: Reaction) -> None:
        if isinstance(request, ApprovalDecided):
            self._record_approval(request, reaction)
            return
        if isinstance(request, WorkerWaiting):
            self._register_worker(request, reaction)
            return
        if isinstance(request, DrainRequested):
            self._drain.handle_request(request, reaction)
            return
        if isinstance(request, VotersChosen):
            self._finalizer.choose_voters(request, reaction)
            return
        if isinstance(request, MemberRequest):
            self._members.handle_request(request, reaction)
            return
        if isinstance(request, TransitionsObserved):
            self._record_transitions(request, reaction)
            return
        op = _build_op(request, self._state)
        if isinstance(op, Submit):
            op = self._finalizer.apply_rules(op, reaction.now.wall_ms)
        self._check(op)
        ops: tuple[Op, ...] = (op,)
        if isinstance(op, Submit) and op.trigger_key is not None:
            if (
                existing := self._state.get_run_for_trigger(op.trigger_key)
            ) is not None:  # another peer already submitted it
                reaction.effects.append(Reply(request.request, existing.id))
                return
            ops += tuple(self._starter.cancel_superseded(op))
        event = self._write(ops, reaction)
        if isinstance(request, RunSubmitted):
            self._announce_plan(request.inline_plan)
        run = compute_run_id(event.cid, 0) if isinstance(op, Submit) else op.run if isinstance(op, Cancel) else None
        reaction.effects.append(Reply(request.request, run))

    def _check(self, op: RequestOp | Observe) -> None:
        if isinstance(op, Submit | Register):
            self._require_no_hold()
        if isinstance(op, Submit | Cancel) and op.person is not None:
            require_voucher(self._me, self._state.authority)
        _check(op, self._me, self._state, self._scheduler.get_name)

    def _record_transitions(self, request: TransitionsObserved, reaction: Reaction) -> None:
        """Write the runs and then the observation, so that no peer knows a transition but lacks one of its runs."""
        now = reaction.now
        observation: tuple[Observe | Note, ...] = (Observe(request.transitions), *filter(None, [request.note]))
        lacks_quorum = self._scheduler.confirmations.lacks_quorum(now.monotonic)
        runs = [
            replace(op, forge_order=replace(op.forge_order or ForgeOrder(), lacks_quorum=lacks_quorum))
            for op in request.runs
        ]
        parents = self._find_parent_events(request.transitions)
        for op in (*(self._finalizer.apply_rules(op, now.wall_ms) for op in runs), *observation):
            self._check(op)
        while len(parents) > PARENTS_MAX:
            self._event_log.write_witness(parents[:PARENTS_MAX], reaction)
            parents = parents[PARENTS_MAX:]
        events: list[Event] = []
        for op in runs:
            ops: tuple[Op, ...] = (self._finalizer.apply_rules(op, now.wall_ms), *self._starter.cancel_superseded(op))
            events.append(self._event_log.write_unannounced(ops, reaction, parents))
        run = compute_run_id(events[0].cid, 0) if events else None
        events.append(self._event_log.write_unannounced(observation, reaction, parents))
        self._event_log.announce_together(events)
        self._announce_plan(request.inline_plan)
        reaction.effects.append(Reply(request.request, run))

    def _announce_plan(self, plan: bytes) -> None:
        """Gossip reaches every member, so this shortcut is taken only if all of them may read any plan."""
        authority = self._state.authority
        if not any(authority.lacks_privilege(peer, "files") for peer in authority.temporary):
            self._event_log.announce_plan(plan)

    def _find_parent_events(self, transitions: Iterable[Transition]) -> list[Cid]:
        """Return the events that a peer needs to evaluate the transitions. Raise TryLater if one is outdated."""
        events: dict[Cid, None] = {}
        for transition in transitions:
            head = self._state.chains.get_head(transition.topic, transition.subject, self._state.authority)
            if transition.parent != (head.transition.id if head else ""):
                raise OutdatedTransition(f"another machine has just recorded a change of {transition.subject}")
            if head is not None and not self._event_log.is_below_horizon(head.header):
                events[head.header.cid] = None
        return list(events)

    def _register_worker(self, request: WorkerWaiting, reaction: Reaction) -> None:
        """Register a worker as waiting for a task."""
        error: UserError | None = None
        if self._state.authority.has_role(self._me, "work"):
            self._scheduler.candidates.workers.waiting[request.worker] = request.tags
        else:
            error = NotAllowed("this machine does not have the work role", MISSING_ROLE_HINT)
        reaction.effects.append(Reply(request.request, None, error))

    def _reserve_combinations(self, ended: TaskEnded) -> TaskEnded:
        run, result = self._state.run(ended.run), ended.result
        if run is None or run.submission is None or result is None or not result.combinations:
            return ended
        combinations = reserve_tasks(run.submission.op, result.combinations)
        return replace(ended, result=replace(result, combinations=combinations))

    def _record_approval(self, request: ApprovalDecided, reaction: Reaction) -> None:
        """Claim a task that is waiting for approval, either to run its job or to record the rejection."""
        self._require_no_hold()
        if request.person is not None:
            require_voucher(self._me, self._state.authority)
            _require_valid(Cancel(request.run, "", person=request.person))  # the result must be able to name the person
        claim = self._scheduler.claimer.approve(request)
        self._event_log.write_event((fit_to_limits(claim),), reaction)
        run = self._state.run(request.run)
        own_claim = None if run is None else run.get_task_state(request.task, self._state.authority).claim
        if request.reject and own_claim is not None:
            now_ms = reaction.now.wall_ms
            result = TaskResult(
                "failure", started_ms=now_ms, ended_ms=now_ms, reason=format_decision(request), person=request.person
            )
            self._event_log.write(build_result_ops(own_claim, result), reaction)
            for event in self._write_results(request.run, {request.task: result}, reaction):
                self._event_log.announce_together([event])
        reaction.effects.append(Reply(request.request, request.run))

    def _write(self, ops: tuple[Op, ...], reaction: Reaction) -> Event:
        """Write the ops. For a rerun, also write the reused results, so that no peer sees their tasks as open."""
        event = self._event_log.write_unannounced(ops, reaction)
        self._event_log.announce_together([event, *self._write_reused_results(compute_run_id(event.cid, 0), reaction)])
        return event

    def _write_reused_results(self, id: RunId, reaction: Reaction) -> Iterator[Event]:
        run = self._state.run(id)
        if run is not None and self._state.authority.has_role(self._me, "work"):
            yield from self._write_results(id, get_reused_results(run, self._state), reaction)

    def _write_results(self, id: RunId, results: Mapping[str, TaskResult], reaction: Reaction) -> Iterator[Event]:
        """Write a claim and a result for each task, repeating them for each attempt if failures are retried."""
        run, authority = self._state.run(id), self._state.authority
        assert run is not None, "results belong to a known run"
        while open_tasks := [task for task in results if run.get_task_state(task, authority).phase == "open"]:
            ops: list[Op] = []
            for task in open_tasks:
                task_state = run.get_task_state(task, authority)
                supersedes = None if task_state.claim is None else task_state.claim.cid
                yield self._event_log.write_unannounced(
                    (Claim(id, task, task_state.attempt, supersedes, {}),), reaction
                )
                claim = run.get_task_state(task, authority).claim
                assert claim is not None, "no other peer can have claimed the task in between"
                ops += build_result_ops(claim, results[task])
            for batch in batch_ops(ops):
                yield self._event_log.write_unannounced(batch, reaction)


def _build_op(
    request: RunSubmitted | RunCancelled | RegistrationChanged | NoteWritten | JobSaved, state: State
) -> RequestOp:
    match request:
        case RunSubmitted():
            return replace(request.submit, forge_order=None)  # a rerun is newer than the event that it repeats
        case RunCancelled():
            run, reason = state.run(request.run), truncate_reason(request.reason)
            if run is not None and run.get_cancel_op(state.authority) is not None:
                return replace(run.build_forced_cancel(reason), person=request.person)
            return Cancel(request.run, reason, person=request.person)
        case RegistrationChanged() | JobSaved():
            return request.op
        case NoteWritten():
            return request.note
        case _:
            assert_never(request)


def _check(op: RequestOp | Observe, me: PeerId, state: State, get_name: Callable[[PeerId], str]) -> None:
    """Raise UserError if the local peer may not write the op, or if other peers would reject it."""
    role: Role = "work" if isinstance(op, Saved) or is_pause_note(op) else "submit"
    is_allowed = state.authority.has_role(me, role)
    if isinstance(op, Note) and op.topic.startswith(SIGN_OUTS_TOPIC_PREFIX):
        role, is_allowed = "vouch", may_vouch(me, state.authority)
    if isinstance(op, Observe) and any(item.topic.startswith(STATE_TOPIC_PREFIX) for item in op.transitions):
        role = "work"
        is_allowed = all(may_write_state(me, item.topic, state.authority) for item in op.transitions)
    if not is_allowed:
        raise NotAllowed(f"this machine does not have the {role} role", MISSING_ROLE_HINT)
    if isinstance(op, Cancel) and state.run(op.run) is None:
        raise NotFound(f"no run {op.run}", "see: coterie list")
    if isinstance(op, Unregister) and op.name not in state.registrations:
        raise NotFound(f"no workflow {op.name!r} is registered", "see: coterie workflow registered")
    _require_ownership(op, me, state, get_name)
    _require_valid(op)


def require_recordable(op: Submit) -> None:
    """Raise UserError unless a run fits into an event with everything that is added to it when it is recorded."""
    awaited = (TransitionRef(*["0" * HASH_CHARS] * 3),) * AWAITED_MAX
    op = replace(
        op, rules=RULES_V3, epoch=MS_MAX, order=MS_MAX, forge_order=ForgeOrder("0" * HASH_CHARS, MS_MAX, awaited)
    )
    _require_valid(replace(op, tasks=reserve_tasks(op, op.tasks)))


def _require_valid(op: Op) -> None:
    if problem := find_op_error(op):
        message = f"cannot record the submission: {problem}"
        raise UserError(message, "use fewer or shorter inputs, job names and labels, or --placement run")


def _require_ownership(op: RequestOp | Observe, me: PeerId, state: State, get_name: Callable[[PeerId], str]) -> None:
    """Raise NotAllowed if the run or workflow belongs to another member and this peer may not change it."""
    owners, subject, extra_hint = tuple[PeerId, ...](), "", ""
    if isinstance(op, Cancel) and op.person is None and (run := state.run(op.run)) is not None:
        owners, subject = state.get_owners(run), f"run {run.id} was submitted"
    elif isinstance(op, Register | Unregister) and (registration := state.registrations.get(op.name)) is not None:
        owners = () if op.shared or registration.op.shared else (registration.header.author,)
        subject = f"the workflow {op.name!r} was registered"
        extra_hint = "; or use another name: --name NAME" if isinstance(op, Register) else ""
    if not owners or may_change(me, owners, state.authority):
        return
    admins = [peer for peer in state.members if state.authority.has_role(peer, "admin")]
    names = ", ".join(get_name(peer) for peer in dict.fromkeys((*owners, *admins)))
    raise NotAllowed(
        f"{subject} by {get_name(owners[0])}", f"run the command on one of these machines: {names}{extra_hint}"
    )
