"""A py-libp2p host hardened against misbehaving peers, restricted to Noise and yamux over TCP.

It works around these py-libp2p defaults:

- secio and plaintext are offered as handshakes, and plaintext lets any peer impersonate another.
- An exception in a stream handler stops the host, and five bytes are enough to cause one.
- Each inbound connection holds a token and a task until the process exits, so the 251st is always rejected.
- The auto-connector dials every address that it has ever received.
- Dials are retried four times. `Reconnector` retries instead, with jitter.
"""

import logging  # noqa: TID251 - silences py-libp2p's loggers
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast
from weakref import WeakKeyDictionary

import structlog
import trio
from libp2p import new_host
from libp2p.abc import ISecureConn, ITransport
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.crypto.x25519 import create_new_key_pair as create_noise_key_pair
from libp2p.host.basic_host import BasicHost
from libp2p.identity.identify.identify import ID as IDENTIFY
from libp2p.identity.identify_push.identify_push import ID_PUSH as IDENTIFY_PUSH
from libp2p.network.config import ConnectionConfig, RetryConfig
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.network.connection.swarm_connection import SwarmConn
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID
from libp2p.peer.peerstore import PeerStoreError
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE
from libp2p.security.noise.transport import Transport as NoiseTransport
from libp2p.stream_muxer.yamux.yamux import PROTOCOL_ID as YAMUX
from libp2p.stream_muxer.yamux.yamux import Yamux
from libp2p.transport.tcp.tcp import TCP

from coterie.node.network.addresses import Multiaddr
from coterie.node.network.connections.dialer import find_root_cause
from coterie.node.network.host.gating import TrustLookup
from coterie.node.network.host.identify import IdentifyHandler
from coterie.node.network.host.inbound_streams import NEGOTIATION_TIMEOUT_S, FaultCallback, InboundStreams
from coterie.node.network.host.pins import require_pinned_library
from coterie.node.network.messaging.multistream import LazyMultiselectClient
from coterie.node.network.report import LiveCounters
from coterie.node.network.settings import NetworkSettings
from coterie.node.network.transport.admission import HostAdmission
from coterie.node.network.transport.allocator import retain_transfer_buffers
from coterie.node.network.transport.connection import attach_transport, enable_tcp_keepalive, patch_remote_addresses
from coterie.node.network.transport.listener import ConnectionHandler, TcpListener, wrap_plain_tcp
from coterie.node.network.transport.muxer import YamuxConnection, patch_flow_control
from coterie.node.network.transport.private_network import KEY_MISMATCH_REASON, PrivateConnection
from coterie.node.network.transport.throttling import (
    MULTISTREAM_PREAMBLE,
    HandshakeLimit,
    ReadThrottle,
    WrongNetworkKey,
)
from coterie.node.network.transport.websocket import WebSocketTransport
from coterie.node.network.transport.websocket import accept as accept_websocket
from coterie.system.patches import patch
from coterie_protocols.identity import SigningKey

if TYPE_CHECKING:
    from libp2p.abc import IMuxedConn, IRawConnection
    from libp2p.io.abc import ReadWriteCloser

log = structlog.get_logger(__name__)

_SILENCED_LOGGERS: Final = ("libp2p", "libp2p.network.auto_connector", "multiaddr")

AddressesFactory = Callable[[Sequence[Multiaddr]], list[Multiaddr]]


def silence_library_logs() -> None:
    """Silence py-libp2p, which logs failed dials and closed streams as errors, partly on loggers with fixed levels."""
    for name in _SILENCED_LOGGERS:
        logging.getLogger(name).setLevel(logging.CRITICAL)
    for name in list(logging.Logger.manager.loggerDict):
        if name.startswith("libp2p."):
            logging.getLogger(name).setLevel(logging.CRITICAL)
    logging.getLogger("libp2p").propagate = True
    logging.getLogger().addFilter(_is_not_from_libp2p)  # Some py-libp2p modules use the root logger.


def _is_not_from_libp2p(record: logging.LogRecord) -> bool:
    return "/libp2p/" not in record.pathname


@dataclass(frozen=True, slots=True)
class HostPolicy:
    """The trust lookup, admission control and callbacks that the host needs."""

    nursery: trio.Nursery
    get_trust: TrustLookup
    admission: HostAdmission
    on_fault: FaultCallback
    counters: LiveCounters


