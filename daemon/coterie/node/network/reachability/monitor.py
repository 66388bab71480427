"""Determines this peer's external addresses and whether peers outside its local networks can dial it."""

from dataclasses import dataclass
from typing import Final

import structlog
import trio
from libp2p.network.connection.swarm_connection import SwarmConn
from libp2p.rcmgr import Direction

from coterie.node.network.addresses import (
    CIRCUIT,
    expand_wildcards,
    extract_ip,
    get_local_networks,
    is_on_local_network,
    is_public,
    split_multiaddr,
)
from coterie.node.network.connections.links import Link
from coterie.node.network.node import Node
from coterie.node.network.reachability.autonat import AutoNat, DialBackResults
from coterie.node.network.reachability.observed import AddressObservers, Endpoint, Observations
from coterie.node.network.reachability.source_port import AddressProber, PortReuseDialer
from coterie.node.network.report import NatReport, NatType, Reachable
from coterie.node.network.transport.connection import iter_layers
from coterie_protocols.backoff import compute_backoff
from coterie_protocols.identity import PeerId

log = structlog.get_logger(__name__)

POLL_INTERVAL_S: Final = 2.0
SETTLE_S: Final = 1.0
"""The minimum age of a connection before probing, so that the peer's observed address is known."""
PROBE_INTERVAL_S: Final = 900.0
UNREACHABLE_PROBE_INTERVAL_S: Final = 60.0
"""The first probe interval while unreachable. It is short because the user may be setting up port forwarding.

It applies to one peer only. The others are asked as soon as that peer succeeds.
"""
RETRY_S: Final = 15.0
"""The first delay before retrying a peer that gave no result. The peer may have been busy, or may not know us yet."""
RECHECK_INTERVAL_S_MIN: Final = 5.0
"""The minimum age of a probe that a user can have repeated. Members limit the rate of dial-backs."""
RECHECK_WAIT_S_MAX: Final = 2.0
"""How long a user waits for the results. A successful dial-back is quick, but a failing one may have to time out."""
OBSERVED_MAX: Final = 3
CONCURRENT_PROBES_MAX: Final = 3


@dataclass(slots=True)
class _Probe:
    """A dial-back request: when it was sent, on trio's clock, and the addresses it covered."""

    at: float
    addresses: tuple[str, ...]
    repetitions: int = 0
    """The number of earlier requests to the same peer for these addresses. Each doubles the interval."""
    has_result: bool = False
    has_failed: bool = False
    """Whether the result is that the peer could not reach any of the addresses."""


