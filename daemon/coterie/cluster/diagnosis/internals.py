"""The routes' views of the design itself: the events of the clock, and the ranking of machines for a job."""

import re
from dataclasses import dataclass
from typing import Literal

from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.clock import ops
from coterie_protocols.clock.event import Event
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.claims.assignment import compute_distance, rank
from coterie_protocols.scheduling.runs.run import Run


@dataclass(frozen=True, slots=True)
class ClockEventView:
    """An event. `ops` describes what it records, in words."""

    cid: str
    author: str
    at: str
    parents: tuple[str, ...]
    ops: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ClockLogView:
    """The newest events, each before its parents."""

    events: tuple[ClockEventView, ...]
    schema: Literal["coterie.clock-log/1"] = "coterie.clock-log/1"


@dataclass(frozen=True, slots=True)
class CandidateView:
    peer: str
    name: str
    distance: int
    has_claimed: bool


@dataclass(frozen=True, slots=True)
class RankingView:
    """The machines that may run jobs now, and those that the job's claim names, nearest first.

    A distance is the number of bits in which `hash` differs from the SHA-256 of a peer ID's text. There are no
    candidates if the job has not been ranked in this run.
    """

    hash: str
    candidates: tuple[CandidateView, ...]
    schema: Literal["coterie.ranking/1"] = "coterie.ranking/1"


def build_ranking(replica: ReplicaQueries, run: Run, job: str) -> RankingView:
    assert run.submission is not None, "only submitted runs are shown"
    task = next(iter(run.specs)) if run.submission.op.placement == "run" else job
    if task not in run.specs or replica.runs.find_result_source(run, task):
        return RankingView("", ())
    state = replica.runs.get_task_state(run, task)
    claim = state.claim if state.done or state.phase == "claimed" else None
    peers = set(replica.members.find_with_role("work"))
    if claim is not None:
        attempt = claim.op.attempt
        peers.add(claim.author)
        peers.update(dict(claim.op.placement.passed_over) if claim.op.placement else ())
    elif replica.runs.get_task(run, task).status is None:
        attempt = 1 + (state.claim.op.attempt if state.claim else 0)
    else:
        return RankingView("", ())
    digest = run.compute_ranking_hash(task, attempt)
    holder = claim and claim.author
    candidates = (
        CandidateView(peer, replica.members.get_name(peer), compute_distance(digest, peer), peer == holder)
        for peer in rank(digest, peers)
    )
    return RankingView(digest.hex(), tuple(candidates))


def build_clock_log(replica: ReplicaQueries, limit: int) -> ClockLogView:
    return ClockLogView(tuple(map(_describe_event, replica.log.list_recent(limit))))


def _describe_event(event: Event) -> ClockEventView:
    header = event.header
    descriptions = tuple(dict.fromkeys(map(_describe_op, event.ops)))
    return ClockEventView(header.cid, header.author, format_rfc3339(header.time_ms), header.parents, descriptions)


def _describe_op(op: ops.Op) -> str:
    kind = re.sub("(?<=.)(?=[A-Z])", " ", type(op).__name__).lower()
    match op:
        case ops.Submit():
            return f"{kind} {op.workflow}"
        case ops.Claim() | ops.Release() | ops.Saved() | ops.Expand():
            return f"{kind} {op.task}"
        case ops.Done():
            return f"{kind} {op.task}: {op.status}"
        case ops.Register() | ops.Unregister():
            return f"{kind} {op.name}"
        case ops.Note():
            return f"{kind} {op.topic}"
        case _:
            return kind
