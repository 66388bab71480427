"""API requests and views for disk usage and pinned runs."""

from dataclasses import dataclass
from typing import Annotated, Literal

from pydantic import Field

from coterie.cluster.repair.views import SingleCopiesView


@dataclass(frozen=True, slots=True)
class PartView:
    """The disk usage of one kind of data. `bound` describes its limit, and is empty if there is none."""

    name: str
    bytes: int
    bound: str
    files: int | None = None


@dataclass(frozen=True, slots=True)
class WorkflowSizeView:
    """The disk space used by the runs of one workflow."""

    workflow: str
    bytes: int


@dataclass(frozen=True, slots=True)
class UndeliveredView:
    """The finished runs of a schedule with `--done` that are kept until their delivery, and their size on this disk."""

    name: str
    runs: int
    bytes: int


@dataclass(frozen=True, slots=True)
class DiskView:
    """This machine's disk usage. `kept_runs` lists the pinned runs, which are never pruned.

    `found_bytes` is the size of the data left by an earlier release, which is retained until the owner opts in to
    retention.
    """

    data_dir: str
    free_bytes: int
    days: float | None
    bytes_max: int | None
    parts: tuple[PartView, ...]
    workflows: tuple[WorkflowSizeView, ...]
    kept_runs: tuple[str, ...]
    found_bytes: int
    single_copies: SingleCopiesView | None = None
    """Null while the daemon is stopped."""
    undelivered: tuple[UndeliveredView, ...] = ()
    schema: Literal["coterie.disk/1"] = "coterie.disk/1"


@dataclass(frozen=True, slots=True)
class FreeBody:
    """A request to delete everything that exceeds the limits, and at least `bytes` bytes. `try_only` is a dry run."""

    bytes: Annotated[int, Field(ge=0, le=2**60)] = 0
    try_only: bool = False


@dataclass(frozen=True, slots=True)
class GoneView:
    """A group of deleted files, and the reason (`why`) as a phrase such as "after 30 days"."""

    files: int
    bytes: int
    why: str


@dataclass(frozen=True, slots=True)
class FreedView:
    """The files that were deleted, or that would be deleted in a dry run."""

    gone: tuple[GoneView, ...]
    schema: Literal["coterie.disk-freed/1"] = "coterie.disk-freed/1"


@dataclass(frozen=True, slots=True)
class KeepBody:
    """Whether to pin the run, so that it is retained indefinitely."""

    keep: bool = True


@dataclass(frozen=True, slots=True)
class KeptRunView:
    """A run, and whether it is pinned (`kept`)."""

    run: str
    kept: bool
    schema: Literal["coterie.kept-run/1"] = "coterie.kept-run/1"


@dataclass(frozen=True, slots=True)
class FreedRunView:
    """The attempts of a run whose files the machines now delete."""

    runs: tuple[str, ...]
    schema: Literal["coterie.freed-run/1"] = "coterie.freed-run/1"
