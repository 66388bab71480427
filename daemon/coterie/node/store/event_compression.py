"""Compresses stored events with a preset dictionary.

About half of an event consists of common keys, the author and the coterie ID. An event can only be decompressed with
exactly the same dictionary, so the dictionary must never change. A new dictionary would need a new marker byte.
"""

import zlib
from functools import lru_cache
from typing import Final

COMPRESSED_MARKER: Final = b"\x01"
"""The first byte of a compressed event. An uncompressed event is a CBOR map, which starts with 0xa0 or higher."""
_COMPRESSORS_MAX: Final = 64
"""The number of cached compressors, about 30 KB each."""
_LINK: Final = b"\xd8*X%\x00\x01q\x12 "
_OPS: Final = (
    b"eclaimx;bafyreiconsumedfreason`fstatusffailureattempt\x01isubmittedeclosefcancelbidhregisternamefeventsischedules"
    b"\xaaav\x01cops\x81\xabbopfsubmitdcarefnormaldplanx;bafkreieeventdpushetasks\x81\xa2cjobebuildflabels\x81elinux"
    b"etitlebifcoeetime_outeneeds\x81ifail_fast\xf5finputs\xa0fsourcex;bafkreigretries\x00hpriority\xfb@\x08"
    b"\x00\x00\x00\x00\x00\x00hworkflowx\x18.github/workflows/ci.ymliplacementcjob"
    b"\xaaav\x01cops\x81\xa6bopeclaimcrunx\x1adtaskgattempt\x01hconsumed\xa0jsupersedes\xf6"
    b"\xaaav\x01cops\x81\xabbopddoneclogx;bafkreicrunx\x1adtaskeclaimx;bafyreieended\x1b\x00\x00\x01freason`"
    b"fstatusgsuccessgattempt\x01goutputs\xa0gstarted\x1b\x00\x00\x01cseq\x19"
)


def build_dictionary(author: str, coterie: bytes) -> bytes:
    """Return the compression dictionary for an author's events. `coterie` is the hash of the genesis event."""
    head = b"dprev" + _LINK + b"dtime\x1b\x00\x00\x01fauthorx4" + author.encode() + b"gcoterie" + _LINK + coterie
    return _OPS + head + b"glamport\x19gparents\x81" + _LINK + b"isignatureX@"


def compress_event(event: bytes, dictionary: bytes) -> bytes:
    """Return the stored form of an event: compressed if that is smaller, otherwise unchanged."""
    compressor = _get_compressor(dictionary).copy()
    compressed = COMPRESSED_MARKER + compressor.compress(event) + compressor.flush()
    return compressed if len(compressed) < len(event) else event


def decompress_event(stored: bytes, dictionary: bytes) -> bytes:
    """Return the original event. Corrupt data either raises zlib.error or produces different bytes."""
    if not stored.startswith(COMPRESSED_MARKER):
        return stored
    decompressor = zlib.decompressobj(-zlib.MAX_WBITS, zdict=dictionary)
    event = decompressor.decompress(stored[1:])
    if not decompressor.eof or decompressor.unused_data:  # the last byte may only mark the end of the stream
        raise zlib.error("the end of the stream is corrupt")
    return event


@lru_cache(_COMPRESSORS_MAX)
def _get_compressor(dictionary: bytes) -> "zlib._Compress":
    """Return a compressor to copy for each event. A small window is enough for events, and is faster to copy."""
    return zlib.compressobj(1, zlib.DEFLATED, -12, 5, zdict=dictionary)
