"""The circuit relay server, which forwards connections to unreachable peers within resource limits."""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Literal

import structlog
import trio
from libp2p.relay.circuit_v2.pb.circuit_pb2 import HopMessage, Reservation, Status, StopMessage

from coterie.node.network.addresses import CIRCUIT, Multiaddr
from coterie.node.network.connections.links import Link, Route
from coterie.node.network.messaging.framing import (
    StreamBroken,
    close_stream,
    open_stream,
    read_message,
    reset_stream,
    write,
    write_message,
)
from coterie.node.network.node import Node
from coterie.node.network.relaying.circuits import (
    HOP_PROTOCOL,
    RELAY_FAULT,
    RESPONSE_S_MAX,
    STOP_PROTOCOL,
    build_hop_status,
    build_stop_connect,
    decode_peer_untrusted,
    get_status_name,
)
from coterie.node.network.transport.connection import READ_BYTES, CircuitLimit
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

Rejection = Literal["no reservation", "too many"]

ADDRESSES_MAX: Final = 8
NON_MEMBER_LIMIT: Final = CircuitLimit(120.0, 256 * 1024)
"""The limit for circuits that involve a non-member: enough to join with an invitation or to punch a hole."""
_STATUS: Final[dict[Rejection, Status.ValueType]] = {
    "no reservation": Status.NO_RESERVATION,
    "too many": Status.RESOURCE_LIMIT_EXCEEDED,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayLimits:
    """The resource limits of a relay."""

    reservations_max: int
    reservation_s: float
    circuits_max: int
    circuits_per_peer_max: int
    """The circuit limit per peer. A circuit counts against both of its ends."""


class RelaySlots:
    """The reservations and circuit counts of a relay. Times are monotonic seconds."""

    def __init__(self, limits: RelayLimits) -> None:
        self._limits = limits
        self._reserved_until: dict[PeerId, float] = {}
        self._circuits = Counter[PeerId]()

    def reserve(self, peer: PeerId, now: float) -> bool:
        """Create or renew a reservation for `reservation_s`. Return False if the limit has been reached."""
        if len(self.get_reserved(now)) >= self._limits.reservations_max and peer not in self._reserved_until:
            return False
        self._reserved_until[peer] = now + self._limits.reservation_s
        return True

    def get_reserved(self, now: float) -> frozenset[PeerId]:
        """Return the peers that have an unexpired reservation."""
        self._reserved_until = {peer: until for peer, until in self._reserved_until.items() if until > now}
        return frozenset(self._reserved_until)

    def cancel_reservation(self, peer: PeerId) -> None:
        self._reserved_until.pop(peer, None)

    def open(self, source: PeerId, target: PeerId, now: float, *, is_non_member: bool = False) -> Rejection | None:
        """Acquire a circuit slot, to be released by `close`, or return the reason for rejection.

        Non-members may use only half of the slots, which leaves the rest for members.
        """
        if target not in self.get_reserved(now):
            return "no reservation"
        divisor = 2 if is_non_member else 1
        if self.count_circuits() >= self._limits.circuits_max // divisor:
            return "too many"
        if max(self._circuits[source], self._circuits[target]) >= self._limits.circuits_per_peer_max // divisor:
            return "too many"
        self._circuits.update((source, target))
        return None

    def close(self, source: PeerId, target: PeerId) -> None:
        """Release a circuit slot."""
        self._circuits -= Counter((source, target))

    def count_circuits(self) -> int:
        return self._circuits.total() // 2


class RelayServer:
    """Handles the hop protocol. Any peer may request a circuit; `relay_for` determines who may make a reservation."""

    def __init__(self, node: Node, is_unreachable: Callable[[], bool]) -> None:
        """Reject reservations while `is_unreachable()` is true, because an unreachable peer cannot act as a relay."""
        settings = node.settings
        self._node = node
        self._wall_ms = node.wall_ms
        self._is_unreachable = is_unreachable
        self._limit = CircuitLimit(settings.circuit_s_max, settings.circuit_bytes_max)
        self._limits = RelayLimits(
            reservations_max=settings.reservations_max,
            reservation_s=settings.reservation_s,
            circuits_max=settings.circuits_max,
            circuits_per_peer_max=settings.circuits_per_peer_max,
        )
        self.slots = RelaySlots(self._limits)
        node.register_handler(HOP_PROTOCOL, self._handle_stream, RELAY_FAULT)

    async def _handle_stream(self, link: Link, stream: "INetStream") -> None:
        request = await read_message(stream, HopMessage, RESPONSE_S_MAX)
        if link.route is not Route.DIRECT:
            await self._reject(stream, Status.PERMISSION_DENIED)
        elif request.type == HopMessage.RESERVE:
            await self._reserve(link, stream)
        elif request.type == HopMessage.CONNECT:
            await self._connect(link.peer, decode_peer_untrusted(request.peer), stream)
        else:
            raise BadMessage("unexpected STATUS message")

    async def _reserve(self, link: Link, stream: "INetStream") -> None:
        if not self._may_reserve(link.peer):
            await self._reject(stream, Status.PERMISSION_DENIED)
        elif self._is_unreachable():
            await self._reject(stream, Status.RESERVATION_REFUSED)
        elif not self.slots.reserve(link.peer, trio.current_time()):
            await self._reject(stream, Status.RESOURCE_LIMIT_EXCEEDED)
        else:
            granted = build_hop_status(Status.OK, self._get_limit(link.peer))
            expires_at = int(self._wall_ms() / 1000 + self._limits.reservation_s)
            granted.reservation.CopyFrom(Reservation(expire=expires_at, addrs=self._encode_addresses()))
            await write_message(stream, granted, RESPONSE_S_MAX)
            await close_stream(stream)
            if not self._node.is_member(link.peer):
                await self._retain_non_member(link)

    async def _retain_non_member(self, link: Link) -> None:
        """Keep a non-member as a neighbor during its reservation, so that its connection does not expire."""
        with self._node.neighbors.retain(link.peer):
            with trio.move_on_after(self._limits.reservation_s):
                await link.connection.event_closed.wait()

    async def _connect(self, source: PeerId, target: PeerId, stream: "INetStream") -> None:
        if session := self._node.connections.get_session(target):
            link = session.rank_links()[0]
        else:
            self.slots.cancel_reservation(target)
            link = None
        is_non_member = not self._node.is_member(source)
        rejection = self.slots.open(source, target, trio.current_time(), is_non_member=is_non_member)
        if rejection or link is None:
            await self._reject(stream, _STATUS[rejection or "no reservation"])
            return
        try:
            limit = min(self._get_limit(source), self._get_limit(target), key=lambda candidate: candidate.size_bytes)
            target_stream = await self._open_stop_stream(link, source, limit)
            if target_stream is None:
                await self._reject(stream, Status.CONNECTION_FAILED)
                return
            try:
                await write_message(stream, build_hop_status(Status.OK, limit), RESPONSE_S_MAX)
                await splice_streams(stream, target_stream, limit)
            finally:
                await reset_stream(target_stream)
                await reset_stream(stream)
        finally:
            self.slots.close(source, target)

    async def _open_stop_stream(self, link: Link, source: PeerId, limit: CircuitLimit) -> "INetStream | None":
        """Open a stop stream to the destination. Return None if it rejects the circuit or cannot be reached."""
        stream: INetStream | None = None
        try:
            stream = await open_stream(link.connection, STOP_PROTOCOL, RESPONSE_S_MAX)
            await write_message(stream, build_stop_connect(source, limit), RESPONSE_S_MAX)
            response = await read_message(stream, StopMessage, RESPONSE_S_MAX)
            if response.status == Status.OK:
                return stream
            log.debug(
                "destination rejected the circuit",
                peer=link.peer,
                source=source,
                status=get_status_name(response.status),
            )
        except (StreamBroken, BadMessage) as error:
            log.debug("cannot reach the circuit destination", peer=link.peer, source=source, reason=str(error))
        await reset_stream(stream)
        return None

    async def _reject(self, stream: "INetStream", status: Status.ValueType) -> None:
        self._node.counters.dropped[f"relay: {get_status_name(status).lower().replace('_', ' ')}"] += 1
        await write_message(stream, build_hop_status(status), RESPONSE_S_MAX)
        await close_stream(stream)

    def _may_reserve(self, peer: PeerId) -> bool:
        return self._node.settings.relay_for == "anyone" or self._node.is_member(peer)

    def _get_limit(self, peer: PeerId) -> CircuitLimit:
        return self._limit if self._node.is_member(peer) else NON_MEMBER_LIMIT

    def _encode_addresses(self) -> Sequence[bytes]:
        """Return this peer's direct addresses, with its ID, for the client to advertise."""
        direct = [text for text in self._node.addresses.get_multiaddrs() if CIRCUIT not in text][:ADDRESSES_MAX]
        return [Multiaddr(f"{text}/p2p/{self._node.peer_id}").to_bytes() for text in direct]


async def splice_streams(first: "INetStream", second: "INetStream", limit: CircuitLimit) -> None:
    """Copy data in both directions until either stream ends or the limit is reached."""

    async def forward(source: "INetStream", target: "INetStream", done: trio.CancelScope) -> None:
        remaining_bytes = limit.size_bytes
        while remaining_bytes > 0:
            try:
                data = await source.read(int(min(READ_BYTES, remaining_bytes)))
                remaining_bytes -= len(data)
                await write(target, data, RESPONSE_S_MAX)
            except Exception as error:  # noqa: BLE001 - py-libp2p signals EOF with many unrelated types
                log.debug("circuit ended", reason=repr(error))
                break
        done.cancel()

    with trio.move_on_after(limit.seconds):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(forward, first, second, nursery.cancel_scope)
            nursery.start_soon(forward, second, first, nursery.cancel_scope)
