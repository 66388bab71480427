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

from coterie.network.connections.links import Contact, Link, way_of
from coterie.network.host.gating import Trust, TrustOf
from coterie.network.report import Tally
from coterie.network.settings import NetworkSettings
from coterie.network.transport.admission import Denied, HostAdmission
from coterie.network.transport.carriers import carrier_of
from coterie.ports.network import Deliver
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import PeerConnected, PeerDisconnected

if TYPE_CHECKING:
    from libp2p.abc import INetConn, INetStream, INetwork

    from coterie.network.addresses import Multiaddr

log = structlog.get_logger(__name__)

UNTOLD_MAX: Final = 4
"""The maximum number of sessions per peer with undelivered events. A peer that reconnects faster is rejected."""


class Connections(INotifee):
    """The live connections, each monitored by its own task."""

    def __init__(
        self,
        settings: NetworkSettings,
        nursery: trio.Nursery,
        deliver: Deliver,
        get_trust: TrustOf,
        admission: HostAdmission,
        counters: Tally,
    ) -> None:
        self._settings = settings
        self._nursery = nursery
        self._deliver = deliver
        self._trust_of = get_trust
        self._admission = admission
        self._denied = Denied(settings.deny)
        self._tally = counters
        self._contacts: dict[PeerId, Contact] = {}
        self._last: dict[PeerId, Contact] = {}
        self._untold = Counter[PeerId]()
        self._links: dict[SwarmConn, Link] = {}
        self._over = WeakSet[SwarmConn]()
        """Connections aborted locally. py-libp2p may still deliver their streams, which must not re-register them."""
        self._refused_until = BoundedCache[PeerId, float](settings.penalties_max, lru=False)
        self.on_contact: Callable[[Contact], None] = lambda _: None
        self.link_watchers: list[Callable[[Link], None]] = []

    def __len__(self) -> int:
        return len(self._links)

    def __iter__(self) -> Iterator[Contact]:
        return iter(list(self._contacts.values()))

    def peers(self) -> frozenset[PeerId]:
        """Return the peers that have a live connection."""
        return frozenset(self._contacts)

    def contact(self, peer: PeerId) -> Contact | None:
        """Return the session of `peer` if it is connected."""
        return self._contacts.get(peer)

    def admit(self, connection: SwarmConn) -> Link | None:
        """Return the link for `connection`, creating it if needed. Return None if it is closed or rejected."""
        if link := self._links.get(connection):
            return link
        peer, transport = PeerId(connection.muxed_conn.peer_id.to_base58()), carrier_of(connection.muxed_conn)
        if connection.is_closed or connection in self._over or self._nursery.cancel_scope.cancel_called:
            return None
        link = Link(peer, connection, transport, trio.current_time(), way_of(connection))
        if reason := self._objection(link):
            self._tally.dropped[reason] += 1
            self._over.add(connection)
            transport.cut()
            return None
        self._links[connection] = link
        self._join_contact(link)
        for watcher in self.link_watchers:
            watcher(link)
        self._nursery.start_soon(self._watch, link)
        return link

    def link_of(self, stream: "INetStream") -> Link | None:
        """Return the link that carries `stream`, or None if it is closed or rejected."""
        connection = cast(NetStream, stream).swarm_conn
        return self.admit(connection) if connection else None

    def cut(self, link: Link) -> None:
        """Close the connection immediately."""
        self._over.add(link.connection)
        self._detach(link)
        link.carrier.cut()

    def cut_all(self) -> None:
        """Close all connections immediately."""
        for link in list(self._links.values()):
            self.cut(link)

    def leave(self, peer: PeerId) -> None:
        """Close all connections to `peer` without banning it."""
        if session := self._contacts.get(peer):
            for link in list(session.links):
                self.cut(link)

    def doubt_all(self) -> None:
        """Ping every connection and abort those that receive nothing within `probe_timeout_s`."""
        for link in list(self._links.values()):
            self._nursery.start_soon(self._doubt, link)

    async def _doubt(self, link: Link) -> None:
        if not await link.carrier.ping(self._settings.doubt_s):
            self._tally.dropped["dead connection"] += 1
            self.cut(link)

    def drop(self, peer: PeerId) -> None:
        """Close all connections to `peer` and reject new ones for `penalty_s`."""
        self._refused_until.put(peer, trio.current_time() + self._settings.penalty_s)
        if session := self._contacts.get(peer):
            for link in list(session.links):
                self.throw_out(link, "the peer was dropped")

    def refused_for_s(self, peer: PeerId) -> float:
        """Return the remaining duration of the ban on `peer`, or 0 if there is none."""
        remaining_s = self._refused_until.get(peer, 0.0) - trio.current_time()
        if remaining_s <= 0:
            self._refused_until.discard(peer)
        return max(0.0, remaining_s)

    def fault(self, link: Link, reason: str) -> None:
        """Count a protocol violation, and close the connection after more than `faults_max`."""
        self._tally.dropped[reason] += 1
        link.faults += 1
        if link.faults > self._settings.faults_max:
            self.throw_out(link, reason)

    def throw_out(self, link: Link, reason: str) -> None:
        """Close a misbehaving peer's connection. For an untrusted peer, penalize its host and log at debug level."""
        is_untrusted = self._is_stranger(link)
        emit = log.debug if is_untrusted else log.info
        emit("closing connection", peer=link.peer, reason=reason)
        if link.host and is_untrusted:
            self._admission.fine(link.host, trio.current_time())
        self.cut(link)

    def _is_stranger(self, link: Link) -> bool:
        return self._trust_of(link.peer) is Trust.STRANGER

    def _objection(self, link: Link) -> str:
        peer = link.peer
        if self._denied.has_peer(peer) or self._denied.has_host(link.host):
            return "denied peer"
        if self.refused_for_s(peer):
            return "refused peer"
        if self._untold[peer] >= UNTOLD_MAX and peer not in self._contacts:
            return "restless peer"
        session = self._contacts.get(peer)
        if session and len(session.links) >= self._settings.connections_per_peer_max:
            return "too many connections"
        if self._is_stranger(link):
            self._make_room_for(link)
        return ""

    def _make_room_for(self, new_link: Link) -> None:
        """If there are too many untrusted connections, close the oldest one of the host that has the most."""
        untrusted = [link for link in self._links.values() if self._is_stranger(link)]
        if len(untrusted) >= self._settings.strangers_max:
            hosts = Counter(link.host for link in (*untrusted, new_link))
            self._tally.dropped["too many strangers"] += 1
            self.cut(max(untrusted, key=lambda link: (hosts[link.host], -link.since)))

    def _join_contact(self, link: Link) -> None:
        session = self._contacts.get(link.peer)
        if session is None:
            outbox, queued = trio.open_memory_channel[bytes](self._settings.frames_queued_max)
            session = Contact(link.peer, outbox, queued, self._last.get(link.peer))
            self._contacts[link.peer] = self._last[link.peer] = session
            self._untold[link.peer] += 1
            self._nursery.start_soon(self._tell, session)
            self.on_contact(session)
        session.links.append(link)

    def _detach(self, link: Link) -> None:
        if self._links.pop(link.connection, None) is None:
            return
        if link.host and self._trust_of(link.peer) is Trust.MEMBER:
            self._admission.welcome(link.host)
        session = self._contacts[link.peer]
        session.links.remove(link)
        if not session.links:
            del self._contacts[link.peer]
            session.outbox.close()
            session.gone.set()

    async def _tell(self, session: Contact) -> None:
        """Deliver the connect and disconnect events, after those of the peer's previous session."""
        if session.before:
            await session.before.told.wait()
            session.before = None
        if not session.gone.is_set():
            await self._deliver(PeerConnected(session.peer))
            session.announced.set()
            await session.gone.wait()
            await self._deliver(PeerDisconnected(session.peer))
        session.announced.set()  # Release waiters if the session closed before it was reported.
        session.told.set()
        self._untold -= Counter([session.peer])
        if self._last[session.peer] is session:
            del self._last[session.peer]

    async def _watch(self, link: Link) -> None:
        """Monitor a connection until it ends: expire untrusted peers and ping idle ones."""
        try:
            while not link.connection.is_closed:
                with trio.move_on_after(self._next_check_s(link)):
                    await link.connection.event_closed.wait()
                    return
                if self._outstayed(link):
                    self._tally.dropped["stranger stayed"] += 1
                    return
                if self._silent_s(link) >= self._settings.watchdog_interval_s and not await self._lives(link):
                    self._tally.dropped["silent peer"] += 1
                    return
        finally:
            self.cut(link)

    def _next_check_s(self, link: Link) -> float:
        wait_s = self._settings.watchdog_interval_s - self._silent_s(link)
        if self._is_stranger(link):
            wait_s = min(wait_s, link.since + self._settings.stranger_s_max - trio.current_time())
        return max(0.0, wait_s)

    def _silent_s(self, link: Link) -> float:
        return trio.current_time() - link.carrier.heard_at

    def _outstayed(self, link: Link) -> bool:
        age_s = trio.current_time() - link.since
        return age_s >= self._settings.stranger_s_max and self._is_stranger(link)

    async def _lives(self, link: Link) -> bool:
        """Ping up to twice, because a busy machine may respond late. Any received byte counts as a response."""
        timeout_s = self._settings.patience_s
        return await link.carrier.ping(timeout_s) or await link.carrier.ping(timeout_s)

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
