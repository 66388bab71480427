"""Keeping a place at one or two relays while nobody can dial us, so that others can reach us through them."""

from collections.abc import Iterable, Mapping
from contextlib import nullcontext
from typing import TYPE_CHECKING, Final

import structlog
import trio
from libp2p.rcmgr import Direction
from libp2p.relay.circuit_v2.pb.circuit_pb2 import HopMessage, Status

from coterie.network.addresses import CIRCUIT, dialable_untrusted, parts_of, texts_untrusted
from coterie.network.connections.links import Link
from coterie.network.messaging.framing import StreamBroken, abandon, finish, open_stream, read_message, write_message
from coterie.network.node import Node
from coterie.network.reachability.own_reachability import Reachability
from coterie.network.relaying.circuits import HOP_PROTOCOL, name_of
from coterie_protocols.backoff import increase_backoff
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

RELAYS_MAX: Final = 2
"""The relays that we use: one of two may go down unnoticed by peers that are connected to us through the other."""
ADDRESSES_PER_RELAY_MAX: Final = 2
ADDRESSES_TOLD_MAX: Final = 16
LOOK_INTERVAL_S: Final = 1.0
ANSWER_S_MAX: Final = 10.0
RESERVATION_S_MIN, RESERVATION_S_MAX = 60.0, 3600.0
"""The bounds of the time that a relay tells: its clock and ours may differ."""
REFUSED_S_MIN, REFUSED_S_MAX = 5.0, 600.0
"""The waits before a relay without a free place is asked again: the first, then twice as long, and so on."""


class Reserving:
    """Chooses relays and holds on to them. Members come first; strangers are taken where no member will do."""

    def __init__(self, node: Node, reachability: Reachability, relays: set[PeerId]) -> None:
        """`relays` is kept to those that let others through to us."""
        self._node = node
        self._reachability = reachability
        self._relays = relays
        self._wall_ms = node.wall_ms
        self._held: dict[PeerId, tuple[str, ...]] = {}
        self._refused: dict[PeerId, tuple[float, float]] = {}

    async def run(self) -> None:
        """Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                wanting = self._reachability.needs_relay and len(self._held) < RELAYS_MAX
                if link := self._choose() if wanting else None:
                    self._held[link.peer] = ()
                    nursery.start_soon(self._hold, link)
                    continue
                with trio.move_on_after(LOOK_INTERVAL_S):
                    await self._reachability.changed.wait()

    def _choose(self) -> Link | None:
        """The connection that has stood longest, of a member if there is one."""
        node, now = self._node, trio.current_time()
        links = [
            link
            for contact in node.connections
            for link in contact.links
            if link.peer not in self._held
            and self._refused.get(link.peer, (0.0, 0.0))[0] <= now
            and link.connection.direction is Direction.OUTBOUND  # whom we have dialled, others can dial
            and self._reachability.is_outside(link)
        ]
        members = [link for link in links if node.is_member(link.peer)]
        strangers = [link for link in links if link.peer in node.neighbours and node.settings.public]
        have_member = any(node.is_member(peer) for peer in self._held)
        return min(members or (() if have_member else strangers), key=lambda link: link.since, default=None)

    async def _hold(self, link: Link) -> None:
        """Reserves, tells others, and renews in time, until the connection ends or the relay wants us no more."""
        is_member = self._node.is_member(link.peer)
        try:
            with nullcontext() if is_member else self._node.neighbours.kept(link.peer, "relay"):
                while self._reachability.needs_relay:
                    reserved_s = await self._reserve(link)
                    if reserved_s is None:
                        return
                    if await self._ends(link, reserved_s / 2):
                        return
        finally:
            del self._held[link.peer]
            self._relays.discard(link.peer)
            self._announce()

    async def _ends(self, link: Link, within_s: float) -> bool:
        """Returns early when the connection ends, or when others can dial us after all."""
        with trio.move_on_after(within_s):
            while self._reachability.needs_relay and not link.connection.is_closed:
                with trio.move_on_after(LOOK_INTERVAL_S):
                    await link.connection.event_closed.wait()
        return link.connection.is_closed

    async def _reserve(self, link: Link) -> float | None:
        """Asks a relay for a place. Returns the seconds for which we have it; None if we have none."""
        stream: INetStream | None = None
        self._relays.add(link.peer)  # somebody may come before we have read the answer
        try:
            stream = await open_stream(link.connection, HOP_PROTOCOL, ANSWER_S_MAX)
            await write_message(stream, HopMessage(type=HopMessage.RESERVE), ANSWER_S_MAX)
            answer = await read_message(stream, HopMessage, ANSWER_S_MAX)
            await finish(stream)
            if answer.status != Status.OK:
                raise StreamBroken(f"it says {name_of(answer.status)}")
        except (StreamBroken, BadMessage) as error:
            log.debug("relay reservation failed", relay=link.peer, reason=str(error))
            await abandon(stream)
            self._refuse(link.peer)
            return None
        self._refused.pop(link.peer, None)
        self._node.neighbours.relays.add(link.peer)
        self._held[link.peer] = self._addresses(link, answer.reservation.addrs)
        self._announce()
        left_s = answer.reservation.expire - self._wall_ms() / 1000
        return min(max(left_s, RESERVATION_S_MIN), RESERVATION_S_MAX)

    def _refuse(self, peer: PeerId) -> None:
        self._node.neighbours.relays.discard(peer)
        now = trio.current_time()
        wait_s = increase_backoff(self._refused.get(peer, (0.0, 0.0))[1], REFUSED_S_MIN, REFUSED_S_MAX)
        self._refused = {each: it for each, it in self._refused.items() if it[0] > now - REFUSED_S_MAX}
        self._refused[peer] = now + wait_s, wait_s

    def _addresses(self, link: Link, told: Iterable[bytes]) -> tuple[str, ...]:
        """The addresses of the relay for others, best first: where we reach it, and then what it says."""
        dialled = (str(address) for address in link.connection.get_transport_addresses())
        found = dict.fromkeys((*dialled, *_direct(told, link.peer)))
        return tuple(f"{text}/p2p/{link.peer}{CIRCUIT}" for text in list(found)[:ADDRESSES_PER_RELAY_MAX])

    def _announce(self) -> None:
        members = [peer for peer in self._held if self._node.is_member(peer)]
        addresses = [text for texts in self._held.values() for text in texts]
        by = "members" if len(members) == len(self._held) else "public nodes"
        self._node.addresses.put("relayed", addresses, f"{by} pass connections on to us")

    def reason(self) -> str:
        """The reason why there is no relay; empty if there is one."""
        if self.holding():
            return ""
        match self._reachability.reachable:
            case "yes":
                return "none is needed"
            case "unknown":
                return "it is not known yet whether one is needed"
            case "no" if self._refused:
                return "those that were asked have no place for us"
            case "no":
                return "no member and no public node that could relay is connected"

    def holding(self) -> Mapping[PeerId, tuple[str, ...]]:
        """The relays that have a place for us, and the addresses that lead through them."""
        return {peer: addresses for peer, addresses in self._held.items() if addresses}


def _direct(told: Iterable[bytes], relay: PeerId) -> list[str]:
    """The addresses that a relay tells, but for those that mean another machine wherever they are used."""
    dialable = (dialable_untrusted(text, relay) for text in texts_untrusted(told, ADDRESSES_TOLD_MAX))
    return [str(each) for each in dialable if each and not parts_of(str(each))[1].startswith(("127.", "::1"))]
