"""Determines why no member has claimed a task, from the scheduler's state."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from coterie.cluster.diagnosis.images import describe_task_images, find_image_rejection
from coterie.cluster.views import ObstacleView
from coterie.formats.humanize import NAMES_MAX, format_binary_size, format_names
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.identity import PeerId
from coterie_protocols.names import CONTAINERS_LABEL, FORMATS_LABEL
from coterie_protocols.policy import TaskFacts, describe_sandbox_gap
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.resources import NO_RESOURCES, Resources, parse_resource_label
from coterie_protocols.runner_labels import has_other_architecture, is_x64_label
from coterie_protocols.scheduling.authority.approval import get_gate
from coterie_protocols.scheduling.authority.trust import get_declared_origin
from coterie_protocols.scheduling.claims.workers import Tags, get_worker_tags, is_for_workers
from coterie_protocols.scheduling.lists.jobs import is_dispatcher
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.task import ClaimRecord, TaskView
from coterie_protocols.scheduling.versions import name_release
from coterie_protocols.sync.messages import DISK, FORMATS_VERSION, RUNNING, MemberUsage

NOT_ACCEPTING_JOBS: Final = "is not accepting jobs: run `coterie status` on it"
UPGRADE_HINT: Final = "upgrade with `coterie peer upgrade HOST...`"
_PEER_LABEL: Final = re.compile(r"\b12D3KooW\w+", re.IGNORECASE)


def find_rejections(spec: TaskSpec, replica: ReplicaQueries, run: Run) -> tuple[ObstacleView, ...]:
    """Return why each member with the `work` role rejects a task.

    The result is empty if some member may run the task, or if no member is accepting jobs at all. It is also empty for
    worker tasks, because workers can connect at any time, and for spare pilots.
    """
    if is_for_workers(run) or replica.runs.is_spare(run, spec.id):
        return ()
    capacity, reasons = replica.capacity, list[tuple[PeerId, str]]()
    for peer, reason in _check_workers(spec, replica, run):
        if not reason and (capacity.get_slots(peer) or capacity.is_draining(peer) or capacity.get_pause_reason(peer)):
            return ()
        reasons.append((peer, reason or NOT_ACCEPTING_JOBS))
    closest = _find_closest_machine(spec, replica)
    if closest is not None and len(reasons) > 1:
        others = [(peer, reason) for peer, reason in reasons if peer != closest]
        reasons = [(closest, f"{dict(reasons)[closest]}; it is the closest match"), *others]
    return _group_obstacles(reasons) if any(reason != NOT_ACCEPTING_JOBS for _, reason in reasons) else ()


def _find_closest_machine(spec: TaskSpec, replica: ReplicaQueries) -> PeerId | None:
    """Return the member that comes closest to fitting a task, if the task fits nowhere only because of its size."""
    capacity, coverage = replica.capacity, dict[PeerId, float]()
    plain_labels = [label for label in spec.labels if not parse_resource_label(label)]
    for peer in replica.members.find_with_role("work"):
        if (machine := capacity.get_machine(peer)) and capacity.offers(peer, plain_labels):
            coverage[peer] = capacity.get_request(peer, spec.labels).compute_coverage(machine.per_job)
    closest = max(coverage, key=coverage.__getitem__, default=None)
    return closest if closest is not None and 0 < coverage[closest] < 1 else None


def _describe_amounts(amounts: Resources, request: Resources) -> str:
    """Describe the `amounts` of the resources that `request` includes."""
    descriptions = (
        (request.millicpus, f"{amounts.millicpus / 1000:g} CPU{'s' * (amounts.millicpus != 1000)}"),
        (request.memory, f"{format_binary_size(amounts.memory)} of memory"),
        (request.disk, f"{format_binary_size(amounts.disk)} of disk space"),
        (request.gpus, f"{amounts.gpus} GPU{'s' * (amounts.gpus != 1)}"),
    )
    return ", ".join(text for requested, text in descriptions if requested)


def _explain_shortage(
    replica: ReplicaQueries, peer: PeerId, spec: TaskSpec, reserved: Mapping[PeerId, Resources]
) -> str:
    """Return which resources a member lacks because of its running jobs, or an empty string if the task fits now."""
    machine = replica.capacity.get_machine(peer)
    if machine is None:
        return ""
    available = machine.total - reserved.get(peer, NO_RESOURCES)
    shortage = replica.capacity.get_request(peer, spec.labels) - available
    return f"has {_describe_amounts(available, shortage)} unreserved" if shortage else ""


def find_obstacles(
    replica: ReplicaQueries, run: Run, task: str, free: Mapping[PeerId, int]
) -> tuple[ObstacleView, ...]:
    """Return what prevents each machine from running a task. `free` maps peers to their free slots."""
    spec = run.specs.get(task)
    if spec is None:  # The job belongs to a run that is claimed as a single task.
        return ()
    reasons, reserved = _check_workers(spec, replica, run), replica.capacity.sum_reserved()
    return _group_obstacles(
        (
            peer,
            reason
            or _explain_unavailable(replica, peer, free.get(peer, 0))
            or _explain_shortage(replica, peer, spec, reserved),
        )
        for peer, reason in reasons
    )


def explain_placement(claim: ClaimRecord, replica: ReplicaQueries) -> str:
    """Explain why a job went to its machine, from what that machine recorded in its claim."""
    placement, name_of = claim.op.placement, replica.members.get_name
    run = replica.runs.get(claim.op.run)
    spec = run.specs.get(claim.op.task) if run else None
    images = describe_task_images(replica, claim.op.run, spec, claim.header.time_ms) if spec else []
    if placement is None:
        return "\n".join(images)
    summary = f"{name_of(claim.author)} ranked {placement.rank} of {placement.member_count} by Hamming distance"
    preferred = dict(run.submission.op.preferred).get(claim.op.task) if run and run.submission else None
    if preferred and claim.op.attempt == 1:
        summary += f", with {name_of(preferred)} moved to the front because it ran the job for the same tree"
    reasons = (" ".join((name_of(peer), *reason.split())) for peer, reason in placement.passed_over)
    return "\n".join((*images, summary, *(_name_machines(reason, replica) for reason in reasons)))


def _name_machines(text: str, replica: ReplicaQueries) -> str:
    """Replace the labels that are peer IDs, as from `--on NAME`, by the names of their machines."""

    def rename(label: re.Match[str]) -> str:
        members = replica.members
        peers = (peer for peer in (*members, *members.former) if peer.lower() == label[0].lower())
        return next(map(members.get_name, peers), label[0])

    return _PEER_LABEL.sub(rename, text)


def _explain_unavailable(replica: ReplicaQueries, peer: PeerId, free: int) -> str:
    """Return why an eligible machine cannot run a job now, or an empty string if it can."""
    if peer in replica.members.outdated:
        return f"runs {name_release(replica.members.get_version(peer))}, so no work starts: {UPGRADE_HINT}"
    if not replica.members.is_online(peer):
        return "is offline"
    if pause_reason := replica.capacity.get_pause_reason(peer):
        return f"is paused: {pause_reason}"
    slots = replica.capacity.get_slots(peer)
    if not slots:
        return "is not accepting jobs"
    return "" if free > 0 else f"has no free slots ({slots} in use)"


def _group_obstacles(reasons: Iterable[tuple[PeerId, str]]) -> tuple[ObstacleView, ...]:
    """Group the peers by reason."""
    peers_by_reason = dict[str, list[PeerId]]()
    for peer, reason in reasons:
        peers_by_reason.setdefault(reason, []).append(peer)
    return tuple(
        ObstacleView(reason, tuple(peers[:NAMES_MAX]), len(peers)) for reason, peers in peers_by_reason.items()
    )


def _check_workers(spec: TaskSpec, replica: ReplicaQueries, run: Run) -> Iterator[tuple[PeerId, str]]:
    """Yield each member with the `work` role and its reason for rejecting the task, which is empty if it has none."""
    if get_gate(spec) is not None:
        spec = replace(spec, labels=())  # These labels name the approvers; the job's own labels apply after approval.
    facts = replica.capacity.get_task_facts(run, spec)
    return (
        (peer, _explain_rejection(peer, spec, facts, replica, run)) for peer in replica.members.find_with_role("work")
    )


def _explain_rejection(peer: PeerId, spec: TaskSpec, facts: TaskFacts | None, replica: ReplicaQueries, run: Run) -> str:
    assert run.submission is not None, "only submitted runs are shown"
    capacity = replica.capacity
    if ceded := capacity.list_ceded_labels(peer, spec.labels):
        if has_other_architecture(capacity.get_labels(peer)) and is_x64_label(ceded[0]):
            return f"is not an x64 machine, and leaves {ceded[0]} to others unless its `labels` setting lists it"
        return f"leaves {ceded[0]} to the machines whose `labels` setting lists it"
    missing_labels = [
        label
        for label in spec.requested_labels
        if not capacity.offers(peer, [label]) and not capacity.list_ceded_labels(peer, [label])
    ]
    if missing_labels:
        has_status = peer == replica.me or replica.members.get_status(peer).version is not None
        labels = _name_machines(", ".join(missing_labels), replica)
        reason = f"{'does not offer' if has_status else 'is offline and joined without'} {labels}"
        if CONTAINERS_LABEL in missing_labels and (gap := _explain_container_gap(run)):
            return f"{reason}, and {gap}"
        machine, request = capacity.get_machine(peer), capacity.get_request(peer, missing_labels)
        if machine is None or not request:
            return reason
        return f"{reason} (a job can have {_describe_amounts(machine.per_job, request)})"
    if reason := find_image_rejection(replica, peer, spec):
        return reason
    if not capacity.offers(peer, spec.labels):
        if is_dispatcher(spec) and replica.members.is_temporary(peer):
            return "is temporary, so it dispatches no list"
        release = name_release(replica.members.get_version(peer))
        return f"runs {release}, but this job needs {name_release(FORMATS_VERSION)}: {UPGRADE_HINT}"
    if restriction := capacity.get_restriction(peer, facts):
        return restriction
    reason = capacity.get_policy_rejection(peer, facts)
    reached_limits = capacity.get_reached_limits(peer, run.submission.header.author, DISK)
    return f"policy: {reason}" if reason else format_limits(reached_limits)


def _explain_container_gap(run: Run) -> str:
    """Return why installing a container engine is not enough for a run's jobs, or an empty string if it is."""
    is_untrusted = run.submission is not None and get_declared_origin(run.submission.op.facts)
    return describe_sandbox_gap("containers") if is_untrusted else ""


