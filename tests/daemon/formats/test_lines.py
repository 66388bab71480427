"""Tests that splitting bytes into lines is lossless and uses bounded memory for any chunking."""

import io
from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.actions.runner.output.masks import Masker
from coterie.formats.lines import LineSplitter


def split(chunks: Sequence[bytes], splitter: LineSplitter) -> list[str]:
    lines = [line for chunk in chunks for line in splitter.feed(chunk)]
    return [*lines, *splitter.finish()]


BYTES = st.lists(st.binary(max_size=6) | st.sampled_from([b"\n", b"\r", b"\r\n", "é€😀".encode()]), max_size=30)


@given(BYTES, st.integers(1, 9))
def test_lines_do_not_depend_on_chunk_boundaries(chunks: list[bytes], chars_max: int) -> None:
    data = b"".join(chunks)
    expected = list(io.TextIOWrapper(io.BytesIO(data), "utf-8", "replace"))
    assert split(chunks, LineSplitter()) == [line.removesuffix("\n") for line in expected]
    short = split(chunks, LineSplitter(chars_max))
    assert "".join(short) == "".join(expected).replace("\n", "")
    assert max(map(len, short), default=0) <= chars_max


SECRETS = ("s3cret", "t0ken-of-20-letters!")
PARTS = st.lists(st.sampled_from([*SECRETS, "x", "yy", " ", "\n", "zzzzzzzzzzzzzzzzzzz"]), max_size=30)


@pytest.mark.slow
@given(PARTS, st.integers(3, 25), st.integers(1, 40))
def test_secret_is_never_split_across_lines(parts: list[str], chars_max: int, read_bytes: int) -> None:
    masker, text = Masker(SECRETS), "".join(parts)
    data = text.encode()
    chunks = [data[offset : offset + read_bytes] for offset in range(0, len(data), read_bytes)]
    lines = split(chunks, LineSplitter(chars_max, masker))
    assert "".join(lines) == text.replace("\n", "")
    masked = "".join(masker.mask(line) for line in lines)
    assert "".join(letter for letter in masked if letter in "sct0k-") == "", lines


SECRET = "QWERTYUIOPASDFGH"


@pytest.mark.parametrize(
    "printed", [SECRET * 20, "\x1b[0m\x1b[38;5;196m".join(SECRET), f"\x1b]8;;{SECRET}\x07", f"\x1b]{SECRET * 20}"]
)
def test_masking_does_not_depend_on_the_cut(printed: str) -> None:
    masker = Masker([SECRET])
    for offset in range(400):
        data = ("." * offset + printed + "." * 500).encode()
        lines = split([data[start : start + 7] for start in range(0, len(data), 7)], LineSplitter(400, masker))
        assert "".join(lines).encode() == data
        assert set(SECRET).isdisjoint("".join(map(masker.mask, lines))), offset


def test_a_line_with_too_many_secrets_to_search_is_cut_between_them(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.formats.masker.CANDIDATES_MAX", 20)
    masker = Masker([SECRET])
    lines = split([f"{SECRET},".encode() * 70], LineSplitter(1000, masker))
    assert set(SECRET).isdisjoint("".join(map(masker.mask, lines)))
