"""Names the blobs of a journal, and says which items each of them holds."""

import io
import zlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated, Final
from zipfile import BadZipFile, ZipFile, ZipInfo

from pydantic import Field, TypeAdapter, ValidationError

from coterie.cluster.repair.local_files import BlobCid
from coterie.formats.map_progress import ErrorGroup, FailedItem, MachineShare
from coterie.lists.plan import KNOWN_ITEMS_MAX, VERSION
from coterie.lists.records import RESULT_ID_PATTERN, Row
from coterie_protocols.encoding import blob_cid_from_text_untrusted
from coterie_protocols.errors import BadMessage

MANIFEST_MEMBER: Final = "manifest.json"
MANIFEST_BYTES_MAX: Final = 256 * 1024**2
_Position = Annotated[int, Field(ge=0, le=KNOWN_ITEMS_MAX)]


@dataclass(frozen=True, slots=True)
class Span:
    """The positions from `start` up to, but excluding, `end`."""

    start: _Position
    end: _Position


@dataclass(frozen=True, slots=True)
class Blob:
    cid: BlobCid
    size: Annotated[int, Field(ge=0)]


@dataclass(frozen=True, slots=True)
class Segment:
    """A blob with `count` records. `first` is the least position among those that have no blobs."""

    blob: Blob
    count: Annotated[int, Field(ge=1)]
    first: _Position | None
    succeeded: Annotated[str, Field(pattern=r"^([0-9]{1,8}(:[0-9]{1,8})?,)*$")]
    """The items that need no further try, apart from those that have blobs. See `encode_spans`."""
    adds: bool = False
    """Whether any of its rows adds items."""


@dataclass(frozen=True, slots=True)
class Archive:
    """The blobs with the output of an item or a group that is too large for its records.

    Without a `result_id`, the `parts` form one zip file. With one, only the records say what each of them contains.
    """

    parts: Annotated[tuple[Blob, ...], Field(min_length=1)]
    items: Span
    is_repeated: bool
    record: Annotated[int, Field(ge=0)]
    """The number of its first record in the journal."""
    result_id: Annotated[str, Field(pattern=f"^{RESULT_ID_PATTERN}$")] = ""

    @property
    def key(self) -> str:
        """The `archive_key` of its rows."""
        return self.result_id or self.parts[0].cid


@dataclass(frozen=True, slots=True)
class Writer:
    """The claim of the dispatcher that has committed the records from the number `start` on."""

    claim: Annotated[str, Field(max_length=64)]
    start: Annotated[int, Field(ge=0)]


@dataclass(slots=True)
class Manifest:
    """`done`, `failed` and `failures` describe the results that count in the attempt `run_attempt` of the run."""

    total: _Position
    run_attempt: int
    segments: list[Segment] = field(default_factory=list[Segment])
    archives: list[Archive] = field(default_factory=list[Archive])
    writers: list[Writer] = field(default_factory=list[Writer])
    repeated: list[Span] = field(default_factory=list[Span])
    """The items that this attempt has finished, but that a rerun would repeat."""
    done: _Position = 0
    failed: _Position = 0
    failures: list[FailedItem] = field(default_factory=list[FailedItem])
    notices: list[str] = field(default_factory=list[str])
    """What the user has to know, such as which machines were set aside."""
    added: _Position = 0
    """How many of the `total` items the records have added."""
    listed: _Position = 0
    """How many of them the user has listed. All later ones were added, in this run or in an earlier one."""
    skipped: _Position = 0
    kept: _Position = 0
    """How many of `done` are from earlier attempts of the run."""
    output_bytes: int = 0
    errors: dict[str, ErrorGroup] = field(default_factory=dict[str, ErrorGroup])
    machines: dict[str, MachineShare] = field(default_factory=dict[str, MachineShare])
    history: list[tuple[int, int]] = field(default_factory=list[tuple[int, int]])
    """These three summarize the results of this attempt of the run."""
    pauses: dict[str, float] = field(default_factory=dict[str, float])
    """The seconds that remained of each pause when this was committed."""
    items: Blob | None = None
    """The list of a schedule, without the items that its record had when the run began."""
    list_blob: str = ""
    """The artifact with the list. A rerun of the job that has computed it makes the results worthless."""
    has_json_items: bool = False
    has_outputs: bool = False
    has_left_files: bool = False
    """Whether an item of this attempt of the run has failed for that reason, which no limit of failures allows."""
    opened: tuple[str, ...] | None = None
    """The source files that were opened in any attempt of the run. It only grows. See `coterie.lists.opened`."""
    version: Annotated[int, Field(ge=1, le=VERSION)] = 1
    """That of the plan."""

    def encode(self) -> bytes:
        return _MANIFEST.dump_json(self)

    def encode_artifact(self) -> bytes:
        buffer = io.BytesIO()
        with ZipFile(buffer, "w") as archive:
            archive.writestr(ZipInfo(MANIFEST_MEMBER), self.encode())  # without the current time
        return buffer.getvalue()

    def find_writer(self, record: int) -> str:
        return next((writer.claim for writer in reversed(self.writers) if writer.start <= record), "")


_MANIFEST: Final = TypeAdapter(Manifest)


def decode_manifest_untrusted(data: bytes) -> Manifest:
    try:
        return _MANIFEST.validate_json(data)
    except ValidationError:
        raise BadMessage("the list's manifest is malformed, or from a newer release") from None


def read_manifest_untrusted(path: Path) -> Manifest:
    """Read the artifact of a manifest. Raise BadMessage."""
    try:
        with ZipFile(path) as archive, archive.open(MANIFEST_MEMBER) as member:
            return decode_manifest_untrusted(member.read(MANIFEST_BYTES_MAX))
    except (BadZipFile, zlib.error, EOFError, KeyError, ValueError, RuntimeError) as error:
        raise BadMessage(f"the list's manifest is malformed: {error}") from None


def require_valid_archive(row: Row) -> None:
    """Raise BadMessage if a manifest that names the archive of a row could not be decoded again."""
    blobs = row.blobs
    if (row.has_archived_files or row.result_id) and not blobs:
        raise BadMessage("a row lacks its archive")
    if row.large_parts and not row.result_id:
        raise BadMessage("a row with large content lacks its result_id")
    for part in blobs:
        blob_cid_from_text_untrusted(part.blob)
        if part.size < 0:
            raise BadMessage("a row has a negative number")


def build_spans(positions: Iterable[int]) -> Iterator[Span]:
    return merge_spans(Span(position, position + 1) for position in positions)


def encode_spans(spans: Iterable[Span]) -> str:
    """Write `GAP:LENGTH,` for each, or `GAP,` for a single item. The items of a crawl finish in no order."""
    parts: list[str] = []
    end = 0
    for span in spans:
        length = span.end - span.start
        parts.append(f"{span.start - end}," if length == 1 else f"{span.start - end}:{length},")
        end = span.end
    return "".join(parts)


def iter_spans(text: str) -> Iterator[Span]:
    end = 0
    for part in text.split(",")[:-1]:
        gap, _, length = part.partition(":")
        start = end + int(gap)
        end = start + int(length or 1)
        yield Span(start, end)


def merge_spans(spans: Iterable[Span]) -> Iterator[Span]:
    current: Span | None = None
    for span in sorted(spans, key=lambda span: span.start):
        if current is not None and span.start <= current.end:
            current = Span(current.start, max(current.end, span.end))
            continue
        if current is not None:
            yield current
        current = span
    if current is not None:
        yield current
