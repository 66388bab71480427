"""Traversal of a file's DAG: selects the blocks to request and yields the bytes in order. Performs no I/O."""

import hashlib
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.protobuf import RAW_PREFIX, DagNode, decode_node_untrusted, extract_digest_untrusted

READ_AHEAD_MAX: Final = 32
"""The maximum number of requested or buffered blocks (8 MiB at the usual chunk size).

The next block of the file is requested even if this limit has been reached.
"""


class NotAFileError(Exception):
    """The CID refers to something other than a file, usually a directory."""

    def __init__(self, node: DagNode) -> None:
        super().__init__(node.kind)
        self.node = node


@dataclass(slots=True, eq=False)
class _Part:
    """A part of a file: a pending block with its expected number of file bytes, or received bytes (`data`)."""

    cid: bytes = b""
    size_bytes: int | None = None
    data: bytes | None = None
    children: "list[_Part]" = field(default_factory=list["_Part"])
    requested: bool = False


class FileWalk:
    """A left-to-right traversal of a file's DAG, for any layout and chunking."""

    def __init__(self, root: bytes) -> None:
        """Start at the binary CID `root`. Raise BadMessage if it cannot identify a file."""
        extract_digest_untrusted(root)
        self._parts = deque([_Part(root)])
        self._requested: dict[bytes, list[_Part]] = {}
        self._buffered = 0
        self.size_bytes: int | None = None
        """The file size, available once the root block has arrived."""

    @property
    def done(self) -> bool:
        """Whether all bytes have been yielded."""
        return not self._parts

    @property
    def is_ready(self) -> bool:
        """Whether bytes are available to yield."""
        return self._expand_head() and self._parts[0].data is not None

    def next_requests(self) -> list[bytes]:
        """Return the CIDs of the blocks to request now."""
        ahead, cids = list[_Part](), list[bytes]()
        while len(ahead) < READ_AHEAD_MAX and self._expand_head():
            part = self._parts.popleft()
            ahead.append(part)
            if len(self._requested) + self._buffered >= READ_AHEAD_MAX and len(ahead) > 1:
                break
            if part.data is None and not part.requested:
                part.requested = True
                duplicates = self._requested.setdefault(extract_digest_untrusted(part.cid), [])
                duplicates.append(part)
                if len(duplicates) == 1:
                    cids.append(part.cid)
        self._parts.extendleft(reversed(ahead))
        return cids

    def is_wanted(self, cid: bytes) -> bool:
        """Return whether the block was requested and has not arrived yet."""
        return cid[-32:] in self._requested

    def list_missing(self) -> list[bytes]:
        """Return the CIDs of the requested blocks that have not arrived yet."""
        return [parts[0].cid for parts in self._requested.values()]

    def add_block(self, block: bytes) -> bool:
        """Add a block, or return False if it was not requested.

        Raise NotAFileError, or BadMessage if the file is malformed.
        """
        parts = self._requested.pop(hashlib.sha256(block).digest(), ())
        for part in parts:
            self._resolve(part, block)
        return bool(parts)

    def drain(self) -> Iterator[bytes]:
        """Yield the bytes that are available in order."""
        while self.is_ready:
            if data := self._parts.popleft().data:
                self._buffered -= 1
                yield data

    def _expand_head(self) -> bool:
        """Replace the first part with its children. Return False if no parts remain."""
        while self._parts and self._parts[0].children:
            self._parts.extendleft(reversed(self._parts.popleft().children))
        return bool(self._parts)

    def _resolve(self, part: _Part, block: bytes) -> None:
        if part.cid.startswith(RAW_PREFIX):
            part.data, size = block, len(block)
        else:
            node = decode_node_untrusted(block)
            if not node.is_file:
                raise NotAFileError(node)
            part.data = node.data
            size = len(node.data) + sum(link.size_bytes for link in node.links)
            part.children = self._build_children(node)
        self._buffered += bool(part.data)
        if part.size_bytes is None:
            self.size_bytes = size
        elif part.size_bytes != size:
            raise BadMessage(f"a part of the file has {size} bytes, expected {part.size_bytes}")

    def _build_children(self, node: DagNode) -> list[_Part]:
        """Return the non-empty children of `node`. A small DAG of empty links could take forever to traverse."""
        children = [_Part(link.cid, link.size_bytes) for link in node.links if link.size_bytes]
        return [_Part(data=node.data), *children] if children and node.data else children
