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

from coterie.network.addresses import Multiaddr, listenable, parts_of, require_free
from coterie.network.bitswap.serving import NoBlocks
from coterie.network.bootstrap.search import Try
from coterie.network.composition import Composition, IsMember, NetworkCallbacks
from coterie.network.connections.peer_book import NoPeerStore
from coterie.network.node import NetworkPart
from coterie.network.report import ConnectionsReport, NetworkCounters, NetworkReport
from coterie.network.settings import NetworkSettings
from coterie.network.transport.private_network import OTHER_NETWORK
from coterie.ports.blobs import Blocks
from coterie.ports.network import Deliver, Exchange, KnownPeer, PeerStore, Serve
from coterie.system.blame import alone
from coterie_protocols.effects import Aliases
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.stimuli import AddressesChanged

log = structlog.get_logger(__name__)


class Libp2pNetwork:
    """The network yielded by `open_network`. See `coterie.ports.network.Network` for the interface."""

    def __init__(self, components: Composition) -> None:
        self.inside = components

    @property
    def peer_id(self) -> PeerId:
        return self.inside.own

    @property
    def exchange(self) -> Exchange:
        """The client that downloads files from IPFS nodes."""
        return self.inside.parts.exchange

    def addresses(self) -> tuple[str, ...]:
        """Return this peer's addresses, best first, with actual ports, wildcards expanded and no /p2p suffix."""
        return self.inside.addresses.texts()

    def ports(self) -> tuple[int, ...]:
        """Return the bound TCP ports in `listen` order, so that a restarted daemon can reuse them."""
        return tuple(int(parts_of(str(address))[3]) for address in self.inside.bound)

    async def look_for_peers(self) -> Sequence[Try]:
        """Run every discovery method for missing peers and return the attempts."""
        return await self.inside.parts.bootstrapper.look_now()

    def tries(self) -> Sequence[Try]:
        """Return the most recent bootstrap attempts, oldest first."""
        return self.inside.parts.bootstrapper.history()

    def connected(self) -> frozenset[PeerId]:
        """Return the peers that have a live connection."""
        return self.inside.connections.peers()

    def broadcast(self, data: bytes) -> None:
        """Publish by gossip without blocking. Raise ValueError if `data` exceeds `gossip_bytes_max`."""
        self.inside.gossip.broadcast(data)

    def use_aliases(self, aliases: Aliases) -> None:
        """Use `aliases` for publishing, subscribing and discovery from now on."""
        self.inside.aliases.use(aliases)

    def post(self, peer: PeerId, data: bytes) -> bool:
        """Queue a frame without blocking, or return False. Raise ValueError if it exceeds `frame_bytes_max`."""
        return self.inside.frames.post(peer, data)

    async def send_on_each(self, peer: PeerId, data: bytes) -> None:
        """Send a frame on every connection to `peer`, if there is more than one."""
        await self.inside.frames.send_on_each(peer, data)

    async def send(self, peer: PeerId, data: bytes) -> bool:
        """Queue a frame, waiting up to `send_timeout_s` for space in the queue."""
        return await self.inside.frames.send(peer, data)

    @asynccontextmanager
    async def fetch(self, peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        """Yield the chunks of the response from `peer`. Unreachable may also be raised during iteration."""
        async with self.inside.keepers.visiting(peer), self.inside.fetches.fetch(peer, request) as chunks:
            yield chunks

    def remember(self, peer: PeerId, addresses: Iterable[str], record: bytes = b"") -> None:
        """Keep `peer` connected from now on. The new addresses replace the previous ones."""
        if peer != self.inside.own:
            self.inside.book.learn(peer, addresses, "told", record=record)
            self.inside.book_keeping.stir()
            self.inside.keepers.keep(peer)

    def find_peer(self, peer: PeerId) -> KnownPeer | None:
        """Return the address book entry for `peer`."""
        return self.inside.book.find(peer)

    async def dismiss(self, peer: PeerId, notice: Sequence[bytes]) -> None:
        """Send the removal notice to `peer` and close all connections to it within `removal_notice_timeout_s`."""
        session = self.inside.connections.contact(peer)
        if session is None:
            return
        for frame in notice:
            self.inside.frames.post(peer, frame)
        with trio.move_on_after(self.inside.settings.farewell_s):
            await session.gone.wait()  # The peer disconnects by itself after reading the notice.
        self.drop(peer, "it is no longer a member")

    def drop(self, peer: PeerId, reason: str) -> None:
        """Close all connections to `peer` and reject new ones for `penalty_s`."""
        log.info("dropping peer", peer=peer, reason=reason)
        self.inside.tally.dropped["peer dropped"] += 1
        self.inside.connections.drop(peer)

    def counters(self) -> NetworkCounters:
        """Return the totals since startup."""
        connections = self.inside.connections
        return self.inside.tally.snapshot(len(connections), len(connections.peers()), len(self.inside.keepers))

    def report(self) -> NetworkReport:
        """Report this peer's reachability, its connected peers and the state of each component."""
        peers = self.inside.connections.peers()
        members = tuple(sorted(peer for peer in peers if self.inside.is_member(peer)))
        connections = ConnectionsReport(members, len(peers) - len(members), self.inside.tally.dropped[OTHER_NETWORK])
        return self.inside.reporters.report(self.inside.addresses.all(), connections)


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
) -> AsyncGenerator[Libp2pNetwork]:
    """Run a network. On exit, flush the queues and close all connections within `close_timeout_s`.

    `deliver` and `serve` run in the network's own tasks; any exception other than BadMessage propagates and stops the
    network. `rng` provides the reconnect jitter. `members` returns the peers to search for when too few are connected.
    `peer_store` persists the address book, which is otherwise held in memory only. `blocks` holds the blocks that IPFS
    nodes may fetch. `awaited` returns the members that may know neither our addresses nor our aliases.

    Raise UserError if a listen address is invalid or in use.
    """
    listen = listenable(settings.listen)
    for address in listen:
        require_free(address)
    with _unwrapped():
        async with trio.open_nursery() as outer:
            # Do not use `outer`: py-libp2p's context managers lose the body's errors if an enclosing scope is
            # cancelled.
            nursery: trio.Nursery = await outer.start(_hold_tasks)
            store = NoPeerStore() if peer_store is None else peer_store
            callbacks = NetworkCallbacks(deliver, serve, is_member, members, store, blocks or NoBlocks(), awaited)
            components = Composition(nursery, key, settings, callbacks, rng or random.Random())
            async with running(components, listen):
                yield Libp2pNetwork(components)


