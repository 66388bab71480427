"""Holds reservations on up to two relays while this peer cannot be dialed directly."""

from collections.abc import Iterable, Mapping
from contextlib import nullcontext
from typing import TYPE_CHECKING, Final

import structlog
import trio
from libp2p.rcmgr import Direction
from libp2p.relay.circuit_v2.pb.circuit_pb2 import HopMessage, Status

from coterie.node.network.addresses import (
    CIRCUIT,
    decode_multiaddrs_untrusted,
    parse_dialable_untrusted,
    split_multiaddr,
)
from coterie.node.network.bootstrap.methods import extract_peer_id
from coterie.node.network.connections.links import Link
from coterie.node.network.messaging.framing import (
    StreamBroken,
    close_stream,
    open_stream,
    read_message,
    reset_stream,
    write_message,
)
from coterie.node.network.node import Node
from coterie.node.network.reachability.monitor import ReachabilityMonitor
from coterie.node.network.relaying.circuits import HOP_PROTOCOL, get_status_name
from coterie_protocols.backoff import increase_backoff
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

RELAYS_MAX: Final = 2
"""The number of relays used. If one of the two fails, the peers connected through the other are not affected."""
ADDRESSES_PER_RELAY_MAX: Final = 2
ADDRESSES_READ_MAX: Final = 16
POLL_INTERVAL_S: Final = 1.0
RESPONSE_S_MAX: Final = 10.0
RESERVATION_S_MIN, RESERVATION_S_MAX = 60.0, 3600.0
"""The bounds applied to a reservation's reported lifetime, since the relay's clock may differ from ours."""
BACKOFF_S_MIN, BACKOFF_S_MAX = 5.0, 600.0
"""The exponential backoff bounds for retrying a relay that rejected a reservation."""


