"""Tests the on-disk compression of events."""

import zlib
from contextlib import suppress
from random import Random

import pytest

from coterie.node.store.event_compression import COMPRESSED_MARKER, build_dictionary, compress_event, decompress_event

DICTIONARY = build_dictionary("12D3KooW" + "A" * 44, bytes(32))
EVENT = b"\xaaav\x01cops\x81\xa2bopfsubmitcrunx\x1a" + Random(1).randbytes(64) + DICTIONARY[-200:]


def test_compression_round_trips() -> None:
    stored = compress_event(EVENT, DICTIONARY)
    assert (stored[:1], decompress_event(stored, DICTIONARY)) == (COMPRESSED_MARKER, EVENT)


@pytest.mark.parametrize("length", range(60, 76))
def test_change_in_the_last_byte_is_detected(length: int) -> None:
    """At some lengths, the last byte only marks the end of the stream."""
    event = EVENT[:length] + DICTIONARY[-100:]
    stored = compress_event(event, DICTIONARY)
    changed = stored[:-1] + bytes([stored[-1] ^ 1])
    with suppress(zlib.error):
        assert decompress_event(changed, DICTIONARY) != event
