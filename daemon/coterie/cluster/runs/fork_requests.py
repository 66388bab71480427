"""Finds the request to approve a fork's commit, and reads its decision."""

import re
from dataclasses import replace
from typing import Final, Literal

from coterie_protocols.clock.ops import TriggerKey
from coterie_protocols.formats.commit_ids import COMMIT_ID
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.replica.replica import Replica
from coterie_protocols.results import is_withdrawal
from coterie_protocols.scheduling.approval import APPROVAL_FILE, APPROVAL_JOB
from coterie_protocols.scheduling.reruns import is_fork_request
from coterie_protocols.scheduling.run import Run

REQUESTS_PER_COMMIT_MAX: Final = 10
_ACTIVITY_KEY: Final = re.compile(rf"pull_request(?P<target>_target)?/\d+/(?P<action>\w+)/(?P<head>{COMMIT_ID})")

Decision = Literal["approved", "rejected", "pending"]


def find_request_key(runs: RunQueries, repository_id: str, number: int, head: str) -> TriggerKey:
    """Return the key of the current request. A pull request that returns to a commit after a withdrawal asks again."""
    key = first = TriggerKey(f"{repository_id}/{APPROVAL_FILE}", f"pull_request/{number}/{head}")
    for count in range(1, REQUESTS_PER_COMMIT_MAX):
        run = runs.find_by_trigger(key)
        if run is None or not is_withdrawn(run, runs):
            break
        key = replace(first, key=f"{first.key}/{count}")
    return key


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


def find_rejection(run: Run, replica: Replica) -> Run | None:
    """Return the rejected request for the commit of a pull request's run or rerun.

    Such a run exists if an approver that was cut off approved the commit, and the other decision counts.
    """
    runs = replica.runs
    run = runs.get_original(run)
    provenance = replica.coterie.repositories.get_provenance(run)
    activity = _ACTIVITY_KEY.match(run.origin.trigger_key.key) if run.origin and run.origin.trigger_key else None
    if provenance is None or activity is None:
        return None
    # A merged pull request needs no approval. A `pull_request_target` run is never marked as that of a fork.
    if not provenance.is_fork and (not activity["target"] or activity["action"] == "closed"):
        return None
    key = find_request_key(runs, provenance.repository_id, provenance.pull_request, activity["head"])
    request = runs.find_by_trigger(key)
    return request if request is not None and get_decision(request, runs) == "rejected" else None


def can_rerun(run: Run, replica: Replica) -> bool:
    """Return whether a rerun would leave the decision about a fork's commit intact."""
    return not is_fork_request(replica.runs.get_original(run)) and find_rejection(run, replica) is None
