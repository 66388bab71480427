"""Builds API views from the state of the replica."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from coterie.cluster.debugging.pause_views import describe_pauses, list_task_pauses
from coterie.cluster.diagnosis.approvers import (
    NEW_APPROVERS_HINT,
    format_lost_approvers,
    name_approver,
    select_remaining_approvers,
)
from coterie.cluster.diagnosis.authority import (
    PlannedTrigger,
    explain_authority,
    is_restricted,
    list_authority_warnings,
    name_initiators,
)
from coterie.cluster.diagnosis.finality import explain_finality
from coterie.cluster.diagnosis.scheduling import explain_placement, explain_queued, find_rejections, format_limits
from coterie.cluster.job_view_cache import JOBS_MIN, JobViewCache
from coterie.cluster.members.views import CapacityView, GpuView, MemberView
from coterie.cluster.runs.artifacts import find_artifact_conflicts
from coterie.cluster.runs.attempts import build_attempt_views
from coterie.cluster.runs.job_names import name_tasks
from coterie.cluster.runs.rerun_refusals import find_rerun_refusal
from coterie.cluster.runs.reuse import describe_reuse
from coterie.cluster.status_views import ClockView
from coterie.cluster.views import RUN_CHARS_SHOWN, AttemptView, JobStatus, JobView, PersonView, RunView
from coterie.formats.short_names import match_named_jobs
from coterie.node.ports.network import KnownPeer
from coterie.system.wall_clock import format_rfc3339, unix_ms
from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import JobReport, TaskSpec
from coterie_protocols.clock.people import Person, name_forge_approver
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotAllowed
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.resources import NO_RESOURCES, MachineStatus, Resources
from coterie_protocols.run_kinds import EXEC_KINDS
from coterie_protocols.scheduling.authority.approval import APPROVAL_FILE, Gate, get_gate, is_fork_request
from coterie_protocols.scheduling.claims.workers import is_for_workers
from coterie_protocols.scheduling.lists.jobs import is_dispatcher, is_pilot
from coterie_protocols.scheduling.runs.reruns import get_run_attempt
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.task import TaskView
from coterie_protocols.scheduling.versions import name_release
from coterie_protocols.sync.messages import DISK

HEADS_SHOWN_MAX: Final = 64
_HIDDEN_ROLES: Final = ("open", "lock")
"""The tasks of a call that are not jobs. The calling job reports their failures and delays."""


def build_run_view(
    replica: ReplicaQueries,
    run: Run,
    steps: Mapping[Cid, str | None],
    now: float = 0.0,
    trigger: PlannedTrigger | None = None,
    cache: JobViewCache | None = None,
) -> RunView:
    """Build the view of a submitted run.

    `steps` maps the claim of each locally running task to its current step. `now` is in monotonic seconds.
    With the `trigger`, the authority includes what only the plan says.
    """
    submission = run.submission
    assert submission is not None, "only submitted runs are shown"
    views = [replica.runs.get_task(run, task) for task in run.specs]
    if submission.op.placement == "run":
        jobs = _expand_single_task_run(_build_job_view(views[0], views[0].spec.id, replica, run, steps, now), views[0])
    else:
        names = _name_shown_tasks(run)
        shown = (view for view in views if view.spec.id in names)

        def build(view: TaskView) -> JobView:
            return _build_job_view(view, names[view.spec.id], replica, run, steps, now)

        if cache is None or len(views) < JOBS_MIN:
            jobs = tuple(map(build, shown))
        else:
            jobs = tuple(cache.get(run.id, view, now, build) for view in shown)
    status = replica.runs.get_status(run)
    end_times = [job.ended_at for job in jobs if job.ended_at is not None and job.kept_from is None]
    if any(job.reused_from for job in jobs) and (ended_ms := replica.runs.get_ended_ms(run)):
        end_times.append(format_rfc3339(ended_ms))
    if not end_times:  # No job ever started, so the run finished when it was cancelled.
        cancellation = replica.runs.get_cancellation(run)
        end_times = [format_rfc3339((submission.header if cancellation is None else cancellation[0]).time_ms)]
    has_finished = status not in ("queued", "running")
    cancel, provenance = replica.runs.get_cancel_request(run), replica.coterie.repositories.get_provenance(run)
    return RunView(
        run=run.id,
        status=status,
        workflow=submission.op.workflow,
        event=submission.op.event,
        submitter=submission.header.author,
        priority=submission.op.priority,
        placement=submission.op.placement,
        submitted_at=format_rfc3339(submission.header.time_ms),
        ended_at=max(end_times) if has_finished else None,
        jobs=jobs,
        occasion=submission.op.trigger_key.key if submission.op.trigger_key is not None else None,
        rerun_of=submission.op.rerun.run if submission.op.rerun is not None else None,
        run_attempt=get_run_attempt(run),
        limits={} if has_finished else _describe_limits(replica, submission.header.author),
        finality=replica.finality.get_state(run),
        finality_note=explain_finality(replica, run),
        missing_voters=replica.finality.get_missing_voters(run),
        is_delivery_held=replica.finality.is_delivery_held(run, now),
        warnings=(
            *map(str, find_artifact_conflicts(run, replica.runs)),
            *list_authority_warnings(replica, run),
        ),
        authority=explain_authority(replica, run, trigger),
        is_restricted=is_restricted(replica, run, trigger),
        is_trial=run.origin is not None and run.origin.is_trial,
        is_debug=submission.op.is_debug,
        is_command=run.kind in EXEC_KINDS,
        kind=run.kind,
        is_shadow=bool(provenance and provenance.is_shadow),
        cancelled_by=cancel[0].author if cancel else None,
        cancelled_at=format_rfc3339(cancel[0].time_ms) if cancel else None,
        cancel_reason=cancel[1].reason if cancel else "",
        duplicate_of=counterpart.id if (counterpart := replica.runs.find_counterpart(run)) else None,
        can_rerun=find_rerun_refusal(run, replica, blobs=None) is None,
        person=_build_person_view(replica.runs.get_person(run), submission.header),
        cancelled_by_person=_build_person_view(replica.runs.get_vouched_person(*cancel), cancel[0]) if cancel else None,
    )


def _build_person_view(person: Person | None, event: Header) -> PersonView | None:
    return PersonView(person.host, person.id, person.login, event.author) if person else None


def _find_deciding_person(view: TaskView, replica: ReplicaQueries, run: Run) -> PersonView | None:
    approval = replica.runs.get_approval(run, view.spec.id)
    done = approval[1] if approval else view.done if get_gate(view.spec) else None
    return _build_person_view(replica.runs.get_vouched_person(done.header, done.op), done.header) if done else None


def _name_shown_tasks(run: Run) -> dict[str, str]:
    return name_tasks(run, [spec for spec in run.specs.values() if spec.role not in _HIDDEN_ROLES])


def _describe_limits(replica: ReplicaQueries, member: PeerId) -> Mapping[str, str]:
    """Describe the limits that a member has reached, by machine."""
    descriptions = {
        peer: format_limits(replica.capacity.get_reached_limits(peer, member, DISK)) for peer in replica.members
    }
    return {peer: description for peer, description in descriptions.items() if description}


def format_run_command(verb: str, run: Run) -> str:
    """Return the command line that applies `verb` to a run."""
    return f"coterie {verb} {run.id[:RUN_CHARS_SHOWN]}"


def _describe_approval(view: TaskView, replica: ReplicaQueries, run: Run) -> str:
    """Return the approver and comment of an approved job, or an empty string."""
    approval, approver = replica.runs.get_approval(run, view.spec.id), replica.runs.get_approver(run, view.spec.id)
    return f"{name_initiators(replica, [approver])} {approval[1].op.reason}" if approval and approver else ""


def _list_gated_environments(view: TaskView, replica: ReplicaQueries, run: Run) -> tuple[str, ...]:
    approval = replica.runs.get_approval(run, view.spec.id)
    gate = approval[0] if approval else get_gate(view.spec)
    return gate.environments if gate else ()


def name_approvers(gate: Gate, replica: ReplicaQueries) -> list[str]:
    """Return the names of the users, teams and remaining members that can approve."""
    remaining = select_remaining_approvers(gate.approvers, replica.members.may)
    return [name_approver(entry, replica.members.get_name) for entry in remaining]


def explain_lost_approvers(gate: Gate, replica: ReplicaQueries, run: Run) -> NotAllowed | None:
    """Return an error if none of a gate's approvers can approve it any longer."""
    if name_approvers(gate, replica):
        return None
    message = format_lost_approvers(gate.environments)
    facts = run.submission.op.facts if run.submission else None
    if facts and facts.workflow == APPROVAL_FILE:
        return NotAllowed(message, "close and reopen the pull request to ask the current approvers")
    cancel = format_run_command("cancel", run)
    return NotAllowed(message, f"{NEW_APPROVERS_HINT}, run `{cancel}`, and start a new run (a rerun keeps local rules)")


