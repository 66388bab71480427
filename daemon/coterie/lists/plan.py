"""What a submitter tells the jobs of a list. Submitted runs contain these names, so they are part of the wire format.

Commands import this module, so it must load quickly.
"""

import json
import re
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from typing import Final, NamedTuple
from zipfile import ZipFile, ZipInfo

from coterie.formats.parts import PART_TYPES, Part
from coterie.lists.fields import decode_fields_untrusted, parse_json_untrusted
from coterie_protocols.errors import BadMessage
from coterie_protocols.names import DISPATCH_SUFFIX

VERSION: Final = 2
"""Of the plan, and thereby of the items, the records and the journal. Readers ignore the fields that they do not know,
so a new field with a default needs no new version."""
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
InputKey = int | str
"""The number of a pack, or the first blob of a large file."""
_ITEM_TYPES: Final = {"text": str, "shift": int, "key": str}
_FILE_TYPES: Final = {"mode": int, "mtime_ns": int, "pieces": list, "parts": list, "is_sparse": bool}
_PIECE_TYPES: Final = {"pack": int, "offset": int, "size": int}
_KEY: Final = re.compile("([0-9a-f]{2})*")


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
    """Each item whose `input_key` differs from that of the last one that has any."""
    failures_percent: float | None = None
    """Takes the place of `failures_max`, because the number of items can grow."""
    host_rate: float = 0.0
    can_add: bool = False
    may_add_private: bool = True
    """Whether an added item may have a private host. Only the submitter knows the items that a record has removed."""
    items_max: int = 0
    """How many items an attempt of the run may start, or 0."""
    is_trial: bool = False
    """Whether added lines are dropped. Their item still counts as one that adds, so the next run repeats it."""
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
    """The file that an item names. A small one has `pieces`, and a large one has `parts`."""

    mode: int
    mtime_ns: int
    pieces: tuple[Piece, ...] | None = None
    """None if the source tree has the content."""
    parts: tuple[Part, ...] = ()
    is_sparse: bool = False

    def to_json(self) -> dict[str, object]:
        pieces = None if self.pieces is None else [piece._asdict() for piece in self.pieces]
        fields: dict[str, object] = {"mode": self.mode, "mtime_ns": self.mtime_ns, "pieces": pieces}
        if self.parts:
            fields["parts"] = [part._asdict() for part in self.parts]
        if self.is_sparse:
            fields["is_sparse"] = True
        return fields

    @classmethod
    def from_json(cls, value: object) -> "InputFile":
        file = decode_fields_untrusted(value, cls, _FILE_TYPES)
        parts = tuple(decode_fields_untrusted(each, Part, PART_TYPES) for each in file.parts)
        if file.pieces is None:
            return file._replace(parts=parts)
        pieces = tuple(decode_fields_untrusted(each, Piece, _PIECE_TYPES) for each in file.pieces)
        return file._replace(pieces=pieces, parts=parts)


class Item(NamedTuple):
    text: str
    file: InputFile | None = None
    shift: int = 0
    """How many items before it were skipped."""
    key: str = ""
    """What identifies it in the record of `--done`."""

    @property
    def input_key(self) -> InputKey | None:
        if self.file is None:
            return None
        if self.file.parts:
            return self.file.parts[0].blob
        return self.file.pieces[0].pack if self.file.pieces else None

    def encode(self) -> bytes:
        """Return one line of ASCII, even for a name that is not valid in any encoding."""
        fields: dict[str, object] = {}
        if self.file is not None:
            fields["file"] = self.file.to_json()
        if self.key:
            fields |= {"shift": self.shift, "key": self.key}
        return json.dumps({"item": self.text, **fields} if fields else self.text).encode() + b"\n"

    @classmethod
    def decode(cls, line: bytes) -> "Item":
        """Raise BadMessage."""
        value = parse_json_untrusted(line)
        if isinstance(value, str):
            return cls(value)
        fields = value if isinstance(value, dict) else {"item": value}
        text = fields.get("item")
        file = fields.get("file")
        if isinstance(text, list) and text:  # in version 1, the fields of the file follow its name
            text, *file = text
        item = decode_fields_untrusted({**fields, "text": text}, cls, _ITEM_TYPES)
        if not _KEY.fullmatch(item.key):
            raise BadMessage("an item has an invalid key")
        return item if file is None else item._replace(file=InputFile.from_json(file))


def write_items(archive: ZipFile, items: Iterable[Item]) -> None:
    with archive.open(ITEMS_MEMBER, "w", force_zip64=True) as member:
        member.writelines(item.encode() for item in items)


def write_known_keys(archive: ZipFile, keys: Iterable[bytes]) -> None:
    """An added item does not run if it has one of these."""
    with archive.open(KNOWN_MEMBER, "w", force_zip64=True) as member:
        member.writelines(keys)


def write_plan(archive: ZipFile, plan: Plan) -> None:
    archive.writestr(ZipInfo(PLAN_MEMBER), json.dumps(asdict(plan)))  # without the current time


def name_list(job: str) -> str:
    """Return the name of the artifact with the plan and the items of the dispatcher `job`."""
    return f"{job.removesuffix(DISPATCH_SUFFIX)}.items"


def name_rest(job: str) -> str:
    """Return the name of the artifact that takes the place of `name_list` if a schedule has a record."""
    return f"{job}.rest"


def name_manifest(job: str) -> str:
    return f"{job}.results"


def name_pack(number: int) -> str:
    """Return the name of the artifact with a pack of a list that 0.7.0 has submitted."""
    return f"inputs-{number + 1:03}"
