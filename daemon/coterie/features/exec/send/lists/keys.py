"""Gives the items of a list the keys by which the record of `--done` knows them."""

import os
from collections import Counter
from collections.abc import Iterable, Iterator

from coterie.features.exec.local.done_file import DoneFile
from coterie.features.exec.local.file_digests import hash_content, hash_path
from coterie.features.exec.send.items import Items
from coterie.features.exec.send.lists.chunks import Chunks, parse_lines
from coterie.features.exec.send.lists.input_files import InputFiles
from coterie.features.items.done_record import SLOT_BYTES, DoneRecord, Result, compute_file_key, compute_key


def read_keys(done: DoneFile, items: Items, files: InputFiles, source: str) -> list[bytes]:
    """`source` names the file of chunks, which this may divide anew. Raise UserError or OSError."""
    if isinstance(items, Chunks):
        return _read_chunk_keys(done, items, source)
    keys = _iter_file_keys(done, items, files) if files.names else map(compute_key, items)
    return list(_number_repetitions(keys))


def _iter_file_keys(done: DoneFile, items: Items, files: InputFiles) -> Iterator[bytes]:
    record = done.record
    directory = os.getcwd()
    for item, name in zip(items, files.names, strict=True):
        content = hash_path(files.outside[name]) if name in files.outside else files.digests[name]
        digest = record.trace(name, content)
        place = files.outside.get(name) or done.files.to_name(os.path.normpath(f"{directory}/{item}"))
        key = compute_file_key(place, item, digest)
        if place != item and key[:SLOT_BYTES] not in record.results:
            _move_result(done, compute_file_key(item, item, digest), key, is_outside=name in files.outside)
        yield key


def _move_result(done: DoneFile, old_key: bytes, key: bytes, *, is_outside: bool) -> None:
    """0.7.0 knew a file only as an item. Outside the project, only equal content shows that it is the same file."""
    record = done.record
    result = record.find(old_key) if is_outside else record.results.get(old_key[:SLOT_BYTES])
    if result is None or result.recipe:
        return
    moved = result._replace(key=key[:SLOT_BYTES] + result.key[SLOT_BYTES:])
    done.add(record.put(moved) + record.write(dropped=result.key.hex()))
    if done.output.spool is not None:
        done.output.spool.discard(result.key)


def _read_chunk_keys(done: DoneFile, chunks: Chunks, source: str) -> list[bytes]:
    """The finished chunks that the file still has at their lines keep their boundaries."""
    record = done.record
    finished = _list_finished_chunks(record, source)
    chunks.divide(dict(finished.keys()))
    keys = _hash_chunks(chunks)
    found = dict(zip(map(parse_lines, chunks), keys, strict=True))
    unchanged = dict(lines for lines, result in finished.items() if found.get(lines) == result.key)
    if len(unchanged) < len(finished):
        chunks.divide(unchanged)
        keys = _hash_chunks(chunks)
    for item, key in zip(chunks, keys, strict=True):
        result = record.find(key)
        if result is not None and (result.item, result.source) != (item, source):
            done.add(record.put(result._replace(item=item, source=source)))
    if keys and keys[-1] not in record.cut_chunks and chunks.ends_inside_line():
        done.add(record.write(cut=keys[-1].hex(), size=chunks.measure(len(chunks) - 1)))
    return keys


def find_continued_chunks(record: DoneRecord, chunks: Chunks, former: Iterable[Result]) -> set[bytes]:
    """Return the keys of the `former` chunks that ended inside a line, and with which one of today's begins."""
    positions = {parse_lines(item)[0]: position for position, item in enumerate(chunks)}
    continued: set[bytes] = set()
    with chunks.path.open("rb") as file:
        for result in former:
            position = positions.get(parse_lines(result.item)[0])
            if position is not None and result.key in record.cut_chunks:
                start = chunks.iter_start(file, position, record.cut_chunks[result.key])
                if compute_key("", "chunk", hash_content(start)) == result.key:
                    continued.add(result.key)
    return continued


def _list_finished_chunks(record: DoneRecord, source: str) -> dict[tuple[int, int], Result]:
    """Return them by their lines. Of those that begin at one line, only the last can still be in the file."""
    by_start: dict[int, Result] = {}
    for result in record.results.values():
        if result.source in (source, "") and (start := parse_lines(result.item)[0]):
            by_start[start] = result
    return {parse_lines(result.item): result for result in by_start.values()}


def _hash_chunks(chunks: Chunks) -> list[bytes]:
    with chunks.path.open("rb") as file:
        digests = (hash_content(chunks.iter_content(file, position)) for position in range(len(chunks)))
        return list(_number_repetitions(compute_key("", "chunk", digest) for digest in digests))


def _number_repetitions(keys: Iterable[bytes]) -> Iterator[bytes]:
    counts = Counter[bytes]()
    for key in keys:
        counts[key] += 1
        yield key if counts[key] == 1 else compute_key(key.hex(), "repetition", str(counts[key]))
