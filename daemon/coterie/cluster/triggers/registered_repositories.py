"""`coterie workflow register` as a front end of the repository model.

A workflow that was registered by hand belongs to the repository that its files came from. If that repository is not
added, watched or discovered, its registrations are its only record in the clock, and it is not polled.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from coterie.cluster.repository_lookup import find_repository
from coterie.cluster.triggers.listeners import Listener
from coterie_protocols.clock.provenance import read_provenance
from coterie_protocols.replica.queries.repositories import RepositoryQueries
from coterie_protocols.scheduling.registrations import Registration
from coterie_protocols.scheduling.repositories import Repository, derive_repository_id
from coterie_protocols.workflow.repository_scope import ROOT_COMMIT_KEY, get_source_name
from coterie_protocols.workflow.static_contexts import ORIGIN_KEY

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
        source, provenance = get_source_name(listener.git), read_provenance(listener.git)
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


def _describe(git: Mapping[str, str]) -> Repository:
    origin, full_name = git.get(ORIGIN_KEY, ""), git.get("repository", "")
    return Repository(
        derive_repository_id("registered", get_source_name(git)),
        origin or full_name,
        "registered",
        "git" if origin else "directory",
        full_name=full_name,
        default_branch=git.get("default_branch", ""),
    )


def qualify_name(name: str, git: Mapping[str, str]) -> str:
    """Return the name for a workflow whose own name is in use by another repository."""
    directory = f"{git.get('repository', '')} {git.get(ROOT_COMMIT_KEY, '')[:7]}"
    suffix = f" ({git.get(ORIGIN_KEY) or directory})"
    return (name[: max(NAME_CHARS_MAX - len(suffix), 1)] + suffix)[:NAME_CHARS_MAX]


def are_unrelated(git: Mapping[str, str], other: Mapping[str, str]) -> bool:
    """Return whether two source trees certainly come from different repositories.

    A different directory proves nothing, because it may hold a clone or a moved copy.
    """
    if get_source_name(git) == get_source_name(other):
        return False
    return any(git.get(key) and other.get(key) and git[key] != other[key] for key in (ORIGIN_KEY, ROOT_COMMIT_KEY))
