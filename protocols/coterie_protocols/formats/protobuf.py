"""A minimal protobuf codec, and the DAG-PB nodes of UnixFS files that are encoded with it.

Only the fields that files use are supported. As usual in protobuf, unknown fields are skipped.

Sources: protobuf.dev/programming-guides/encoding, ipld.io/specs/codecs/dag-pb/spec and specs.ipfs.tech/unixfs.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from coterie_protocols.errors import BadMessage

_VARINT_BYTES_MAX: Final = 10

RAW_PREFIX: Final = b"\x01\x55\x12\x20"
DAG_PB_PREFIX: Final = b"\x01\x70\x12\x20"
V0_PREFIX: Final = b"\x12\x20"
"""The prefix of a version 0 CID, which is a bare SHA-256 multihash and always refers to a DAG-PB block."""
DIGEST_BYTES: Final = 32

FILE: Final = 2
_KINDS: Final = {0: "raw", 1: "directory", FILE: "file", 3: "metadata", 4: "symbolic link", 5: "directory"}
_FILE_KINDS: Final = ("raw", "file")


def iter_fields_untrusted(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yield the field number and value of each field in a protobuf message. Raise BadMessage if it is malformed."""
    offset = 0
    while offset < len(data):
        tag, offset = read_varint_untrusted(data, offset)
        match tag & 7:
            case 0:
                value, offset = read_varint_untrusted(data, offset)
                yield tag >> 3, value
            case 2:
                length, offset = read_varint_untrusted(data, offset)
                if offset + length > len(data):
                    raise BadMessage("protobuf field extends past the end of its message")
                yield tag >> 3, data[offset : offset + length]
                offset += length
            case wire_type:
                raise BadMessage(f"unsupported protobuf wire type {wire_type}")


def read_varint_untrusted(data: bytes, offset: int) -> tuple[int, int]:
    """Return the varint at `offset` and the offset that follows it. Raise BadMessage if it is malformed."""
    value = 0
    for index, byte in enumerate(data[offset : offset + _VARINT_BYTES_MAX]):
        value |= (byte & 0x7F) << (7 * index)
        if byte < 0x80:
            return value, offset + index + 1
    raise BadMessage("malformed protobuf varint")


def encode_varint(value: int) -> bytes:
    """Encode an integer with seven bits per byte, least significant group first."""
    encoded = bytearray()
    while value >= 0x80:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def prefix_with_length(data: bytes) -> bytes:
    return encode_varint(len(data)) + data


@dataclass(frozen=True, slots=True)
class DagLink:
    """A link to a chunk of a file: its binary CID, its size in file bytes, and the total size of its blocks."""

    cid: bytes
    size_bytes: int
    blocks_bytes: int
    name: str = ""

    @property
    def is_raw(self) -> bool:
        """Whether the linked block contains only raw file data."""
        return self.cid.startswith(RAW_PREFIX)


@dataclass(frozen=True, slots=True)
class DagNode:
    """A file or a chunk of a file. Its content is `data` followed by the linked blocks.

    Directories use the same structure.
    """

    kind: str
    data: bytes
    links: tuple[DagLink, ...]

    @property
    def is_file(self) -> bool:
        """Whether the node is a file, as opposed to a directory, symbolic link or other kind."""
        return self.kind in _FILE_KINDS


def encode_file_node(links: Sequence[DagLink]) -> bytes:
    """Encode an internal node canonically, exactly as `ipfs add` does."""
    size = sum(link.size_bytes for link in links)
    sizes = b"".join(b"\x20" + encode_varint(link.size_bytes) for link in links)
    file_message = b"\x08\x02\x18" + encode_varint(size) + sizes
    encoded_links = (
        b"\x0a" + prefix_with_length(link.cid) + b"\x12\x00\x18" + encode_varint(link.blocks_bytes) for link in links
    )
    return (
        b"".join(b"\x12" + prefix_with_length(encoded_link) for encoded_link in encoded_links)
        + b"\x0a"
        + prefix_with_length(file_message)
    )


def decode_node_untrusted(block: bytes) -> DagNode:
    """Decode a DAG-PB block. Raise BadMessage if it is malformed."""
    links: list[tuple[bytes, int, str]] = []
    message: bytes | None = None
    for number, value in iter_fields_untrusted(block):
        if number == 2 and isinstance(value, bytes):
            links.append(_decode_link(value))
        elif number == 1 and isinstance(value, bytes):
            message = value
    if message is None:
        raise BadMessage("DAG-PB node has no UnixFS data")
    kind, data, sizes = _decode_unixfs(message)
    if kind not in _FILE_KINDS:
        sizes = [0] * len(links)
    if len(sizes) != len(links):
        raise BadMessage(f"file node has {len(links)} links but {len(sizes)} sizes")
    dag_links = (DagLink(cid, size, blocks, name) for (cid, blocks, name), size in zip(links, sizes, strict=True))
    return DagNode(kind, data, tuple(dag_links))


def extract_digest_untrusted(cid: bytes) -> bytes:
    """Return the SHA-256 digest in the binary CID of a raw or DAG-PB block. Raise BadMessage for any other CID."""
    for prefix in (RAW_PREFIX, DAG_PB_PREFIX, V0_PREFIX):
        if cid.startswith(prefix) and len(cid) == len(prefix) + DIGEST_BYTES:
            return cid[-DIGEST_BYTES:]
    raise BadMessage(f"link is not the SHA-256 CID of a raw or DAG-PB block: {cid[:8].hex()}")


def _decode_link(data: bytes) -> tuple[bytes, int, str]:
    cid, blocks_bytes, name = b"", 0, ""
    for number, value in iter_fields_untrusted(data):
        if number == 1 and isinstance(value, bytes):
            cid = value
        elif number == 2 and isinstance(value, bytes):
            name = value.decode(errors="replace")
        elif number == 3 and isinstance(value, int):
            blocks_bytes = value
    extract_digest_untrusted(cid)
    return cid, blocks_bytes, name


def _decode_unixfs(message: bytes) -> tuple[str, bytes, list[int]]:
    kind, data, sizes = 0, b"", list[int]()
    for number, value in iter_fields_untrusted(message):
        if number == 1 and isinstance(value, int):
            kind = value
        elif number == 2 and isinstance(value, bytes):
            data = value
        elif number == 4:
            sizes += [value] if isinstance(value, int) else _decode_packed_varints(value)
    return _KINDS.get(kind, f"kind {kind}"), data, sizes


def _decode_packed_varints(data: bytes) -> list[int]:
    values, offset = list[int](), 0
    while offset < len(data):
        value, offset = read_varint_untrusted(data, offset)
        values.append(value)
    return values
