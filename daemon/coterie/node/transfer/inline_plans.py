"""Small plans travel in the announcement of their submission, which saves each member a request for the blob."""

import zlib
from typing import Final

from coterie.node.ports.blobs import Blobs
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.sync.messages import INLINE_PLAN_BYTES_MAX

EXPANDED_BYTES_MAX: Final = 64 * 1024


def compress_plan(blobs: Blobs, plan: Cid) -> bytes:
    """Return a stored plan for an announcement, or b"" if members must fetch it."""
    try:
        data = zlib.compress(blobs.read_bytes(plan)) if blobs.get_size(plan) <= EXPANDED_BYTES_MAX else b""
    except (KeyError, BadMessage):  # a rerun can refer to a plan that only other members have intact
        return b""
    return data if len(data) <= INLINE_PLAN_BYTES_MAX else b""


def expand_plan_untrusted(data: bytes) -> bytes | None:
    """Return the content of an announced plan, or None if it is malformed or too large."""
    decompressor = zlib.decompressobj()
    try:
        content = decompressor.decompress(data, EXPANDED_BYTES_MAX)
    except zlib.error:
        return None
    return content if decompressor.eof else None
