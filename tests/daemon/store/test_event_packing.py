"""Tests how events are packed for the disk."""

import zlib
from contextlib import suppress
from random import Random

import pytest

from coterie.store.event_compression import COMPRESSED_MARKER, build_dictionary, compress_event, decompress_event

WORDS = build_dictionary("12D3KooW" + "A" * 44, bytes(32))
EVENT = b"\xaaav\x01cops\x81\xa2bopfsubmitcrunx\x1a" + Random(1).randbytes(64) + WORDS[-200:]


def test_an_event_comes_back() -> None:
    stored = compress_event(EVENT, WORDS)
    assert (stored[:1], decompress_event(stored, WORDS)) == (COMPRESSED_MARKER, EVENT)


@pytest.mark.parametrize("length", range(60, 76))
def test_a_change_in_the_last_byte_is_noticed(length: int) -> None:
    """At some lengths it says only where the event ends."""
    event = EVENT[:length] + WORDS[-100:]
    stored = compress_event(event, WORDS)
    changed = stored[:-1] + bytes([stored[-1] ^ 1])
    with suppress(zlib.error):
        assert decompress_event(changed, WORDS) != event