class ReachabilityMonitor:
    """Collects observed addresses and requests dial-backs, periodically and whenever the addresses change."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._autonat = AutoNat(node)
        self._observations = Observations()
        self._dial_backs = DialBackResults()
        self._networks = get_local_networks()
        self._probes: dict[PeerId, _Probe] = {}
        self._recheck_requested = trio.Event()
        self._next_round_ended = trio.Event()
        self._needed_relay = False
        """Whether this peer needed a relay before the local networks last changed."""
        self._was_untestable = False
        """Whether a member could not test this peer's addresses, as happens behind a proxy."""
        self.changed = trio.Event()
        """Set, then replaced, when `reachable` changes."""
        self.port_reuse_dialer = PortReuseDialer(node.host, node.swarm)
        node.dialer.dial_direct = self.port_reuse_dialer
        node.reporters.nat = self._report
        self._observers = AddressObservers(node.connections, self._is_observer, self._record_observation)
        self._prober = AddressProber(
            node.swarm, self.port_reuse_dialer, self._get_unobserved_links, lambda: self._nat != "unknown"
        )

    @property
    def reachable(self) -> Reachable:
        """Whether external peers can dial this peer."""
        return self._dial_backs.get_reachability()

    @property
    def needs_relay(self) -> bool:
        """Whether some external peers cannot dial this peer, or probably cannot. Many networks lack IPv6.

        A change of the local networks, such as a new container bridge, must not cost a reservation that still works.
        """
        if self.reachable != "unknown":
            return self.reachable == "no" or not self._dial_backs.is_reached_over_ipv4()
        behind_gateway = bool(self._observations.get_endpoints(1)) and self._nat != "open"
        return behind_gateway or self._needed_relay or self._was_untestable

    def get_candidates(self) -> tuple[str, ...]:
        """Return the candidate external addresses. Observed ones come first, because peers read only the first few."""
        observed = (endpoint.multiaddr for endpoint in self._observations.get_endpoints(1)[:OBSERVED_MAX])
        advertised = (text for text in self._node.addresses.get_multiaddrs() if CIRCUIT not in text)
        return tuple(dict.fromkeys((*observed, *advertised)))

    def _get_probe_addresses(self) -> tuple[str, ...]:
        """Return the candidates plus the listening ports at the observed IP addresses, for manual port forwarding."""
        forwarded = (
            Endpoint(entry.host, port)
            for entry in self._observations.get_endpoints(1)
            for port in self._get_listen_ports()
        )
        return tuple(dict.fromkeys((*(endpoint.multiaddr for endpoint in forwarded), *self.get_candidates())))

    def is_external(self, link: Link) -> bool:
        """Return whether `link` is a direct connection to a peer outside the local networks."""
        return not is_on_local_network(link.host, self._networks) if link.host else link.is_proxied

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._observers.run)
            nursery.start_soon(self._prober.run)
            nursery.start_soon(self._run_probes)

    async def recheck(self) -> None:
        """Probe now and restart the backoff if this peer needs a relay, because the user may have forwarded a port."""
        if self.needs_relay and self._restart_probes():
            with trio.move_on_after(RECHECK_WAIT_S_MAX):
                await self._next_round_ended.wait()

    def _restart_probes(self) -> bool:
        """Make all probes due, except for very recent ones. Return whether there are any."""
        now, count = trio.current_time(), len(self._probes)
        self._probes = {peer: probe for peer, probe in self._probes.items() if now - probe.at < RECHECK_INTERVAL_S_MIN}
        if len(self._probes) < count:
            self._recheck_requested.set()
        return len(self._probes) < count

    async def _run_probes(self) -> None:
        while True:
            round_ended, self._next_round_ended = self._next_round_ended, trio.Event()
            self._recheck_requested = trio.Event()
            previous = self.reachable
            self._check_networks()
            async with trio.open_nursery() as nursery:
                for link in self._get_due_links()[:CONCURRENT_PROBES_MAX]:
                    nursery.start_soon(self._probe, link)
            self._announce()
            if self.reachable != previous:
                log.info("reachability changed", reachable=self.reachable)
                self.changed.set()
                self.changed = trio.Event()
            round_ended.set()
            with trio.move_on_after(POLL_INTERVAL_S):
                await self._recheck_requested.wait()

    def _check_networks(self) -> None:
        """Discard all observations and results if the local networks have changed, and request new ones."""
        networks = get_local_networks()
        if networks != self._networks:
            self._networks = networks
            self._needed_relay = self.needs_relay
            self._observations.clear()
            self._dial_backs.clear()
            self._probes.clear()
            self._observers.query_all()

    def _get_due_links(self) -> list[Link]:
        """Return the links to probe, members first. A probe is repeated periodically and after address changes."""
        now, addresses, node = trio.current_time(), self._get_probe_addresses(), self._node
        links = [
            link
            for link in (session.rank_links()[0] for session in node.connections)
            if node.is_member(link.peer) or link.peer in node.neighbors
            if now - link.since >= SETTLE_S and self.is_external(link)
        ]
        links.sort(key=lambda link: not node.is_member(link.peer))
        failed = (probe for link in links if (probe := self._probes.get(link.peer)) and probe.has_failed)
        frequent = next(failed, None) if self.reachable == "no" else None
        due = [
            link
            for link in links
            if (probe := self._probes.get(link.peer)) is None
            or probe.addresses != addresses
            or now >= probe.at + _get_probe_interval_s(probe, is_frequent=probe is frequent)
        ]
        self._probes = {peer: entry for peer, entry in self._probes.items() if now < entry.at + 2 * PROBE_INTERVAL_S}
        return due

    async def _probe(self, link: Link) -> None:
        addresses = self._get_probe_addresses()
        previous = self._probes.get(link.peer)
        repetitions = previous.repetitions + 1 if previous and previous.addresses == addresses else 0
        probe = self._probes[link.peer] = _Probe(trio.current_time(), addresses, repetitions)
        reached = await self._autonat.request_dial_back(link, addresses)
        is_member = self._node.is_member(link.peer)
        probe.has_result, probe.has_failed = reached is not None, reached == ""
        # A peer dials back only in the IP version of its connection, and routers filter each version separately.
        if reached is None or (not reached and ":" in link.host and self._expects_inbound_ipv4()):
            self._was_untestable |= is_member
        else:
            self._dial_backs.record(link.peer, reached, is_member, trio.current_time())
        if reached and previous and previous.has_failed and self.reachable == "no":
            self._restart_probes()  # The other peers' failures are probably outdated.

    def _expects_inbound_ipv4(self) -> bool:
        direct = (entry.address for entry in self._node.addresses.get_entries() if entry.source != "relayed")
        return any(is_public(address) and not address.startswith(("/ip6/", "/dns6/")) for address in direct)

    def _announce(self) -> None:
        """Advertise the confirmed addresses, and the observed ones unless this peer is known to be unreachable."""
        may_advertise = self.reachable != "no" and self._nat != "open"
        observed = (endpoint.multiaddr for endpoint in self._observations.get_endpoints()) if may_advertise else ()
        confirmed = (
            address for address in self._dial_backs.get_confirmed_addresses() if address in self._get_probe_addresses()
        )
        self._node.addresses.put("observed", (*confirmed, *observed), "observed or confirmed by other peers")

    @property
    def _nat(self) -> NatType:
        listen_addresses = expand_wildcards(self._node.host.get_transport_addrs())
        local_hosts = {split_multiaddr(str(address))[1] for address in listen_addresses}
        if any(str(extract_ip(address)) in local_hosts for address in self._dial_backs.get_confirmed_addresses()):
            return "open"
        return self._observations.classify_nat(local_hosts)

    def _get_listen_ports(self) -> frozenset[int]:
        return frozenset(int(split_multiaddr(str(address))[3]) for address in self._node.host.get_transport_addrs())

    def _is_observer(self, link: Link) -> bool:
        """Return whether the address that the remote peer observes on `link` is also usable by other peers.

        That is the case only if the connection was dialed from the listening port.
        """
        is_outbound = link.connection.direction is Direction.OUTBOUND
        is_direct = is_outbound and not link.is_proxied
        return is_direct and self.is_external(link) and _get_local_port(link.connection) in self._get_listen_ports()

    def _get_unobserved_links(self) -> list[Link]:
        """Return the external connections to peers that do not see our listening port on any connection."""
        link_groups = (session.links for session in self._node.connections)
        without_observer = (links for links in link_groups if not any(map(self._is_observer, links)))
        return [link for links in without_observer for link in links if self.is_external(link)]

    def _record_observation(self, link: Link, endpoint: Endpoint) -> None:
        self._observations.record(link.peer, link.host, endpoint, trio.current_time())

    def _report(self) -> NatReport:
        endpoints = self._observations.get_endpoints(1)
        observed = tuple(
            f"[{entry.host}]:{entry.port}" if ":" in entry.host else f"{entry.host}:{entry.port}" for entry in endpoints
        )
        return NatReport(self.reachable, self._nat, len(self._dial_backs), observed)


def _get_probe_interval_s(probe: _Probe, *, is_frequent: bool) -> float:
    if probe.has_result and not is_frequent:
        return PROBE_INTERVAL_S
    first_s = UNREACHABLE_PROBE_INTERVAL_S if probe.has_result else RETRY_S
    return compute_backoff(probe.repetitions, first_s, PROBE_INTERVAL_S)


def _get_local_port(connection: SwarmConn) -> int | None:
    """Return the local port of a TCP connection."""
    for layer in iter_layers(connection.muxed_conn):
        if isinstance(layer, trio.SocketStream) and layer.socket.fileno() >= 0:
            return int(layer.socket.getsockname()[1])
    return None
