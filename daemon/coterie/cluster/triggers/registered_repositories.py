"""`coterie workflow register` as a front end of the repository model.

A workflow that was registered by hand belongs to the repository that its files came from. If that repository is not
added, watched or discovered, its registrations are its only record in the clock, and it is not polled.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from coterie.cluster.repository_lookup import find_repository
from coterie.cluster.triggers.listeners import Listener
from coterie_protocols.replica.queries.repositories import RepositoryQueries
from coterie_protocols.scheduling.repositories import Repository, derive_repository_id
from coterie_protocols.scheduling.triggers.registrations import Registration
from coterie_protocols.workflow.authority.repository_scope import get_source_name
from coterie_protocols.workflow.run_metadata import RunMetadata

NAME_CHARS_MAX: Final = 200


@dataclass(frozen=True, slots=True)
class RegisteredFile:
    """A workflow that was registered by hand, with its repository.

    `is_duplicate` means that a poller has registered the same file.
    """

    name: str
    repository: Repository
    is_duplicate: bool


def list_registered_files(
    registrations: Iterable[tuple[Registration, Listener]], repositories: RepositoryQueries
) -> list[RegisteredFile]:
    """Return the workflows that were registered by hand from a Git repository."""
    polled: dict[str, tuple[Repository | None, set[str]]] = {}
    by_hand: list[tuple[Registration, Listener]] = []
    for registration, listener in registrations:
        source, provenance = get_source_name(listener.git), listener.git.provenance
        # Earlier releases stored no provenance, but their pollers also named workflows REPOSITORY:FILE.
        is_polled = registration.op.shared or registration.op.name.endswith(f":{listener.file}")
        if is_polled or (provenance and provenance.is_fetched):
            recorded = repositories.get(provenance.repository_id) if provenance else None
            polled.setdefault(source, (recorded, set()))[1].add(listener.file)
        elif source:
            by_hand.append((registration, listener))
    files: list[RegisteredFile] = []
    for registration, listener in by_hand:
        git, author = listener.git, registration.header.author
        recorded, polled_files = polled.get(get_source_name(git), (None, set[str]()))
        repository = find_repository(repositories, git, author) or recorded or _describe(git)
        files.append(RegisteredFile(registration.op.name, repository, listener.file in polled_files))
    return files


def _describe(git: RunMetadata) -> Repository:
    return Repository(
        derive_repository_id("registered", get_source_name(git)),
        git.repository_name,
        "registered",
        "git" if git.origin else "directory",
        full_name=git.repository,
        default_branch=git.default_branch,
    )


def qualify_name(name: str, git: RunMetadata) -> str:
    """Return the name for a workflow whose own name is in use by another repository."""
    directory = f"{git.repository} {git.root_commit[:7]}"
    suffix = f" ({git.origin or directory})"
    return (name[: max(NAME_CHARS_MAX - len(suffix), 1)] + suffix)[:NAME_CHARS_MAX]


def are_unrelated(git: RunMetadata, other: RunMetadata) -> bool:
    """Return whether two source trees certainly come from different repositories.

    A different directory proves nothing, because it may hold a clone or a moved copy.
    """
    if get_source_name(git) == get_source_name(other):
        return False
    pairs = (git.origin, other.origin), (git.root_commit, other.root_commit)
    return any(first and second and first != second for first, second in pairs)
