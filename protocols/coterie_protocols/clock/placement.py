"""The optional parts of `submit` and `claim` that concern placement. They never affect the replicated state."""

from dataclasses import dataclass
from typing import Final

from coterie_protocols.names import Cid, PeerId

LARGE_INPUT_BYTES: Final = 1024**2
"""The size from which a download can affect placement, and is worth sharing among the members that need it."""
LARGE_INPUTS_MAX: Final = 32
READS_MAX: Final = 32
READ_PATTERN_CHARS_MAX: Final = 256
READ_KINDS: Final = frozenset({"artifact", "artifacts", "cache"})
PREFERRED_MAX: Final = 64
PASSED_OVER_MAX: Final = 3
PASSED_OVER_REASON_CHARS_MAX: Final = 160


@dataclass(frozen=True, slots=True)
class LargeInput:
    """A large blob that `task` is expected to read. Without `task`, every task reads it."""

    blob: Cid
    size_bytes: int
    task: str = ""


@dataclass(frozen=True, slots=True)
class ExpectedRead:
    """What the tasks of `job` are expected to read from earlier jobs of their run.

    `kind` is one of READ_KINDS. `pattern` is an artifact's name or a cache's key, with the wildcards `*` and `?`.
    """

    job: str
    kind: str
    pattern: str


@dataclass(frozen=True, slots=True)
class PlacementRecord:
    """How a claimant saw the ranking when it claimed.

    It had position `rank`, counting from 1, among the `member_count` members that may run jobs. `passed_over` has the
    nearest members that rank before it, each with the reason why it had not claimed.
    """

    rank: int
    member_count: int
    passed_over: tuple[tuple[PeerId, str], ...] = ()