def _describe_pending_approval(view: TaskView, replica: ReplicaQueries, run: Run) -> tuple[tuple[str, ...], str]:
    """Return the approvers of a task that is waiting only for approval, and a message that names them."""
    gate = get_gate(view.spec) if view.ready else None
    if gate is None:
        return (), ""
    if lost := explain_lost_approvers(gate, replica, run):
        return gate.approvers, f"{lost.message}; {lost.hint}"
    names = " or ".join(name_approvers(gate, replica))
    names += " (other than whoever started the run)" if gate.prevents_self_review else ""
    subject = "or a person with write access" if is_fork_request(run) else f"for {', '.join(gate.environments)}"
    command = "" if all(map(name_forge_approver, gate.approvers)) else f": {format_run_command('approve', run)}"
    return gate.approvers, f"waiting for approval by {names} {subject}{command}"


def _build_job_view(
    view: TaskView, name: str, replica: ReplicaQueries, run: Run, steps: Mapping[Cid, str | None], now: float
) -> JobView:
    claim, done = view.state.claim, view.done
    concurrency_reason = _describe_concurrency_wait(view, replica, run)
    quorum_reason = replica.finality.get_wait_reason(run, view.spec.id)
    may_be_skipped = view.spec.deferred or bool(  # a placeholder runs no steps
        view.spec.conditional and claim and claim.cid not in steps and not replica.capacity.has_begun(claim)
    )
    is_held = view.status is None and view.state.phase == "claimed" and not quorum_reason
    running = is_held and not may_be_skipped
    started = None
    if done is not None:
        started = format_rfc3339(done.op.started_ms)
    elif running and claim is not None:
        started = format_rfc3339(claim.header.time_ms)
    reused_run = replica.runs.find_result_source(run, view.spec.id)
    original_claim = claim if reused_run is None else replica.runs.get_task_state(reused_run, view.spec.id).claim
    reuse = replica.runs.find_reuse_record(run, view.spec.id) if done else None
    is_unused_pilot = is_pilot(view.spec) and done is not None and done.op.log is None and not done.op.reason
    visible_claim = claim if running or (done is not None and not is_unused_pilot) else None
    approvers, approval_reason = _describe_pending_approval(view, replica, run)
    rejections = () if is_held or view.status is not None else find_rejections(view.spec, replica, run)
    attempts = build_attempt_views(run, view, replica)
    pauses = list_task_pauses(replica, run, view.spec.id) if running else ()
    return JobView(
        id=view.spec.id,
        job=view.spec.job,
        name=name,
        status="waiting" if concurrency_reason or approvers or quorum_reason else _get_job_status(view, running),
        peer=original_claim.author if visible_claim and original_claim else None,
        attempt=visible_claim.op.attempt if visible_claim else 0,
        started_at=started,
        ended_at=format_rfc3339(done.op.ended_ms) if done else None,
        needs=_list_shown_needs(view.spec, run),
        labels=() if get_gate(view.spec) or is_for_workers(run) else view.spec.requested_labels,
        step=steps.get(claim.cid) if running and claim else None,
        reason=concurrency_reason
        or _describe_end_reason(view)
        or describe_pauses(pauses)
        or approval_reason
        or quorum_reason
        or explain_queued(view, replica, run, is_rejected=bool(rejections))
        or (_describe_retry(attempts, replica) if view.ready else ""),
        log=done.op.log if done else None,
        outputs=done.op.outputs if done else {},
        kept_from=reused_run.id if reused_run is not None else None,
        reuse=reuse.state if reuse else "",
        reused_from=reuse.source if reuse and reuse.state == "reused" else None,
        reuse_note=describe_reuse(reuse),
        refused_by=rejections,
        approvers=approvers,
        environments=_list_gated_environments(view, replica, run),
        approval=_describe_approval(view, replica, run),
        decided_by=_find_deciding_person(view, replica, run),
        priority_now=replica.capacity.get_current_priority((run.id, view.spec.id), now),
        attempts=attempts,
        pauses=pauses,
        is_tolerated=view.status == "failure" and view.spec.continue_on_error,
        is_protected=replica.finality.is_protected(run, view.spec.id),
        is_spare=is_unused_pilot or replica.runs.is_spare(run, view.spec.id),
        is_dispatcher=is_dispatcher(view.spec),
        placement_note=explain_placement(original_claim, replica) if visible_claim and original_claim else "",
    )


