"""`CONNECT /v1/runs/RUN/pauses/PAUSE`, which turns a connection to the control socket into a stream to a paused job.

The request is handled before the HTTP application, which the dashboard shares, so only the control socket offers it.
"""

import re
from socket import MSG_PEEK
from typing import Final

import trio

from coterie.api.connections import HEADERS_BYTES_MAX, IDLE_TIMEOUT_S
from coterie.cluster.debugging.tunnels import ShellTunnels
from coterie_protocols.errors import NotFound

_REQUEST: Final = re.compile(rb"CONNECT /v1/runs/(\w+)/pauses/(\w+) HTTP/1\.1\r\n")
_ACCEPTED: Final = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\ncoterie-relay-limit: {}\r\n\r\n"


async def is_tunnel_request(stream: trio.SocketStream) -> bool:
    """Return whether the client's first request is a CONNECT, without consuming it."""
    try:
        with trio.fail_after(IDLE_TIMEOUT_S):
            return await stream.socket.recv(1, MSG_PEEK) == b"C"  # no other method has this initial
    except (trio.TooSlowError, OSError) as error:
        raise trio.BrokenResourceError("the client sent no request") from error


async def serve_tunnel(stream: trio.SocketStream, tunnels: ShellTunnels) -> None:
    """Serve a CONNECT request. Raise UserError, without having responded, if it is refused."""
    head = b""
    with trio.move_on_after(IDLE_TIMEOUT_S):
        while (
            not head.endswith(b"\r\n\r\n") and len(head) < HEADERS_BYTES_MAX and (data := await stream.receive_some())
        ):
            head += data
    if not head.endswith(b"\r\n\r\n") or (match := _REQUEST.match(head)) is None:
        raise NotFound("the only target of a CONNECT request is /v1/runs/RUN/pauses/PAUSE")

    async def accept(relay_limit: str) -> trio.abc.Stream:
        await stream.send_all(_ACCEPTED.format(relay_limit).encode())
        return stream

    await tunnels.attach(match[1].decode(), match[2].decode(), accept)
