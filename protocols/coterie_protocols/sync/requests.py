"""Fetch requests for blobs and logs. The response is a stream of chunks."""

from dataclasses import dataclass
from typing import Final

from coterie_protocols.clock.event import SEQ_MAX
from coterie_protocols.clock.ops import ATTEMPT_MAX, RunId
from coterie_protocols.encoding import Cid, blob_cid_from_text_untrusted, decode_value_untrusted, encode
from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields

REQUEST_BYTES_MAX: Final = 4 * 1024
PROGRESS_BYTES: Final = 8
RANGES_MAX: Final = 100


@dataclass(frozen=True, slots=True)
class BlobRequest:
    """A request for the bytes of a blob, starting at `offset`. Peers before 0.3.0 ignore the maximum `length`."""

    blob: Cid
    offset: int = 0
    length: int | None = None
    is_unverified: bool = False
    """Whether the server may skip its own verification. The client tells it if the blob turns out to be wrong."""
    is_tree_head: bool = False
    """Whether `length` applies only to a source tree, so that any other blob needs no second request."""


@dataclass(frozen=True, slots=True)
class ChunkListRequest:
    """A request for the chunk list of a source tree."""

    blob: Cid


@dataclass(frozen=True, slots=True)
class AwaitRequest:
    """A request to wait until the server has stored a blob. It fails unless the server has it or is downloading it.

    The server reports how many bytes it still lacks. Without a chunk list, it assumes that the blob has `size_bytes`.
    """

    blob: Cid
    size_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Progress:
    """One report of the response to an `AwaitRequest`. A server that `is_waiting` has not started its own download."""

    missing_bytes: int
    is_waiting: bool = False


@dataclass(frozen=True, slots=True)
class RangesRequest:
    """A request for the concatenated `ranges` of a blob, each an offset and a length."""

    blob: Cid
    ranges: tuple[tuple[int, int], ...]


@dataclass(frozen=True, slots=True)
class LogRequest:
    """A request for the log of an attempt, starting at byte `offset`. With `follow`, stream until the attempt ends."""

    run: RunId
    task: str
    attempt: int
    offset: int
    follow: bool


Request = BlobRequest | ChunkListRequest | AwaitRequest | RangesRequest | LogRequest


def encode_request(request: Request) -> bytes:
    """Encode a request for the wire."""
    match request:
        case BlobRequest():
            offset_field = {"offset": request.offset} if request.offset else {}
            length_field = {} if request.length is None else {"length": request.length}
            unverified_field = {"unverified": True} if request.is_unverified else {}
            head_field = {"tree_head": True} if request.is_tree_head else {}
            optional_fields = {**offset_field, **length_field, **unverified_field, **head_field}
            return encode({"kind": "blob", "cid": request.blob, **optional_fields})
        case ChunkListRequest():
            return encode({"kind": "chunks", "cid": request.blob})
        case AwaitRequest():
            return encode({"kind": "await", "cid": request.blob, "size": request.size_bytes})
        case RangesRequest():
            ranges = [{"offset": offset, "length": length} for offset, length in request.ranges]
            return encode({"kind": "ranges", "cid": request.blob, "ranges": ranges})
        case LogRequest():
            return encode(
                {
                    "kind": "log",
                    "run": request.run,
                    "task": request.task,
                    "attempt": request.attempt,
                    "offset": request.offset,
                    "follow": request.follow,
                }
            )


def encode_progress(progress: Progress) -> bytes:
    return (2 * progress.missing_bytes + progress.is_waiting).to_bytes(PROGRESS_BYTES)


def decode_progress_untrusted(data: bytes) -> Progress:
    """Return the last report in `data`."""
    missing_bytes, is_waiting = divmod(int.from_bytes(data[-PROGRESS_BYTES:]), 2)
    return Progress(missing_bytes, bool(is_waiting))


def decode_request_untrusted(data: bytes) -> Request:
    """Decode a request from a member. Raise BadMessage if it is malformed."""
    fields = Fields(decode_value_untrusted(data, REQUEST_BYTES_MAX), "request")
    match fields.text("kind", 16):
        case "blob":
            offset = fields.integer("offset", 0, SEQ_MAX) if fields.has("offset") else 0
            length = fields.integer("length", 1, SEQ_MAX) if fields.has("length") else None
            is_unverified = fields.has("unverified") and fields.flag("unverified")
            is_tree_head = fields.has("tree_head") and fields.flag("tree_head")
            blob = blob_cid_from_text_untrusted(fields.raw("cid"))
            return BlobRequest(blob, offset, length, is_unverified, is_tree_head)
        case "chunks":
            return ChunkListRequest(blob_cid_from_text_untrusted(fields.raw("cid")))
        case "await":
            return AwaitRequest(blob_cid_from_text_untrusted(fields.raw("cid")), fields.integer("size", 0, SEQ_MAX))
        case "ranges":
            ranges = fields.items("ranges", RANGES_MAX, _parse_range)
            return RangesRequest(blob_cid_from_text_untrusted(fields.raw("cid")), ranges)
        case "log":
            return LogRequest(
                run=RunId(fields.text("run", 32)),
                task=fields.text("task"),
                attempt=fields.integer("attempt", 1, ATTEMPT_MAX),
                offset=fields.integer("offset", 0, SEQ_MAX),
                follow=fields.flag("follow"),
            )
        case kind:
            raise BadMessage(f"request: unknown kind {kind!r}")


def _parse_range(value: object) -> tuple[int, int]:
    fields = Fields(value, "range")
    return fields.integer("offset", 0, SEQ_MAX), fields.integer("length", 1, SEQ_MAX)
