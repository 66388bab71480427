"""Tests that a non-member that probes every protocol learns nothing about the coterie."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast

import pytest
import trio
from libp2p.peer.id import ID

from contracts.hostile_peer import HostilePeer, open_hostile_peer, register_protocol
from coterie.app.init_and_join import init_coterie
from coterie.node.network.addresses import Multiaddr
from coterie.node.network.discovery.dht import LOCAL_PROTOCOL, PROTOCOL
from coterie.node.network.discovery.membership_handshake import HANDSHAKE_PROTOCOL
from coterie.node.network.messaging.fetches import FETCH_PROTOCOL
from coterie.node.network.messaging.frames import FRAMES_PROTOCOL
from coterie.node.network.messaging.framing import StreamBroken, open_stream
from coterie.node.network.messaging.gossip import derive_topic
from coterie_protocols.encoding import Cid, encode_link
from coterie_protocols.membership.rendezvous import derive_rendezvous_key, get_active_epochs
from support.real_daemon import DaemonProcess, kill_on_exit

if TYPE_CHECKING:
    from libp2p.abc import INetStream
    from libp2p.network.connection.swarm_connection import SwarmConn

pytestmark = [pytest.mark.libp2p, pytest.mark.daemons]

PROTOCOLS: Final = (
    *(FRAMES_PROTOCOL, FETCH_PROTOCOL, HANDSHAKE_PROTOCOL, PROTOCOL, LOCAL_PROTOCOL),
    *("/meshsub/1.1.0", "/meshsub/1.0.0", "/ipfs/id/1.0.0", "/ipfs/ping/1.0.0"),
)
LISTENING_S: Final = 3.0


@dataclass
class Eavesdropper:
    """A non-member that records all data that it receives."""

    peer: HostilePeer
    received: bytearray = field(default_factory=bytearray)

    async def record(self, stream: "INetStream") -> None:
        """Read until the stream ends or `LISTENING_S` elapses."""
        with trio.move_on_after(LISTENING_S), suppress(Exception):
            while data := await stream.read(65536):
                self.received += data


@asynccontextmanager
async def open_eavesdropper() -> AsyncGenerator[Eavesdropper]:
    """Yield a peer that accepts every protocol in `PROTOCOLS`."""
    async with open_hostile_peer(66) as peer:
        eavesdropper = Eavesdropper(peer)
        for protocol in PROTOCOLS:
            if not protocol.startswith("/ipfs/id/1"):
                register_protocol(peer.host, protocol, eavesdropper.record)
        yield eavesdropper


async def listen_to(address: str, peer: str) -> bytes:
    """Return all data that a daemon sends to a non-member, solicited or not."""
    async with open_eavesdropper() as eavesdropper:
        with trio.fail_after(10):
            dialed = await eavesdropper.peer.swarm.dial_addr(Multiaddr(address), ID.from_base58(peer))
        connection = cast("SwarmConn", dialed)
        async with trio.open_nursery() as nursery:
            for protocol in PROTOCOLS:
                nursery.start_soon(_probe, eavesdropper, connection, protocol)
        return bytes(eavesdropper.received)


async def _probe(eavesdropper: Eavesdropper, connection: "SwarmConn", protocol: str) -> None:
    try:
        stream = await open_stream(connection, protocol, LISTENING_S)
    except StreamBroken:
        await trio.sleep(LISTENING_S)
    else:
        await eavesdropper.record(stream)


async def test_non_member_learns_nothing_about_the_coterie(tmp_path: Path) -> None:
    init_coterie(tmp_path / "one", "secret society")
    with kill_on_exit(daemon := DaemonProcess(tmp_path / "one")):
        status = await trio.to_thread.run_sync(lambda: daemon.start().wait_until_ready())
        coterie = Cid(status["coterie"])
        received = await listen_to(status["addresses"][0], status["peer"])
    assert b"/ipfs/ping/1.0.0" in received, "identify must list the public protocols"
    keys = [derive_rendezvous_key(coterie, epoch) for epoch in get_active_epochs(0)]
    for secret in (coterie, derive_topic(coterie), "secret society", *keys):
        assert secret.encode() not in received
    assert encode_link(coterie) not in received
