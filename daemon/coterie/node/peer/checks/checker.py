"""The verifier subprocess: reads frames of events from a socket and reports which events are validly signed.

Standard input is a SOCK_SEQPACKET socket to the daemon. A request is an 8-byte number followed by a frame. The response
is that number followed by the SHA-256 of each valid event. The process exits when the daemon does, or after `IDLE_S`
seconds without a request.
"""

import socket
from typing import Final

from coterie_protocols.clock.event import verify_signatures
from coterie_protocols.errors import BadMessage
from coterie_protocols.sync.message_encoding import decode_frame_untrusted
from coterie_protocols.sync.messages import FRAME_BYTES_MAX, ClockChunk, Events

NUMBER_BYTES: Final = 8
IDLE_S: Final = 10.0


def main() -> None:
    """Serve requests until the socket closes or is idle for too long."""
    daemon = socket.socket(fileno=0)
    daemon.settimeout(IDLE_S)
    try:
        while request := daemon.recv(NUMBER_BYTES + FRAME_BYTES_MAX):
            daemon.send(request[:NUMBER_BYTES] + b"".join(_verify_frame(request[NUMBER_BYTES:])))
    except (TimeoutError, ConnectionError):
        pass


def _verify_frame(frame: bytes) -> frozenset[bytes]:
    try:
        message = decode_frame_untrusted(frame)
    except BadMessage:
        return frozenset()
    return verify_signatures(message.events).digests if isinstance(message, Events | ClockChunk) else frozenset()


if __name__ == "__main__":
    main()
