"""Records or rejects the requests of the local user and runner. Requests are queued while the peer is recovering."""

from collections.abc import Callable, Iterator, Mapping
from typing import Final, assert_never

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.op_limits import batches, objection, shortened_reason
from coterie_protocols.clock.ops import Cancel, Claim, Note, Op, Register, RunId, Submit, Unregister
from coterie_protocols.effects import Answer
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.draining import Draining
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.member_requests import MemberRequest, MemberRequests
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.approval import decision
from coterie_protocols.scheduling.reruns import kept_results
from coterie_protocols.scheduling.rights import may_change
from coterie_protocols.scheduling.run_records import run_id
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.task_results import record
from coterie_protocols.scheduling.workflow_starter import WorkflowStarter
from coterie_protocols.stimuli import (
    ApprovalDecided,
    DrainAsked,
    NoteMade,
    RegistrationChanged,
    RunCancelled,
    RunSubmitted,
    TaskEnded,
    TaskResult,
    WorkerWaits,
)

REQUESTS_HELD_MAX: Final = 256

RequestOp = Submit | Cancel | Register | Unregister | Note
LocalRequest = (
    RunSubmitted
    | RunCancelled
    | ApprovalDecided
    | RegistrationChanged
    | NoteMade
    | WorkerWaits
    | TaskEnded
    | MemberRequest
    | DrainAsked
)


class LocalRequests:
    def __init__(
        self,
        me: PeerId,
        state: State,
        scheduler: Scheduler,
        starter: WorkflowStarter,
        event_log: EventLog,
        members: MemberRequests,
        drain: Draining,
    ) -> None:
        self._me = me
        self._state = state
        self._scheduler = scheduler
        self._starter = starter
        self._event_log = event_log
        self._members = members
        self._draining = drain
        self._held: list[LocalRequest] = []

    def hold(self, request: LocalRequest, reaction: Reaction) -> None:
        """Queue a request, or reject it if the queue is full. `TaskEnded` is always queued: it is reported only
        once.
        """
        if isinstance(request, TaskEnded) or len(self._held) < REQUESTS_HELD_MAX:
            self._held.append(request)
            return
        error = TryLater("the daemon is still starting and has too many queued requests", "try again in a moment")
        reaction.effects.append(Answer(request.request, None, error))

    def serve_held(self, reaction: Reaction) -> None:
        """Handle the queued requests in order."""
        waiting, self._held = self._held, []
        for request in waiting:
            self.serve(request, reaction)

    def serve(self, request: LocalRequest, reaction: Reaction) -> None:
        """Record a request and respond to it. The response is sent after the event has been saved."""
        if isinstance(request, TaskEnded):
            reaction.ops += self._scheduler.ended(request)
            return
        if isinstance(request, ApprovalDecided):
            self._decide(request, reaction)
            return
        if isinstance(request, WorkerWaits):
            self._take_worker(request, reaction)
            return
        if isinstance(request, DrainAsked):
            self._draining.serve(request, reaction)
            return
        if isinstance(request, MemberRequest):
            self._members.serve(request, reaction)
            return
        op = _op_of(request)
        try:
            _check(op, self._me, self._state, self._scheduler.name_of)
        except UserError as error:
            reaction.effects.append(Answer(request.request, None, error))
            return
        ops: tuple[Op, ...] = (op,)
        if isinstance(op, Submit) and op.occasion is not None:
            if (existing := self._state.run_for(op.occasion)) is not None:  # another peer already submitted it
                reaction.effects.append(Answer(request.request, existing.id))
                return
            ops += tuple(self._starter.superseded(op))
        event = self._write(ops, reaction)
        run = run_id(event.cid, 0) if isinstance(op, Submit) else op.run if isinstance(op, Cancel) else None
        reaction.effects.append(Answer(request.request, run))

    def _take_worker(self, request: WorkerWaits, reaction: Reaction) -> None:
        """Register a worker as waiting for a task."""
        error: UserError | None = None
        if self._state.authority.may(self._me, "work"):
            self._scheduler.candidates.workers.waiting[request.worker] = request.tags
        else:
            error = NotAllowed(
                "this peer does not have the work role", "ask an admin for an invitation with the work role"
            )
        reaction.effects.append(Answer(request.request, None, error))

    def _decide(self, request: ApprovalDecided, reaction: Reaction) -> None:
        """Claim a task that is waiting for approval, either to run its job or to record the rejection."""
        try:
            claim = self._scheduler.claimer.approve(request)
        except UserError as error:
            reaction.effects.append(Answer(request.request, None, error))
            return
        self._event_log.write_one((claim,), reaction)
        run = self._state.run(request.run)
        own_claim = None if run is None else run.standing(request.task, self._state.authority).claim
        if request.reject and own_claim is not None:
            now_ms = reaction.now.wall_ms
            result = TaskResult("failure", started_ms=now_ms, ended_ms=now_ms, reason=decision(request))
            self._event_log.write(record(own_claim, result), reaction)
            for event in self._write_results(request.run, {request.task: result}, reaction):
                self._event_log.tell_together([event])
        reaction.effects.append(Answer(request.request, request.run))

    def _write(self, ops: tuple[Op, ...], reaction: Reaction) -> Event:
        """Write the ops and, for a rerun, the reused results, so that no peer sees those tasks as open."""
        event = self._event_log.write_untold(ops, reaction)
        self._event_log.tell_together([event, *self._write_kept(run_id(event.cid, 0), reaction)])
        return event

    def _write_kept(self, id: RunId, reaction: Reaction) -> Iterator[Event]:
        run = self._state.run(id)
        if run is not None and self._state.authority.may(self._me, "work"):
            yield from self._write_results(id, kept_results(run, self._state), reaction)

    def _write_results(self, id: RunId, results: Mapping[str, TaskResult], reaction: Reaction) -> Iterator[Event]:
        """Write a claim and a result for each task, repeating them for each attempt if failures are retried."""
        run, authority = self._state.run(id), self._state.authority
        assert run is not None, "results belong to a known run"
        while open_tasks := [task for task in results if run.standing(task, authority).phase == "open"]:
            ops: list[Op] = []
            for task in open_tasks:
                task_state = run.standing(task, authority)
                supersedes = None if task_state.claim is None else task_state.claim.cid
                yield self._event_log.write_untold((Claim(id, task, task_state.attempt, supersedes, {}),), reaction)
                claim = run.standing(task, authority).claim
                assert claim is not None, "no other peer can have claimed the task in between"
                ops += record(claim, results[task])
            for batch in batches(ops):
                yield self._event_log.write_untold(batch, reaction)


