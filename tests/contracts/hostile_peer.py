"""A misbehaving peer on a real libp2p host, for testing the robustness of the network adapter."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast

import trio
from libp2p.network.connection.swarm_connection import SwarmConn
from libp2p.network.stream.net_stream import NetStream
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID
from libp2p.stream_muxer.exceptions import MuxedStreamError

from contracts.libp2p_node import SETTINGS, Libp2pNode, make_node_key
from coterie.node.network.addresses import Multiaddr
from coterie.node.network.host.gating import Trust
from coterie.node.network.host.hardening import HostPolicy, make_host
from coterie.node.network.messaging.framing import StreamBroken, open_stream
from coterie.node.network.report import LiveCounters
from coterie.node.network.settings import NetworkSettings
from coterie.node.network.transport.admission import HostAdmission
from coterie.node.network.transport.connection import get_transport
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream
    from libp2p.host.basic_host import BasicHost

TIMEOUT_S = 5.0


@dataclass(frozen=True)
class HostilePeer:
    """Opens raw connections to a node under test."""

    host: "BasicHost"
    swarm: Swarm
    peer: PeerId

    async def dial(self, node: Libp2pNode) -> SwarmConn:
        """Open an additional connection to the node."""
        address = Multiaddr(node.libp2p.addresses()[0])
        with trio.fail_after(TIMEOUT_S):
            return cast(SwarmConn, await self.swarm.dial_addr(address, ID.from_base58(node.peer)))

    async def send_raw(self, node: Libp2pNode, protocol: str, data: bytes) -> None:
        """Send bytes on a new stream and wait for the remote side to close it. An empty `protocol` skips
        negotiation.
        """
        connections = self.swarm.get_connections(ID.from_base58(node.peer))
        stream: INetStream | None = None
        for connection in connections:
            try:
                stream = await self.open(cast(SwarmConn, connection), protocol)
            except (StreamBroken, MuxedStreamError, trio.TooSlowError):
                get_transport(connection.muxed_conn).abort()
            else:
                break
        await write_and_drain(stream or await self.open(await self.dial(node), protocol), data)

    async def open(self, connection: SwarmConn, protocol: str) -> "INetStream":
        """Open a stream and negotiate `protocol`, unless it is empty."""
        if protocol:
            return await open_stream(connection, protocol, TIMEOUT_S)
        with trio.fail_after(TIMEOUT_S):
            return await connection.new_stream()


def register_protocol(host: "BasicHost", protocol: str, handler: Callable[["INetStream"], Awaitable[None]]) -> None:
    """Register a handler for any protocol, including ones that Coterie's own negotiation does not support."""
    host.multiselect.add_handler(cast(Any, protocol), handler)
    host.get_network().set_stream_handler(host._swarm_stream_handler)  # py-libp2p's default handler


async def write_raw_frames(connection: SwarmConn, data: bytes) -> None:
    """Write `data` below the muxer. Its lock is needed because the muxer sends pings of its own."""
    muxed = cast(Any, connection.muxed_conn)
    async with muxed._write_lock:
        await muxed.secured_conn.write(data)


async def write_and_drain(stream: "INetStream", data: bytes) -> None:
    """Write `data`, half-close the stream and read until EOF, ignoring all errors."""
    with trio.move_on_after(TIMEOUT_S), suppress(Exception):
        await stream.write(data)
        await cast(NetStream, stream).close_write()
        while await stream.read(65536):
            pass
    with suppress(Exception):
        await stream.reset()


@asynccontextmanager
async def open_hostile_peer(
    number: int, settings: NetworkSettings = SETTINGS, listen: Sequence[Multiaddr] = ()
) -> AsyncGenerator[HostilePeer]:
    async with trio.open_nursery() as nursery:
        policy = HostPolicy(
            nursery, lambda _: Trust.MEMBER, HostAdmission(settings), lambda stream, reason: None, LiveCounters()
        )
        host = make_host(make_node_key(number), settings, list, policy)
        async with host.run(listen):
            try:
                yield HostilePeer(host, cast(Swarm, host.get_network()), make_node_key(number).peer_id)
            finally:
                with trio.CancelScope(deadline=trio.current_time() + TIMEOUT_S, shield=True):
                    await host.close()
