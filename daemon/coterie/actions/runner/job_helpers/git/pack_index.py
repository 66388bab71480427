"""Derives the index of a Git pack from the index of a similar pack.

`git index-pack` decompresses and hashes every object, which takes as long as writing the files. The packs of two nearby
commits consist mostly of identical entries, and an identical entry has the same object ID, so git needs to see only
the others. The result is the same file that git would write. Source: gitformat-pack(5).
"""

import hashlib
import mmap
import struct
import zlib
from bisect import bisect_right
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

from coterie.actions.runner.job_helpers.git.git_program import Git
from coterie_protocols.errors import UserError

NEW_BYTES_MAX: Final = 64 * 1024**2
"""Above this size of the new entries, or a quarter of a large pack, a complete `git index-pack` is as good."""
_NEW_BYTES_MIN: Final = 1024**2
_PACK_BYTES_MAX: Final = 2**31
"""Larger packs need 64-bit offsets."""
_INDEX_START: Final = b"\xfftOc\0\0\0\2"
_PACK_START: Final = b"PACK\0\0\0\2"
_HEADER_BYTES, _ID_BYTES, _KEY_BYTES, _CHUNK_BYTES = 12, 20, 48, 16 * 1024
_OFFSET_DELTA, _ID_DELTA = 6, 7


class _Entry(NamedTuple):
    id: bytes
    crc: int
    offset: int


def derive_index(pack: Path, similar: Git) -> bool:
    """Write the index of a SHA-1 pack, given a repository with one pack. Return False if git must write it."""
    old_pack = similar.directory / ".git" / "objects" / "pack" / pack.name
    if not all(_HEADER_BYTES + _ID_BYTES < file.stat().st_size < _PACK_BYTES_MAX for file in (pack, old_pack)):
        return False
    with _map(pack) as new, _map(old_pack) as old:
        try:
            entries, unknown, bases = _match_entries(new, old, _read_index(old_pack.with_suffix(".idx")))
            entries += _identify(unknown, similar, old_pack.parent)
        except (ValueError, IndexError, zlib.error, UserError):
            return False  # if the pack is invalid, git explains why
        ids = {entry.id for entry in entries}
        if len(ids) != len(entries) or not bases <= ids:
            return False
        _write_indexes(pack, sorted(entries), new[-_ID_BYTES:], old_pack.with_suffix(".rev").exists())
    return True


def _map(path: Path) -> mmap.mmap:
    with path.open("rb") as file:
        return mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)


def _read_index(file: Path) -> list[_Entry]:
    """Return the entries in the order of the pack."""
    data, start = file.read_bytes(), len(_INDEX_START) + 4 * 256
    count = int.from_bytes(data[start - 4 : start])
    ids = (data[position : position + _ID_BYTES] for position in range(start, start + count * _ID_BYTES, _ID_BYTES))
    words = struct.unpack_from(f">{2 * count}I", data, start + count * _ID_BYTES)
    return sorted(map(_Entry, ids, words[:count], words[count:]), key=lambda entry: entry.offset)


def _match_entries(
    new: mmap.mmap, old: mmap.mmap, old_entries: list[_Entry]
) -> tuple[list[_Entry], dict[int, bytes], set[bytes]]:
    """Return the entries that `old` also has, the others by offset, and the bases of all deltas."""
    spans = pairwise((*(entry.offset for entry in old_entries), len(old) - _ID_BYTES))
    known = {
        old[start : start + _KEY_BYTES]: (entry, end) for entry, (start, end) in zip(old_entries, spans, strict=True)
    }
    entries, unknown, bases = list[_Entry](), dict[int, bytes](), set[bytes]()
    offset, allowance = _HEADER_BYTES, min(max(len(new) // 4, _NEW_BYTES_MIN), NEW_BYTES_MAX)
    for _ in range(int.from_bytes(new[8:_HEADER_BYTES])):
        kind, content = new[offset] >> 4 & 7, offset + 1
        while new[content - 1] & 0x80:
            content += 1
        if kind == _OFFSET_DELTA:
            raise ValueError("the meaning of the entry depends on its position")
        if kind == _ID_DELTA:
            bases.add(new[content : content + _ID_BYTES])
            content += _ID_BYTES
        entry, old_end = known.get(new[offset : offset + _KEY_BYTES], (None, 0))
        if entry and new[offset : (end := offset + old_end - entry.offset)] == old[entry.offset : old_end]:
            entries.append(_Entry(entry.id, entry.crc, offset))
        else:
            end = _find_stream_end(new, content, min(offset + allowance, len(new)))
            unknown[offset] = new[offset:end]
            allowance -= end - offset
        offset = end
    if new[:8] != _PACK_START or offset != len(new) - _ID_BYTES:
        raise ValueError("not a SHA-1 pack")
    return entries, unknown, bases


def _find_stream_end(data: mmap.mmap, start: int, limit: int) -> int:
    stream = zlib.decompressobj()
    for position in range(start, limit, _CHUNK_BYTES):
        stream.decompress(chunk := data[position : position + _CHUNK_BYTES])
        if stream.eof:
            return position + len(chunk) - len(stream.unused_data)
    raise ValueError("too much has changed")


def _identify(unknown: dict[int, bytes], git: Git, pack_dir: Path) -> list[_Entry]:
    """Have git index the entries as a thin pack, to which it appends the bases that it needs."""
    if not unknown:
        return []
    thin = b"".join((_PACK_START, len(unknown).to_bytes(4), *unknown.values()))
    name = git.run("index-pack", "--stdin", "--fix-thin", stdin=thin + _hash(thin)).split()[1]
    entries = _read_index(pack_dir / f"pack-{name}.idx")[: len(unknown)]
    return [entry._replace(offset=offset) for entry, offset in zip(entries, unknown, strict=True)]


def _write_indexes(pack: Path, entries: list[_Entry], checksum: bytes, has_reverse_index: bool) -> None:
    ids, crcs, offsets = zip(*entries, strict=True)
    first_bytes = bytes(id_[0] for id_ in ids)
    fanout = (bisect_right(first_bytes, byte) for byte in range(256))
    words = struct.Struct(f">{len(ids)}I")
    files = {".idx": (_INDEX_START, struct.pack(">256I", *fanout), *ids, words.pack(*crcs), words.pack(*offsets))}
    if has_reverse_index:  # since Git 2.41
        files[".rev"] = (b"RIDX\0\0\0\1\0\0\0\1", words.pack(*sorted(range(len(ids)), key=offsets.__getitem__)))
    for suffix, parts in files.items():
        data = b"".join((*parts, checksum))
        pack.with_suffix(suffix).write_bytes(data + _hash(data))
        pack.with_suffix(suffix).chmod(0o444)


def _hash(data: bytes) -> bytes:
    return hashlib.sha1(data, usedforsecurity=False).digest()
