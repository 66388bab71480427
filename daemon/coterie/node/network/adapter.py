"""The py-libp2p implementation of the `Network` port, including startup and time-bounded shutdown."""

import random
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Callable,
    Collection,
    Generator,
    Iterable,
    Sequence,
)
from contextlib import asynccontextmanager, contextmanager
from typing import Any, cast

import structlog
import trio
from libp2p.tools.anyio_service import background_trio_service

from coterie.node.network.addresses import Multiaddr, parse_listen_addresses, require_free, split_multiaddr
from coterie.node.network.bitswap.server import NoBlocks
from coterie.node.network.bootstrap.methods import extract_peer_id
from coterie.node.network.bootstrap.search import BootstrapAttempt
from coterie.node.network.composition import Composition, IsMember, NetworkCallbacks
from coterie.node.network.connections.address_book import NoPeerStore
from coterie.node.network.node import NetworkComponent
from coterie.node.network.report import ConnectionsReport, NetworkReport
from coterie.node.network.settings import NetworkSettings
from coterie.node.network.transport.private_network import KEY_MISMATCH_REASON
from coterie.node.ports.blobs import Blocks
from coterie.node.ports.network import (
    Deliver,
    FileDownloader,
    KnownPeer,
    MemberStreams,
    NetworkCounters,
    PeerStore,
    Serve,
)
from coterie.system.exception_groups import unwrap_single
from coterie_protocols.effects import Aliases
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.stimuli import AddressesChanged

log = structlog.get_logger(__name__)


