"""Repositories and tagged workflows discovered on a forge. All of their text is untrusted input."""

import re
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Literal, Protocol, TypeVar

from coterie_protocols.workflow.tags import TAGS, VARIABLES, WorkflowTags
from coterie_protocols.workflow.yaml_text import FILE_BYTES_MAX

T = TypeVar("T")

_MAY_HAVE_TAGS: Final = re.compile("|".join(("p2p", *VARIABLES, *TAGS)).encode(), re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class File:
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
class FoundRepository:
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
    files: tuple[File, ...] | None = None


@dataclass(frozen=True, slots=True)
class FoundWorkflow:
    """A workflow file with at least one tag, which may be malformed."""

    path: str
    oid: str
    tags: WorkflowTags


@dataclass(frozen=True, slots=True)
class Found:
    """A repository and its tagged workflows. `problem` is the error message if they could not be read."""

    repository: FoundRepository
    workflows: tuple[FoundWorkflow, ...] = ()
    problem: str = ""


Look = Literal["first", "whole", "newest"]
""""first" also fetches files because nothing is cached yet. "newest" usually needs only the first page."""


class Source(Protocol):
    """An API that lists the repositories of an owner."""

    unreadable: int
    """The number of malformed entries in the last listing."""

    def pages(self, mode: Look) -> AsyncGenerator[Sequence[FoundRepository]]:
        """Yield pages of unarchived repositories, most recently pushed first. Raise ApiError on failure."""
        ...

    async def files(self, repositories: Sequence[FoundRepository]) -> dict[int, tuple[File, ...]]:
        """Return the workflow files of each repository, by repository ID. Unreadable repositories are omitted."""
        ...

    async def content(self, repository: FoundRepository, file: File) -> bytes:
        """Download a file."""
        ...


def readable(nodes: Iterable[Mapping[str, Any] | None], read: Callable[[Mapping[str, Any]], T]) -> tuple[list[T], int]:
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
    return _MAY_HAVE_TAGS.search(content) is not None
