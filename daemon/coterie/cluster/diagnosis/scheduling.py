"""Determines why no member has claimed a task, from the scheduler's state."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from coterie.cluster.views import ObstacleView
from coterie.formats.humanize import NAMES_MAX, listed
from coterie.sandbox.processes.limits import size_text
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import TaskFacts
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.approval import gate_of
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.task import TaskView
from coterie_protocols.scheduling.workers import Tags, is_for_workers, tags_of
from coterie_protocols.sync.messages import DISK, RUNNING, MemberUsage

TAKES_NONE: Final = "takes no jobs: see `coterie status` there"


def refusals(spec: TaskSpec, replica: Replica, run: Run) -> tuple[ObstacleView, ...]:
    """The reasons why the members that work do not run a task; empty if one of them may, or if none takes any task.

    Empty also for tasks for workers, which may come and go at any time.
    """
    if is_for_workers(run):
        return ()
    told = list[tuple[PeerId, str]]()
    for peer, why in _refusal_by_each(spec, replica, run):
        if not why and (replica.capacity.slots_of(peer) or replica.capacity.is_draining(peer)):
            return ()
        told.append((peer, why or TAKES_NONE))
    return _group_obstacles(told) if any(why != TAKES_NONE for _, why in told) else ()


def find_obstacles(replica: Replica, run: Run, task: str, free: Mapping[PeerId, int]) -> tuple[ObstacleView, ...]:
    """Return what prevents each machine from running a task. `free` maps peers to their free slots."""
    spec = run.specs.get(task)
    if spec is None:  # a job of a run that one machine takes as a whole
        return ()
    told = _refusal_by_each(spec, replica, run)
    return _group_obstacles((peer, why or _obstacle(replica, peer, free.get(peer, 0))) for peer, why in told)


def _obstacle(replica: Replica, peer: PeerId, free: int) -> str:
    """The reason why a machine that may run a job does not."""
    if not replica.members.is_online(peer):
        return "is away"
    slots = replica.capacity.slots_of(peer)
    if not slots:
        return "takes no jobs"
    return "" if free > 0 else f"all its slots are taken: {slots}"


def _group_obstacles(told: Iterable[tuple[PeerId, str]]) -> tuple[ObstacleView, ...]:
    """Puts those together of whom the same is told."""
    alike = dict[str, list[PeerId]]()
    for peer, why in told:
        alike.setdefault(why, []).append(peer)
    return tuple(ObstacleView(why, tuple(peers[:NAMES_MAX]), len(peers)) for why, peers in alike.items())


def _refusal_by_each(spec: TaskSpec, replica: Replica, run: Run) -> Iterator[tuple[PeerId, str]]:
    """Each member that works, with why it may not run a task; empty for one that may."""
    if gate_of(spec) is not None:
        spec = replace(spec, labels=())  # they name approvers; those of the job come with the approval
    facts = replica.capacity.facts_of(run, spec)
    return ((peer, _refusal_by(peer, spec, facts, replica, run)) for peer in replica.members.with_role("work"))


def _refusal_by(peer: PeerId, spec: TaskSpec, facts: TaskFacts | None, replica: Replica, run: Run) -> str:
    assert run.submission is not None, "only submitted runs are shown"
    capacity = replica.capacity
    lacking = [label for label in spec.labels if not capacity.offers(peer, [label])]
    if lacking:
        heard = peer == replica.me or replica.members.status(peer).version is not None
        return f"{'does not offer' if heard else 'is away, and joined without'} {', '.join(lacking)}"
    why = capacity.policy_rejection(peer, facts)
    full = capacity.limits_at(peer, run.submission.header.author, DISK)
    return f"policy: {why}" if why else limits_in_words(full)


def limits_in_words(reached: Iterable[MemberUsage]) -> str:
    """The limits that a member has reached on a machine; empty where there are none."""
    return ", ".join(map(_limit_in_words, reached))


def _limit_in_words(reached: MemberUsage) -> str:
    if reached.limit == DISK:
        return f"{size_text(reached.used)} of the {size_text(reached.most)} that it keeps for one member are used"
    return f"{reached.used:,} tasks are {reached.limit}, and one member may have {reached.most:,}"


def why_queued(view: TaskView, replica: Replica, run: Run, *, is_refused: bool = False) -> str:
    """Says why an open task is not claimed, as far as this peer can tell."""
    if not view.ready:
        return ""
    assert run.submission is not None, "only submitted runs are shown"
    if (tags := tags_of(run.submission.op)) is not None:
        return _worker_awaited(tags, view, replica, run)
    workers = replica.members.with_role("work")
    if not workers:
        return "no member of the coterie may work: invite one with the role `work`"
    if not any(replica.capacity.offers(peer, view.spec.labels) for peer in workers):
        return f"no member offers the labels {', '.join(view.spec.labels)}"
    if is_refused:
        return f"no member may run it: see `coterie workflow explain {run.id}`"
    willing = [peer for peer, why in _refusal_by_each(view.spec, replica, run) if not why]
    return _why_they_wait(willing, replica, run)


def _why_they_wait(willing: Sequence[PeerId], replica: Replica, run: Run) -> str:
    """Says why none of the members that may run a task has begun it; empty where one is about to."""
    capacity, name_of = replica.capacity, replica.members.name_of
    taking = [peer for peer in willing if capacity.slots_of(peer)]
    if not taking:
        draining = [name_of(peer) for peer in willing if capacity.is_draining(peer)]
        if draining:
            return f"{listed(draining)} could run it, but takes nothing new: see `coterie status` there"
        return "no fitting member takes jobs: see `coterie status` on each"
    here = [peer for peer in taking if replica.members.is_online(peer)]
    busy = _why_busy(here, replica, run) if here else "the members that may run it are away"
    away = [name_of(peer) for peer in taking if peer not in here] if busy else []
    return f"{busy}{'; away' if here else ''}: {listed(away)}" if away else busy


def _why_busy(here: Sequence[PeerId], replica: Replica, run: Run) -> str:
    """Says why these members, which are there, take no more now."""
    assert run.submission is not None, "only submitted runs are shown"
    capacity, submission = replica.capacity, run.submission
    if capacity.is_blocked_by_isolation(at_most_once=submission.op.care != "normal"):
        return "starts only while another member is in reach"
    slots = capacity.free_slots()
    free = [peer for peer in here if slots.get(peer, 0) > 0]
    if not free:
        whose = replica.members.name_of(here[0]) if len(here) == 1 else f"the {len(here)} fitting members"
        return f"all slots of {whose} are taken"
    if all(capacity.limits_at(peer, submission.header.author, RUNNING) for peer in free):
        return "the machines with free slots already run as many tasks of this submitter as they allow"
    if (reason := capacity.ineligibility(run.id)) is not None:
        return f"another member has to run it: {reason}"
    return ""


def _worker_awaited(tags: Tags, view: TaskView, replica: Replica, run: Run) -> str:
    """Names the worker that a task waits for."""
    capacity, name_of = replica.capacity, replica.members.name_of
    here = replica.members.online
    fitting = [peer for peer in here if capacity.has_worker(peer, tags, free=True)]
    facts = capacity.facts_of(run, view.spec)
    refused = {peer: why for peer in fitting if (why := capacity.policy_rejection(peer, facts))}
    if fitting and len(refused) < len(fitting):
        free = [name_of(peer) for peer in fitting if peer not in refused]
        return f"waits to be claimed by a worker on {listed(free)}"
    if refused:
        return "; ".join(f"{name_of(peer)} has a worker, and a policy: {why}" for peer, why in refused.items())
    if busy := [name_of(peer) for peer in here if capacity.has_worker(peer, tags)]:
        return f"waits for a worker: those on {listed(busy)} are busy"
    wanted = "".join(f" --tag {tag}" for tag in sorted(tags))
    return f"waits for a worker, and there is none: coterie task next --wait{wanted}"
