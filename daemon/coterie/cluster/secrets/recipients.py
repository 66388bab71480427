"""Chooses the members for which the secrets of a run or a registered workflow are sealed."""

from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.workflow.secrets.secret_jobs import has_environment_secrets
from coterie_protocols.workflow.secrets.secret_usage import ScopedValues


def list_run_readers(replica: ReplicaQueries, values: ScopedValues) -> list[PeerId]:
    """Return the members that may run the jobs. Any of them can open all values, whichever job it runs."""
    members = replica.members
    workers = sorted(members.find_with_role("work"))
    if has_environment_secrets(values):
        return [peer for peer in workers if not members.lacks_privilege(peer, "secrets")]
    return workers


def list_registration_readers(replica: ReplicaQueries) -> list[PeerId]:
    """Return the members that may start a registered workflow, now or after a change of their roles."""
    members = replica.members
    return [peer for peer in members.find_with_role("work", "submit") if not members.is_temporary(peer)]
