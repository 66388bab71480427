"""Finds out how the world outside of our own networks sees us, and whether it can dial us."""

from dataclasses import dataclass
from typing import Final

import structlog
import trio
from libp2p.network.connection.swarm_connection import SwarmConn
from libp2p.rcmgr import Direction

from coterie.network.addresses import CIRCUIT, expand_wildcards, ip_of, is_near, own_networks, parts_of
from coterie.network.connections.links import Link
from coterie.network.node import Node
from coterie.network.reachability.autonat import AutoNat, DialledBack
from coterie.network.reachability.observed import AddressObservers, Endpoint, Observations
from coterie.network.reachability.source_port import CallingAgain, FromListenPort
from coterie.network.report import NatReport, NatType, Reachable
from coterie.network.transport.carriers import layers
from coterie_protocols.identity import PeerId

log = structlog.get_logger(__name__)

LOOK_INTERVAL_S: Final = 2.0
SETTLE_S: Final = 1.0
"""A new connection is this old before we ask: only then do we know from where the peer sees us."""
ASK_INTERVAL_S: Final = 900.0
ASK_AGAIN_INTERVAL_S: Final = 60.0
"""While nobody can dial us: the owner may be at the router just now, forwarding the port by hand."""
RETRY_S: Final = 15.0
"""The pause before a peer is asked again that did not say: it may have had no time, or not know us yet."""
SEEN_MAX: Final = 3
ASKED_AT_ONCE_MAX: Final = 3


@dataclass(slots=True)
class _Asked:
    """The time of a question, by trio's clock, and the addresses that it was about."""

    at: float
    about: tuple[str, ...]
    answered: bool = False


