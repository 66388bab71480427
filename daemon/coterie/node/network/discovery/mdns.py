"""Zero-configuration discovery of members on the local network through multicast DNS.

To outsiders, this peer looks like any libp2p node with a random name: a `_p2p._udp.local` service whose TXT record
lists its addresses (github.com/libp2p/specs, discovery/mdns.md). Members can compute the name, so only members are
dialed.

py-libp2p's mDNS blocks the event loop at startup, invokes callbacks on other threads and handles only one address. This
module uses `zeroconf` directly, which runs an asyncio loop in its own thread. `_RecordListener` passes its results to
trio.
"""

from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog
import trio
from zeroconf import Error as ZeroconfError
from zeroconf import RecordUpdate, RecordUpdateListener, ServiceInfo, Zeroconf
from zeroconf._dns import DNSQuestion, DNSText
from zeroconf._protocol.outgoing import DNSOutgoing

from coterie.node.network.addresses import (
    ADDRESS_CHARACTERS_MAX,
    ADDRESSES_MAX,
    PeerInfo,
    expand_wildcards,
    extract_ip,
    split_multiaddr,
)
from coterie.node.network.discovery.membership_handshake import MembershipHandshake
from coterie.node.network.node import Node
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId, decode_peer_id_untrusted
from coterie_protocols.membership.rendezvous import derive_local_name, get_active_epochs

log = structlog.get_logger(__name__)

SERVICE: Final = "_p2p._udp.local."
TEXT_BYTES_MAX: Final = 4096
_KEY: Final = b"dnsaddr="
_STRING_BYTES_MAX: Final = 255

METHOD: Final = "mdns"
STARTUP_QUERIES: Final = 2
"""The number of queries after the first one, which is sent before the service is registered."""
QUERY_INTERVAL_S: Final = 1.0
CHECK_INTERVAL_S: Final = 30.0
"""The interval at which to check for interface or name changes and to query for missing members."""
RESPONSE_WAIT_S: Final = 1.0
"""How long to wait for responses. RFC 6762, section 6, allows a delay of half a second."""
CLOSE_TIMEOUT_S: Final = 1.0
RECORDS_QUEUED_MAX: Final = 64
"""The maximum number of unprocessed records. The oldest are dropped first."""
SEEN_MAX: Final = 256
HANDSHAKES_MAX: Final = 8
_QUERY, _PTR, _IN = 0, 12, 1


@dataclass(frozen=True, slots=True)
class _LocalRecords:
    """The advertised service: its interfaces, instance names, port and TXT record."""

    interfaces: tuple[str, ...]
    names: tuple[str, ...]
    port: int
    text: bytes


