"""Describes why this peer claims a job before the nearer members, so that any member can explain it later."""

from collections.abc import Mapping

from coterie_protocols.clock.placement import PASSED_OVER_MAX, PASSED_OVER_REASON_CHARS_MAX, PlacementRecord
from coterie_protocols.identity import PeerId
from coterie_protocols.names import IMAGE_LABEL_PREFIX, IMPLICIT_LABELS
from coterie_protocols.resources import Resources
from coterie_protocols.scheduling.claims.candidates import Candidates
from coterie_protocols.scheduling.claims.open_tasks import OpenTask
from coterie_protocols.sync.messages import DISK, RUNNING


def record_placement(
    candidates: Candidates, task: OpenTask, free: Mapping[PeerId, int], reserved: Mapping[PeerId, Resources]
) -> PlacementRecord | None:
    """Return the record for this peer's claim on a job, or None if no other member may run jobs.

    `free` has each member's free slots, and `reserved` the resources of its running jobs.
    """
    ranking = candidates.get_ranking(task)
    if len(ranking) < 2:
        return None
    nearer = ranking[: ranking.index(candidates.me)]
    reasons = (
        (peer, _explain_ineligible(candidates, task, peer) or _explain_wait(candidates, task, peer, free, reserved))
        for peer in nearer[:PASSED_OVER_MAX]
    )
    passed_over = tuple((peer, reason[:PASSED_OVER_REASON_CHARS_MAX]) for peer, reason in reasons)
    return PlacementRecord(len(nearer) + 1, len(ranking), passed_over)


def _explain_ineligible(candidates: Candidates, task: OpenTask, peer: PeerId) -> str:
    if not candidates.presence.is_alive(peer):
        return "was offline"
    if missing := sorted(label for label in task.labels if not candidates.offers(peer, frozenset({label}))):
        if IMPLICIT_LABELS.issuperset(missing):
            return "ran an older release"
        named = [label for label in missing if not label.startswith(IMAGE_LABEL_PREFIX)]
        return f"did not offer {', '.join(named)}" if named else "did not have the job's image"
    if rejection := candidates.get_policy_rejection(peer, task.facts):
        return f"rejected it by policy: {rejection}"
    if candidates.get_reached_limits(peer, task.member, DISK, RUNNING):
        return "had reached a limit for the submitter"
    if pause_reason := candidates.get_pause_reason(peer):
        return f"was paused: {pause_reason}"
    if candidates.is_draining(peer):
        return "was draining"
    return "" if candidates.get_slots(peer) else "was not accepting jobs"


def _explain_wait(
    candidates: Candidates,
    task: OpenTask,
    peer: PeerId,
    free: Mapping[PeerId, int],
    reserved: Mapping[PeerId, Resources],
) -> str:
    if free.get(peer, 0) <= 0:
        return "had no free slots"
    if not candidates.has_resources(peer, task, reserved):
        return "had reserved the resources for other jobs"
    if (machine := candidates.get_machine(peer)) and candidates.is_much_busier(peer, candidates.me):
        return f"was heavily loaded ({machine.load_percent / 100:.1f} per CPU)"
    if task.assignee == candidates.me:
        return "had its share of the run's jobs"
    if task.large_inputs and not task.missing_blobs:
        return "did not claim it in time; the chosen machine already had the job's large source tree, cache or artifact"
    return "did not claim it in time"