def _op_of(request: RunSubmitted | RunCancelled | RegistrationChanged | NoteMade) -> RequestOp:
    match request:
        case RunSubmitted():
            return request.submit
        case RunCancelled():
            return Cancel(request.run, shortened_reason(request.reason))
        case RegistrationChanged():
            return request.op
        case NoteMade():
            return request.note
        case _:
            assert_never(request)


def _check(op: RequestOp, me: PeerId, state: State, get_name: Callable[[PeerId], str]) -> None:
    """Raise UserError if the local peer may not write the op, or if other peers would reject it."""
    if not state.authority.may(me, "submit"):
        raise NotAllowed(
            "this peer does not have the submit role", "ask an admin for an invitation with the submit role"
        )
    if isinstance(op, Cancel) and state.run(op.run) is None:
        raise NotFound(f"no run {op.run}", "see: coterie workflow list")
    if isinstance(op, Unregister) and op.name not in state.registrations:
        raise NotFound(f"no workflow {op.name!r} is registered", "see: coterie workflow registered")
    _require_own(op, me, state, get_name)
    if problem := objection(op):
        message = f"cannot record the submission: {problem}"
        raise UserError(message, "use fewer or shorter inputs, job names and labels, or --placement run")


def _require_own(op: RequestOp, me: PeerId, state: State, get_name: Callable[[PeerId], str]) -> None:
    """Raise NotAllowed if the run or workflow belongs to another member and this peer may not change it."""
    owners, subject, extra_hint = tuple[PeerId, ...](), "", ""
    if isinstance(op, Cancel) and (run := state.run(op.run)) is not None:
        owners, subject = state.owners(run), f"run {run.id} was submitted"
    elif isinstance(op, Register | Unregister) and (registration := state.registrations.get(op.name)) is not None:
        owners = () if op.shared or registration.op.shared else (registration.header.author,)
        subject = f"the workflow {op.name!r} was registered"
        extra_hint = "; or use another name: --name NAME" if isinstance(op, Register) else ""
    if not owners or may_change(me, owners, state.authority):
        return
    admins = [peer for peer in state.members if state.authority.may(peer, "admin")]
    names = ", ".join(get_name(peer) for peer in dict.fromkeys((*owners, *admins)))
    raise NotAllowed(
        f"{subject} by {get_name(owners[0])}", f"run the command on one of these machines: {names}{extra_hint}"
    )
