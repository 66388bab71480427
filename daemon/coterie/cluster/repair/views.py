"""The reports about files that have too few copies."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True)
class SingleCopiesView:
    """The files of a machine that no other machine is known to have. Caches and expired files do not count."""

    files: int
    bytes: int


@dataclass(frozen=True, slots=True)
class HandOverView:
    """The progress of a hand-over. `remaining` is null until the machine has compared its files with the others'."""

    remaining: SingleCopiesView | None
    is_finished: bool
    schema: Literal["coterie.hand-over/1"] = "coterie.hand-over/1"


@dataclass(frozen=True, slots=True)
class LostFilesView:
    """The unexpired files that no machine has, by kind, and the newest runs that they belong to.

    The `unasked` machines are offline or run an older release, and may have some of them.
    """

    files: dict[str, int]
    runs: tuple[str, ...]
    unasked: tuple[str, ...]
