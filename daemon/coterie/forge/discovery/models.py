"""Repositories and tagged workflows discovered on a forge. All of their text is untrusted input."""

import re
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, Protocol, TypeVar

from coterie_protocols.workflow.syntax.tags import TAG_VARIABLES, TAGS, WorkflowTags
from coterie_protocols.workflow.syntax.yaml_text import FILE_BYTES_MAX

T = TypeVar("T")

_TAG_PREFILTER: Final = re.compile("|".join(("p2p", *TAG_VARIABLES, *TAGS)).encode(), re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class RepositoryFile:
    """A file in a workflow directory. `content` is None if the listing did not include it."""

    path: str
    oid: str
    """The Git object ID. Content with the same ID is downloaded only once, across all repositories."""
    size: int
    content: bytes | None = None

    @property
    def is_workflow(self) -> bool:
        """Whether both the forge and Coterie treat the file as a workflow."""
        return self.path.endswith((".yml", ".yaml")) and self.size <= FILE_BYTES_MAX


@dataclass(frozen=True, slots=True)
class ListedRepository:
    """A repository in an owner's listing. `files` is None if the listing did not include them."""

    id: int
    full_name: str
    pushed_at: str
    branch: str
    """The default branch, which is the only one searched for workflows."""
    commit: str = ""
    """The head of the default branch, or empty if the listing does not include it."""
    is_private: bool = False
    is_fork: bool = False
    tree: str = ""
    """The tree ID of the workflow directory, or empty if the listing does not include it."""
    files: tuple[RepositoryFile, ...] | None = None
    is_empty: bool = False
    is_mirror: bool = False
    """Whether the forge pulls its commits from another repository."""
    owner_id: str = ""


@dataclass(frozen=True, slots=True)
class TaggedWorkflow:
    """A workflow file with at least one tag, which may be malformed."""

    path: str
    oid: str
    tags: WorkflowTags


@dataclass(frozen=True, slots=True)
class ScanResult:
    """A repository and its tagged workflows. `problem` is the error message if they could not be read."""

    repository: ListedRepository
    workflows: tuple[TaggedWorkflow, ...] = ()
    problem: str = ""


ScanMode = Literal["first", "whole", "newest"]
"""The kind of scan.

"first" lists all repositories with their files, because nothing is cached yet. "whole" lists all repositories. "newest"
lists the most recently pushed repositories, and usually needs only the first page.
"""


class RepositorySource(Protocol):
    """An API that lists the repositories of an owner."""

    unreadable: int
    """The number of malformed entries in the last listing."""

    def iter_pages(self, mode: ScanMode) -> AsyncGenerator[Sequence[ListedRepository]]:
        """Yield pages of unarchived repositories, most recently pushed first. Raise ApiError on failure."""
        ...

    async def fetch_files(self, repositories: Sequence[ListedRepository]) -> dict[int, tuple[RepositoryFile, ...]]:
        """Return the workflow files of each repository, by repository ID. Unreadable repositories are omitted."""
        ...

    async def fetch_content(self, repository: ListedRepository, file: RepositoryFile) -> bytes:
        """Download a file."""
        ...


def parse_entries(
    nodes: Iterable[Mapping[str, Any] | None], read: Callable[[Mapping[str, Any]], T]
) -> tuple[list[T], int]:
    """Parse listing entries with `read`. Return the results and the number of malformed entries that were skipped."""
    parsed, malformed = [], 0
    for node in nodes:
        try:
            parsed.append(read(node or {}))
        except (KeyError, TypeError, AttributeError):
            malformed += 1
    return parsed, malformed


def may_have_tags(content: bytes) -> bool:
    """Return whether a file might contain tags. Most files do not, and can skip YAML parsing."""
    return _TAG_PREFILTER.search(content) is not None
