"""Canonical DAG-CBOR encoding, and CIDs (CIDv1 with sha2-256; dag-cbor for events, raw or dag-pb for blobs).

After decoding, libipld cannot distinguish a byte string from a link. A `bytes` value is therefore either a link to an
event or, in a frame, an encoded event, whose first byte differs from that of any link. Other binary values are encoded
as hex strings.

The formats are specified at ipld.io/specs/codecs/dag-cbor and github.com/multiformats/cid.
"""

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any, Final, cast

import libipld

from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.protobuf import DAG_PB_PREFIX, RAW_PREFIX
from coterie_protocols.names import Cid as Cid

Value = None | bool | int | float | str | bytes | Sequence["Value"] | Mapping[str, "Value"]

_DAG_CBOR_PREFIX = b"\x01\x71\x12\x20"
_CID_BYTES = 36
_EVENT_PREFIX = b"\xaa"  # CBOR header of a map with ten keys
_CHECKED_TYPES = frozenset((bytes, dict, list))

DEPTH_MAX: Final = 32
"""The maximum nesting depth of lists and maps, including the outermost level."""


def encode(value: Value) -> bytes:
    """Return the canonical DAG-CBOR encoding of `value`. `bytes` are encoded as links."""
    return libipld.encode_dag_cbor(value)


def decode_value_untrusted(data: bytes, bytes_max: int) -> Value:
    """Decode canonical DAG-CBOR. Raise only BadMessage, whatever the input."""
    if len(data) > bytes_max:
        raise BadMessage(f"the data is {len(data)} bytes long; the limit is {bytes_max}")
    try:
        value: Value = libipld.decode_dag_cbor(data)
        canonical = libipld.encode_dag_cbor(value)
    except (ValueError, RecursionError, OverflowError, TypeError) as error:
        raise BadMessage(f"not DAG-CBOR: {str(error)[:120]}") from None
    if canonical != data:
        raise BadMessage("not the canonical DAG-CBOR encoding")
    _check_shape(value)
    return value


def _check_shape(value: object, remaining_depth: int = DEPTH_MAX) -> None:
    """Enforce the limits on nesting and byte strings.

    All peers must apply the same limits. The codec's own limits depend on the interpreter's configurable recursion
    limit and on what a library considers a CID.
    """
    if type(value) is bytes:
        if not value.startswith(_EVENT_PREFIX) and not _is_link(value):
            raise BadMessage("a byte string or link is neither an event nor a link to an event")
    elif type(value) is dict or type(value) is list:
        if not remaining_depth:
            raise BadMessage(f"lists and maps are nested more than {DEPTH_MAX} levels deep")
        for item in value.values() if type(value) is dict else value:
            if type(item) in _CHECKED_TYPES:  # avoid a call for each of the many strings and numbers
                _check_shape(item, remaining_depth - 1)


def _is_link(value: bytes) -> bool:
    return len(value) == _CID_BYTES and value.startswith(_DAG_CBOR_PREFIX)


def encode_base32(data: bytes) -> str:
    """Encode `data` in lowercase, unpadded base32 (RFC 4648), as used in CIDs."""
    return cast(str, cast(Any, libipld).encode_multibase("b", data))[1:]  # missing from libipld's stubs


def compute_event_cid(data: bytes) -> Cid:
    """Return the CID of an encoded event."""
    return event_cid_from_digest(hashlib.sha256(data).digest())


def event_cid_from_digest(digest: bytes) -> Cid:
    """Return the CID of the event with the 32-byte SHA-256 hash `digest`."""
    return Cid(libipld.encode_cid(_DAG_CBOR_PREFIX + digest))


def get_event_digest(cid: Cid) -> bytes:
    """Return the 32-byte SHA-256 hash contained in an event CID."""
    return encode_link(cid)[len(_DAG_CBOR_PREFIX) :]


def blob_cid_from_digest(digest: bytes) -> Cid:
    """Return the CID of a single-leaf blob with the SHA-256 hash `digest`. For larger blobs, see `formats.unixfs`."""
    return Cid(libipld.encode_cid(RAW_PREFIX + digest))


def encode_link(cid: Cid) -> bytes:
    """Return the binary form of `cid`, which `encode` writes as a link."""
    decoded: tuple[str, bytes] = libipld.decode_multibase(cid)
    return decoded[1]


def event_cid_from_link_untrusted(value: object) -> Cid:
    """Convert a decoded link to an event CID. Raise BadMessage if it is not a link to an event."""
    if not isinstance(value, bytes) or not _is_link(value):
        raise BadMessage("not a link to an event")
    return Cid(libipld.encode_cid(value))


def blob_cid_from_text_untrusted(value: object) -> Cid:
    """Return `value` as a blob CID. Raise BadMessage if it is not one."""
    return _cid_from_text(value, (RAW_PREFIX, DAG_PB_PREFIX), "blob")


def event_cid_from_text_untrusted(value: object) -> Cid:
    """Return `value` as an event CID. Raise BadMessage if it is not one."""
    return _cid_from_text(value, (_DAG_CBOR_PREFIX,), "event")


def _cid_from_text(value: object, prefixes: tuple[bytes, ...], kind: str) -> Cid:
    if not isinstance(value, str) or len(value) != 59:
        raise BadMessage(f"invalid {kind} CID")
    try:
        _, raw = libipld.decode_multibase(value)
    except (ValueError, TypeError):
        raise BadMessage(f"invalid {kind} CID") from None
    if len(raw) != _CID_BYTES or not raw.startswith(prefixes) or libipld.encode_cid(raw) != value:
        raise BadMessage(f"invalid {kind} CID")
    return Cid(value)
