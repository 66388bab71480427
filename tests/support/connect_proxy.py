"""An HTTP proxy that supports only CONNECT, and only to the servers that it is given.

As a program: `python connect_proxy.py HOST PORT AUTHORITY...`.
"""

import sys
from base64 import b64encode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import trio

USER_INFO: Final = "ann:s3cret%2Fword"
_AUTHORIZATION: Final = b"Proxy-Authorization: Basic " + b64encode(b"ann:s3cret/word")


@dataclass(slots=True)
class ConnectProxy:
    """`servers` maps each permitted `host:port` to the address that the proxy connects to."""

    servers: Mapping[str, tuple[str, int]]
    requests: list[str] = field(default_factory=list[str])

    async def handle(self, client: trio.SocketStream) -> None:
        head = b""
        while not head.endswith(b"\r\n\r\n") and (data := await client.receive_some()):
            head += data
        if not head:
            return
        self.requests.append(authority := head.split()[1].decode())
        if _AUTHORIZATION not in head.split(b"\r\n") or authority not in self.servers:
            await client.send_all(b"HTTP/1.1 %d No\r\n\r\n" % (403 if _AUTHORIZATION in head else 407))
            return
        with suppress(OSError):  # the server is down
            async with await trio.open_tcp_stream(*self.servers[authority]) as server, trio.open_nursery() as nursery:
                nursery.start_soon(_copy, client, server, b"", nursery.cancel_scope)
                nursery.start_soon(_copy, server, client, b"HTTP/1.1 200 OK\r\n\r\n", nursery.cancel_scope)


async def _copy(source: trio.SocketStream, target: trio.SocketStream, first: bytes, done: trio.CancelScope) -> None:
    with suppress(trio.BrokenResourceError):
        await target.send_all(first)
        async for data in source:
            await target.send_all(data)
    done.cancel()


if __name__ == "__main__":
    proxy = ConnectProxy({text: (text.split(":")[0], int(text.split(":")[1])) for text in sys.argv[3:]})
    trio.run(partial(trio.serve_tcp, proxy.handle, int(sys.argv[2]), host=sys.argv[1]))
