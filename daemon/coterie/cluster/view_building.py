"""Turns the replica's state into what the control socket shows."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

from coterie.cluster.diagnosis.scheduling import limits_in_words, refusals, why_queued
from coterie.cluster.views import ClockView, JobStatus, JobView, MemberView, RunView
from coterie.ports.network import KnownPeer
from coterie.system.wall_clock import rfc3339, unix_ms
from coterie_protocols.clock.ops import JobReport, TaskSpec
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.approval import gate_of
from coterie_protocols.scheduling.reruns import attempt_of
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.task import TaskView
from coterie_protocols.scheduling.workers import is_for_workers
from coterie_protocols.sync.messages import DISK

HEADS_SHOWN_MAX: Final = 64
RUN_CHARS_SHOWN: Final = 12
"""Enough of a run's id to name it."""


def run_view(replica: Replica, run: Run, steps: Mapping[Cid, str], now: float = 0.0) -> RunView:
    """A submitted run. `steps` names what the tasks that run here are at, by claim; `now` is in monotonic seconds."""
    submission = run.submission
    assert submission is not None, "only submitted runs are shown"
    views = [replica.runs.task(run, task) for task in run.specs]
    if submission.op.placement == "run":
        jobs = _jobs_of_whole_run(_job_view(views[0], replica, run, steps, now), views[0])
    else:
        jobs = tuple(_job_view(view, replica, run, steps, now) for view in views)
    status = replica.runs.status(run)
    ended = [job.ended_at for job in jobs if job.ended_at is not None and job.kept_from is None]
    if not ended:  # no job ever began: the run ended when it was cancelled
        said = replica.runs.cancellation(run)
        ended = [rfc3339((submission.header if said is None else said[0]).time_ms)]
    over = status not in ("queued", "running")
    return RunView(
        run=run.id,
        status=status,
        workflow=submission.op.workflow,
        event=submission.op.event,
        submitter=submission.header.author,
        priority=submission.op.priority,
        placement=submission.op.placement,
        submitted_at=rfc3339(submission.header.time_ms),
        ended_at=max(ended) if over else None,
        jobs=jobs,
        occasion=submission.op.occasion.key if submission.op.occasion is not None else None,
        rerun_of=submission.op.rerun.run if submission.op.rerun is not None else None,
        run_attempt=attempt_of(run),
        limits={} if over else _limits(replica, submission.header.author),
    )


def _limits(replica: Replica, member: PeerId) -> Mapping[str, str]:
    """The limits that a member has reached, by machine."""
    told = {peer: limits_in_words(replica.capacity.limits_at(peer, member, DISK)) for peer in replica.members}
    return {peer: why for peer, why in told.items() if why}


def run_command(verb: str, run: Run) -> str:
    """The command that does something about a run."""
    return f"coterie {verb} {run.id[:RUN_CHARS_SHOWN]}"


def _approval(view: TaskView, replica: Replica, run: Run) -> str:
    """Names the approver of a job that needed one, with the comment."""
    given = replica.runs.approval(run, view.spec.id)
    return "" if given is None else f"{replica.members.name_of(given[1].header.author)} {given[1].op.reason}"


def _approvers(view: TaskView, replica: Replica, run: Run) -> tuple[tuple[str, ...], str]:
    """The peers that may approve a task which waits for nothing else, and the same in words."""
    gate = gate_of(view.spec) if view.ready else None
    if gate is None:
        return (), ""
    names = " or ".join(replica.members.name_of(peer) for peer in gate.approvers if peer in replica.members)
    return gate.approvers, f"needs approval by {names}: {run_command('approve', run)}"


def _job_view(view: TaskView, replica: Replica, run: Run, steps: Mapping[Cid, str], now: float) -> JobView:
    claim, done = view.standing.claim, view.done
    turn = replica.runs.concurrency_wait(run, view.spec) if view.ready else ""
    running = view.status is None and view.standing.phase == "claimed"
    started = None
    if done is not None:
        started = rfc3339(done.op.started_ms)
    elif running and claim is not None:
        started = rfc3339(claim.header.time_ms)
    kept = replica.runs.reused_from(run, view.spec.id)
    worked = claim if kept is None else replica.runs.task_state(kept, view.spec.id).claim
    shown = claim if running or done is not None else None
    approvers, asked = _approvers(view, replica, run)
    refused = () if running or view.status is not None else refusals(view.spec, replica, run)
    return JobView(
        id=view.spec.id,
        job=view.spec.job,
        status="waiting" if turn or approvers else _status(view),
        peer=worked.author if shown and worked else None,
        attempt=shown.op.attempt if shown else 0,
        started_at=started,
        ended_at=rfc3339(done.op.ended_ms) if done else None,
        needs=view.spec.needs,
        labels=() if gate_of(view.spec) or is_for_workers(run) else view.spec.labels,
        step=steps.get(claim.cid) if running and claim else None,
        reason=_why_ended(view) or turn or asked or why_queued(view, replica, run, is_refused=bool(refused)),
        log=done.op.log if done else None,
        outputs=done.op.outputs if done else {},
        kept_from=kept.id if kept is not None else None,
        refused_by=refused,
        approvers=approvers,
        approval=_approval(view, replica, run),
        priority_now=replica.capacity.priority_now((run.id, view.spec.id), now),
    )


