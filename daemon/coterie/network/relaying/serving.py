"""Being a relay: peers that nobody can dial are reached through us, a limited number, each within its limit."""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Literal

import structlog
import trio
from libp2p.relay.circuit_v2.pb.circuit_pb2 import HopMessage, Reservation, Status, StopMessage

from coterie.network.addresses import CIRCUIT, Multiaddr
from coterie.network.connections.links import Link, Way
from coterie.network.messaging.framing import (
    StreamBroken,
    abandon,
    finish,
    open_stream,
    read_message,
    write,
    write_message,
)
from coterie.network.node import Node
from coterie.network.relaying.circuits import (
    ANSWER_S_MAX,
    BROKEN,
    HOP_PROTOCOL,
    STOP_PROTOCOL,
    connect_from,
    hop_status,
    name_of,
    peer_untrusted,
)
from coterie.network.transport.carriers import READ_BYTES, CircuitLimit
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

Refusal = Literal["no reservation", "too many"]

ADDRESSES_MAX: Final = 8
KNOCK: Final = CircuitLimit(120.0, 256 * 1024)
"""The amounts for a circuit with a stranger at one end: enough to join by an invitation, or to find a direct way."""
_STATUS: Final[dict[Refusal, Status.ValueType]] = {
    "no reservation": Status.NO_RESERVATION,
    "too many": Status.RESOURCE_LIMIT_EXCEEDED,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class SlotLimits:
    """The limits of a relay."""

    reservations_max: int
    reservation_s: float
    circuits_max: int
    circuits_per_peer_max: int
    """Each end of a circuit counts it as one of its own."""


class Slots:
    """The books of a relay. Times are seconds of any steady clock."""

    def __init__(self, limits: SlotLimits) -> None:
        self._limits = limits
        self._reserved_until: dict[PeerId, float] = {}
        self._circuits = Counter[PeerId]()

    def reserve(self, peer: PeerId, now: float) -> bool:
        """Others may reach `peer` through us for the next `reservation_s`; False if too many may already."""
        if len(self.reserved(now)) >= self._limits.reservations_max and peer not in self._reserved_until:
            return False
        self._reserved_until[peer] = now + self._limits.reservation_s
        return True

    def reserved(self, now: float) -> frozenset[PeerId]:
        """The peers that can be reached through us."""
        self._reserved_until = {peer: until for peer, until in self._reserved_until.items() if until > now}
        return frozenset(self._reserved_until)

    def forget(self, peer: PeerId) -> None:
        """The peer has left."""
        self._reserved_until.pop(peer, None)

    def open(self, source: PeerId, target: PeerId, now: float, *, knocking: bool = False) -> Refusal | None:
        """Takes a place for a circuit, which `close` gives back; says why if there is none.

        Strangers, who are `knocking`, leave half of all places to members, however many of them there are.
        """
        if target not in self.reserved(now):
            return "no reservation"
        share = 2 if knocking else 1
        if self.circuits() >= self._limits.circuits_max // share:
            return "too many"
        if max(self._circuits[source], self._circuits[target]) >= self._limits.circuits_per_peer_max // share:
            return "too many"
        self._circuits.update((source, target))
        return None

    def close(self, source: PeerId, target: PeerId) -> None:
        """The circuit has ended."""
        self._circuits -= Counter((source, target))

    def circuits(self) -> int:
        """The number of circuits."""
        return self._circuits.total() // 2


class RelayServing:
    """The relay's side of the protocol. Strangers may knock at members; who is reached through us, `relay_for` says."""

    def __init__(self, node: Node, is_out_of_reach: Callable[[], bool]) -> None:
        """A peer that is out of reach itself is no use as a relay."""
        settings = node.settings
        self._node = node
        self._wall_ms = node.wall_ms
        self._is_out_of_reach = is_out_of_reach
        self._limit = CircuitLimit(settings.circuit_s_max, settings.circuit_bytes_max)
        self._limits = SlotLimits(
            reservations_max=settings.reservations_max,
            reservation_s=settings.reservation_s,
            circuits_max=settings.circuits_max,
            circuits_per_peer_max=settings.circuits_per_peer_max,
        )
        self.slots = Slots(self._limits)
        node.answer(HOP_PROTOCOL, self._answer, BROKEN)

    async def _answer(self, link: Link, stream: "INetStream") -> None:
        asked = await read_message(stream, HopMessage, ANSWER_S_MAX)
        if link.way is not Way.DIRECT:
            await self._refuse(stream, Status.PERMISSION_DENIED)
        elif asked.type == HopMessage.RESERVE:
            await self._reserve(link, stream)
        elif asked.type == HopMessage.CONNECT:
            await self._connect(link.peer, peer_untrusted(asked.peer), stream)
        else:
            raise BadMessage("a status that nobody asked for")

    async def _reserve(self, link: Link, stream: "INetStream") -> None:
        if not self._serves(link.peer):
            await self._refuse(stream, Status.PERMISSION_DENIED)
        elif self._is_out_of_reach():
            await self._refuse(stream, Status.RESERVATION_REFUSED)
        elif not self.slots.reserve(link.peer, trio.current_time()):
            await self._refuse(stream, Status.RESOURCE_LIMIT_EXCEEDED)
        else:
            granted = hop_status(Status.OK, self._limit_for(link.peer))
            ends_at = int(self._wall_ms() / 1000 + self._limits.reservation_s)
            granted.reservation.CopyFrom(Reservation(expire=ends_at, addrs=self._addresses()))
            await write_message(stream, granted, ANSWER_S_MAX)
            await finish(stream)
            if not self._node.is_member(link.peer):
                await self._keep_stranger(link)

    async def _keep_stranger(self, link: Link) -> None:
        """Others could not reach it through us if it had to leave as strangers have to."""
        with self._node.neighbours.kept(link.peer, "is reached through us"):
            with trio.move_on_after(self._limits.reservation_s):
                await link.connection.event_closed.wait()

    async def _connect(self, source: PeerId, target: PeerId, stream: "INetStream") -> None:
        if contact := self._node.connections.contact(target):
            link = contact.best_links()[0]
        else:
            self.slots.forget(target)
            link = None
        knocking = not self._node.is_member(source)
        refusal = self.slots.open(source, target, trio.current_time(), knocking=knocking)
        if refusal or link is None:
            await self._refuse(stream, _STATUS[refusal or "no reservation"])
            return
        try:
            limit = min(self._limit_for(source), self._limit_for(target), key=lambda it: it.size_bytes)
            onward = await self._reach(link, source, limit)
            if onward is None:
                await self._refuse(stream, Status.CONNECTION_FAILED)
                return
            try:
                await write_message(stream, hop_status(Status.OK, limit), ANSWER_S_MAX)
                await join(stream, onward, limit)
            finally:
                await abandon(onward)
                await abandon(stream)
        finally:
            self.slots.close(source, target)

    async def _reach(self, link: Link, source: PeerId, limit: CircuitLimit) -> "INetStream | None":
        """A stream to the peer that is to be reached, if it wants to be."""
        stream: INetStream | None = None
        try:
            stream = await open_stream(link.connection, STOP_PROTOCOL, ANSWER_S_MAX)
            await write_message(stream, connect_from(source, limit), ANSWER_S_MAX)
            answer = await read_message(stream, StopMessage, ANSWER_S_MAX)
            if answer.status == Status.OK:
                return stream
            log.debug("destination rejected the circuit", peer=link.peer, source=source, status=name_of(answer.status))
        except (StreamBroken, BadMessage) as error:
            log.debug("cannot reach the circuit destination", peer=link.peer, source=source, reason=str(error))
        await abandon(stream)
        return None

    async def _refuse(self, stream: "INetStream", status: Status.ValueType) -> None:
        self._node.tally.dropped[f"relay: {name_of(status).lower().replace('_', ' ')}"] += 1
        await write_message(stream, hop_status(status), ANSWER_S_MAX)
        await finish(stream)

    def _serves(self, peer: PeerId) -> bool:
        return self._node.settings.relay_for == "anyone" or self._node.is_member(peer)

    def _limit_for(self, peer: PeerId) -> CircuitLimit:
        return self._limit if self._node.is_member(peer) else KNOCK

    def _addresses(self) -> Sequence[bytes]:
        """Ours, with our id, as others should tell them on."""
        direct = [text for text in self._node.addresses.texts() if CIRCUIT not in text][:ADDRESSES_MAX]
        return [Multiaddr(f"{text}/p2p/{self._node.own}").to_bytes() for text in direct]


async def join(one: "INetStream", other: "INetStream", limit: CircuitLimit) -> None:
    """Passes on what either says, until one of them has no more to say or has used up the limit."""

    async def pass_on(source: "INetStream", target: "INetStream", done: trio.CancelScope) -> None:
        left_bytes = limit.size_bytes
        while left_bytes > 0:
            try:
                data = await source.read(int(min(READ_BYTES, left_bytes)))
                left_bytes -= len(data)
                await write(target, data, ANSWER_S_MAX)
            except Exception as error:  # noqa: BLE001 - the library raises a dozen unrelated types, and all mean the end
                log.debug("circuit ended", reason=repr(error))
                break
        done.cancel()

    with trio.move_on_after(limit.seconds):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pass_on, one, other, nursery.cancel_scope)
            nursery.start_soon(pass_on, other, one, nursery.cancel_scope)