def format_limits(reached: Iterable[MemberUsage]) -> str:
    """Format the limits that a member has reached on a machine. Return an empty string if there are none."""
    return ", ".join(map(_format_limit, reached))


def _format_limit(reached: MemberUsage) -> str:
    if reached.limit == DISK:
        return (
            f"{format_binary_size(reached.used)} of the per-machine disk quota of "
            f"{format_binary_size(reached.quota)} is used"
        )
    return f"{reached.used:,} tasks are {reached.limit}, and the per-machine limit is {reached.quota:,}"


def explain_queued(view: TaskView, replica: ReplicaQueries, run: Run, *, is_rejected: bool = False) -> str:
    """Explain why an open task has not been claimed, based on this peer's state."""
    if not view.ready:
        return ""
    if replica.runs.is_spare(run, view.spec.id):
        return "a spare, for a machine that becomes available"
    if hold := replica.members.explain_hold():
        return hold.describe()
    assert run.submission is not None, "only submitted runs are shown"
    if (tags := get_worker_tags(run.submission.op)) is not None:
        return _explain_worker_wait(tags, view, replica, run)
    reason = _explain_job_wait(view, replica, run, is_rejected=is_rejected)
    older = [replica.members.get_name(peer) for peer in _find_too_old(view.spec, replica, run)]
    if not older:
        return reason
    release = name_release(FORMATS_VERSION)
    upgrade = f"it needs Coterie {release}, which is not on {format_names(sorted(older))}: {UPGRADE_HINT}"
    if all(rejection for _, rejection in _check_workers(view.spec, replica, run)):
        return upgrade
    return f"{reason}; {upgrade}" if reason else ""


