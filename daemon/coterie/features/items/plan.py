"""What a submitter tells the jobs of a list. Submitted runs contain these names, so they are part of the wire format.

Commands import this module, so it depends only on the standard library.
"""

import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from typing import Final, NamedTuple
from zipfile import ZipFile, ZipInfo

VERSION: Final = 1
"""Of the plan, and thereby of the items, the records, the journal and the messages."""
ITEMS_MAX: Final = 1_000_000
GROUP_ITEMS_MAX: Final = 100_000
"""The rows of a group travel in one message."""
PLAN_MEMBER: Final = "plan.json"
ITEMS_MEMBER: Final = "items.jsonl"
SCHEDULED_ARCHIVE: Final = "coterie-exec-items/list.zip"
"""The archive of the plan and the items in the source tree of a schedule, whose runs cannot start with artifacts."""
_REFUSAL_MEMBER: Final = "division.json"
_REFUSAL: Final = '{"upgrade Coterie to 0.7.0 to read this run": true}'
"""A client of 0.6.0 looks for batches in that member, and fails with a message that quotes an unknown key."""


@dataclass(frozen=True, slots=True)
class Plan:
    """`jobs` and `rate` are totals over all machines, where 0 means no limit."""

    total: int
    jobs: int = 0
    rate: float = 0.0
    retries: int = 0
    batch_size: int = 0
    """The most items in one lease, or 0."""
    is_grouped: bool = False
    """Whether each `batch_size` consecutive items form a *group*, which shares its output directories."""
    failures_max: int | None = None
    """How many items may fail. Without a limit, every item is tried, and any failure fails the run."""
    reservations: int = 0
    """With resource labels, how many pilots fit on the machines. Tries share one only if `jobs` is greater."""
    pack_starts: tuple[int, ...] = ()
    """The first item of each pack of input files."""
    version: int = VERSION


class Piece(NamedTuple):
    """A range of bytes in the blob of a pack."""

    pack: int
    offset: int
    size: int


class InputFile(NamedTuple):
    """The file that an item names. It has no `pieces` if the source tree has its content."""

    mode: int
    mtime_ns: int
    pieces: tuple[Piece, ...] | None


class Item(NamedTuple):
    text: str
    file: InputFile | None = None

    def encode(self) -> bytes:
        """Return one line of ASCII, even for a name that is not valid in any encoding."""
        return json.dumps(self.text if self.file is None else [self.text, *self.file]).encode() + b"\n"

    @classmethod
    def decode(cls, line: bytes) -> "Item":
        """Raise ValueError or TypeError if the line is malformed."""
        value = json.loads(line)
        if isinstance(value, str):
            return cls(value)
        text, mode, mtime_ns, ranges = value
        pieces = None if ranges is None else tuple(Piece(*map(int, numbers)) for numbers in ranges)
        return cls(str(text), InputFile(int(mode), int(mtime_ns), pieces))


def write_items(archive: ZipFile, items: Iterable[Item]) -> None:
    with archive.open(ITEMS_MEMBER, "w", force_zip64=True) as member:
        member.writelines(item.encode() for item in items)


def write_plan(archive: ZipFile, plan: Plan) -> None:
    archive.writestr(ZipInfo(PLAN_MEMBER), json.dumps(asdict(plan)))  # without the current time
    archive.writestr(ZipInfo(_REFUSAL_MEMBER), _REFUSAL)


def name_list(job: str) -> str:
    """Return the name of the artifact with the plan and the items of the dispatcher `job`."""
    return f"{job}.items"


def name_manifest(job: str) -> str:
    return f"{job}.results"


def name_pack(number: int) -> str:
    return f"inputs-{number + 1:03}"