def _describe_retry(attempts: Sequence[AttemptView], replica: ReplicaQueries) -> str:
    """Return why a job is queued again, or an empty string if it has not been attempted."""
    if not attempts:
        return ""
    last = attempts[-1]
    machine = replica.members.get_name(PeerId(last.peer))
    return f"waiting for a retry; attempt {last.attempt} on {machine}: {last.reason or last.status}"


def _describe_concurrency_wait(view: TaskView, replica: ReplicaQueries, run: Run) -> str:
    """Return the concurrency group that the job, or the called workflow that it belongs to, is waiting for."""
    is_in_call = view.status is None and (view.spec.callers or view.spec.role == "close")
    needs = run.get_needs(view.spec.id) if is_in_call else ()
    views = (view, *(replica.runs.get_task(run, need) for need in needs if run.specs[need].role in _HIDDEN_ROLES))
    return next((replica.runs.get_concurrency_wait(run, waiting.spec) for waiting in views if waiting.ready), "")


def _list_shown_needs(spec: TaskSpec, run: Run) -> tuple[str, ...]:
    if not spec.callers and spec.role != "close":
        return spec.needs
    needs = (run.specs[need] for need in run.get_needs(spec.id))
    return tuple(dict.fromkeys(need.job for need in needs if need.role not in _HIDDEN_ROLES))