def _find_too_old(spec: TaskSpec, replica: ReplicaQueries, run: Run) -> list[PeerId]:
    """Return the members that would run a task if they were upgraded."""
    if FORMATS_LABEL not in spec.labels:
        return []
    unlabeled = replace(spec, labels=tuple(label for label in spec.labels if label != FORMATS_LABEL))
    able = (peer for peer, rejection in _check_workers(unlabeled, replica, run) if not rejection)
    return [peer for peer in able if replica.members.get_version(peer) < FORMATS_VERSION]


def _explain_job_wait(view: TaskView, replica: ReplicaQueries, run: Run, *, is_rejected: bool) -> str:
    workers = replica.members.find_with_role("work")
    if not workers:
        return "no machine has the `work` role: invite one with that role"
    if not any(replica.capacity.offers(peer, view.spec.labels) for peer in workers):
        if offering := [peer for peer in workers if replica.capacity.offers(peer, view.spec.requested_labels)]:
            if any(find_image_rejection(replica, peer, view.spec) for peer in offering):
                return f"no machine has its image ready: see `coterie explain {run.id}`"
            return f"no machine may run it: see `coterie explain {run.id}`"
        reason = f"no machine offers the labels {_name_machines(', '.join(view.spec.requested_labels), replica)}"
        gap = _explain_container_gap(run) if CONTAINERS_LABEL in view.spec.requested_labels else ""
        return f"{reason}, and {gap}" if gap else reason
    restricted = _describe_restricted(view.spec, replica, run)
    if is_rejected:
        return f"no machine may run it: {restricted or f'see `coterie explain {run.id}`'}"
    eligible = [peer for peer, reason in _check_workers(view.spec, replica, run) if not reason]
    reason = _explain_unclaimed(eligible, replica, run, view.spec.id)
    reason = reason or _explain_resource_wait(eligible, view.spec, replica)
    return f"{reason}; {restricted}" if reason and restricted else reason


