"""Builds the history of a job: every attempt, including those whose results do not count."""

from coterie.cluster.views import AttemptStatus, AttemptView
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.task import ClaimRecord, TaskView


def build_attempt_views(run: Run, view: TaskView, replica: ReplicaQueries) -> tuple[AttemptView, ...]:
    """Return the attempts of a task, oldest first.

    A claim that lost to a competing claim and has no outcome is omitted, because its job never started.
    """
    claims = sorted(run.get_claims(view.spec.id), key=lambda claim: (claim.op.attempt, claim.order))
    winners = {claim.op.attempt: claim for claim in reversed(claims)}
    attempts = ((claim, _build_attempt_view(run, view, claim, replica)) for claim in claims)
    return tuple(
        attempt for claim, attempt in attempts if attempt.status != "lost" or claim is winners[claim.op.attempt]
    )


def _build_attempt_view(run: Run, view: TaskView, claim: ClaimRecord, replica: ReplicaQueries) -> AttemptView:
    done, release = replica.runs.get_claim_outcome(run, claim)
    is_current = view.state.claim is not None and view.state.claim.cid == claim.cid
    is_accepted = done is not None and view.done is not None and view.done.header.cid == done.header.cid
    if is_accepted:
        done = view.done  # an artifact conflict can turn the reported success into a failure
    started_ms, ended_ms = claim.header.time_ms, None
    status: AttemptStatus
    if done is not None:
        status, reason, started_ms, ended_ms = done.op.status, done.op.reason, done.op.started_ms, done.op.ended_ms
        if replica.finality.is_discarded(run, claim):
            reason = "the results of its dependencies have changed since"
    elif release is not None:
        status, reason, ended_ms = "released", release[1].reason, release[0].time_ms
    elif is_current and view.state.phase == "claimed":
        status, reason = "running", ""
    else:
        status, reason = "lost", "its machine reported no result"
    return AttemptView(
        attempt=claim.op.attempt,
        peer=claim.author,
        status=status,
        reason=reason,
        started_at=format_rfc3339(started_ms),
        ended_at=None if ended_ms is None else format_rfc3339(ended_ms),
        superseded=not is_accepted and status != "running",
    )