def make_host(key: SigningKey, settings: NetworkSettings, announced: AddressesFactory, policy: HostPolicy) -> BasicHost:
    """Create a host without starting it. Raise RuntimeError if py-libp2p is not the pinned version."""
    require_pinned_library()
    silence_library_logs()
    patch_flow_control()
    patch_remote_addresses()
    retain_transfer_buffers()
    pair = create_new_key_pair(key.seed)
    host = cast(
        BasicHost,
        new_host(
            key_pair=pair,
            sec_opt={NOISE: NoiseTransport(pair, noise_privkey=create_noise_key_pair().private_key)},
            muxer_opt={cast(Any, YAMUX): Yamux},
            listen_addrs=[Multiaddr("/ip4/127.0.0.1/tcp/0")],  # Selects the transport; `run` gets the real addresses.
            connection_config=_build_connection_config(settings),
            addrs_factory=cast(Any, announced),
            disable_identify_address_discovery=True,
        ),
    )
    swarm = cast(Swarm, host.get_network())
    patch(host, get_addrs=partial(_get_identify_addresses, host, announced))
    swarm.set_resource_manager(None)  # The default manager leaks a slot on every rejection.
    patch(swarm, retry_config=RetryConfig(max_retries=0))
    _disable_auto_connector(swarm)
    _replace_streams(host, swarm, settings, policy)
    _replace_connections(swarm, settings, policy)
    _install_lazy_multiselect(host, swarm)
    _guard_handshakes(swarm, settings.network_key, policy.counters)
    return host


def _install_lazy_multiselect(host: BasicHost, swarm: Swarm) -> None:
    upgrader = cast(Any, swarm.upgrader)
    for negotiator in (host, upgrader.security_multistream._selector, upgrader.muxer_multistream._selector):
        patch(negotiator, multiselect_client=LazyMultiselectClient())


def _guard_handshakes(swarm: Swarm, key: bytes | None, counters: LiveCounters) -> None:
    """Apply the handshake size limit and the private network key to every connection, including relayed ones."""
    secure, multiplex = swarm.upgrader.upgrade_security, swarm.upgrader.upgrade_connection
    limits = WeakKeyDictionary[ISecureConn, HandshakeLimit]()

    async def secure_with_limit(raw: "IRawConnection", is_initiator: bool, peer: ID | None = None) -> ISecureConn:
        limit = HandshakeLimit(raw, b"" if key else MULTISTREAM_PREAMBLE)
        try:
            secured = await secure(PrivateConnection(raw, key) if key else raw, is_initiator, peer)
        except Exception as error:  # py-libp2p wraps our exception in various types.
            if isinstance(find_root_cause(error), WrongNetworkKey):
                counters.dropped[KEY_MISMATCH_REASON] += 1
            raise
        limits[secured] = limit
        return secured

    async def multiplex_and_lift_limit(secured: ISecureConn, peer: ID) -> "IMuxedConn":
        muxed = await multiplex(secured, peer)
        limits.pop(secured).lift()
        return muxed

    patch(swarm.upgrader, upgrade_security=secure_with_limit, upgrade_connection=multiplex_and_lift_limit)


def _get_identify_addresses(host: BasicHost, announced: AddressesFactory) -> list[Multiaddr]:
    """Return the addresses for identify. py-libp2p's own method would report a relay's address as ours."""
    peer_suffix = Multiaddr(f"/p2p/{host.get_id()}")
    return [address.encapsulate(peer_suffix) for address in announced(host.get_transport_addrs())]


def _build_connection_config(settings: NetworkSettings) -> ConnectionConfig:
    return ConnectionConfig(
        max_connections=settings.connections_max,
        min_connections=0,
        low_watermark=0,
        high_watermark=settings.connections_max,
        max_connections_per_peer=settings.connections_max,  # Enforced on admission, not by py-libp2p's sweep.
        inbound_upgrade_timeout=settings.handshake_timeout_s,
        outbound_upgrade_timeout=settings.handshake_timeout_s,
        outbound_stream_protocol_negotiation_timeout=NEGOTIATION_TIMEOUT_S,
    )


