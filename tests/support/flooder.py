"""A non-member that floods a peer under test until it is killed: `python tests/support/flooder.py ADDRESS PEER`.

It writes yamux frames directly, hundreds per encrypted record, which is much cheaper than going through the library. It
uses a new identity for each connection.
"""

import os
import random
import struct
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import Any, Final, cast

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import coterie.node.network  # noqa: F401 - must be imported before libp2p, parts of which it replaces

# isort: split
import trio
from libp2p.peer.id import ID
from libp2p.pubsub.pb import rpc_pb2
from libp2p.utils import encode_varint_prefixed

from contracts.hostile_peer import open_hostile_peer, write_raw_frames
from coterie.app.log import configure_log
from coterie.node.network.addresses import Multiaddr, split_multiaddr
from coterie.node.network.transport.connection import get_transport

STREAMS: Final = 2_000
MESSAGES_PER_S: Final = 1_000
DIAL_TIMEOUT_S: Final = 5.0
PROTOCOLS: Final = (
    "/coterie/frames/1",
    "/coterie/fetch/1",
    "/coterie/fetch/2",
    "/meshsub/1.1.0",
    "/ipfs/id/1.0.0",
    "/ipfs/id/push/1.0.0",
    "/ipfs/ping/1.0.0",
    "/ipfs/kad/1.0.0",
    "/ipfs/bitswap/1.2.0",
    "/libp2p/circuit/relay/0.2.0/hop",
    "/libp2p/circuit/relay/0.2.0/stop",
    "/libp2p/autonat/1.0.0",
    "/libp2p/dcutr",
    "/nobody/knows/1",
)
DATA, PING, SYN = 0, 2, 1

Writer = Callable[[bytes], Awaitable[None]]
Flood = Callable[[Writer, random.Random], Awaitable[None]]


def encode_yamux_frame(stream: int, data: bytes, kind: int = DATA, flags: int = SYN) -> bytes:
    """Encode a yamux frame. The SYN flag opens the stream."""
    return struct.pack("!BBHII", 0, kind, flags, stream, len(data)) + data


def encode_negotiation(protocol: str) -> bytes:
    """Encode a multistream-select proposal that does not wait for responses."""
    return encode_varint_prefixed(b"/multistream/1.0.0\n") + encode_varint_prefixed(f"{protocol}\n".encode())


def encode_invalid_message(rng: random.Random) -> bytes:
    """Encode a pubsub message with an invalid signature."""
    publication = rpc_pb2.Message(
        from_id=rng.randbytes(34), seqno=rng.randbytes(8), data=rng.randbytes(100), topicIDs=["x"], signature=b"s" * 64
    )
    return encode_varint_prefixed(rpc_pb2.RPC(publish=[publication]).SerializeToString())


async def flood_streams(write: Writer, rng: random.Random) -> None:
    """Repeatedly open 2,000 streams at once and send garbage on each."""
    while True:
        protocols = cycle(PROTOCOLS)
        for first in range(1, 2 * STREAMS, 200):
            await write(
                b"".join(
                    encode_yamux_frame(stream, encode_negotiation(next(protocols)) + rng.randbytes(rng.randrange(300)))
                    for stream in range(first, first + 200, 2)
                )
            )


async def flood_messages(write: Writer, rng: random.Random) -> None:
    """Send 1,000 invalid announcements per second."""
    await write(encode_yamux_frame(1, encode_negotiation("/meshsub/1.1.0")))
    while True:
        await write(
            b"".join(encode_yamux_frame(1, encode_invalid_message(rng), flags=0) for _ in range(MESSAGES_PER_S // 20))
        )
        await trio.sleep(1 / 20)


async def flood_pings(write: Writer, rng: random.Random) -> None:
    """Send 12-byte yamux pings, each of which requires a response."""
    while True:
        await write(encode_yamux_frame(0, b"", PING) * 1000)


async def flood_connections(peer: str, address: Multiaddr, flood: Flood) -> None:
    """Flood one connection after another, each with a new identity."""
    while True:
        number = int.from_bytes(os.urandom(16), "big")
        async with open_hostile_peer(number) as hostile:
            with trio.move_on_after(DIAL_TIMEOUT_S * 2), suppress(Exception):
                with trio.fail_after(DIAL_TIMEOUT_S):
                    connection = await hostile.swarm.dial_addr(address, ID.from_base58(peer))
                muxed = cast(Any, connection.muxed_conn)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(_cancel_when, muxed.event_closed, nursery.cancel_scope)
                    await flood(partial(write_raw_frames, connection), random.Random(number))
                get_transport(muxed).abort()


async def _cancel_when(event: trio.Event, scope: trio.CancelScope) -> None:
    await event.wait()
    scope.cancel()


async def flood_handshakes(peer: str, address: Multiaddr) -> None:
    """Open connections and drop each one right after the handshake."""
    async with open_hostile_peer(int.from_bytes(os.urandom(16), "big")) as hostile:
        while True:
            with suppress(Exception), trio.move_on_after(DIAL_TIMEOUT_S):
                connection = await hostile.swarm.dial_addr(address, ID.from_base58(peer))
                get_transport(connection.muxed_conn).abort()


async def flood_sockets(address: Multiaddr) -> None:
    """Open TCP connections, send some garbage and drop them."""
    _, host, _, port = split_multiaddr(str(address))
    for garbage in _generate_garbage():
        with suppress(OSError, trio.BrokenResourceError), trio.move_on_after(DIAL_TIMEOUT_S):
            async with await trio.open_tcp_stream(host, int(port)) as stream:
                await stream.send_all(garbage)


def _generate_garbage() -> Iterator[bytes]:
    start = encode_varint_prefixed(b"/multistream/1.0.0\n") + encode_varint_prefixed(b"/noise\n")
    return cycle((b"x", b"GET / HTTP/1.1\r\n\r\n", os.urandom(2000), start, start + b"\0\x20" + os.urandom(32)))


async def flood(peer: str, address: Multiaddr) -> None:
    """Run all floods concurrently until cancelled."""
    async with trio.open_nursery() as nursery:
        for kind in (flood_streams, flood_messages, flood_pings):
            nursery.start_soon(flood_connections, peer, address, kind)
        nursery.start_soon(flood_handshakes, peer, address)
        for _ in range(4):
            nursery.start_soon(flood_sockets, address)


if __name__ == "__main__":
    configure_log("warning", "auto")  # unconfigured, structlog prints to stdout
    trio.run(flood, sys.argv[2], Multiaddr(sys.argv[1]))
