"""Finds the recorded repository that a source tree belongs to."""

from collections.abc import Mapping

from coterie.source.git.repository_names import build_repository_facts
from coterie_protocols.clock.provenance import read_provenance, replace_provenance
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.repositories import RepositoryQueries
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.static_contexts import DIRECTORY_KEY, ORIGIN_KEY


def find_repository(repositories: RepositoryQueries, git: Mapping[str, str], member: PeerId) -> Repository | None:
    """Return the recorded repository of a source tree that `member` packed, given its git metadata."""
    provenance = read_provenance(git)
    if provenance is not None and (recorded := repositories.get(provenance.repository_id)):
        return recorded
    if origin := git.get(ORIGIN_KEY):
        return repositories.find((origin,), member)
    paths = (item.url for item in repositories if item.host_type == "directory" and item.url)
    matches = (path for path in paths if build_repository_facts((path,))[DIRECTORY_KEY] == git.get(DIRECTORY_KEY))
    return repositories.find(matches, member)


def update_provenance(repositories: RepositoryQueries, git: Mapping[str, str], member: PeerId) -> Mapping[str, str]:
    """Return the git metadata of a workflow that `member` registered, under its repository's current record.

    The repository may have been added after the workflow was registered. A poller's word is left as it is.
    """
    provenance = read_provenance(git)
    repository = None if provenance and provenance.is_fetched else find_repository(repositories, git, member)
    return replace_provenance(git, repository.build_provenance()) if repository else git