class MdnsDiscovery:
    """Advertises this peer on the local network and connects to the members that it discovers."""

    def __init__(self, node: Node, handshake: MembershipHandshake) -> None:
        self._node = node
        self._handshake = handshake
        self._received: deque[tuple[str, bytes]] = deque(maxlen=RECORDS_QUEUED_MAX)
        self._record_received = trio.Event()
        self._seen: dict[PeerId, PeerInfo] = {}
        self._handshakes: set[PeerId] = set()
        self._query: Callable[[], None] = lambda: None

    async def find_peers(self) -> list[PeerInfo]:
        """Send a query and return the members that respond. Each is dialed as soon as its response arrives."""
        self._seen.clear()
        self._query()
        await trio.sleep(RESPONSE_WAIT_S)
        return list(self._seen.values())

    async def run(self) -> None:
        """Run until cancelled."""
        last_error = ""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._process_records, nursery)
            while True:
                records = self._build_local_records()
                if records is None:
                    await self._wait_for_change()
                    continue
                try:
                    async with self._advertise(records):
                        await self._query_until_changed(records)
                except (OSError, ZeroconfError) as error:  # For example, an interface has just disappeared.
                    emit = log.debug if last_error == str(error) else log.warning
                    emit("mDNS failed; members on the local network cannot discover this peer", reason=str(error))
                    last_error = str(error)
                    await self._wait_for_change()

    async def _query_until_changed(self, records: _LocalRecords) -> None:
        """Send the startup queries, then query periodically while members are missing.

        Return when the local records change.
        """
        for _ in range(STARTUP_QUERIES):
            self._query()
            await trio.sleep(QUERY_INTERVAL_S)
        while self._build_local_records() == records:
            if self._node.missing():
                self._query()
            await self._wait_for_change()

    async def _wait_for_change(self) -> None:
        """Wait for an address or alias change, or for `CHECK_INTERVAL_S`."""
        with trio.move_on_after(CHECK_INTERVAL_S):
            async with trio.open_nursery() as nursery:
                for changed in (self._node.addresses.changed, self._node.aliases.changed):
                    nursery.start_soon(_cancel_when_set, changed, nursery.cancel_scope)

    def _build_local_records(self) -> _LocalRecords | None:
        """Return the records to advertise, or None if there is no suitable interface."""
        loopback = self._node.settings.mdns == "loopback"
        bound = map(str, expand_wildcards(self._node.host.get_transport_addrs()))
        addresses = [text for text in bound if (ip := extract_ip(text)) and ip.is_loopback == loopback]
        interfaces = [split_multiaddr(text)[1] for text in addresses if text.startswith("/ip4/")]
        if not interfaces:
            return None
        return _LocalRecords(
            interfaces=tuple(dict.fromkeys(interfaces)),
            names=self._get_instance_names(self._node.peer_id),
            port=int(split_multiaddr(addresses[0])[3]),
            text=encode_txt_record(self._node.peer_id, addresses),
        )

    def _get_instance_names(self, peer: PeerId) -> tuple[str, ...]:
        epochs, aliases = get_active_epochs(self._node.wall_ms()), self._node.aliases.current.published
        return tuple(derive_local_name(alias, epoch, peer) for alias in aliases for epoch in epochs)

    @asynccontextmanager
    async def _advertise(self, records: _LocalRecords) -> AsyncGenerator[None]:
        """Respond to queries and enable `_query` for the duration of the context. May raise OSError."""
        zeroconf = await trio.to_thread.run_sync(
            partial(Zeroconf, interfaces=list(records.interfaces), use_asyncio=False)
        )
        try:
            zeroconf.add_listener(_RecordListener(self._received, self._wake), None)
            self._query = partial(_send_query, zeroconf)
            self._query()
            for name in records.names:
                await trio.to_thread.run_sync(_register, zeroconf, name, records, abandon_on_cancel=True)
            yield
        finally:
            self._query = lambda: None
            with trio.CancelScope(deadline=trio.current_time() + CLOSE_TIMEOUT_S, shield=True):
                await trio.to_thread.run_sync(zeroconf.close, abandon_on_cancel=True)

    def _wake(self) -> None:
        self._record_received.set()

    async def _process_records(self, nursery: trio.Nursery) -> None:
        while True:
            await self._record_received.wait()
            self._record_received = trio.Event()
            while self._received:
                info = self._parse_member_untrusted(*self._received.popleft())
                if info is not None:
                    self._on_member_found(info, nursery)

    def _parse_member_untrusted(self, name: str, text: bytes) -> PeerInfo | None:
        """Return the advertised peer if it is a known member or uses a name that only members can compute.

        Known members are accepted under any name, because a member that was offline when the aliases rotated still uses
        an old name. Forged addresses only cost a few failed dials, because the handshake authenticates the peer.
        """
        try:
            info = decode_txt_record_untrusted(text)
        except BadMessage:
            return None
        if info.peer == self._node.peer_id:
            return None
        if not self._node.is_member(info.peer) and name not in self._get_instance_names(info.peer):
            return None
        loopback = self._node.settings.mdns == "loopback"
        addresses = [text for text in info.addresses if (ip := extract_ip(text)) and ip.is_loopback == loopback]
        return PeerInfo(info.peer, tuple(addresses))

    def _on_member_found(self, info: PeerInfo, nursery: trio.Nursery) -> None:
        if len(self._seen) < SEEN_MAX:
            self._seen[info.peer] = info
        is_handled = self._node.connections.get_session(info.peer) is not None or info.peer in self._handshakes
        if not is_handled and len(self._handshakes) < HANDSHAKES_MAX:
            self._handshakes.add(info.peer)
            nursery.start_soon(self._connect, info)

    async def _connect(self, info: PeerInfo) -> None:
        try:
            await self._handshake.connect_and_verify(info, METHOD)
        finally:
            self._handshakes.discard(info.peer)


