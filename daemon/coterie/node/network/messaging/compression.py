"""Compresses the batches of a fetch response. Each is one zstd frame, which depends on no other."""

from typing import Final

import zstandard

from coterie_protocols.errors import BadMessage

CONTENT_BYTES_MAX: Final = 256 * 1024
"""The limit on a batch. Compressing that much takes about a millisecond."""
CONTENT_BYTES_MIN: Final = 1024
LEVEL: Final = 1
RATIO_MAX: Final = 0.95
SAMPLE_BYTES: Final = 1024
SAMPLE_INTERVAL_BYTES: Final = 32 * 1024


class BatchCodec:
    """Holds the library's working memory, which all fetches share. It is not thread-safe."""

    def __init__(self) -> None:
        self._compressor = zstandard.ZstdCompressor(LEVEL)
        self._decompressor = zstandard.ZstdDecompressor()

    def compress(self, batch: memoryview) -> bytes | None:
        """Return the compressed batch, or None if that would save too little.

        Samples of a large batch are tried first, so that incompressible data costs almost nothing.
        """
        if len(batch) < CONTENT_BYTES_MIN:
            return None
        if len(batch) > SAMPLE_INTERVAL_BYTES:
            starts = range(0, len(batch), SAMPLE_INTERVAL_BYTES)
            if self._try_compress(b"".join(batch[start : start + SAMPLE_BYTES] for start in starts)) is None:
                return None
        return self._try_compress(batch)

    def _try_compress(self, data: bytes | memoryview) -> bytes | None:
        compressed = self._compressor.compress(data)
        return compressed if len(compressed) <= RATIO_MAX * len(data) else None

    def decompress_untrusted(self, data: bytes) -> bytes:
        """Return the content of one frame. Raise BadMessage if it is malformed or too large."""
        try:
            # The library allocates the size that a frame declares, whatever limit it is given.
            if not 0 < zstandard.frame_content_size(data) <= CONTENT_BYTES_MAX:
                raise BadMessage("a compressed batch has an invalid size")
            return self._decompressor.decompress(data, allow_extra_data=False)
        except zstandard.ZstdError as error:
            raise BadMessage(f"a compressed batch is malformed: {error}") from error
