"""Retains the streams of finished fetches for the next ones, like HTTP's persistent connections.

Opening and closing a stream costs as much CPU time as transferring a megabyte. A new stream also starts with a small
window, which takes several round trips to grow.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import trio

from coterie.node.network.messaging.framing import FrameReader, close_stream, is_closed, reset_stream

if TYPE_CHECKING:
    from libp2p.abc import INetStream

IDLE_STREAMS_MAX: Final = 4
IDLE_S_MAX: Final = 30.0
"""How long a server waits for the next request on a stream."""
REUSE_S_MAX: Final = 15.0
"""How long after a request its stream may be reused. The server's wait starts later, so it cannot end in between."""


@dataclass(slots=True)
class RequestStream:
    """A stream, the reader of its responses, and the time of its last request on trio's clock."""

    stream: "INetStream"
    reader: FrameReader
    requested_at: float


class StreamPool:
    """The idle streams of one connection. They end with it, or when the server stops waiting."""

    def __init__(self) -> None:
        self._idle: list[RequestStream] = []

    async def take(self) -> RequestStream | None:
        """Return an idle stream, which the caller then owns."""
        while self._idle:
            entry = self._idle.pop()
            if trio.current_time() < entry.requested_at + REUSE_S_MAX and not is_closed(entry.stream):
                entry.requested_at = trio.current_time()
                return entry
            await reset_stream(entry.stream)
        return None

    async def put(self, entry: RequestStream) -> None:
        """Retain a stream whose response has been read completely, or close it if there are enough."""
        if len(self._idle) < IDLE_STREAMS_MAX:
            self._idle.append(entry)
        else:
            await close_stream(entry.stream)