def _describe_restricted(spec: TaskSpec, replica: ReplicaQueries, run: Run) -> str:
    """Name an online member that would take a task if it had a sandbox or a privilege, or return an empty string."""
    capacity = replica.capacity
    facts = capacity.get_task_facts(run, spec)
    for peer in replica.members.online:
        restriction = capacity.get_restriction(peer, facts)
        if restriction and capacity.get_slots(peer) and capacity.offers(peer, spec.labels):
            return f"{replica.members.get_name(peer)} {restriction}"
    return ""


def _explain_resource_wait(eligible: Sequence[PeerId], spec: TaskSpec, replica: ReplicaQueries) -> str:
    """Explain which resources a task is waiting for. Return an empty string if a member with a free slot has them."""
    if not any(map(parse_resource_label, spec.labels)):
        return ""
    slots, reserved = replica.capacity.count_free_slots(), replica.capacity.sum_reserved()
    free = [peer for peer in eligible if slots.get(peer, 0) > 0 and replica.members.is_online(peer)]
    shortages = {peer: _explain_shortage(replica, peer, spec, reserved) for peer in free}
    if not shortages or not all(shortages.values()):
        return ""
    details = [f"{replica.members.get_name(peer)} {shortages[peer]}" for peer in free[:NAMES_MAX]]
    return f"waiting for resources: {'; '.join(details)}"


def _explain_unclaimed(eligible: Sequence[PeerId], replica: ReplicaQueries, run: Run, task: str) -> str:
    """Explain why no eligible member has claimed a task. Return an empty string if one is about to."""
    capacity, name_of = replica.capacity, replica.members.get_name
    accepting = [peer for peer in eligible if capacity.get_slots(peer)]
    if not accepting:
        draining = [name_of(peer) for peer in eligible if capacity.is_draining(peer)]
        if draining:
            return f"{format_names(draining)} could run it, but is draining: run `coterie status` there"
        paused = [f"{name_of(peer)} ({reason})" for peer in eligible if (reason := capacity.get_pause_reason(peer))]
        if paused:
            return f"the machines that could run it are paused: {format_names(paused)}"
        return "no eligible machine is accepting jobs: run `coterie status` on each"
    online = [peer for peer in accepting if replica.members.is_online(peer)]
    reason = _explain_busy(online, replica, run, task) if online else "all eligible machines are offline"
    offline = [name_of(peer) for peer in accepting if peer not in online] if reason else []
    return f"{reason}{'; offline' if online else ''}: {format_names(offline)}" if offline else reason


def _explain_busy(online: Sequence[PeerId], replica: ReplicaQueries, run: Run, task: str) -> str:
    """Explain why the given online members cannot claim another task now."""
    assert run.submission is not None, "only submitted runs are shown"
    capacity, submission = replica.capacity, run.submission
    if capacity.is_blocked_by_isolation(at_most_once=submission.op.guarantee != "normal"):
        return "can start only while another machine is reachable"
    if is_dispatcher(run.specs[task]):
        return ""  # it needs no slot
    slots = capacity.count_free_slots()
    free = [peer for peer in online if slots.get(peer, 0) > 0]
    if not free:
        machines = replica.members.get_name(online[0]) if len(online) == 1 else f"the {len(online)} eligible machines"
        return f"no free slots on {machines}"
    if all(capacity.get_reached_limits(peer, submission.header.author, RUNNING) for peer in free):
        return "the submitter has reached its limit of running tasks on every machine with a free slot"
    if (reason := capacity.get_ineligibility_reason(run.id, task)) is not None:
        return f"another machine must run it: {reason}"
    return ""


def _explain_worker_wait(tags: Tags, view: TaskView, replica: ReplicaQueries, run: Run) -> str:
    """Explain which worker a task is waiting for."""
    capacity, name_of = replica.capacity, replica.members.get_name
    online = replica.members.online
    matching = [peer for peer in online if capacity.has_worker(peer, tags, free=True)]
    facts = capacity.get_task_facts(run, view.spec)
    rejections = {peer: reason for peer in matching if (reason := capacity.get_policy_rejection(peer, facts))}
    if matching and len(rejections) < len(matching):
        free = [name_of(peer) for peer in matching if peer not in rejections]
        return f"waiting to be claimed by a worker on {format_names(free)}"
    if rejections:
        return "; ".join(
            f"{name_of(peer)} has a worker, but its policy rejects the task: {reason}"
            for peer, reason in rejections.items()
        )
    if busy := [name_of(peer) for peer in online if capacity.has_worker(peer, tags)]:
        return f"waiting for a worker: the workers on {format_names(busy)} are busy"
    tag_options = "".join(f" --tag {tag}" for tag in sorted(tags))
    return f"waiting for a worker, but none is connected: coterie task next --wait{tag_options}"
