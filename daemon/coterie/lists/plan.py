"""What a submitter tells the jobs of a list. Submitted runs contain these names, so they are part of the wire format.

Commands import this module, so it must load quickly.
"""

import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from typing import Any, Final, NamedTuple
from zipfile import ZipFile, ZipInfo

from coterie_protocols.names import DISPATCH_SUFFIX

VERSION: Final = 1
"""Of the plan, and thereby of the items, the records, the journal and the messages."""
ITEMS_MAX: Final = 1_000_000
KNOWN_ITEMS_MAX: Final = 10_000_000
"""With those that items have added, whether or not they have run."""
ADDED_RUNS_DEFAULT: Final = 100_000
"""How many more items than it lists a run starts without `--max-items`."""
KEY_BYTES: Final = 16
GROUP_ITEMS_MAX: Final = 100_000
"""The rows of a group travel in one message."""
PLAN_MEMBER: Final = "plan.json"
ITEMS_MEMBER: Final = "items.jsonl"
KNOWN_MEMBER: Final = "known.bin"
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
    failures_percent: float | None = None
    """Takes the place of `failures_max`, because the number of items can grow."""
    host_rate: float = 0.0
    can_add: bool = False
    items_max: int = 0
    """How many items an attempt of the run may start, or 0."""
    has_keys: bool = False
    skipped: int = 0
    """How many items of the whole list a record has removed."""
    pending: int = 0
    """How many items at the end of this list an earlier run has added."""
    added_shift: int = 0
    """The `shift` of all items that have been added."""
    tried: int = 0
    """How many items of this list have failed in earlier runs, and have never finished."""
    finished_before: int = 0
    """How many other items earlier runs have finished."""
    record_state: str = ""
    """The named state with the record of a schedule."""
    is_at_most_once: bool = False
    """Whether an item that may have started on a lost pilot stays unfinished."""
    has_json_items: bool = False
    """Whether the text of each item is JSON, as in a map."""
    has_outputs: bool = False
    """Whether the command has output directories."""
    version: int = VERSION

    def count_allowed_failures(self, total: int) -> int | None:
        """A percentage applies to the items that are tried for the first time, and to those of all runs together.

        Otherwise, a few dead links would fail every run that has little else to do, and hide a run in which all fail.
        """
        percent = self.failures_percent
        if percent is None:
            return self.failures_max
        allowed_now = self.tried + percent * (total - self.tried) / 100
        allowed_ever = percent * (total + self.finished_before) / 100
        return int(round(min(allowed_now, allowed_ever), 6))  # 0.29 * 100 is just below 29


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
    shift: int = 0
    """How many items before it were skipped."""
    key: str = ""
    """What identifies it in the record of `--done`."""

    def encode(self) -> bytes:
        """Return one line of ASCII, even for a name that is not valid in any encoding."""
        value: object = self.text if self.file is None else [self.text, *self.file]
        if self.key:
            value = {"item": value, "shift": self.shift, "key": self.key}
        return json.dumps(value).encode() + b"\n"

    @classmethod
    def decode(cls, line: bytes) -> "Item":
        """Raise ValueError or TypeError if the line is malformed."""
        value = json.loads(line)
        if line.startswith(b"{"):
            key = bytes.fromhex(value.get("key")).hex()
            return cls._from_json(value.get("item"))._replace(shift=int(value.get("shift")), key=key)
        return cls._from_json(value)

    @classmethod
    def _from_json(cls, value: Any) -> "Item":
        if isinstance(value, str):
            return cls(value)
        text, mode, mtime_ns, ranges = value
        pieces = None if ranges is None else tuple(Piece(*map(int, numbers)) for numbers in ranges)
        return cls(str(text), InputFile(int(mode), int(mtime_ns), pieces))


def write_items(archive: ZipFile, items: Iterable[Item]) -> None:
    with archive.open(ITEMS_MEMBER, "w", force_zip64=True) as member:
        member.writelines(item.encode() for item in items)


def write_known_keys(archive: ZipFile, keys: Iterable[bytes]) -> None:
    """An added item does not run if it has one of these."""
    with archive.open(KNOWN_MEMBER, "w", force_zip64=True) as member:
        member.writelines(keys)


def write_plan(archive: ZipFile, plan: Plan) -> None:
    archive.writestr(ZipInfo(PLAN_MEMBER), json.dumps(asdict(plan)))  # without the current time
    archive.writestr(ZipInfo(_REFUSAL_MEMBER), _REFUSAL)


def name_list(job: str) -> str:
    """Return the name of the artifact with the plan and the items of the dispatcher `job`."""
    return f"{job.removesuffix(DISPATCH_SUFFIX)}.items"


def name_rest(job: str) -> str:
    """Return the name of the artifact that takes the place of `name_list` if a schedule has a record."""
    return f"{job}.rest"


def name_manifest(job: str) -> str:
    return f"{job}.results"


def name_pack(number: int) -> str:
    return f"inputs-{number + 1:03}"
