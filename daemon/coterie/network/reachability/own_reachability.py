"""Determines this peer's external addresses and whether peers outside its local networks can dial it."""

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
"""The minimum age of a connection before probing, so that the peer's observed address is known."""
ASK_INTERVAL_S: Final = 900.0
ASK_AGAIN_INTERVAL_S: Final = 60.0
"""The probe interval while unreachable. It is short because the user may be setting up port forwarding."""
RETRY_S: Final = 15.0
"""The delay before retrying a peer that gave no result. It may have been busy or not have known us yet."""
SEEN_MAX: Final = 3
ASKED_AT_ONCE_MAX: Final = 3


@dataclass(slots=True)
class _Asked:
    """A dial-back request: when it was sent, on trio's clock, and the addresses it covered."""

    at: float
    about: tuple[str, ...]
    answered: bool = False


class Reachability:
    """Collects observed addresses and requests dial-backs, periodically and whenever the addresses change."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._autonat = AutoNat(node)
        self._observations = Observations()
        self._dialled_back = DialledBack()
        self._networks = own_networks()
        self._asked: dict[PeerId, _Asked] = {}
        self.changed = trio.Event()
        """Set, then replaced, when `reachable` changes."""
        self.dial_from = FromListenPort(node.host, node.swarm)
        node.dialler.direct = self.dial_from
        node.reporters.nat = self._report
        self._observers = AddressObservers(node.connections, self._is_observer, self._note)
        self._calling_again = CallingAgain(
            node.swarm, self.dial_from, self._without_observer, lambda: self._nat != "unknown"
        )

    @property
    def reachable(self) -> Reachable:
        """Whether external peers can dial this one."""
        return self._dialled_back.reachable()

    @property
    def needs_relay(self) -> bool:
        """Whether this peer is unreachable, or is behind a NAT and has not been probed yet."""
        behind_gateway = bool(self._observations.endpoints(1)) and self._nat != "open"
        return self.reachable == "no" or (self.reachable == "unknown" and behind_gateway)

    def candidates(self) -> tuple[str, ...]:
        """Return the candidate external addresses. Observed ones come first, because peers read only the first few."""
        observed = (endpoint.multiaddr for endpoint in self._observations.endpoints(1)[:SEEN_MAX])
        advertised = (text for text in self._node.addresses.texts() if CIRCUIT not in text)
        return tuple(dict.fromkeys((*observed, *advertised)))

    def _addresses_to_try(self) -> tuple[str, ...]:
        """Return the candidates plus the listening ports at the observed IP addresses, for manual port forwarding."""
        forwarded = (Endpoint(entry.host, port) for entry in self._observations.endpoints(1) for port in self._ports())
        return tuple(dict.fromkeys((*(endpoint.multiaddr for endpoint in forwarded), *self.candidates())))

    def is_outside(self, link: Link) -> bool:
        """Return whether `link` is a direct connection to a peer outside the local networks."""
        return bool(link.host) and not is_near(link.host, self._networks)

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._observers.run)
            nursery.start_soon(self._calling_again.run)
            nursery.start_soon(self._ask_to_be_dialled)

    async def _ask_to_be_dialled(self) -> None:
        while True:
            self._look_at_networks()
            previous = self.reachable
            async with trio.open_nursery() as nursery:
                for link in self._due()[:ASKED_AT_ONCE_MAX]:
                    nursery.start_soon(self._ask, link)
            self._announce()
            if self.reachable != previous:
                log.info("reachability changed", reachable=self.reachable)
                self.changed.set()
                self.changed = trio.Event()
            await trio.sleep(LOOK_INTERVAL_S)

    def _look_at_networks(self) -> None:
        """Discard all observations and results if the local networks have changed."""
        networks = own_networks()
        if networks != self._networks:
            self._networks = networks
            self._observations.forget()
            self._dialled_back.forget()

    def _due(self) -> list[Link]:
        """Return the links to probe, members first. A probe is repeated periodically and after address changes."""
        now, addresses, node = trio.current_time(), self._addresses_to_try(), self._node
        due: list[Link] = []
        for session in node.connections:
            link = session.best_links()[0]
            is_trusted = node.is_member(link.peer) or link.peer in node.neighbours
            probe = self._asked.get(link.peer)
            is_due = probe is None or probe.about != addresses or now >= probe.at + self._pause_s(probe)
            if is_trusted and is_due and now - link.since >= SETTLE_S and self.is_outside(link):
                due.append(link)
        self._asked = {peer: entry for peer, entry in self._asked.items() if now < entry.at + ASK_INTERVAL_S}
        return sorted(due, key=lambda link: not node.is_member(link.peer))

    def _pause_s(self, probe: "_Asked") -> float:
        if not probe.answered:
            return RETRY_S
        return ASK_AGAIN_INTERVAL_S if self.reachable == "no" else ASK_INTERVAL_S

    async def _ask(self, link: Link) -> None:
        addresses = self._addresses_to_try()
        probe = self._asked[link.peer] = _Asked(trio.current_time(), addresses)
        reached = await self._autonat.ask(link, addresses)
        if reached is not None:
            probe.answered = True
            self._dialled_back.note(link.peer, reached, self._node.is_member(link.peer), trio.current_time())

    def _announce(self) -> None:
        """Advertise the confirmed addresses, and the observed ones unless this peer is known to be unreachable."""
        may_advertise = self.reachable != "no" and self._nat != "open"
        observed = (endpoint.multiaddr for endpoint in self._observations.endpoints()) if may_advertise else ()
        confirmed = (address for address in self._dialled_back.where() if address in self._addresses_to_try())
        self._node.addresses.put("observed", (*confirmed, *observed), "observed or confirmed by other peers")

    @property
    def _nat(self) -> NatType:
        listen_addresses = expand_wildcards(self._node.host.get_transport_addrs())
        local_hosts = {parts_of(str(address))[1] for address in listen_addresses}
        if any(str(ip_of(address)) in local_hosts for address in self._dialled_back.where()):
            return "open"
        return self._observations.nat(local_hosts)

    def _ports(self) -> frozenset[int]:
        return frozenset(int(parts_of(str(address))[3]) for address in self._node.host.get_transport_addrs())

    def _is_observer(self, link: Link) -> bool:
        """Return whether the peer's observation is valid for others, which requires a dial from the listening port."""
        is_outbound = link.connection.direction is Direction.OUTBOUND
        return is_outbound and self.is_outside(link) and _local_port(link.connection) in self._ports()

    def _without_observer(self) -> list[Link]:
        """Return the external connections to peers that do not see our listening port on any connection."""
        link_groups = (session.links for session in self._node.connections)
        without_observer = (links for links in link_groups if not any(map(self._is_observer, links)))
        return [link for links in without_observer for link in links if self.is_outside(link)]

    def _note(self, link: Link, endpoint: Endpoint) -> None:
        self._observations.note(link.peer, link.host, endpoint, trio.current_time())

    def _report(self) -> NatReport:
        endpoints = self._observations.endpoints(1)
        observed = tuple(
            f"[{entry.host}]:{entry.port}" if ":" in entry.host else f"{entry.host}:{entry.port}" for entry in endpoints
        )
        return NatReport(self.reachable, self._nat, len(self._dialled_back), observed)


def _local_port(connection: SwarmConn) -> int | None:
    """Return the local port of a TCP connection."""
    for layer in layers(connection.muxed_conn):
        if isinstance(layer, trio.SocketStream) and layer.socket.fileno() >= 0:
            return int(layer.socket.getsockname()[1])
    return None
