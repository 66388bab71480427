"""Finds the recorded repository that a source tree belongs to."""

from coterie.source.git.repository_names import build_repository_facts
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.repositories import RepositoryQueries
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.run_metadata import RunMetadata


def find_repository(repositories: RepositoryQueries, git: RunMetadata, member: PeerId) -> Repository | None:
    """Return the recorded repository of a source tree that `member` packed, given its git metadata."""
    provenance = git.provenance
    if provenance is not None and (recorded := repositories.get(provenance.repository_id)):
        return recorded
    if origin := git.origin:
        return repositories.find((origin,), member)
    paths = (item.url for item in repositories if item.host_type == "directory" and item.url)
    matches = (path for path in paths if build_repository_facts((path,)).folder == git.folder)
    return repositories.find(matches, member)


def update_provenance(repositories: RepositoryQueries, git: RunMetadata, member: PeerId) -> RunMetadata:
    """Return the git metadata of a workflow that `member` registered, under its repository's current record.

    The repository may have been added after the workflow was registered. A poller's word is left as it is.
    """
    provenance = git.provenance
    repository = None if provenance and provenance.is_fetched else find_repository(repositories, git, member)
    return git.with_provenance(repository.build_provenance()) if repository else git