class Libp2pNetwork:
    """The network yielded by `open_network`. See `coterie.node.ports.network.Network` for the interface."""

    def __init__(self, components: Composition) -> None:
        self.components = components

    @property
    def peer_id(self) -> PeerId:
        return self.components.peer_id

    @property
    def exchange(self) -> FileDownloader:
        """The client that downloads files from IPFS nodes."""
        return self.components.services.exchange

    @property
    def streams(self) -> MemberStreams:
        """The byte streams between members."""
        return self.components.streams

    def addresses(self) -> tuple[str, ...]:
        """Return this peer's addresses, best first, with actual ports, wildcards expanded and no /p2p suffix."""
        return self.components.addresses.get_multiaddrs()

    def ports(self) -> tuple[int, ...]:
        """Return the bound TCP ports in `listen` order, so that a restarted daemon can reuse them."""
        return tuple(int(split_multiaddr(str(address))[3]) for address in self.components.bound)

    async def discover_peers(self) -> Sequence[BootstrapAttempt]:
        """Run every discovery method for missing peers and return the attempts."""
        return await self.components.services.bootstrapper.search_now()

    async def recheck(self) -> None:
        """Measure the round-trip time to each member, and repeat a failed reachability test. Wait only briefly."""
        components = self.components
        async with trio.open_nursery() as nursery:
            nursery.start_soon(components.services.reachability.recheck)
            for session in components.connections:
                if components.is_member(session.peer):
                    transport = session.rank_links()[0].coterie_transport
                    nursery.start_soon(transport.measure_rtt, components.settings.probe_timeout_s)

    def tries(self) -> Sequence[BootstrapAttempt]:
        """Return the most recent bootstrap attempts, oldest first."""
        return self.components.services.bootstrapper.get_history()

    def connected(self) -> frozenset[PeerId]:
        """Return the peers that have a live connection."""
        return self.components.connections.peers()

    def get_rtt_s(self, peer: PeerId) -> float | None:
        """Return the shortest round-trip time of the best connection to `peer`, or None if it is unknown."""
        session = self.components.connections.get_session(peer)
        return session.rank_links()[0].coterie_transport.rtt_s_min if session else None

    def broadcast(self, data: bytes) -> None:
        """Publish by gossip without blocking. Raise ValueError if `data` exceeds `gossip_bytes_max`."""
        self.components.gossip.broadcast(data)

    def use_aliases(self, aliases: Aliases) -> None:
        """Use `aliases` for publishing, subscribing and discovery from now on."""
        self.components.aliases.use(aliases)

    def post(self, peer: PeerId, data: bytes) -> bool:
        """Queue a frame without blocking, and return whether it was queued.

        Raise ValueError if `data` exceeds `frame_bytes_max`.
        """
        return self.components.frames.post(peer, data)

    async def send_on_all_connections(self, peer: PeerId, data: bytes) -> None:
        """Send a frame on every connection to `peer`, if there is more than one."""
        await self.components.frames.send_on_each(peer, data)

    async def send(self, peer: PeerId, data: bytes) -> bool:
        """Queue a frame, waiting up to `send_timeout_s` for space in the queue."""
        return await self.components.frames.send(peer, data)

    @asynccontextmanager
    async def fetch(self, peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        """Yield the chunks of the response from `peer`. Unreachable may also be raised during iteration."""
        async with (
            self.components.reconnector.connect_on_demand(peer),
            self.components.fetches.fetch(peer, request) as chunks,
        ):
            yield chunks

    def keep_connected(self, peer: PeerId, addresses: Iterable[str], record: bytes = b"") -> None:
        """Keep `peer` connected from now on. The new addresses replace the previous ones."""
        if peer != self.components.peer_id:
            self.components.address_book.add_addresses(peer, addresses, "told", record=record)
            self.components.address_book_writer.schedule_save()
            self.components.reconnector.track(peer)

    def find_peer(self, peer: PeerId) -> KnownPeer | None:
        """Return the address book entry for `peer`."""
        return self.components.address_book.find(peer)

    async def dismiss(self, peer: PeerId, notice: Sequence[bytes]) -> None:
        """Send the removal notice to `peer` and close all connections to it within `removal_notice_timeout_s`."""
        session = self.components.connections.get_session(peer)
        if session is None:
            return
        for frame in notice:
            self.components.frames.post(peer, frame)
        with trio.move_on_after(self.components.settings.removal_notice_timeout_s):
            await session.closed.wait()  # The peer disconnects by itself after reading the notice.
        self.drop(peer, "it is no longer a member")

    def drop(self, peer: PeerId, reason: str) -> None:
        """Close all connections to `peer` and reject new ones for `penalty_s`."""
        log.info("dropping peer", peer=peer, reason=reason)
        self.components.counters.dropped["peer dropped"] += 1
        self.components.connections.drop(peer)

    def counters(self) -> NetworkCounters:
        """Return the totals since startup."""
        connections = self.components.connections
        return self.components.counters.snapshot(
            len(connections), len(connections.peers()), len(self.components.reconnector)
        )

    def report(self) -> NetworkReport:
        """Report this peer's reachability, its connected peers and the state of each component."""
        peers = self.components.connections.peers()
        members = tuple(sorted(peer for peer in peers if self.components.is_member(peer)))
        configured = map(extract_peer_id, self.components.settings.bootstrap)
        wanted = set(filter(self.components.is_member, (*self.components.reconnector.get_selected(), *configured)))
        connections = ConnectionsReport(
            members,
            len(peers) - len(members),
            self.components.counters.dropped[KEY_MISMATCH_REASON],
            self.components.paths.report_paths(members),
            self.components.paths.report_unreached(
                wanted - {self.peer_id}, self.addresses(), self.components.dialer.proxy
            ),
        )
        return self.components.reporters.report(self.components.addresses.get_entries(), connections)


@asynccontextmanager
async def open_network(
    key: SigningKey,
    settings: NetworkSettings,
    deliver: Deliver,
    serve: Serve,
    is_member: IsMember,
    rng: random.Random | None = None,
    members: Callable[[], Collection[PeerId]] = tuple,
    peer_store: PeerStore | None = None,
    blocks: Blocks | None = None,
    awaited: Callable[[], Collection[PeerId]] = tuple,
    may_read_all: IsMember | None = None,
) -> AsyncGenerator[Libp2pNetwork]:
    """Run a network. On exit, flush the queues and close all connections within `close_timeout_s`.

    `deliver` and `serve` run in the network's own tasks. An exception during a peer's stream ends that stream, and is
    logged as a bug unless it is BadMessage. Any other exception propagates and stops the network.

    `rng` provides the reconnect jitter. `members` returns the peers to search for when too few are connected.
    `peer_store` persists the address book, which is otherwise held in memory only. `blocks` holds the blocks that IPFS
    nodes may fetch. `awaited` returns the members that may know neither our addresses nor our aliases.
    `may_read_all` says which members may fetch those blocks too. By default, all may.

    Raise UserError if a listen address is invalid or in use.
    """
    listen = parse_listen_addresses(settings.listen)
    for address in listen:
        require_free(address)
    with _unwrap_single_error():
        async with trio.open_nursery() as outer:
            # Do not use `outer`: py-libp2p's context managers lose the body's errors if an enclosing scope is
            # cancelled.
            nursery: trio.Nursery = await outer.start(_hold_tasks)
            store = NoPeerStore() if peer_store is None else peer_store
            callbacks = NetworkCallbacks(
                deliver, serve, is_member, members, store, blocks or NoBlocks(), awaited, may_read_all or is_member
            )
            components = Composition(nursery, key, settings, callbacks, rng or random.Random())
            async with run_network(components, listen):
                yield Libp2pNetwork(components)


@asynccontextmanager
async def run_network(components: Composition, listen: Sequence[Multiaddr]) -> AsyncGenerator[None]:
    """Listen and serve for the duration of the context. Raise UserError if an address cannot be bound."""
    gossip, start = components.gossip, components.nursery.start_soon
    async with components.host.run(listen):
        try:
            components.bound = _require_bound(components, listen)
            async with (
                background_trio_service(cast(Any, gossip.pubsub)),
                background_trio_service(cast(Any, gossip.router)),
            ):
                await gossip.subscribe()
                start(gossip.publish_all)
                start(gossip.receive_all, components.callbacks.deliver)
                start(_publish_address_changes, components)
                for entry in components.address_book.list_peers("member"):
                    components.reconnector.track(entry.peer, is_mutual=False)
                parts: tuple[NetworkComponent, ...] = (
                    components.address_book_writer,
                    components.network_changes,
                    *components.services.all,
                )
                for part in parts:
                    start(part.run)
                yield
                await _flush(components)
        finally:
            await _close(components)


def _require_bound(components: Composition, listen: Sequence[Multiaddr]) -> Sequence[Multiaddr]:
    bound = components.host.get_transport_addrs()
    if len(bound) < len(listen):
        raise UserError(f"cannot listen on all of {', '.join(map(str, listen))}", "change the addresses in `listen`")
    return bound


async def _publish_address_changes(components: Composition) -> None:
    """Deliver `AddressesChanged` whenever this peer's addresses change."""
    published = components.addresses.get_multiaddrs()
    while True:
        changed = components.addresses.changed
        if (current := components.addresses.get_multiaddrs()) != published:
            published = current
            await components.callbacks.deliver(AddressesChanged(current))
        await changed.wait()


async def _flush(components: Composition) -> None:
    with trio.move_on_after(components.settings.flush_timeout_s):
        await components.gossip.idle.wait()
        await components.frames.flush()


async def _close(components: Composition) -> None:
    """Close the listeners, then abort all connections so that py-libp2p does not wait for unresponsive peers."""
    components.address_book_writer.save()
    components.nursery.cancel_scope.cancel()
    with trio.CancelScope(deadline=trio.current_time() + components.settings.close_timeout_s, shield=True):
        for listener in list(components.swarm.listeners.values()):
            await listener.close()
        components.connections.abort_all()
        await components.host.close()


async def _hold_tasks(task_status: trio.TaskStatus[trio.Nursery]) -> None:
    """Provide a nursery that runs until the caller cancels it."""
    async with trio.open_nursery() as nursery:
        task_status.started(nursery)
        await trio.sleep_forever()


@contextmanager
def _unwrap_single_error() -> Generator[None]:
    """Unwrap an exception group that contains a single error. Several errors are raised as a group."""
    try:
        yield
    except BaseExceptionGroup as group:
        raise unwrap_single(group) from None
