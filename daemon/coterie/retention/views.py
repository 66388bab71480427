"""Describes the disk for the control socket."""

from dataclasses import dataclass
from typing import Annotated, Literal

from pydantic import Field


@dataclass(frozen=True, slots=True)
class PartView:
    """Files of one kind. `bound` says what bounds them, empty where nothing does."""

    name: str
    bytes: int
    bound: str
    files: int | None = None


@dataclass(frozen=True, slots=True)
class WorkflowSizeView:
    """The room that the runs of one workflow take."""

    workflow: str
    bytes: int


@dataclass(frozen=True, slots=True)
class DiskView:
    """The use of the disk. `found_bytes` were here before files were ever removed, and stay until the owner
    decides; `kept_runs` are never forgotten."""

    data_dir: str
    free_bytes: int
    days: float | None
    bytes_max: int | None
    parts: tuple[PartView, ...]
    workflows: tuple[WorkflowSizeView, ...]
    kept_runs: tuple[str, ...]
    found_bytes: int
    schema: Literal["coterie.disk/1"] = "coterie.disk/1"


@dataclass(frozen=True, slots=True)
class FreeBody:
    """Asks for room: all beyond the limits goes, and at least so many bytes. With `try_only` nothing goes."""

    bytes: Annotated[int, Field(ge=0, le=2**60)] = 0
    try_only: bool = False


@dataclass(frozen=True, slots=True)
class GoneView:
    """Files that went, and why, as in "after 30 days"."""

    files: int
    bytes: int
    why: str


@dataclass(frozen=True, slots=True)
class FreedView:
    """The files that went, or would go."""

    gone: tuple[GoneView, ...]
    schema: Literal["coterie.disk-freed/1"] = "coterie.disk-freed/1"


@dataclass(frozen=True, slots=True)
class KeepBody:
    """Is a run to be kept for good?"""

    keep: bool = True


@dataclass(frozen=True, slots=True)
class KeptRunView:
    """A run, and whether it is kept for good."""

    run: str
    kept: bool
    schema: Literal["coterie.kept-run/1"] = "coterie.kept-run/1"
