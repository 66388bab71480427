"""The port `Network` over py-libp2p: its calls, and its life from listening to an end that nobody can hold up."""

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
    """The network that `open_network` yields; see `coterie.ports.network.Network` for the calls of the port."""

    def __init__(self, inside: Composition) -> None:
        self.inside = inside

    @property
    def peer_id(self) -> PeerId:
        """This peer's id."""
        return self.inside.own

    @property
    def exchange(self) -> Exchange:
        """Gets files from IPFS nodes."""
        return self.inside.parts.exchange

    def addresses(self) -> tuple[str, ...]:
        """This peer's addresses, with the real ports, wildcards expanded, and without /p2p; best first."""
        return self.inside.addresses.texts()

    def ports(self) -> tuple[int, ...]:
        """The TCP ports that were bound, in the order of `listen`: a daemon asks for the same ones when it restarts."""
        return tuple(int(parts_of(str(address))[3]) for address in self.inside.bound)

    async def look_for_peers(self) -> Sequence[Try]:
        """Tries every way to find those that are missing, and returns what was tried."""
        return await self.inside.parts.bootstrapper.look_now()

    def tries(self) -> Sequence[Try]:
        """The latest attempts to find peers, oldest first."""
        return self.inside.parts.bootstrapper.history()

    def connected(self) -> frozenset[PeerId]:
        """The peers with a live connection."""
        return self.inside.connections.peers()

    def broadcast(self, data: bytes) -> None:
        """Publishes by gossip; never waits. Raises ValueError over `gossip_bytes_max`."""
        self.inside.gossip.broadcast(data)

    def use_aliases(self, aliases: Aliases) -> None:
        """Speaks, listens and shows this peer under these names from now on."""
        self.inside.aliases.use(aliases)

    def post(self, peer: PeerId, data: bytes) -> bool:
        """Queues one frame without waiting; False if it cannot. Raises ValueError over `frame_bytes_max`."""
        return self.inside.frames.post(peer, data)

    async def send_on_each(self, peer: PeerId, data: bytes) -> None:
        """Sends one frame on each connection to `peer`, if there are several."""
        await self.inside.frames.send_on_each(peer, data)

    async def send(self, peer: PeerId, data: bytes) -> bool:
        """Queues a frame, and waits `send_timeout_s` at most for room."""
        return await self.inside.frames.send(peer, data)

    @asynccontextmanager
    async def fetch(self, peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        """The chunks that `peer` answers with. Raises Unreachable, also while iterating."""
        async with self.inside.keepers.visiting(peer), self.inside.fetches.fetch(peer, request) as chunks:
            yield chunks

    def remember(self, peer: PeerId, addresses: Iterable[str], record: bytes = b"") -> None:
        """Stays connected to `peer` from now on; new addresses replace old."""
        if peer != self.inside.own:
            self.inside.book.learn(peer, addresses, "told", record=record)
            self.inside.book_keeping.stir()
            self.inside.keepers.keep(peer)

    def find_peer(self, peer: PeerId) -> KnownPeer | None:
        """The peer book's entry for `peer`."""
        return self.inside.book.find(peer)

    async def dismiss(self, peer: PeerId, farewell: Sequence[bytes]) -> None:
        """Says the last frames to `peer` and closes all connections to it, within `farewell_s`."""
        contact = self.inside.connections.contact(peer)
        if contact is None:
            return
        for frame in farewell:
            self.inside.frames.post(peer, frame)
        with trio.move_on_after(self.inside.settings.farewell_s):
            await contact.gone.wait()  # who has read them goes by itself
        self.drop(peer, "it is no member any more")

    def drop(self, peer: PeerId, reason: str) -> None:
        """Closes all connections to `peer` and refuses new ones for `penalty_s`."""
        log.info("dropping peer", peer=peer, reason=reason)
        self.inside.tally.dropped["peer dropped"] += 1
        self.inside.connections.drop(peer)

    def counters(self) -> NetworkCounters:
        """The totals since start."""
        connections = self.inside.connections
        return self.inside.tally.snapshot(len(connections), len(connections.peers()), len(self.inside.keepers))

    def report(self) -> NetworkReport:
        """Reports how this peer can be reached, the peers that it reaches, and the state of each part."""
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
    """A running network; leaving sends what is queued and closes all connections within `close_timeout_s`.

    `deliver` and `serve` are called in this network's own tasks: what they raise (save BadMessage) ends it, loudly.
    `rng` gives the jitter of redialling; `members` are who is looked for when too few are connected; `peer_store` keeps
    the peer book, which else ends with the network; `blocks` are what IPFS nodes may fetch; `awaited` are members that
    may know neither our addresses nor our aliases. Raises UserError if an address of the settings is wrong or taken.
    """
    listen = listenable(settings.listen)
    for address in listen:
        require_free(address)
    with _unwrapped():
        async with trio.open_nursery() as outer:
            # Not `outer` itself: cancelling what surrounds the library's contexts makes them lose errors of the body.
            nursery: trio.Nursery = await outer.start(_hold_tasks)
            kept = NoPeerStore() if peer_store is None else peer_store
            callbacks = NetworkCallbacks(deliver, serve, is_member, members, kept, blocks or NoBlocks(), awaited)
            inside = Composition(nursery, key, settings, callbacks, rng or random.Random())
            async with running(inside, listen):
                yield Libp2pNetwork(inside)


@asynccontextmanager
async def running(inside: Composition, listen: Sequence[Multiaddr]) -> AsyncGenerator[None]:
    """Listens and serves while the context stands. Raises UserError where it cannot listen."""
    gossip, start = inside.gossip, inside.nursery.start_soon
    async with inside.host.run(listen):
        try:
            inside.bound = _require_bound(inside, listen)
            async with (
                background_trio_service(cast(Any, gossip.pubsub)),
                background_trio_service(cast(Any, gossip.router)),
            ):
                await gossip.subscribe()
                start(gossip.publish_all)
                start(gossip.receive_all, inside.callbacks.deliver)
                start(_tell_addresses, inside)
                for known in inside.book.peers("member"):
                    inside.keepers.keep(known.peer, is_mutual=False)
                parts: tuple[NetworkPart, ...] = (inside.book_keeping, inside.network_changes, *inside.parts.all)
                for part in parts:
                    start(part.run)
                yield
                await _flush(inside)
        finally:
            await _close(inside)


def _require_bound(inside: Composition, listen: Sequence[Multiaddr]) -> Sequence[Multiaddr]:
    bound = inside.host.get_transport_addrs()
    if len(bound) < len(listen):
        raise UserError(f"Cannot listen on all of {', '.join(map(str, listen))}.", "Choose others in `listen`.")
    return bound


async def _tell_addresses(inside: Composition) -> None:
    """Whenever we can be reached elsewhere, the members are told."""
    told = inside.addresses.texts()
    while True:
        changed = inside.addresses.changed
        if (now := inside.addresses.texts()) != told:
            told = now
            await inside.callbacks.deliver(AddressesChanged(now))
        await changed.wait()


async def _flush(inside: Composition) -> None:
    with trio.move_on_after(inside.settings.flush_timeout_s):
        await inside.gossip.idle.wait()
        await inside.frames.idle.wait()


async def _close(inside: Composition) -> None:
    """Ends connections in order: first no new ones, then none at all. Else the library would wait for frozen peers."""
    inside.book_keeping.write()
    inside.nursery.cancel_scope.cancel()
    with trio.CancelScope(deadline=trio.current_time() + inside.settings.close_timeout_s, shield=True):
        for listener in list(inside.swarm.listeners.values()):
            await listener.close()
        inside.connections.cut_all()
        await inside.host.close()


async def _hold_tasks(task_status: trio.TaskStatus[trio.Nursery]) -> None:
    """A nursery that is cancelled from outside."""
    async with trio.open_nursery() as nursery:
        task_status.started(nursery)
        await trio.sleep_forever()


@contextmanager
def _unwrapped() -> Generator[None]:
    """Raises the one error that went through our nurseries as itself, and several as a group."""
    try:
        yield
    except BaseExceptionGroup as group:
        raise alone(group) from None
