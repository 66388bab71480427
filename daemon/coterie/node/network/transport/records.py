"""Reads and writes many Noise records with one system call.

A record is an encrypted message after its length, in two bytes. py-libp2p transfers each record separately, and the
event loop iterations for that cost several times as much as the cipher. The format and the ciphers remain its own.
"""

from collections.abc import Iterable
from typing import Final

from libp2p.io.exceptions import ConnectionClosedError
from libp2p.security.noise.io import SIZE_NOISE_MESSAGE_LEN, NoiseTransportReadWriter

LENGTH_BYTES: Final[int] = SIZE_NOISE_MESSAGE_LEN


class NoiseRecords:
    """The records of a connection whose handshake is complete. Supports one reader task and one writer task."""

    def __init__(self, session: NoiseTransportReadWriter) -> None:
        self._session = session
        self._connection = session.read_writer.read_write_closer
        self._buffer = b""
        self._position = 0
        """The start of the next record in `_buffer`."""

    async def read(self, read_ahead_bytes: int) -> bytes:
        """Return the next message. Raise ConnectionClosedError at EOF, or if the record is empty or not authentic.

        The position never passes such a record, so every later call fails too. yamux ignores an error in the body of a
        frame, and would otherwise take the next message for a header.
        """
        await self._fill(LENGTH_BYTES, read_ahead_bytes)
        length = int.from_bytes(self._buffer[self._position : self._position + LENGTH_BYTES], "big")
        await self._fill(LENGTH_BYTES + length, read_ahead_bytes)
        start = self._position + LENGTH_BYTES
        try:
            message = self._session.decrypt(self._buffer[start : start + length])
        except Exception as error:  # py-libp2p passes on the types of its own dependencies.
            raise ConnectionClosedError("a record was damaged or modified in transit") from error
        if not message:
            raise ConnectionClosedError("the peer sent an empty record")
        self._position = start + length
        if self._position == len(self._buffer):
            self._buffer = b""  # an idle connection holds no memory
            self._position = 0
        return message

    async def _fill(self, count: int, read_ahead_bytes: int) -> None:
        """Read until the buffer has `count` bytes after the position."""
        while (missing_bytes := self._position + count - len(self._buffer)) > 0:
            self._buffer, self._position = self._buffer[self._position :], 0
            data = await self._connection.read(max(missing_bytes, read_ahead_bytes))
            if not data:
                raise ConnectionClosedError("the peer closed the connection")
            self._buffer += data

    async def write(self, messages: Iterable[bytes]) -> None:
        """Write one record for each message, which must have at most `MAX_PLAINTEXT_LENGTH` bytes."""
        await self._connection.write(self._encrypt(messages))

    def _encrypt(self, messages: Iterable[bytes]) -> bytes:
        parts = list[bytes]()
        for message in messages:
            encrypted = self._session.encrypt(message)
            parts += len(encrypted).to_bytes(LENGTH_BYTES, "big"), encrypted
        return b"".join(parts)
