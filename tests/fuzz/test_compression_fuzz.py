"""Fuzz tests for the decoder of compressed batches."""

from contextlib import suppress

import pytest
import zstandard
from hypothesis import given
from hypothesis import strategies as st

from coterie.node.network.messaging.compression import CONTENT_BYTES_MAX, BatchCodec
from coterie_protocols.errors import BadMessage

CONTENT = b"".join(b"line %d\n" % number for number in range(2000))
FRAME = zstandard.compress(CONTENT)
CODEC = BatchCodec()


def check(data: bytes) -> None:
    """Check that the result is bounded, and that the codec still works, because all fetches share it."""
    with suppress(BadMessage):
        assert 0 < len(CODEC.decompress_untrusted(data)) <= CONTENT_BYTES_MAX
    assert CODEC.decompress_untrusted(FRAME) == CONTENT


@given(prefix=st.sampled_from((b"", FRAME[:4], FRAME[:7], b"\x50\x2a\x4d\x18")), garbage=st.binary(max_size=100))
def test_garbage_is_rejected_or_bounded(prefix: bytes, garbage: bytes) -> None:
    check(prefix + garbage)


@given(changes=st.dictionaries(st.integers(0, 20) | st.integers(0, len(FRAME) - 1), st.integers(0, 255), max_size=4))
def test_damaged_frame_is_rejected_or_bounded(changes: dict[int, int]) -> None:
    check(bytes(changes.get(position, byte) for position, byte in enumerate(FRAME)))


@pytest.mark.parametrize(
    "data",
    [
        zstandard.compress(bytes(CONTENT_BYTES_MAX + 1)),
        zstandard.ZstdCompressor(write_content_size=False).compress(CONTENT),
        zstandard.compress(b""),
        FRAME[:-1],
        FRAME + FRAME,
    ],
    ids=["too large", "no size", "empty", "truncated", "two frames"],
)
def test_invalid_frame_is_rejected(data: bytes) -> None:
    with pytest.raises(BadMessage):
        CODEC.decompress_untrusted(data)
