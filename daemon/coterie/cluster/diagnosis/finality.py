"""Explains why a run's result is not final."""

from collections.abc import Iterable

from coterie.formats.humanize import format_names
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.results import QUORUM_WAIT
from coterie_protocols.scheduling.runs.run import Run


def explain_finality(replica: ReplicaQueries, run: Run) -> str:
    """Return what a user should know about the finality of a run, or an empty string if all is well."""

    def list_names(peers: Iterable[PeerId]) -> str:
        return format_names([replica.members.get_name(peer) for peer in peers])

    state, missing = replica.finality.get_state(run), replica.finality.get_missing_voters(run)
    if state == "final":
        return "forced: an admin replaced the voters of this run" if replica.finality.is_forced(run) else ""
    if state == "unsupported":
        return ""
    if missing:
        subject = "the result can still change" if state == "provisional" else "the result will be provisional"
        if replica.finality.lacks_history:
            return f"{subject}, because this machine has lost its history; see: coterie recovery status"
        if waiting := [task for task in run.protected_tasks if replica.finality.get_wait_reason(run, task)]:
            return (
                f"{QUORUM_WAIT}: {format_names(waiting)} will start when the voters return; unreachable: "
                f"{list_names(missing)}; if they are lost, see: coterie recovery status"
            )
        return (
            f"{subject}, because the voters have no quorum; unreachable: {list_names(missing)}; "
            "if they are lost, see: coterie recovery status"
        )
    if state != "provisional":
        return ""
    note = "the result can still change until a quorum of the voters confirms it"
    has_all_voters = all(map(replica.finality.is_reachable, replica.finality.voters))
    return note if has_all_voters else f"{note}; if that does not happen, see: coterie recovery status"