class Reachability:
    """Collects what peers observe, and asks some of them to dial us back, each time that anything has changed."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._autonat = AutoNat(node)
        self._observations = Observations()
        self._dialled_back = DialledBack()
        self._networks = own_networks()
        self._asked: dict[PeerId, _Asked] = {}
        self.changed = trio.Event()
        """Set when `reachable` has another answer, and then replaced."""
        self.dial_from = FromListenPort(node.host, node.swarm)
        node.dialler.direct = self.dial_from
        node.reporters.nat = self._report
        self._observers = AddressObservers(node.connections, self._is_observer, self._note)
        self._calling_again = CallingAgain(
            node.swarm, self.dial_from, self._without_observer, lambda: self._nat != "unknown"
        )

    @property
    def reachable(self) -> Reachable:
        """Can others dial us?"""
        return self._dialled_back.reachable()

    @property
    def needs_relay(self) -> bool:
        """True if nobody can dial us, or if there is a gateway before us and nobody has tried yet."""
        behind_gateway = bool(self._observations.endpoints(1)) and self._nat != "open"
        return self.reachable == "no" or (self.reachable == "unknown" and behind_gateway)

    def candidates(self) -> tuple[str, ...]:
        """The addresses at which somebody outside might reach us. Observed ones come first, since few are read."""
        seen = (each.multiaddr for each in self._observations.endpoints(1)[:SEEN_MAX])
        known = (text for text in self._node.addresses.texts() if CIRCUIT not in text)
        return tuple(dict.fromkeys((*seen, *known)))

    def _addresses_to_try(self) -> tuple[str, ...]:
        """The candidates, and our own port at the address where others see us: there it is if forwarded by hand."""
        forwarded = (Endpoint(it.host, port) for it in self._observations.endpoints(1) for port in self._ports())
        return tuple(dict.fromkeys((*(each.multiaddr for each in forwarded), *self.candidates())))

    def is_outside(self, link: Link) -> bool:
        """Is the peer directly connected, and in another network than ours?"""
        return bool(link.host) and not is_near(link.host, self._networks)

    async def run(self) -> None:
        """Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._observers.run)
            nursery.start_soon(self._calling_again.run)
            nursery.start_soon(self._ask_to_be_dialled)

    async def _ask_to_be_dialled(self) -> None:
        while True:
            self._look_at_networks()
            before = self.reachable
            async with trio.open_nursery() as nursery:
                for link in self._due()[:ASKED_AT_ONCE_MAX]:
                    nursery.start_soon(self._ask, link)
            self._announce()
            if self.reachable != before:
                log.info("reachability changed", reachable=self.reachable)
                self.changed.set()
                self.changed = trio.Event()
            await trio.sleep(LOOK_INTERVAL_S)

    def _look_at_networks(self) -> None:
        """Forgets all that was learned if this machine was moved."""
        networks = own_networks()
        if networks != self._networks:
            self._networks = networks
            self._observations.forget()
            self._dialled_back.forget()

    def _due(self) -> list[Link]:
        """The peers to ask, members first. They are asked again after a while, and when our addresses changed."""
        now, addresses, node = trio.current_time(), self._addresses_to_try(), self._node
        due: list[Link] = []
        for contact in node.connections:
            link = contact.best_links()[0]
            serves = node.is_member(link.peer) or link.peer in node.neighbours
            asked = self._asked.get(link.peer)
            is_news = asked is None or asked.about != addresses or now >= asked.at + self._pause_s(asked)
            if serves and is_news and now - link.since >= SETTLE_S and self.is_outside(link):
                due.append(link)
        self._asked = {peer: it for peer, it in self._asked.items() if now < it.at + ASK_INTERVAL_S}
        return sorted(due, key=lambda link: not node.is_member(link.peer))

    def _pause_s(self, asked: "_Asked") -> float:
        if not asked.answered:
            return RETRY_S
        return ASK_AGAIN_INTERVAL_S if self.reachable == "no" else ASK_INTERVAL_S

    async def _ask(self, link: Link) -> None:
        addresses = self._addresses_to_try()
        asked = self._asked[link.peer] = _Asked(trio.current_time(), addresses)
        reached = await self._autonat.ask(link, addresses)
        if reached is not None:
            asked.answered = True
            self._dialled_back.note(link.peer, reached, self._node.is_member(link.peer), trio.current_time())

    def _announce(self) -> None:
        """Others are told where somebody got through to us, and of addresses that are not known not to work."""
        worthy = self.reachable != "no" and self._nat != "open"
        seen = (each.multiaddr for each in self._observations.endpoints()) if worthy else ()
        got_through = (address for address in self._dialled_back.where() if address in self._addresses_to_try())
        self._node.addresses.put("observed", (*got_through, *seen), "others see us there, or got through to us")

    @property
    def _nat(self) -> NatType:
        listened = expand_wildcards(self._node.host.get_transport_addrs())
        own_hosts = {parts_of(str(address))[1] for address in listened}
        if any(str(ip_of(address)) in own_hosts for address in self._dialled_back.where()):
            return "open"
        return self._observations.nat(own_hosts)

    def _ports(self) -> frozenset[int]:
        """The ports on which we listen."""
        return frozenset(int(parts_of(str(address))[3]) for address in self._node.host.get_transport_addrs())

    def _is_observer(self, link: Link) -> bool:
        """Tells whether the address that a peer sees holds for others: it does if we called from where we listen."""
        called = link.connection.direction is Direction.OUTBOUND
        return called and self.is_outside(link) and _local_port(link.connection) in self._ports()

    def _without_observer(self) -> list[Link]:
        """The connections to the outside whose other ends see us at an address that nobody could dial."""
        contacts = (contact.links for contact in self._node.connections)
        without_observer = (links for links in contacts if not any(map(self._is_observer, links)))
        return [link for links in without_observer for link in links if self.is_outside(link)]

    def _note(self, link: Link, endpoint: Endpoint) -> None:
        self._observations.note(link.peer, link.host, endpoint, trio.current_time())

    def _report(self) -> NatReport:
        endpoints = self._observations.endpoints(1)
        observed = tuple(f"[{it.host}]:{it.port}" if ":" in it.host else f"{it.host}:{it.port}" for it in endpoints)
        return NatReport(self.reachable, self._nat, len(self._dialled_back), observed)


def _local_port(connection: SwarmConn) -> int | None:
    """Our end of a TCP connection."""
    for layer in layers(connection.muxed_conn):
        if isinstance(layer, trio.SocketStream) and layer.socket.fileno() >= 0:
            return int(layer.socket.getsockname()[1])
    return None
