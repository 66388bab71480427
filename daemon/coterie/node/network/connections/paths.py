"""Reports the path to each connected member, and why the dials to the other members failed."""

from collections.abc import Callable, Collection, Sequence
from typing import Final

from coterie.node.network.addresses import CIRCUIT, get_local_networks, is_local, parse_dialable_untrusted
from coterie.node.network.connections.address_book import ADDRESSES_MAX, PEERS_MAX, AddressBook
from coterie.node.network.connections.dialer import DialAttempt
from coterie.node.network.connections.links import Link, PeerSession, Route
from coterie.node.network.connections.proxy_dialer import ProxyDialer
from coterie.node.network.connections.table import ConnectionTable
from coterie.node.network.report import DialReport, PathReport, UnreachedReport
from coterie.node.network.transport.connection import find_circuit
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.identity import PeerId

FAILURES_MAX: Final = 2 * ADDRESSES_MAX
"""The number of failures kept per member. Each address is dialed directly, and may be dialed through a proxy."""

Failures = dict[tuple[str, bool], DialAttempt]
"""The last failed dial, by address and by whether it used the proxy."""


class PathReporter:
    """Remembers the failed dials to each member since its last connection."""

    def __init__(
        self, connections: ConnectionTable, address_book: AddressBook, is_member: Callable[[PeerId], bool]
    ) -> None:
        self._connections = connections
        self._address_book = address_book
        self._is_member = is_member
        self._failures = BoundedCache[PeerId, Failures](PEERS_MAX["member"])
        connections.link_watchers.append(lambda link: self._failures.discard(link.peer))

    def record_attempt(self, attempt: DialAttempt) -> None:
        peer = attempt.peer
        if attempt.outcome in ("failed", "timeout") and self._is_member(peer):
            failures = self._failures.get(peer) or self._failures.put(peer, {})
            failures[attempt.address, attempt.is_proxied] = attempt
            if len(failures) > FAILURES_MAX:
                del failures[next(iter(failures))]

    def report_paths(self, members: Sequence[PeerId]) -> tuple[PathReport, ...]:
        """Describe the best connection to each of `members` that is connected."""
        return tuple(_report_path(session) for session in map(self._connections.get_session, members) if session)

    def report_unreached(
        self, wanted: Collection[PeerId], own: Collection[str], proxy: ProxyDialer | None
    ) -> tuple[UnreachedReport, ...]:
        """Describe the addresses of each of `wanted` that is not connected. `own` are this peer's addresses."""
        networks, unreached = get_local_networks(), list[UnreachedReport]()

        def is_nearby(address: str) -> bool:
            return is_local(address, networks) and address not in own  # Container bridges look alike on all machines.

        for peer in sorted(set(wanted) - self._connections.peers()):
            failures = self._failures.get(peer) or {}
            addresses = self._address_book.get_addresses(peer)
            planned = [(address, False) for address in addresses]
            dialable = (address for address in addresses if parse_dialable_untrusted(address, peer))
            planned += [(address, True) for address in dialable if proxy.can_dial(peer, address)] if proxy else []
            dials = [
                DialReport(address, is_nearby(address), attempt.reason, is_proxied)
                for (address, is_proxied), attempt in failures.items()
            ]
            dials += [
                DialReport(address, is_nearby(address), is_proxied=is_proxied)
                for address, is_proxied in planned
                if (address, is_proxied) not in failures
            ]
            dials.sort(key=lambda dial: CIRCUIT in dial.address)
            unreached.append(UnreachedReport(peer, tuple(dials)))
        return tuple(unreached)


def _report_path(session: PeerSession) -> PathReport:
    link: Link = session.rank_links()[0]
    circuit = find_circuit(link.connection.muxed_conn)
    transports = [each.coterie_transport for each in session.links]
    return PathReport(
        peer=session.peer,
        route="limited" if link.route is Route.LIMITED else "relayed" if circuit else "direct",
        relay=circuit.relay if circuit else None,
        is_proxied=link.is_proxied,
        rtt_s=link.coterie_transport.rtt_s or None,
        received_bytes=session.received_bytes + sum(transport.received_bytes for transport in transports),
        sent_bytes=session.sent_bytes + sum(transport.sent_bytes for transport in transports),
    )
