"""Bytes to lines: whatever the pieces in which they come, nothing is lost and memory is bounded."""

import io
from collections.abc import Sequence

from hypothesis import given
from hypothesis import strategies as st

from coterie.formats.lines import LineSplitter
from coterie.runner.output.masks import Masker


def split(pieces: Sequence[bytes], splitter: LineSplitter) -> list[str]:
    lines = [line for piece in pieces for line in splitter.feed(piece)]
    return [*lines, *splitter.finish()]


BYTES = st.lists(st.binary(max_size=6) | st.sampled_from([b"\n", b"\r", b"\r\n", "é€😀".encode()]), max_size=30)


@given(BYTES, st.integers(1, 9))
def test_lines_do_not_depend_on_the_pieces(pieces: list[bytes], chars_max: int) -> None:
    data = b"".join(pieces)
    expected = list(io.TextIOWrapper(io.BytesIO(data), "utf-8", "replace"))
    assert split(pieces, LineSplitter()) == [line.removesuffix("\n") for line in expected]
    short = split(pieces, LineSplitter(chars_max))
    assert "".join(short) == "".join(expected).replace("\n", "")
    assert max(map(len, short), default=0) <= chars_max


SECRETS = ("s3cret", "t0ken-of-20-letters!")
PARTS = st.lists(st.sampled_from([*SECRETS, "x", "yy", " ", "\n", "zzzzzzzzzzzzzzzzzzz"]), max_size=30)


@given(PARTS, st.integers(3, 25), st.integers(1, 40))
def test_no_secret_is_cut_in_two(parts: list[str], chars_max: int, read_bytes: int) -> None:
    masker, text = Masker(SECRETS), "".join(parts)
    data = text.encode()
    pieces = [data[at : at + read_bytes] for at in range(0, len(data), read_bytes)]
    lines = split(pieces, LineSplitter(chars_max, masker))
    assert "".join(lines) == text.replace("\n", "")
    hidden = "".join(masker.mask(line) for line in lines)
    assert "".join(letter for letter in hidden if letter in "sct0k-") == "", lines