class RelayReservations:
    """Selects relays and maintains the reservations. Public nodes are used only if no member can act as a relay."""

    def __init__(self, node: Node, reachability: ReachabilityMonitor, relays: set[PeerId]) -> None:
        """`relays` is updated in place with the relays that may open circuits to this peer."""
        self._node = node
        self._reachability = reachability
        self._relays = relays
        self._wall_ms = node.wall_ms
        self._reservations: dict[PeerId, tuple[str, ...]] = {}
        self._backoffs: dict[PeerId, tuple[float, float]] = {}

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                needs_more = self._reachability.needs_relay and len(self._reservations) < RELAYS_MAX
                if link := self._select_relay() if needs_more else None:
                    self._reservations[link.peer] = ()
                    nursery.start_soon(self._maintain, link)
                    continue
                with trio.move_on_after(POLL_INTERVAL_S):
                    await self._reachability.changed.wait()

    def _select_relay(self) -> Link | None:
        """Return the oldest eligible connection, preferring members."""
        node, now = self._node, trio.current_time()
        links = [
            link
            for session in node.connections
            for link in session.links
            if link.peer not in self._reservations
            and self._backoffs.get(link.peer, (0.0, 0.0))[0] <= now
            and link.connection.direction is Direction.OUTBOUND  # If we could dial the peer, others can too.
            and self._reachability.is_external(link)
        ]
        members = [link for link in links if node.is_member(link.peer)]
        own_nodes = {extract_peer_id(address) for address in node.settings.ipfs_nodes}
        public_nodes = [
            link for link in links if link.peer in node.neighbors and (node.settings.public or link.peer in own_nodes)
        ]
        have_member = any(node.is_member(peer) for peer in self._reservations)
        return min(members or (() if have_member else public_nodes), key=lambda link: link.since, default=None)

    async def _maintain(self, link: Link) -> None:
        """Reserve, advertise and renew until the connection closes, the relay rejects us or no relay is needed."""
        is_member = self._node.is_member(link.peer)
        try:
            with nullcontext() if is_member else self._node.neighbors.retain(link.peer):
                while self._reachability.needs_relay:
                    reserved_s = await self._reserve(link)
                    if reserved_s is None:
                        return
                    if await self._wait_for_close(link, reserved_s / 2):
                        return
        finally:
            del self._reservations[link.peer]
            self._relays.discard(link.peer)
            self._announce()

    async def _wait_for_close(self, link: Link, within_s: float) -> bool:
        """Wait up to `within_s`, or until no relay is needed, and return whether the connection has closed."""
        with trio.move_on_after(within_s):
            while self._reachability.needs_relay and not link.connection.is_closed:
                with trio.move_on_after(POLL_INTERVAL_S):
                    await link.connection.event_closed.wait()
        return link.connection.is_closed

    async def _reserve(self, link: Link) -> float | None:
        """Request a reservation. Return its lifetime in seconds, or None on failure."""
        stream: INetStream | None = None
        self._relays.add(link.peer)  # A circuit may arrive before the response.
        try:
            stream = await open_stream(link.connection, HOP_PROTOCOL, RESPONSE_S_MAX)
            await write_message(stream, HopMessage(type=HopMessage.RESERVE), RESPONSE_S_MAX)
            response = await read_message(stream, HopMessage, RESPONSE_S_MAX)
            await close_stream(stream)
            if response.status != Status.OK:
                raise StreamBroken(f"the relay returned {get_status_name(response.status)}")
        except (StreamBroken, BadMessage) as error:
            log.debug("relay reservation failed", relay=link.peer, reason=str(error))
            await reset_stream(stream)
            self._back_off(link.peer)
            return None
        self._backoffs.pop(link.peer, None)
        self._node.neighbors.relays.add(link.peer)
        self._reservations[link.peer] = self._build_circuit_addresses(link, response.reservation.addrs)
        self._announce()
        remaining_s = response.reservation.expire - self._wall_ms() / 1000
        return min(max(remaining_s, RESERVATION_S_MIN), RESERVATION_S_MAX)

    def _back_off(self, peer: PeerId) -> None:
        self._node.neighbors.relays.discard(peer)
        now = trio.current_time()
        wait_s = increase_backoff(self._backoffs.get(peer, (0.0, 0.0))[1], BACKOFF_S_MIN, BACKOFF_S_MAX)
        self._backoffs = {
            candidate: backoff for candidate, backoff in self._backoffs.items() if backoff[0] > now - BACKOFF_S_MAX
        }
        self._backoffs[peer] = now + wait_s, wait_s

    def _build_circuit_addresses(self, link: Link, raw_addresses: Iterable[bytes]) -> tuple[str, ...]:
        """Return the circuit addresses to advertise: first the address we dialed, then those the relay reported."""
        dialed = (str(address) for address in link.connection.get_transport_addresses())
        addresses = dict.fromkeys((*dialed, *_parse_relay_addresses(raw_addresses, link.peer)))
        return tuple(f"{text}/p2p/{link.peer}{CIRCUIT}" for text in list(addresses)[:ADDRESSES_PER_RELAY_MAX])

    def _announce(self) -> None:
        members = [peer for peer in self._reservations if self._node.is_member(peer)]
        addresses = [text for relayed in self._reservations.values() for text in relayed]
        relay_kind = "machines of the coterie" if len(members) == len(self._reservations) else "public nodes"
        self._node.addresses.put("relayed", addresses, f"relayed by {relay_kind}")

    def explain_no_relay(self) -> str:
        """Return the reason why no relay is in use, or an empty string if one is."""
        if self.get_active():
            return ""
        match self._reachability.reachable:
            case "yes" if not self._reachability.needs_relay:
                return "no relay is needed"
            case "unknown":
                return "reachability is not known yet"
            case _ if self._backoffs:
                return "all candidate relays rejected the reservation"
            case _:
                return "no machine or public node that could act as a relay is connected"

    def get_active(self) -> Mapping[PeerId, tuple[str, ...]]:
        """Return the circuit addresses of each relay that has granted a reservation."""
        return {peer: addresses for peer, addresses in self._reservations.items() if addresses}


def _parse_relay_addresses(raw_addresses: Iterable[bytes], relay: PeerId) -> list[str]:
    """Return the dialable addresses that a relay reported, excluding loopback."""
    dialable = (
        parse_dialable_untrusted(text, relay) for text in decode_multiaddrs_untrusted(raw_addresses, ADDRESSES_READ_MAX)
    )
    return [
        str(candidate)
        for candidate in dialable
        if candidate and not split_multiaddr(str(candidate))[1].startswith(("127.", "::1"))
    ]
