"""Compute blob CIDs the same way as `ipfs add --cid-version=1`, so that blobs can be exchanged with IPFS nodes.

A file is split into leaves of 262,144 bytes; the last leaf may be shorter. A file with a single leaf is identified by
the raw CIDv1 of that leaf. Otherwise, the leaves form a tree with at most 174 links per node, and the root identifies
the file. All leaves have the same depth.

Source: the balanced layout of github.com/ipfs/boxo (ipld/unixfs/importer/balanced).
"""

import hashlib
from collections.abc import Callable
from typing import Final, Protocol

import libipld

from coterie_protocols.encoding import Cid, blob_cid_from_digest, encode_link
from coterie_protocols.formats.protobuf import DAG_PB_PREFIX, RAW_PREFIX, DagLink, encode_file_node

LEAF_BYTES: Final = 262_144
LINKS_MAX: Final = 174

OnNode = Callable[[bytes, bytes], None]
"""A callback that receives the SHA-256 digest and the bytes of each internal node."""


def _discard_node(digest: bytes, node: bytes) -> None:
    """Discard the node. This is the default for callers that only need the CID."""


class FileTree:
    """The tree over the leaves of one file. Only one node per level is held in memory."""

    def __init__(self, on_node: OnNode = _discard_node) -> None:
        self._levels: list[list[DagLink]] = [[]]
        self._on_node = on_node

    def add(self, child: DagLink, level: int = 0) -> None:
        """Append a link to a level of the tree. Level 0 holds the leaves."""
        if level == len(self._levels):
            self._levels.append([])
        elif len(self._levels[level]) == LINKS_MAX:
            self._flush_level(level)
        self._levels[level].append(child)

    def finish(self) -> DagLink:
        """Finish the tree and return the link to its root.

        The tree must have at least one leaf. No leaves can be added afterward.
        """
        level = 0
        while level + 1 < len(self._levels) or len(self._levels[level]) > 1:
            self._flush_level(level)
            level += 1
        return self._levels[level][0]

    def _flush_level(self, level: int) -> None:
        links, self._levels[level] = self._levels[level], []
        node = encode_file_node(links)
        digest = hashlib.sha256(node).digest()
        self._on_node(digest, node)
        blocks_bytes = len(node) + sum(link.blocks_bytes for link in links)
        self.add(DagLink(DAG_PB_PREFIX + digest, sum(link.size_bytes for link in links), blocks_bytes), level + 1)


class CidHasher(Protocol):
    """An incremental hasher that computes the CID of a byte stream."""

    def update(self, data: bytes) -> None:
        """Hash the next chunk, which can have any size."""
        ...

    def cid(self) -> Cid:
        """Return the CID of all data hashed so far. `update` must not be called afterward."""
        ...


class UnixfsHasher:
    """A hasher that computes the UnixFS CID of a blob in constant memory."""

    def __init__(self, on_node: OnNode = _discard_node) -> None:
        self._tree = FileTree(on_node)
        self._leaf = hashlib.sha256()
        self._leaf_bytes = 0

    def update(self, data: bytes) -> None:
        """Hash the next chunk. Passing whole leaves is fastest."""
        remaining = memoryview(data)
        while remaining:
            if self._leaf_bytes == LEAF_BYTES:
                self._finish_leaf()
            chunk = remaining[: LEAF_BYTES - self._leaf_bytes]
            self._leaf.update(chunk)
            self._leaf_bytes += len(chunk)
            remaining = remaining[len(chunk) :]

    def cid(self) -> Cid:
        """Return the CID of all data hashed so far. `update` must not be called afterward."""
        self._finish_leaf()
        return Cid(libipld.encode_cid(self._tree.finish().cid))

    def _finish_leaf(self) -> None:
        self._tree.add(DagLink(RAW_PREFIX + self._leaf.digest(), self._leaf_bytes, self._leaf_bytes))
        self._leaf, self._leaf_bytes = hashlib.sha256(), 0


class RawHasher:
    """A hasher that computes a raw CID from a single hash of all data: the legacy scheme for blobs of any size."""

    def __init__(self) -> None:
        self._hash = hashlib.sha256()

    def update(self, data: bytes) -> None:
        self._hash.update(data)

    def cid(self) -> Cid:
        return blob_cid_from_digest(self._hash.digest())


def create_hasher_for(cid: Cid) -> CidHasher:
    """Return a hasher that can verify data against `cid`. Old events identify large blobs by a single raw hash."""
    return UnixfsHasher() if encode_link(cid).startswith(DAG_PB_PREFIX) else RawHasher()


def compute_file_cid(data: bytes) -> Cid:
    """Return the CID of a blob with this content."""
    hasher = UnixfsHasher()
    hasher.update(data)
    return hasher.cid()