def _why_ended(view: TaskView) -> str:
    """A job that is cancelled while it runs may end first, and then its own result counts."""
    is_stopping = view.status == "cancelled" and view.standing.phase == "claimed"
    return f"{view.reason}; it is being stopped" if is_stopping else view.reason


def _status(view: TaskView) -> JobStatus:
    if view.status is not None:
        return view.status
    if view.standing.phase == "claimed":
        return "running"
    return "queued" if view.ready else "waiting"


def _jobs_of_whole_run(whole: JobView, view: TaskView) -> tuple[JobView, ...]:
    """The jobs that the one task reported, or that task itself while it has not."""
    reports = view.done.op.jobs if view.done else ()
    return tuple(_reported(report, whole) for report in reports) or (whole,)


def _reported(report: JobReport, whole: JobView) -> JobView:
    begun = report.status != "skipped" and report.started_ms
    return JobView(
        id=report.id,
        job=report.id.split(" (")[0],
        status=report.status,
        peer=whole.peer,
        attempt=whole.attempt,
        started_at=rfc3339(report.started_ms) if begun else None,
        ended_at=rfc3339(report.ended_ms) if begun else None,
        needs=(),
        labels=whole.labels,
        step=None,
        reason="",
        log=whole.log,
        outputs={},
    )


def member_view(
    replica: Replica, peer: PeerId, now: float, connected: frozenset[PeerId], name: str, free: int
) -> MemberView:
    """A member as this peer sees it, with its `free` slots. `name` is this peer's own, which it need not hear."""
    member = replica.members[peer]
    status = replica.members.status(peer)
    mine = peer == replica.me
    return MemberView(
        peer=peer,
        name=name if mine else replica.members.name_of(peer),
        roles=tuple(sorted(member.roles)),
        labels=tuple(sorted(replica.capacity.labels_of(peer))),
        slots=replica.capacity.slots_of(peer),
        free=max(0, free),
        state="self" if mine else status.liveness,
        connected=mine or peer in connected,
        seen_s=None if mine or status.heard_at is None else round(now - status.heard_at, 3),
        addresses=status.addresses,
        ahead_s=None if status.ahead_ms is None else status.ahead_ms / 1000,
        draining=replica.capacity.is_draining(peer),
    )


def clock_view(replica: Replica) -> ClockView:
    """The Merkle clock and the state's digest."""
    log = replica.log
    return ClockView(
        coterie=replica.coterie.id,
        heads=log.heads[:HEADS_SHOWN_MAX],
        frontier={author: (tip.seq, tip.cid) for author, tip in sorted(log.frontier.items())},
        digest=log.digest(),
        events=log.event_count,
        pending=log.pending_count,
        bytes=log.size_bytes,
        forgotten_until=rfc3339(log.horizon_ms) if log.horizon_ms else None,
        is_excerpt=log.is_partial,
    )


def spec_of(run: Run, job: str) -> list[TaskSpec]:
    """The tasks whose id is `job`, else those whose id or job key begins with it."""
    if job in run.specs:
        return [run.specs[job]]
    exact = [spec for spec in run.specs.values() if spec.job == job]
    return exact or [spec for spec in run.specs.values() if spec.id.startswith(job)]


def with_peer_book(view: MemberView, known: KnownPeer, wall_ms: Callable[[], int] = unix_ms) -> MemberView:
    """Adds what the peer book still knows from earlier days."""
    seen_s = view.seen_s
    if seen_s is None and known.seen_ms:
        seen_s = max(0.0, (wall_ms() - known.seen_ms) / 1000)
    worked = max(known.addresses, key=lambda each: each.worked_ms, default=None)
    return replace(view, seen_s=seen_s, reached_at=worked.address if worked and worked.worked_ms else None)
