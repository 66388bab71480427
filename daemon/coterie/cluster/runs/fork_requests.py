"""Finds the request to approve a fork's commit, and reads its decision."""

import re
from typing import Final, Literal

from coterie.node.ports.blobs import Blobs
from coterie_protocols.clock.ops import TriggerKey
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.formats.commit_ids import COMMIT_ID
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.results import is_withdrawal
from coterie_protocols.scheduling.authority.approval import APPROVAL_FILE, APPROVAL_JOB, is_fork_request
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted

REQUESTS_PER_COMMIT_MAX: Final = 10
_ACTIVITY_KEY: Final = re.compile(rf"pull_request(?:_target)?/\d+/(?P<action>\w+)/(?P<head>{COMMIT_ID})")

Decision = Literal["approved", "rejected", "pending"]


def find_request_key(runs: RunQueries, repository_id: str, number: int, head: str) -> TriggerKey:
    """Return the key of the current request. A pull request that returns to a commit after a withdrawal asks again."""
    return _build_key(repository_id, number, head, len(list_withdrawn(runs, repository_id, number, head)))


def list_withdrawn(runs: RunQueries, repository_id: str, number: int, head: str) -> list[Run]:
    """Return the requests for a commit that precede the current one, oldest first."""
    withdrawn: list[Run] = []
    for count in range(REQUESTS_PER_COMMIT_MAX - 1):
        run = runs.find_by_trigger(_build_key(repository_id, number, head, count))
        if run is None or not is_withdrawn(run, runs):
            break
        withdrawn.append(run)
    return withdrawn


def _build_key(repository_id: str, number: int, head: str, count: int) -> TriggerKey:
    suffix = f"/{count}" if count else ""
    return TriggerKey(f"{repository_id}/{APPROVAL_FILE}", f"pull_request/{number}/{head}{suffix}")


def is_withdrawn(request: Run, runs: RunQueries) -> bool:
    """Return whether a request ended because of a closure or a newer commit, and not by a person's decision."""
    if runs.get_status(request) != "cancelled" or runs.get_approval(request, APPROVAL_JOB):
        return False
    cancellation = runs.get_cancellation(request)
    return cancellation is not None and is_withdrawal(cancellation[1].reason)


def get_decision(request: Run, runs: RunQueries) -> Decision:
    if runs.get_approval(request, APPROVAL_JOB):
        return "approved"
    return "rejected" if runs.has_ended(request) else "pending"


def get_decision_to_act_on(request: Run, replica: ReplicaQueries) -> Decision:
    """A rejection is pending until it is final, because a concurrent approval may count instead, and needs its runs."""
    decision = get_decision(request, replica.runs)
    return "pending" if decision == "rejected" and replica.finality.get_state(request) == "provisional" else decision


def find_rejection(run: Run, replica: ReplicaQueries, blobs: Blobs | None) -> Run | None:
    """Return the rejected request on which a pull request's run or rerun depends. `blobs` must have the run's plan.

    Such a run exists if an approver that was cut off approved the commit, and the other decision counts.
    Without `blobs`, the result is fit only for hints, because only the plan says whether a pull request was merged.
    """
    runs, repositories = replica.runs, replica.coterie.repositories
    original = runs.get_original(run)
    provenance, origin = repositories.get_provenance(original), original.origin
    if provenance is None or not provenance.pull_request or origin is None or origin.trigger_key is None:
        return None
    # A `pull_request_target` run executes the default branch, so it is never marked as that of a fork.
    if not provenance.is_fork and origin.event != "pull_request_target":
        return None
    activity = _ACTIVITY_KEY.match(origin.trigger_key.key)  # the clock has no other record of the head commit
    if activity is None:
        return None
    request = runs.find_by_trigger(
        find_request_key(runs, provenance.repository_id, provenance.pull_request, activity["head"])
    )
    # Any submitter can write a run with that key, even for a pull request that needs no approval.
    if request is None or not repositories.is_fetched(request) or get_decision(request, runs) != "rejected":
        return None
    if provenance.is_fork:
        return request
    is_merged = activity["action"] == "closed" if blobs is None else _is_merged(run, blobs)
    return None if is_merged else request  # a merged pull request needs no approval


def _is_merged(run: Run, blobs: Blobs) -> bool:
    assert run.submission is not None, "the run has a provenance"
    try:
        payload = decode_submission_untrusted(blobs.read_bytes(run.submission.op.plan)).payload
    except BadMessage:
        return False  # an unreadable plan must not lift a rejection
    pull_request = payload.get("pull_request")
    return isinstance(pull_request, dict) and pull_request.get("merged") is True


def find_fork_refusal(run: Run, replica: ReplicaQueries, blobs: Blobs | None) -> UserError | None:
    """Return the error for a rerun that would undo the decision about a fork's commit. See `find_rejection`."""
    if is_fork_request(replica.runs.get_original(run)):
        message = f"run {run.id} is the request to approve a fork's commit, which is decided once and cannot be rerun"
    elif request := find_rejection(run, replica, blobs):
        message = f"run {run.id} cannot be rerun: its commit was rejected in run {request.id}"
    else:
        return None
    return UserError(message, "ask the author to push a new commit, for example with `git commit --amend --no-edit`")
