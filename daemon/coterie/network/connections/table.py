"""The table of connections: it tells the peer of the first and the last one with each other peer."""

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
"""Comings and goings of one peer that may wait to be told; one that is faster is refused meanwhile."""


class Connections(INotifee):
    """The table of live connections. Each is watched by a task of its own until its end."""

    def __init__(
        self,
        settings: NetworkSettings,
        nursery: trio.Nursery,
        deliver: Deliver,
        trust_of: TrustOf,
        admission: HostAdmission,
        tally: Tally,
    ) -> None:
        self._settings = settings
        self._nursery = nursery
        self._deliver = deliver
        self._trust_of = trust_of
        self._admission = admission
        self._denied = Denied(settings.deny)
        self._tally = tally
        self._contacts: dict[PeerId, Contact] = {}
        self._last: dict[PeerId, Contact] = {}
        self._untold = Counter[PeerId]()
        self._links: dict[SwarmConn, Link] = {}
        self._over = WeakSet[SwarmConn]()
        """Cut by us. The library may still hand over a stream of theirs, which must not bring them back."""
        self._refused_until = BoundedCache[PeerId, float](settings.penalties_max, lru=False)
        self.on_contact: Callable[[Contact], None] = lambda _: None
        self.link_watchers: list[Callable[[Link], None]] = []

    def __len__(self) -> int:
        return len(self._links)

    def __iter__(self) -> Iterator[Contact]:
        return iter(list(self._contacts.values()))

    def peers(self) -> frozenset[PeerId]:
        """The peers with a live connection."""
        return frozenset(self._contacts)

    def contact(self, peer: PeerId) -> Contact | None:
        """The peer, if it is connected."""
        return self._contacts.get(peer)

    def admit(self, connection: SwarmConn) -> Link | None:
        """The link of this connection, made at its first sight; None if it is over or not wanted."""
        if link := self._links.get(connection):
            return link
        peer, carrier = PeerId(connection.muxed_conn.peer_id.to_base58()), carrier_of(connection.muxed_conn)
        if connection.is_closed or connection in self._over or self._nursery.cancel_scope.cancel_called:
            return None
        link = Link(peer, connection, carrier, trio.current_time(), way_of(connection))
        if reason := self._objection(link):
            self._tally.dropped[reason] += 1
            self._over.add(connection)
            carrier.cut()
            return None
        self._links[connection] = link
        self._join_contact(link)
        for watcher in self.link_watchers:
            watcher(link)
        self._nursery.start_soon(self._watch, link)
        return link

    def link_of(self, stream: "INetStream") -> Link | None:
        """The link on which a stream came; None if that is over, or not wanted."""
        connection = cast(NetStream, stream).swarm_conn
        return self.admit(connection) if connection else None

    def cut(self, link: Link) -> None:
        """Ends the connection at once."""
        self._over.add(link.connection)
        self._detach(link)
        link.carrier.cut()

    def cut_all(self) -> None:
        """Ends every connection at once."""
        for link in list(self._links.values()):
            self.cut(link)

    def leave(self, peer: PeerId) -> None:
        """Ends all connections to `peer`; it may come back."""
        if contact := self._contacts.get(peer):
            for link in list(contact.links):
                self.cut(link)

    def doubt_all(self) -> None:
        """Every connection may be dead by now: who gives no sign of life within `doubt_s` is cut."""
        for link in list(self._links.values()):
            self._nursery.start_soon(self._doubt, link)

    async def _doubt(self, link: Link) -> None:
        if not await link.carrier.ping(self._settings.doubt_s):
            self._tally.dropped["dead connection"] += 1
            self.cut(link)

    def drop(self, peer: PeerId) -> None:
        """Ends all connections to `peer` and refuses new ones for `penalty_s`."""
        self._refused_until.put(peer, trio.current_time() + self._settings.penalty_s)
        if contact := self._contacts.get(peer):
            for link in list(contact.links):
                self.throw_out(link, "it was dropped")

    def refused_for_s(self, peer: PeerId) -> float:
        """The time for which `peer` is still refused; 0 if it is not."""
        left = self._refused_until.get(peer, 0.0) - trio.current_time()
        if left <= 0:
            self._refused_until.discard(peer)
        return max(0.0, left)

    def fault(self, link: Link, reason: str) -> None:
        """Counts something that no sound peer does; a connection with too much of it is closed."""
        self._tally.dropped[reason] += 1
        link.faults += 1
        if link.faults > self._settings.faults_max:
            self.throw_out(link, reason)

    def throw_out(self, link: Link, reason: str) -> None:
        """Ends a connection for what the peer did. A stranger's host pays for it; nobody has to read of strangers."""
        stranger = self._is_stranger(link)
        emit = log.debug if stranger else log.info
        emit("closing connection", peer=link.peer, reason=reason)
        if link.host and stranger:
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
        contact = self._contacts.get(peer)
        if contact and len(contact.links) >= self._settings.connections_per_peer_max:
            return "too many connections"
        if self._is_stranger(link):
            self._make_room_for(link)
        return ""

    def _make_room_for(self, newcomer: Link) -> None:
        """Closes the oldest connection of the host that has most of them, if there are too many strangers."""
        strangers = [link for link in self._links.values() if self._is_stranger(link)]
        if len(strangers) >= self._settings.strangers_max:
            hosts = Counter(link.host for link in (*strangers, newcomer))
            self._tally.dropped["too many strangers"] += 1
            self.cut(max(strangers, key=lambda link: (hosts[link.host], -link.since)))

    def _join_contact(self, link: Link) -> None:
        contact = self._contacts.get(link.peer)
        if contact is None:
            outbox, queued = trio.open_memory_channel[bytes](self._settings.frames_queued_max)
            contact = Contact(link.peer, outbox, queued, self._last.get(link.peer))
            self._contacts[link.peer] = self._last[link.peer] = contact
            self._untold[link.peer] += 1
            self._nursery.start_soon(self._tell, contact)
            self.on_contact(contact)
        contact.links.append(link)

    def _detach(self, link: Link) -> None:
        if self._links.pop(link.connection, None) is None:
            return
        if link.host and self._trust_of(link.peer) is Trust.MEMBER:
            self._admission.welcome(link.host)
        contact = self._contacts[link.peer]
        contact.links.remove(link)
        if not contact.links:
            del self._contacts[link.peer]
            contact.outbox.close()
            contact.gone.set()

    async def _tell(self, contact: Contact) -> None:
        """Tells of the coming and the going, after what there was to tell of the peer before."""
        if contact.before:
            await contact.before.told.wait()
            contact.before = None
        if not contact.gone.is_set():
            await self._deliver(PeerConnected(contact.peer))
            contact.announced.set()
            await contact.gone.wait()
            await self._deliver(PeerDisconnected(contact.peer))
        contact.announced.set()  # who left before is waited for in vain
        contact.told.set()
        self._untold -= Counter([contact.peer])
        if self._last[contact.peer] is contact:
            del self._last[contact.peer]

    async def _watch(self, link: Link) -> None:
        """Watches a connection until it ends: strangers must not stay, and a silent peer must answer a ping."""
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
        """Pings, twice, since a machine that is merely busy may be late; any byte meanwhile is life enough."""
        patience_s = self._settings.patience_s
        return await link.carrier.ping(patience_s) or await link.carrier.ping(patience_s)

    async def connected(self, network: "INetwork", conn: "INetConn") -> None:
        """The library tells of a new connection."""
        if isinstance(conn, SwarmConn):
            self.admit(conn)

    async def disconnected(self, network: "INetwork", conn: "INetConn") -> None:
        """Not needed: `_watch` sees the end earlier."""

    async def opened_stream(self, network: "INetwork", stream: "INetStream") -> None:
        """Not needed."""

    async def closed_stream(self, network: "INetwork", stream: "INetStream") -> None:
        """Not needed."""

    async def listen(self, network: "INetwork", multiaddr: "Multiaddr") -> None:
        """Not needed."""

    async def listen_close(self, network: "INetwork", multiaddr: "Multiaddr") -> None:
        """Not needed."""