def _describe_end_reason(view: TaskView) -> str:
    """Return why a job ended. A cancelled job may still finish before it is stopped, and then its own result wins."""
    is_stopping = view.status == "cancelled" and view.state.phase == "claimed"
    return f"{view.reason}; it is being stopped" if is_stopping else view.reason


def _get_job_status(view: TaskView, is_running: bool) -> JobStatus:
    if view.status is not None:
        return view.status
    if view.state.phase == "claimed":
        return "running" if is_running else "queued"
    return "queued" if view.ready else "waiting"


def _expand_single_task_run(task_job: JobView, view: TaskView) -> tuple[JobView, ...]:
    """Return the jobs that a run's single task reported, or the task itself if it has not reported yet."""
    reports = view.done.op.jobs if view.done else ()
    return tuple(_build_reported_job_view(report, task_job) for report in reports) or (task_job,)


def _build_reported_job_view(report: JobReport, task_job: JobView) -> JobView:
    has_started = report.status != "skipped" and report.started_ms
    # A report may lack its reason. The task has the reason of the first job with its status, after that job's ID.
    prefix = f"{report.id}: "
    return JobView(
        id=report.id,
        job=report.id.split(" (")[0],
        name=report.id,
        status=report.status,
        peer=task_job.peer,
        attempt=task_job.attempt,
        attempts=task_job.attempts,
        started_at=format_rfc3339(report.started_ms) if has_started else None,
        ended_at=format_rfc3339(report.ended_ms) if has_started else None,
        needs=(),
        labels=task_job.labels,
        step=None,
        reason=report.reason or (task_job.reason.removeprefix(prefix) if task_job.reason.startswith(prefix) else ""),
        is_tolerated=report.tolerated,
        log=task_job.log,
        placement_note=task_job.placement_note,
        outputs={},
    )


