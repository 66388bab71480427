"""The protocol between the engine and a worker process: length-prefixed JSON on a stream socket.

The engine sends one call at a time, plus responses to the worker's queries. The worker sends "ready" once. For each
call it then sends any number of queries and heartbeats, followed by a result or a failure.

A message without a `callee` uses the previous one. One without a `context` only loads it.
"""

import json
from typing import Any, Final

HEADER_BYTES: Final = 8
READ_BYTES: Final = 256 * 1024
OVERHEAD_BYTES: Final = 1024 * 1024
"""The space allowed in a message in addition to the result, for error text and names."""
ERROR_CHARS_MAX: Final = 64 * 1024
"""A worker's cut can divide a secret. It keeps so much of an error that the engine's own cut removes that place."""
WARNING_PREFIX: Final = "::warning title=Coterie::"
"""Begins a line of a worker's output that the caller of a distributed run gets as a warning."""


def encode_body(message: dict[str, Any]) -> bytes:
    """Encode a message as JSON. Raise TypeError or ValueError if it is not serializable."""
    return encode_json_bytes(message)


def encode_json_bytes(value: Any) -> bytes:
    """Encode a value as JSON. Raise TypeError or ValueError if it is not serializable."""
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode("utf-8", "surrogatepass")


def encode_header(body: bytes) -> bytes:
    """Return the length prefix for a message body."""
    return len(body).to_bytes(HEADER_BYTES, "big")


class WorkerMessageReader:
    """An incremental parser that reassembles messages from stream chunks."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> None:
        """Append received data to the buffer."""
        self._buffer += data

    def next(self, bytes_max: int) -> dict[str, Any] | None:
        """Return the next complete message, or None if there is none yet. Raise ValueError if it is too large."""
        if len(self._buffer) < HEADER_BYTES:
            return None
        size = int.from_bytes(self._buffer[:HEADER_BYTES], "big")
        if size > bytes_max:
            raise ValueError(f"message of {size} bytes exceeds the limit of {bytes_max}")
        if len(self._buffer) < HEADER_BYTES + size:
            return None
        message: dict[str, Any] = json.loads(self._buffer[HEADER_BYTES : HEADER_BYTES + size])
        del self._buffer[: HEADER_BYTES + size]
        return message