async def _cancel_when_set(event: trio.Event, scope: trio.CancelScope) -> None:
    await event.wait()
    scope.cancel()


class _RecordListener(RecordUpdateListener):
    """Passes the TXT records of libp2p nodes from the zeroconf thread to trio."""

    def __init__(self, received: deque[tuple[str, bytes]], wake: Callable[[], None]) -> None:
        self._received = received
        self._wake = wake
        self._trio = trio.lowlevel.current_trio_token()

    def async_update_records(self, zc: Zeroconf, now: float, records: list[RecordUpdate]) -> None:
        """Handle the records of one packet. Called on the zeroconf thread."""
        txt_records = [update.new for update in records if isinstance(update.new, DNSText)]
        libp2p_records = [
            (text.name.lower().removesuffix(f".{SERVICE}"), text.text) for text in txt_records if _is_libp2p(text)
        ]
        if libp2p_records:
            self._received.extend(libp2p_records)
            with suppress(trio.RunFinishedError):
                self._trio.run_sync_soon(self._wake, idempotent=True)


def encode_txt_record(peer: PeerId, addresses: Iterable[str]) -> bytes:
    """Encode up to `ADDRESSES_MAX` addresses as the length-prefixed strings of a TXT record."""
    strings = (_KEY + f"{address}/p2p/{peer}".encode() for address in addresses)
    valid = [string for string in strings if len(string) <= _STRING_BYTES_MAX]
    return b"".join(bytes([len(string)]) + string for string in valid[:ADDRESSES_MAX])


def decode_txt_record_untrusted(text: bytes) -> PeerInfo:
    """Decode a TXT record. Raise BadMessage unless it names exactly one peer with a supported ID."""
    addresses: dict[str, None] = {}
    peers: set[str] = set()
    for string in _iter_strings(text[:TEXT_BYTES_MAX]):
        address, separator, peer = string.removeprefix(_KEY).decode(errors="replace").rpartition("/p2p/")
        if string.startswith(_KEY) and separator and len(address) <= ADDRESS_CHARACTERS_MAX:
            peers.add(peer)
            addresses[address] = None
    if len(peers) != 1:
        raise BadMessage("the TXT record must name exactly one peer")
    return PeerInfo(decode_peer_id_untrusted(peers.pop()), tuple(addresses)[:ADDRESSES_MAX])


def _iter_strings(text: bytes) -> Iterator[bytes]:
    while text:
        length = text[0]
        yield text[1 : 1 + length]
        text = text[1 + length :]


def _is_libp2p(text: DNSText) -> bool:
    return text.name.lower().endswith(f".{SERVICE}")


def _register(zeroconf: Zeroconf, name: str, records: _LocalRecords) -> None:
    """Register and announce the service under `name`. Blocks for a second or two."""
    info = ServiceInfo(
        SERVICE,
        f"{name}.{SERVICE}",
        port=records.port,
        properties=records.text,
        server=f"{name}.local.",
        parsed_addresses=list(records.interfaces),
    )
    zeroconf.register_service(info, cooperating_responders=True)  # The names are unique, so skip conflict probing.


def _send_query(zeroconf: Zeroconf) -> None:
    query = DNSOutgoing(_QUERY)
    query.add_question(DNSQuestion(SERVICE, _PTR, _IN))
    zeroconf.send(query)
