"""Reads everything that a data directory has, however often it was compressed or encoded."""

import binascii
import re
import sqlite3
import struct
import zlib
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from urllib.parse import unquote_to_bytes

import zstandard

from coterie.node.store.blobs.blob_store import BlobStore
from coterie.node.store.event_compression import build_dictionary, decompress_event

DEPTH_MAX = 6
_STREAM_START = re.compile(
    rb"(?P<zip>PK\x03\x04)|(?P<zstd>\x28\xb5\x2f\xfd)|(?P<gzip>\x1f\x8b\x08)|(?P<zlib>\x78[\x01\x5e\x9c\xda])"
)
_BASE64 = re.compile(rb"[A-Za-z0-9+/]{16,}")
_QUOTED_URL = re.compile(rb"://[!-$&-~]*%[!-~]+")
_ZIP_HEADER = struct.Struct("<26xHH")
"""Ends with the sizes of the name and of the extra fields, which precede the content."""


def carve(data: bytes, depth: int = DEPTH_MAX) -> Iterator[bytes]:
    """Yield the data and what it embeds. Streams are recognized by their first bytes, so no container is parsed."""
    yield data
    for inner in _iter_embedded(data) if depth else ():
        yield from carve(inner, depth - 1)


def _iter_embedded(data: bytes) -> Iterator[bytes]:
    view = memoryview(data)
    for match in _STREAM_START.finditer(data):
        with suppress(zlib.error, zstandard.ZstdError, struct.error):  # the bytes were there by chance
            yield _decompress(match.lastgroup, view[match.start() :])
    for letters in _BASE64.findall(data):
        for start in range(4):  # any letters can precede the encoded text
            text = letters[start:]
            yield binascii.a2b_base64(text + b"A" * (-len(text) % 4))
    yield from map(unquote_to_bytes, _QUOTED_URL.findall(data))


def _decompress(kind: str | None, stream: memoryview) -> bytes:
    if kind == "zstd":
        return zstandard.ZstdDecompressor().decompressobj().decompress(stream)
    if kind == "zip":
        start = _ZIP_HEADER.size + sum(_ZIP_HEADER.unpack_from(stream))
        return zlib.decompressobj(-zlib.MAX_WBITS).decompress(stream[start:])
    return zlib.decompressobj(zlib.MAX_WBITS | 32).decompress(stream)


def iter_stored(data_dir: Path) -> Iterator[bytes]:
    """Yield each file and its name, each cell of a database, each event and each blob. The daemon must have stopped."""
    files = [path for path in data_dir.rglob("*") if path.is_file() and not path.is_symlink()]
    databases = []
    for path in files:
        content = path.read_bytes()
        yield from (bytes(path.relative_to(data_dir)), content)
        if content.startswith(b"SQLite format 3\0"):
            databases.append(path)
    for path in databases:
        yield from _iter_cells(path)
    with closing(sqlite3.connect(data_dir / "coterie.db")) as database:
        events = database.execute("SELECT data, author, coterie FROM event JOIN chain ON chain.id = event.chain")
        yield from (decompress_event(data, build_dictionary(author, coterie)) for data, author, coterie in events)
    with closing(BlobStore(data_dir / "blobs", 1024**3)) as blobs:
        for cid in blobs.list_cids():
            with blobs.open_blob(cid) as blob:
                yield blob.read()


def _iter_cells(path: Path) -> Iterator[bytes]:
    """A long value is spread over several pages of the file."""
    with closing(sqlite3.connect(path)) as database:
        database.text_factory = bytes
        for (table,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall():
            for row in database.execute(f'SELECT * FROM "{table.decode()}"'):
                yield from (cell for cell in row if isinstance(cell, bytes))
