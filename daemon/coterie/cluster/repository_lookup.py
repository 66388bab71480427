"""Finds the recorded repository that a source tree belongs to."""

from coterie.source.git.repository_names import build_repository_facts
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.replica.queries.repositories import RepositoryQueries
from coterie_protocols.scheduling.authority.trust import is_dependabot_branch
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


def mark_dependabot_commit(replica: ReplicaQueries, repository: Repository, git: RunMetadata) -> RunMetadata:
    """Mark the last commit of one of Dependabot's branches, which a clone may have fetched without that branch."""
    refs = [ref for ref, cursor in replica.coterie.get_notes(repository.cursor_topic).items() if cursor.text == git.sha]
    if not git.sha or git.dependabot_ref or f"refs/heads/{repository.default_branch}" in refs:
        return git
    ref = next(filter(is_dependabot_branch, refs), "")
    return git | RunMetadata(dependabot_ref=ref) if ref else git


def update_provenance(repositories: RepositoryQueries, git: RunMetadata, member: PeerId) -> RunMetadata:
    """Return the git metadata of a workflow that `member` registered, under its repository's current record.

    The repository may have been added after the workflow was registered. A poller's word is left as it is.
    """
    provenance = git.provenance
    repository = None if provenance and provenance.is_fetched else find_repository(repositories, git, member)
    return git.with_provenance(repository.build_provenance()) if repository else git