@asynccontextmanager
async def running(components: Composition, listen: Sequence[Multiaddr]) -> AsyncGenerator[None]:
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
                start(_tell_addresses, components)
                for entry in components.book.peers("member"):
                    components.keepers.keep(entry.peer, is_mutual=False)
                parts: tuple[NetworkPart, ...] = (
                    components.book_keeping,
                    components.network_changes,
                    *components.parts.all,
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


async def _tell_addresses(components: Composition) -> None:
    """Deliver `AddressesChanged` whenever this peer's addresses change."""
    published = components.addresses.texts()
    while True:
        changed = components.addresses.changed
        if (current := components.addresses.texts()) != published:
            published = current
            await components.callbacks.deliver(AddressesChanged(current))
        await changed.wait()


async def _flush(components: Composition) -> None:
    with trio.move_on_after(components.settings.flush_timeout_s):
        await components.gossip.idle.wait()
        await components.frames.idle.wait()


async def _close(components: Composition) -> None:
    """Close the listeners, then abort all connections. Otherwise py-libp2p would wait for unresponsive peers."""
    components.book_keeping.write()
    components.nursery.cancel_scope.cancel()
    with trio.CancelScope(deadline=trio.current_time() + components.settings.close_timeout_s, shield=True):
        for listener in list(components.swarm.listeners.values()):
            await listener.close()
        components.connections.cut_all()
        await components.host.close()


async def _hold_tasks(task_status: trio.TaskStatus[trio.Nursery]) -> None:
    """Provide a nursery that runs until the caller cancels it."""
    async with trio.open_nursery() as nursery:
        task_status.started(nursery)
        await trio.sleep_forever()


@contextmanager
def _unwrapped() -> Generator[None]:
    """Unwrap an exception group that contains a single error. Several errors are raised as a group."""
    try:
        yield
    except BaseExceptionGroup as group:
        raise alone(group) from None
