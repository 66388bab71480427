"""Tests content-defined chunking: files with shared content share chunks."""

import io
import random
import tarfile

from hypothesis import given
from hypothesis import strategies as st

from coterie.node.store.blobs.chunking import CHUNK_BYTES_MIN, is_source_tree, split_into_chunks
from coterie_protocols.formats.chunk_list import CHUNK_BYTES_MAX

RNG = random.Random(7)


def split(data: bytes) -> list[bytes]:
    return list(split_into_chunks(io.BytesIO(data)))


def make_tar(files: dict[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


@given(st.binary(max_size=300), st.integers(0, 3000), st.binary(max_size=300))
def test_chunks_concatenate_to_the_file(pattern: bytes, repeated: int, end: bytes) -> None:
    data = pattern * repeated + end
    chunks = split(data)
    assert b"".join(chunks) == data
    assert all(CHUNK_BYTES_MIN <= len(chunk) <= CHUNK_BYTES_MAX for chunk in chunks[:-1])


def test_edit_in_random_data_creates_few_new_chunks() -> None:
    before = RNG.randbytes(4_000_000)
    after = before[:1_000_000] + b"some bytes more" + before[1_000_000:]
    known = set(split(before))
    new = [chunk for chunk in split(after) if chunk not in known]
    assert len(known) > 100
    assert len(new) <= 3


def test_edit_in_one_file_of_a_tree_creates_few_new_chunks() -> None:
    files = {f"src/{number}.py": f"line {number}\n".encode() * RNG.randrange(1, 900) for number in range(800)}
    before = make_tar(files)
    after = make_tar({**files, "src/300.py": b"something else\n" * 1000})
    known = set(split(before))
    assert sum(len(chunk) for chunk in split(after) if chunk not in known) < len(after) / 10


def test_text_is_split_into_maximum_size_chunks() -> None:
    log = b"".join(b"2026-11-21T14:31:00.123Z line %d\n" % number for number in range(100_000))
    assert {len(chunk) for chunk in split(log)[:-1]} == {CHUNK_BYTES_MAX}


def test_source_tree_is_detected_by_its_header() -> None:
    assert is_source_tree(make_tar({"a": b"b"})[:1000])
    assert not is_source_tree(b"a log\n" * 200)
    assert not is_source_tree(b"")
