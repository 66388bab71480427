"""Describes what is found at a host: repositories, and their workflows with tags. All this text is of others."""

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
    """A file in a folder of workflows. `content` is None where the list of files did not bring it along."""

    path: str
    oid: str
    """Git's id of the content: what is read once need never be read again, in whichever repository."""
    size: int
    content: bytes | None = None

    @property
    def is_workflow(self) -> bool:
        """Is it read as a workflow by its host, and here?"""
        return self.path.endswith((".yml", ".yaml")) and self.size <= FILE_BYTES_MAX


@dataclass(frozen=True, slots=True)
class FoundRepository:
    """A repository as it is listed. `files` is None where the list did not tell them."""

    id: int
    full_name: str
    pushed_at: str
    branch: str
    """Its default branch: only there workflows are looked for."""
    commit: str = ""
    """The newest of that branch; empty where the list does not tell it."""
    is_private: bool = False
    is_fork: bool = False
    tree: str = ""
    """Changes with the folder of workflows; empty where the list does not tell."""
    files: tuple[File, ...] | None = None


@dataclass(frozen=True, slots=True)
class FoundWorkflow:
    """A workflow file with at least one tag, or with what was meant to be one."""

    path: str
    oid: str
    tags: WorkflowTags


@dataclass(frozen=True, slots=True)
class Found:
    """A repository and its tagged workflows. `problem` tells why they could not be read, empty where they were."""

    repository: FoundRepository
    workflows: tuple[FoundWorkflow, ...] = ()
    problem: str = ""


Look = Literal["first", "whole", "newest"]
"""first: nothing is known yet, so that the files are wanted too; newest: the first page will do most of the time."""


class Source(Protocol):
    """One way to ask for the repositories of an owner."""

    unreadable: int
    """The number of repositories that the last list could not show."""

    def pages(self, look: Look) -> AsyncGenerator[Sequence[FoundRepository]]:
        """The repositories, the newest pushes first. Archived ones are left out. Raises ApiError."""
        ...

    async def files(self, repositories: Sequence[FoundRepository]) -> dict[int, tuple[File, ...]]:
        """The files of some repositories by their ids; one that cannot be read is left out."""
        ...

    async def content(self, repository: FoundRepository, file: File) -> bytes:
        """The content of a file."""
        ...


def readable(nodes: Iterable[Mapping[str, Any] | None], read: Callable[[Mapping[str, Any]], T]) -> tuple[list[T], int]:
    """Reads what a host lists, and counts what has another form: one odd repository keeps no other from being found."""
    found, odd = [], 0
    for node in nodes:
        try:
            found.append(read(node or {}))
        except (KeyError, TypeError, AttributeError):
            odd += 1
    return found, odd


def may_have_tags(content: bytes) -> bool:
    """Most files have none, and need not be read as YAML."""
    return _MAY_HAVE_TAGS.search(content) is not None
