"""Borders that content chooses: what two files share, their pieces do too."""

import io
import random
import tarfile

from hypothesis import given
from hypothesis import strategies as st

from coterie.store.blobs.chunking import CHUNK_BYTES_MAX, CHUNK_BYTES_MIN, is_source_tree, split_into_chunks

CHANCE = random.Random(7)


def pieces(data: bytes) -> list[bytes]:
    return list(split_into_chunks(io.BytesIO(data)))


def tar_of(files: dict[str, bytes]) -> bytes:
    made = io.BytesIO()
    with tarfile.open(fileobj=made, mode="w", format=tarfile.PAX_FORMAT) as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return made.getvalue()


@given(st.binary(max_size=300), st.integers(0, 3000), st.binary(max_size=300))
def test_all_pieces_are_the_file(begin: bytes, repeated: int, end: bytes) -> None:
    data = begin * repeated + end
    cut = pieces(data)
    assert b"".join(cut) == data
    assert all(CHUNK_BYTES_MIN <= len(piece) <= CHUNK_BYTES_MAX for piece in cut[:-1])


def test_a_change_in_compressed_data_makes_few_new_pieces() -> None:
    before = CHANCE.randbytes(4_000_000)
    after = before[:1_000_000] + b"some bytes more" + before[1_000_000:]
    known = set(pieces(before))
    new = [piece for piece in pieces(after) if piece not in known]
    assert len(known) > 100
    assert len(new) <= 3


def test_a_change_in_one_file_of_a_tree_makes_few_new_pieces() -> None:
    files = {f"src/{number}.py": f"line {number}\n".encode() * CHANCE.randrange(1, 900) for number in range(800)}
    before = tar_of(files)
    after = tar_of({**files, "src/300.py": b"something else\n" * 1000})
    known = set(pieces(before))
    assert sum(len(piece) for piece in pieces(after) if piece not in known) < len(after) / 10


def test_text_is_cut_into_large_pieces() -> None:
    log = b"".join(b"2026-11-21T14:31:00.123Z line %d\n" % number for number in range(100_000))
    assert {len(piece) for piece in pieces(log)[:-1]} == {CHUNK_BYTES_MAX}


def test_a_source_tree_is_known_by_its_beginning() -> None:
    assert is_source_tree(tar_of({"a": b"b"})[:1000])
    assert not is_source_tree(b"a log\n" * 200)
    assert not is_source_tree(b"")