def build_member_view(
    replica: ReplicaQueries,
    peer: PeerId,
    now: float,
    connected: frozenset[PeerId],
    name: str,
    free: int,
    reserved: Resources = NO_RESOURCES,
) -> MemberView:
    """Build the view of a member with `free` free slots. `name` is the local peer's configured name."""
    member = replica.members[peer]
    status = replica.members.get_status(peer)
    is_self, machine = peer == replica.me, replica.capacity.get_machine(peer)
    return MemberView(
        peer=peer,
        name=name if is_self else replica.members.get_name(peer),
        roles=tuple(sorted(member.roles)),
        labels=tuple(sorted(replica.capacity.get_labels(peer))),
        slots=replica.capacity.get_slots(peer) if "work" in member.roles else 0,
        free=max(0, free) if "work" in member.roles else 0,
        state="self" if is_self else status.liveness,
        connected=is_self or peer in connected,
        seen_s=None if is_self or status.last_heartbeat_at is None else round(now - status.last_heartbeat_at, 3),
        addresses=status.addresses,
        ahead_s=None if status.ahead_ms is None else status.ahead_ms / 1000,
        draining=replica.capacity.is_draining(peer),
        paused=replica.capacity.get_pause_reason(peer),
        capacity=None if machine is None else _build_capacity_view(machine, reserved),
        version=name_release(replica.members.get_version(peer)),
        is_voter=peer in replica.finality.voters,
        is_temporary=member.is_temporary,
        privileges=tuple(sorted(member.privileges)) if member.is_temporary else (),
        lacks_sandbox=replica.capacity.get_policy(peer).lacks_sandbox,
    )


def _build_capacity_view(machine: MachineStatus, reserved: Resources) -> CapacityView:
    return CapacityView(
        cpus=machine.total.millicpus / 1000,
        cpus_reserved=reserved.millicpus / 1000,
        job_cpus=machine.per_job.millicpus / 1000,
        memory=machine.total.memory,
        memory_reserved=reserved.memory,
        job_memory=machine.per_job.memory,
        disk_free=machine.total.disk,
        gpus=tuple(GpuView(gpu.model, gpu.memory) for gpu in machine.gpus),
        gpus_reserved=reserved.gpus,
        load_percent=machine.load_percent,
    )


def build_clock_view(replica: ReplicaQueries) -> ClockView:
    """Build the view of the Merkle clock and the state digest."""
    log = replica.log
    return ClockView(
        coterie=replica.coterie.id,
        heads=log.heads[:HEADS_SHOWN_MAX],
        frontier={author: (tip.seq, tip.cid) for author, tip in sorted(log.frontier.items())},
        digest=log.digest(),
        events=log.event_count,
        pending=log.pending_count,
        bytes=log.size_bytes,
        forgotten_until=format_rfc3339(log.horizon_ms) if log.horizon_ms else None,
        is_excerpt=log.is_partial,
    )


def find_task_specs(run: Run, job: str) -> list[TaskSpec]:
    """Return the task with the ID `job`, else the tasks with that job key, else those with that short name."""
    if job in run.specs:
        return [run.specs[job]]
    exact = [spec for spec in run.specs.values() if spec.job == job]
    return exact or [run.specs[id_] for id_ in match_named_jobs(job, _name_shown_tasks(run))]


def add_address_book_data(view: MemberView, known_peer: KnownPeer, wall_ms: Callable[[], int] = unix_ms) -> MemberView:
    """Add the last-seen time and the last working address from the address book, which persists across restarts."""
    seen_s = view.seen_s
    if seen_s is None and known_peer.seen_ms:
        seen_s = max(0.0, (wall_ms() - known_peer.seen_ms) / 1000)
    last_working = max(known_peer.addresses, key=lambda address: address.worked_ms, default=None)
    return replace(
        view, seen_s=seen_s, reached_at=last_working.address if last_working and last_working.worked_ms else None
    )