def _disable_auto_connector(swarm: Swarm) -> None:
    # py-libp2p's `record_disconnect` records entries and never discards them.
    patch(swarm.auto_connector, maybe_connect=_async_noop, record_disconnect=_noop)


def _noop(_: ID) -> None:
    """Do nothing. Replaces an unneeded py-libp2p callback."""


async def _async_noop(*_: object) -> None:
    """Do nothing. Replaces an unneeded py-libp2p coroutine."""


def _replace_streams(host: BasicHost, swarm: Swarm, settings: NetworkSettings, policy: HostPolicy) -> None:
    streams = InboundStreams(host, settings, policy.get_trust, policy.on_fault)
    streams.register(IDENTIFY, IdentifyHandler(host, settings, policy.get_trust).handle_stream)
    host.remove_stream_handler(IDENTIFY_PUSH)
    swarm.set_stream_handler(cast(Any, streams.handle))
    patch(host, set_stream_handler=streams.register)

    def clear_peer_data(connection: SwarmConn) -> None:
        """Free the peerstore entry, which would otherwise retain 30 kB for every DHT node ever contacted."""
        on_disconnected(connection)
        peer = connection.muxed_conn.peer_id
        if not swarm.get_connections(peer):
            with suppress(PeerStoreError):
                swarm.peerstore.clear_peerdata(peer)

    on_disconnected = host._on_notifee_disconnected
    # Our components query new peers. If py-libp2p also did, each connection would cost 10% more.
    patch(host, _on_notifee_connected=_async_noop, _on_notifee_disconnected=clear_peer_data)
    # These unused notifications would spawn eight tasks per stream.
    patch(swarm, notify_opened_stream=_async_noop, notify_closed_stream=_async_noop)


def _replace_connections(swarm: Swarm, settings: NetworkSettings, policy: HostPolicy) -> None:
    add, throttle = swarm.add_conn, ReadThrottle(settings, policy.get_trust)

    async def add_patched(muxed_conn: Yamux, direction: str = "unknown") -> SwarmConn:
        attach_transport(muxed_conn, YamuxConnection(muxed_conn, throttle))
        enable_tcp_keepalive(muxed_conn)
        return await add(muxed_conn, direction)

    async def accept(closer: "ReadWriteCloser", listener: Multiaddr) -> None:
        """Upgrade an inbound connection and wait until it ends. py-libp2p's handler waits until the swarm stops."""
        raw = RawConnection(closer, initiator=False)
        try:
            await swarm.upgrade_inbound_raw_conn(raw, listener)
        except Exception as error:  # noqa: BLE001 - py-libp2p raises many unrelated types
            log.debug("inbound connection failed", reason=repr(error))
            await raw.close()

    patch(swarm, add_conn=add_patched, _handle_inbound_connection=accept)
    _replace_listeners(swarm, settings, policy)
    for transport in swarm.transport_manager.get_transports():
        _limit_dial_time(transport, settings.dial_timeout_s)


def _limit_dial_time(transport: ITransport, timeout_s: float) -> None:
    """Apply a connect timeout to `transport`, separate from the longer handshake timeout."""

    def add_timeout(dial: Callable[..., Awaitable[object]]) -> Callable[..., Awaitable[object]]:
        async def dial_with_timeout(*arguments: object) -> object:
            with trio.fail_after(timeout_s):
                return await dial(*arguments)

        return dial_with_timeout

    patch(transport, dial=add_timeout(transport.dial))
    if isinstance(transport, TCP):
        patch(transport, dial_with_source=add_timeout(transport.dial_with_source))


def _replace_listeners(swarm: Swarm, settings: NetworkSettings, policy: HostPolicy) -> None:
    def tcp(handler: ConnectionHandler) -> TcpListener:
        return TcpListener(handler, wrap_plain_tcp, policy.nursery, policy.admission, policy.counters)

    def websocket(handler: ConnectionHandler) -> TcpListener:
        return TcpListener(handler, accept_websocket, policy.nursery, policy.admission, policy.counters, suffix="/ws")

    for transport in swarm.transport_manager.get_transports():
        if isinstance(transport, TCP):
            patch(transport, create_listener=tcp)
    swarm.transport_manager.add_transport(WebSocketTransport(websocket, settings.dns_server))
