"""The connection table, which reports when a peer's first connection opens and its last one closes."""

from collections import Counter
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final, cast
from weakref import WeakSet

import structlog
import trio
from libp2p.abc import INotifee
from libp2p.network.connection.swarm_connection import SwarmConn
from libp2p.network.stream.net_stream import NetStream

from coterie.node.network.connections.links import Link, PeerSession, get_route
from coterie.node.network.host.gating import Trust, TrustLookup
from coterie.node.network.report import LiveCounters
from coterie.node.network.settings import NetworkSettings
from coterie.node.network.transport.admission import Denylist, HostAdmission
from coterie.node.network.transport.connection import get_transport
from coterie.node.ports.network import Deliver
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import PeerConnected, PeerDisconnected

if TYPE_CHECKING:
    from libp2p.abc import INetConn, INetStream, INetwork

    from coterie.node.network.addresses import Multiaddr

log = structlog.get_logger(__name__)

PENDING_SESSIONS_MAX: Final = 4
"""The maximum number of sessions per peer with undelivered events. A peer that reconnects faster is rejected."""


class ConnectionTable(INotifee):
    """The live connections, each monitored by its own task."""

    def __init__(
        self,
        local_peer: PeerId,
        settings: NetworkSettings,
        nursery: trio.Nursery,
        deliver: Deliver,
        get_trust: TrustLookup,
        admission: HostAdmission,
        counters: LiveCounters,
    ) -> None:
        self.local_peer = local_peer
        self._settings = settings
        self._nursery = nursery
        self._deliver = deliver
        self._get_trust = get_trust
        self._admission = admission
        self._denylist = Denylist(settings.deny)
        self._counters = counters
        self._sessions: dict[PeerId, PeerSession] = {}
        self._last_sessions: dict[PeerId, PeerSession] = {}
        self._pending_sessions = Counter[PeerId]()
        self._links: dict[SwarmConn, Link] = {}
        self._aborted = WeakSet[SwarmConn]()
        """Connections aborted locally. py-libp2p may still deliver their streams, which must not re-register them."""
        self._banned_until = BoundedCache[PeerId, float](settings.penalties_max, lru=False)
        self.on_session: Callable[[PeerSession], None] = lambda _: None
        self.link_watchers: list[Callable[[Link], None]] = []

    def __len__(self) -> int:
        return len(self._links)

    def __iter__(self) -> Iterator[PeerSession]:
        return iter(list(self._sessions.values()))

    def peers(self) -> frozenset[PeerId]:
        """Return the peers that have a live connection."""
        return frozenset(self._sessions)

    def get_session(self, peer: PeerId) -> PeerSession | None:
        """Return the session of `peer` if it is connected."""
        return self._sessions.get(peer)

    def admit(self, connection: SwarmConn) -> Link | None:
        """Return the link for `connection`, creating it if needed. Return None if it is closed or rejected."""
        if link := self._links.get(connection):
            return link
        peer, transport = PeerId(connection.muxed_conn.peer_id.to_base58()), get_transport(connection.muxed_conn)
        if connection.is_closed or connection in self._aborted or self._nursery.cancel_scope.cancel_called:
            return None
        link = Link(peer, connection, transport, trio.current_time(), get_route(connection))
        if reason := self._get_rejection_reason(link):
            self._counters.dropped[reason] += 1
            self._aborted.add(connection)
            transport.abort()
            return None
        self._links[connection] = link
        self._add_to_session(link)
        for watcher in self.link_watchers:
            watcher(link)
        self._nursery.start_soon(self._watch, link)
        return link

    def get_link(self, stream: "INetStream") -> Link | None:
        """Return the link that carries `stream`, or None if it is closed or rejected."""
        connection = cast(NetStream, stream).swarm_conn
        return self.admit(connection) if connection else None

    def abort(self, link: Link) -> None:
        """Close the connection immediately."""
        self._aborted.add(link.connection)
        self._detach(link)
        link.coterie_transport.abort()

    def abort_all(self) -> None:
        """Close all connections immediately."""
        for link in list(self._links.values()):
            self.abort(link)

    def disconnect(self, peer: PeerId) -> None:
        """Close all connections to `peer` without banning it."""
        if session := self._sessions.get(peer):
            for link in list(session.links):
                self.abort(link)

    def probe_all(self) -> None:
        """Ping every connection and abort those that receive nothing within `probe_timeout_s`."""
        for link in list(self._links.values()):
            self._nursery.start_soon(self._probe, link)

    async def _probe(self, link: Link) -> None:
        if not await link.coterie_transport.ping(self._settings.probe_timeout_s):
            self._counters.dropped["dead connection"] += 1
            self.abort(link)

    def drop(self, peer: PeerId) -> None:
        """Close all connections to `peer` and reject new ones for `penalty_s`."""
        self._banned_until.put(peer, trio.current_time() + self._settings.penalty_s)
        if session := self._sessions.get(peer):
            for link in list(session.links):
                self.close_for_violation(link, "the peer was dropped")

    def get_ban_remaining_s(self, peer: PeerId) -> float:
        """Return the remaining duration of the ban on `peer`, or 0 if there is none."""
        remaining_s = self._banned_until.get(peer, 0.0) - trio.current_time()
        if remaining_s <= 0:
            self._banned_until.discard(peer)
        return max(0.0, remaining_s)

    def record_fault(self, link: Link, reason: str) -> None:
        """Count a protocol violation, and close the connection after more than `faults_max`."""
        self._counters.dropped[reason] += 1
        link.faults += 1
        if link.faults > self._settings.faults_max:
            self.close_for_violation(link, reason)

    def close_for_violation(self, link: Link, reason: str) -> None:
        """Close a misbehaving peer's connection. For an untrusted peer, penalize its host and log at debug level."""
        is_untrusted = self._is_untrusted(link)
        emit = log.debug if is_untrusted else log.info
        emit("closing connection", peer=link.peer, reason=reason)
        if link.host and is_untrusted:
            self._admission.penalize(link.host, trio.current_time())
        self.abort(link)

    def _is_untrusted(self, link: Link) -> bool:
        return self._get_trust(link.peer) is Trust.UNTRUSTED

    def _get_rejection_reason(self, link: Link) -> str:
        peer = link.peer
        if peer == self.local_peer:  # It would count as a connected member, and hide that this peer is isolated.
            return "own peer ID"
        if self._denylist.has_peer(peer) or self._denylist.has_host(link.host):
            return "denied peer"
        if self.get_ban_remaining_s(peer):
            return "refused peer"
        if self._pending_sessions[peer] >= PENDING_SESSIONS_MAX and peer not in self._sessions:
            return "restless peer"
        session = self._sessions.get(peer)
        if session and len(session.links) >= self._settings.connections_per_peer_max:
            return "too many connections"
        if self._is_untrusted(link):
            self._evict_untrusted(link)
        return ""

    def _evict_untrusted(self, new_link: Link) -> None:
        """If there are too many untrusted connections, close the oldest connection of the host that has the most."""
        untrusted = [link for link in self._links.values() if self._is_untrusted(link)]
        if len(untrusted) >= self._settings.untrusted_connections_max:
            hosts = Counter(link.host for link in (*untrusted, new_link))
            self._counters.dropped["too many strangers"] += 1
            self.abort(max(untrusted, key=lambda link: (hosts[link.host], -link.since)))

    def _add_to_session(self, link: Link) -> None:
        session = self._sessions.get(link.peer)
        if session is None:
            outbox, queued = trio.open_memory_channel[bytes](self._settings.frames_queued_max)
            session = PeerSession(link.peer, outbox, queued, self._last_sessions.get(link.peer))
            self._sessions[link.peer] = self._last_sessions[link.peer] = session
            self._pending_sessions[link.peer] += 1
            self._nursery.start_soon(self._deliver_session_events, session)
            self.on_session(session)
        session.links.append(link)

    def _detach(self, link: Link) -> None:
        if self._links.pop(link.connection, None) is None:
            return
        if link.host and self._get_trust(link.peer) is Trust.MEMBER:
            self._admission.mark_member_host(link.host)
        session = self._sessions[link.peer]
        session.links.remove(link)
        session.received_bytes += link.coterie_transport.received_bytes
        session.sent_bytes += link.coterie_transport.sent_bytes
        if not session.links:
            del self._sessions[link.peer]
            session.outbox.close()
            session.closed.set()

    async def _deliver_session_events(self, session: PeerSession) -> None:
        """Deliver this session's connect and disconnect events, after the events of the peer's previous session."""
        if session.previous:
            await session.previous.events_delivered.wait()
            session.previous = None
        if not session.closed.is_set():
            await self._deliver(PeerConnected(session.peer))
            session.connect_delivered.set()
            await session.closed.wait()
            await self._deliver(PeerDisconnected(session.peer))
        session.connect_delivered.set()  # Release waiters if the session closed before it was reported.
        session.events_delivered.set()
        self._pending_sessions -= Counter([session.peer])
        if self._last_sessions[session.peer] is session:
            del self._last_sessions[session.peer]

    async def _watch(self, link: Link) -> None:
        """Monitor a connection until it ends: expire untrusted peers and ping idle ones."""
        try:
            while not link.connection.is_closed:
                with trio.move_on_after(self._get_check_delay_s(link)):
                    await link.connection.event_closed.wait()
                    return
                if self._is_expired(link):
                    self._counters.dropped["stranger stayed"] += 1
                    return
                if self._get_idle_s(link) >= self._settings.watchdog_interval_s and not await self._is_alive(link):
                    self._counters.dropped["silent peer"] += 1
                    return
        finally:
            self.abort(link)

    def _get_check_delay_s(self, link: Link) -> float:
        wait_s = self._settings.watchdog_interval_s - self._get_idle_s(link)
        if self._is_untrusted(link):
            wait_s = min(wait_s, link.since + self._settings.untrusted_s_max - trio.current_time())
        return max(0.0, wait_s)

    def _get_idle_s(self, link: Link) -> float:
        return trio.current_time() - link.coterie_transport.last_received_at

    def _is_expired(self, link: Link) -> bool:
        age_s = trio.current_time() - link.since
        return age_s >= self._settings.untrusted_s_max and self._is_untrusted(link)

    async def _is_alive(self, link: Link) -> bool:
        """Ping up to twice, because a busy machine may respond late. Any received byte counts as a response."""
        timeout_s = self._settings.ping_timeout_s
        return await link.coterie_transport.ping(timeout_s) or await link.coterie_transport.ping(timeout_s)

    async def connected(self, network: "INetwork", conn: "INetConn") -> None:
        """Handle py-libp2p's notification of a new connection."""
        if isinstance(conn, SwarmConn):
            self.admit(conn)

    async def disconnected(self, network: "INetwork", conn: "INetConn") -> None:
        """Do nothing: `_watch` detects the disconnect earlier."""

    async def opened_stream(self, network: "INetwork", stream: "INetStream") -> None:
        """Do nothing."""

    async def closed_stream(self, network: "INetwork", stream: "INetStream") -> None:
        """Do nothing."""

    async def listen(self, network: "INetwork", multiaddr: "Multiaddr") -> None:
        """Do nothing."""

    async def listen_close(self, network: "INetwork", multiaddr: "Multiaddr") -> None:
        """Do nothing."""
