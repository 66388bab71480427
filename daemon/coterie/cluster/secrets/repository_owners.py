"""Withholds a repository's secrets after its owner has changed, until an admin confirms the new owner.

Owners are compared by the forge's ID, so renaming an account changes nothing, and taking over its name gains nothing.
Pollers only add to a repository's set of owners. A poller with old state therefore cannot hide a change.
"""

import shlex
from collections.abc import Iterator
from typing import Final

from coterie.cluster.repository_records import update_notes
from coterie.node.interface import Node
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.notes import SHARED_TOPIC_PREFIX
from coterie_protocols.scheduling.repositories import Repository, build_topic
from coterie_protocols.workflow.run_metadata import RunMetadata

OWNERS: Final = "owners"
"""The subject of the topic with the name, by ID, of every owner that a repository has had. It outlasts a removal."""
CONFIRMED_TOPIC: Final = f"{SHARED_TOPIC_PREFIX}owners"


async def record_owner(node: Node, repository: Repository) -> None:
    """Add the owner in a record to the repository's owners. Raise UserError on failure."""
    topic = build_topic(repository.id, OWNERS)
    if not repository.owner_id or repository.owner_id in node.coterie.get_notes(topic):
        return
    owners = {repository.owner_id: repository.hosted_owner}
    if node.coterie.repositories.get(repository.id) is None:  # a pattern may be meant for an earlier account
        owners |= dict.fromkeys(_list_accounts_named(node, repository.hosted_owner), repository.hosted_owner)
    await update_notes(node, topic, owners)


def _list_accounts_named(replica: ReplicaQueries, name: str) -> Iterator[str]:
    repositories = replica.coterie.repositories
    for repository in (*repositories, *repositories.list_removed()):
        owners = replica.coterie.get_notes(build_topic(repository.id, OWNERS))
        yield from (id_ for id_, note in owners.items() if note.text == name)


async def confirm_owner(node: Node, repository: Repository) -> None:
    """Release the secrets to the repository's current owner. Only an admin's confirmation takes effect."""
    await update_notes(node, CONFIRMED_TOPIC, {repository.id: _format_confirmation(node, repository)})


def has_unconfirmed_owner(replica: ReplicaQueries, repository: Repository) -> bool:
    if len(_list_owners(replica, repository)) < 2:
        return False
    confirmation = replica.coterie.get_notes(CONFIRMED_TOPIC).get(repository.id)
    return confirmation is None or confirmation.text != _format_confirmation(replica, repository)


def mark_unconfirmed_owner(replica: ReplicaQueries, git: RunMetadata) -> RunMetadata:
    """Return a run's metadata, marked if its secrets must be withheld."""
    repository = replica.coterie.repositories.get_last_known(git.provenance.repository_id) if git.provenance else None
    if repository is None:
        return git
    owners = _list_owners(replica, repository)
    # A machine that dispatches a workflow can see a transfer before the poller has recorded it.
    has_unrecorded_owner = bool(owners) and git.repository_owner_id not in ("", *owners)
    if has_unrecorded_owner or has_unconfirmed_owner(replica, repository):
        return git | RunMetadata(unconfirmed_owner="true")
    return git


def advise_confirmation(name: str) -> str:
    command = shlex.join(("coterie", "repository", "add", name, "--confirm-owner"))
    return f"if you trust the new owner, run on an admin's machine: {command}"


def _list_owners(replica: ReplicaQueries, repository: Repository) -> set[str]:
    """An older poller updates only the record. The empty ID stands for an owner that it has not identified."""
    owners = set(replica.coterie.get_notes(build_topic(repository.id, OWNERS)))
    if repository.owner:
        owners.add(repository.owner_id)
    return owners


def _format_confirmation(replica: ReplicaQueries, repository: Repository) -> str:
    """The count ends a confirmation when a further owner appears, even if a stale poller restores the record."""
    return f"{repository.owner_id} {len(_list_owners(replica, repository))}"
