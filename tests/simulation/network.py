"""An in-memory `Network` for many peers in one process, with a virtual clock and the faults of `NetworkConditions`.

Frames stay in order and are lost only with their connection. Gossip reaches every transitively connected peer and may
be dropped, duplicated or reordered.
"""

import math
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from dataclasses import dataclass, field
from heapq import heappop, heappush
from random import Random
from typing import Final, cast

import trio

from coterie.node.network.connections.address_book import AddressBook
from coterie.node.ports.network import Deliver, Serve, Unreachable
from coterie_protocols.effects import Aliases
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import FrameReceived, GossipReceived, PeerConnected, PeerDisconnected, Stimulus
from simulation.faults import NetworkConditions

FRAMES_QUEUED_MAX: Final = 256
SEND_TIMEOUT_S: Final = 10.0
PENALTY_S: Final = 60.0
REMOVAL_NOTICE_S: Final = 0.7
REDIAL_BASE_S: Final = 0.2
REDIAL_CAP_S: Final = 30.0
NON_MEMBER_S_MAX: Final = 30.0
NON_MEMBER_FRAMES_MAX: Final = 16
ANNOUNCEMENTS_PER_S_MAX: Final = 20
ANY_COTERIE: Final = Aliases(("any",), ("any",))


@dataclass(slots=True, eq=False)
class SimulatedConnection:
    """A connection. `queued` counts the in-flight frames per receiver."""

    ends: tuple["MemoryNetwork", "MemoryNetwork"]
    alive: bool = True
    queued: dict[PeerId, int] = field(default_factory=dict[PeerId, int])
    strange_frames: int = 0
    room: trio.Event = field(default_factory=trio.Event)

    def other(self, end: "MemoryNetwork") -> "MemoryNetwork":
        """Return the opposite end."""
        return self.ends[1] if self.ends[0] is end else self.ends[0]

    def took(self, receiver: PeerId) -> None:
        """Record that a frame was delivered or lost."""
        self.queued[receiver] -= 1
        self.stir()

    def stir(self) -> None:
        """Wake the senders that are waiting for queue space."""
        self.room.set()
        self.room = trio.Event()


@dataclass(slots=True)
class _Dial:
    due: float
    backoff_s: float = REDIAL_BASE_S


class Medium:
    """The shared network state: running machines, open connections and faults."""

    def __init__(self, weather: NetworkConditions, chance: Random, grid_s: float = 0.0) -> None:
        """A nonzero `grid_s` rounds times up to its multiples, which makes events coincide."""
        self.grid_s = grid_s
        self.weather = weather
        self.chance = chance
        self.up: dict[PeerId, MemoryNetwork] = {}
        self.on_frame: Callable[[PeerId, PeerId, bytes], None] = lambda sender, receiver, data: None
        self.gossip_count = 0
        self.served_bytes = Counter[tuple[str, str]]()
        """The size of all fetch responses, by the names of the server and the client."""
        self.on_gossip: Callable[[PeerId, PeerId], None] = lambda author, receiver: None
        self._started_at = 0.0

    def now(self) -> float:
        """Return the virtual seconds since the start of the swarm."""
        return trio.current_time() - self._started_at

    def on_grid(self, at_s: float) -> float:
        """Round a time up to the grid."""
        return math.ceil(at_s / self.grid_s) * self.grid_s if self.grid_s else at_s

    def begin(self) -> None:
        """Start the fault timeline."""
        self._started_at = trio.current_time()

    async def run(self) -> None:
        """Close the connections that cross partitions, until cancelled."""
        async with trio.open_nursery() as nursery:
            for cut in self.weather.cuts:
                if cut.notice_s < cut.to_s - cut.from_s:
                    nursery.start_soon(self._sever, cut.from_s + cut.notice_s)
            await trio.sleep_forever()

    async def _sever(self, at_s: float) -> None:
        await trio.sleep(at_s - self.now())
        for end in list(self.up.values()):
            for wire in end.wires():
                one, other = wire.ends
                if self.weather.severed(one.name, other.name, self.now()):
                    self.kill(wire)

    def dial(self, caller: "MemoryNetwork", peer: PeerId, addresses: Iterable[str]) -> bool:
        """Connect two peers if possible, and return whether it succeeded."""
        called = self.up.get(peer)
        if called is None or called.is_frozen or not set(addresses) & set(called.addresses()):
            return False
        if self.weather.severed(caller.name, called.name, self.now()):
            return False
        if caller.refuses(peer) or called.refuses(caller.peer_id):
            return False
        wire = SimulatedConnection((caller, called))
        caller.attach(wire)
        called.attach(wire)
        return True

    def kill(self, wire: SimulatedConnection) -> None:
        """Close a connection on both sides."""
        if wire.alive:
            wire.alive = False
            wire.stir()
            for end in wire.ends:
                end.lose(wire)

    def gossip(self, author: "MemoryNetwork", data: bytes, alias: str) -> None:
        """Deliver an announcement to all reachable peers that subscribe to the alias."""
        self.gossip_count += 1
        now = self.now()
        arrivals = {author.peer_id: now}
        queue = [author]
        while queue and len(arrivals) < len(self.up):
            relay = queue.pop(0)
            for wire in relay.wires():
                receiver = wire.other(relay)
                if receiver.peer_id in arrivals or alias not in receiver.aliases.subscribed:
                    continue
                if not self._passes(relay, receiver, author.peer_id, now):
                    continue
                self.on_gossip(author.peer_id, receiver.peer_id)
                due = arrivals[relay.peer_id] + self.weather.delay_s(relay.name, receiver.name, now)
                arrivals[receiver.peer_id] = due
                queue.append(receiver)
                self._drop_in(author, receiver, data, due, now)

    def _passes(self, relay: "MemoryNetwork", receiver: "MemoryNetwork", author: PeerId, now: float) -> bool:
        if (
            relay.is_frozen
            or not receiver.up
            or not receiver.is_member(author)
            or not relay.is_member(receiver.peer_id)
        ):
            return False
        return self.weather.severed_until(relay.name, receiver.name, now) is None

    def _drop_in(self, author: "MemoryNetwork", receiver: "MemoryNetwork", data: bytes, due: float, now: float) -> None:
        if not self.weather.lost(now):
            receiver.arrive(due, GossipReceived(author.peer_id, data))
        if self.weather.doubled(now):
            again = due + self.weather.delay_s(author.name, receiver.name, now)
            receiver.arrive(again, GossipReceived(author.peer_id, data))


class MemoryNetwork:
    """One machine's endpoint. `run` must be running while the machine is up."""

    def __init__(
        self,
        medium: Medium,
        name: str,
        peer_id: PeerId,
        deliver: Deliver,
        serve: Serve,
        is_member: Callable[[PeerId], bool],
        book: AddressBook | None = None,
        aliases: Aliases = ANY_COTERIE,
    ) -> None:
        """`book` is the address book, which persists across restarts."""
        self.name = name
        self.peer_id: PeerId = peer_id
        self.is_member = is_member
        self.aliases = aliases
        self.up = False
        self.is_frozen = False
        self.serve = serve
        self._medium = medium
        self._deliver = deliver
        self._wires: dict[PeerId, SimulatedConnection] = {}
        self._book = AddressBook() if book is None else book  # an empty address book is falsy
        self._dials = {known.peer: _Dial(float("-inf")) for known in self._book.list_peers()}
        self._refused_until: dict[PeerId, float] = {}
        self._arrivals: list[tuple[float, int, Stimulus, SimulatedConnection | None]] = []
        self._arrival_count = 0
        self._latest: dict[PeerId, float] = {}
        self._announced: tuple[int, int] = (0, 0)
        self._arrived = trio.Event()
        self._redial = trio.Event()

    # The Network port.

    def addresses(self) -> tuple[str, ...]:
        return (f"/dns4/{self.name}/tcp/7411",)

    def connected(self) -> frozenset[PeerId]:
        return frozenset(self._wires)

    def get_rtt_s(self, peer: PeerId) -> float | None:
        wire = self._wires.get(peer)
        return (
            None
            if wire is None
            else self._medium.weather.get_rtt_s(self.name, wire.other(self).name, self._medium.now())
        )

    def broadcast(self, data: bytes) -> None:
        """Gossip a message, subject to the real network's rate limit per author."""
        second, count = self._announced
        second, count = (second, count) if int(self._medium.now()) == second else (int(self._medium.now()), 0)
        self._announced = second, count + 1
        if self.up and count < ANNOUNCEMENTS_PER_S_MAX:
            for alias in self.aliases.published:
                self._medium.gossip(self, data, alias)

    def use_aliases(self, aliases: Aliases) -> None:
        """Publish and subscribe under these aliases from now on."""
        self.aliases = aliases

    def post(self, peer: PeerId, data: bytes) -> bool:
        """Queue a frame. Return False if there is no connection or the queue is full."""
        wire = self._wires.get(peer)
        if wire is None or wire.queued.get(peer, 0) >= FRAMES_QUEUED_MAX:
            return False
        receiver = wire.other(self)
        wire.queued[peer] = wire.queued.get(peer, 0) + 1
        now = self._medium.now()
        way_open_at = self._medium.weather.severed_until(self.name, receiver.name, now) or now
        due = way_open_at + self._medium.weather.delay_s(self.name, receiver.name, now)
        self._medium.on_frame(self.peer_id, peer, data)
        receiver.arrive_in_order(due, FrameReceived(self.peer_id, data), wire)
        return True

    async def send_on_all_connections(self, peer: PeerId, data: bytes) -> None:
        """Do nothing, because there is only one connection to each peer."""

    async def send(self, peer: PeerId, data: bytes) -> bool:
        """Queue a frame, waiting for queue space if necessary."""
        with trio.move_on_after(SEND_TIMEOUT_S):
            while not self.post(peer, data):
                wire = self._wires.get(peer)
                if wire is None:
                    return False
                await wire.room.wait()
            await trio.lowlevel.checkpoint()
            return True
        return False

    def fetch(self, peer: PeerId, request: bytes) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Open a stream of response chunks."""
        return self._fetch(peer, request)

    @asynccontextmanager
    async def _fetch(self, peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        wire = self._wires.get(peer)
        if wire is None:
            raise Unreachable("not connected")
        server = wire.other(self)
        await self._travel(wire, server, self)
        if not server.is_member(self.peer_id):
            raise Unreachable("not a member")
        try:
            serving = server.serve(self.peer_id, request)
            chunks = await serving.__aenter__()
        except BadMessage as error:
            raise Unreachable(str(error)) from None
        try:
            async with (
                aclosing(cast(AsyncGenerator[bytes], chunks)),
                aclosing(self._carry(chunks, wire, server)) as carried,
            ):
                yield carried
        finally:
            await serving.__aexit__(None, None, None)

    async def _carry(
        self, chunks: AsyncIterator[bytes], wire: SimulatedConnection, server: "MemoryNetwork"
    ) -> AsyncGenerator[bytes]:
        try:
            async for chunk in chunks:
                self._medium.served_bytes[server.name, self.name] += len(chunk)
                if transfer_s := self._medium.weather.reserve_link(
                    server.name, self.name, len(chunk), self._medium.now()
                ):
                    await trio.sleep(transfer_s)
                await self._travel(wire, server, self)
                yield chunk
        except BadMessage as error:
            raise Unreachable(str(error)) from None

    async def _travel(self, wire: SimulatedConnection, sender: "MemoryNetwork", receiver: "MemoryNetwork") -> None:
        now = self._medium.now()
        await trio.sleep(self._medium.weather.delay_s(sender.name, receiver.name, now))
        if sender.is_frozen:
            await trio.sleep(SEND_TIMEOUT_S)
            raise Unreachable("the peer does not respond")
        if not wire.alive or self._medium.weather.severed(sender.name, receiver.name, self._medium.now()):
            raise Unreachable("the connection was interrupted")

    def keep_connected(self, peer: PeerId, addresses: Iterable[str], record: bytes = b"") -> None:
        """Keep reconnecting to `peer` from now on."""
        if peer != self.peer_id:
            self._book.add_addresses(peer, addresses, "told", record=record)
            self._dials[peer] = _Dial(float("-inf"))
            self._redial.set()

    async def dismiss(self, peer: PeerId, final_frames: Sequence[bytes]) -> None:
        """Send the removal notice and close the connection."""
        for data in final_frames:
            self.post(peer, data)
        await trio.sleep(REMOVAL_NOTICE_S)
        self.drop(peer, "it is no longer a member")

    def drop(self, peer: PeerId, reason: str) -> None:
        """Close the connection and reject new ones for PENALTY_S."""
        self._refused_until[peer] = trio.current_time() + PENALTY_S
        wire = self._wires.get(peer)
        if wire is not None:
            self._medium.kill(wire)

    # Machine lifecycle.

    def rise(self) -> None:
        """Start accepting connections."""
        self.up = True
        self._medium.up[self.peer_id] = self

    async def run(self) -> None:
        """Dial and deliver until cancelled, then close all connections."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._deliver_all)
                nursery.start_soon(self._dial_all)
        finally:
            self.fall()

    def fall(self, silently: bool = False) -> None:
        """Go offline. With `silently`, the other ends are not notified."""
        self.up = False
        if self._medium.up.get(self.peer_id) is self:
            del self._medium.up[self.peer_id]
        if not silently:
            for wire in self.wires():
                self._medium.kill(wire)

    def wires(self) -> list[SimulatedConnection]:
        """Return the open connections."""
        return list(self._wires.values())

    def refuses(self, peer: PeerId) -> bool:
        """Return whether the peer was dropped recently."""
        return self._refused_until.get(peer, 0.0) > trio.current_time()

    def attach(self, wire: SimulatedConnection) -> None:
        """Add a connection, closing any stale one to the same peer."""
        other = wire.other(self)
        stale = self._wires.get(other.peer_id)
        if stale is not None:
            self._medium.kill(stale)
        self._wires[other.peer_id] = wire
        now = self._medium.now()
        due = now + self._medium.weather.delay_s(self.name, other.name, now)
        self.arrive_in_order(due, PeerConnected(other.peer_id), None)

    def lose(self, wire: SimulatedConnection) -> None:
        """Remove a closed connection and schedule a redial."""
        peer = wire.other(self).peer_id
        if self._wires.get(peer) is wire:
            del self._wires[peer]
            self.arrive_in_order(self._medium.now(), PeerDisconnected(peer), None)
            if peer in self._dials:
                self._dials[peer].due = trio.current_time() + REDIAL_BASE_S * self._medium.chance.uniform(0.5, 1.5)
                self._redial.set()

    def arrive_in_order(
        self, due: float, stimulus: PeerConnected | PeerDisconnected | FrameReceived, wire: SimulatedConnection | None
    ) -> None:
        """Schedule a stimulus after all earlier ones from the same peer's connections."""
        due = max(self._medium.on_grid(due), self._latest.get(stimulus.peer, 0.0))
        self._latest[stimulus.peer] = due
        self.arrive(due, stimulus, wire)

    def arrive(self, due: float, stimulus: Stimulus, wire: SimulatedConnection | None = None) -> None:
        """Schedule a stimulus at `due`, in seconds since the start of the swarm."""
        if not self.up:
            return
        self._arrival_count += 1
        heappush(self._arrivals, (self._medium.on_grid(due), self._arrival_count, stimulus, wire))
        if self._arrivals[0][1] == self._arrival_count:
            self._arrived.set()

    async def _deliver_all(self) -> None:
        while True:
            while (remaining_s := self._arrivals[0][0] - self._medium.now() if self._arrivals else float("inf")) > 0:
                self._arrived = trio.Event()
                with trio.move_on_after(remaining_s):
                    await self._arrived.wait()
            _, _, stimulus, wire = heappop(self._arrivals)
            if wire is None or wire.alive:
                if wire is not None and self._strange(stimulus, wire):
                    continue
                await self._deliver(stimulus)
            if wire is not None:
                wire.took(self.peer_id)

    def _strange(self, stimulus: Stimulus, wire: SimulatedConnection) -> bool:
        """Count a frame from a non-member. Above the limit, close the connection and return True."""
        peer = wire.other(self).peer_id
        if self.is_member(peer) or peer in self._dials:
            return False
        wire.strange_frames += 1
        if wire.strange_frames > NON_MEMBER_FRAMES_MAX:
            self._medium.kill(wire)
            return True
        return False

    async def _dial_all(self) -> None:
        while True:
            self._redial = trio.Event()
            due_next = float("inf")
            for peer in sorted(self._dials):
                dial = self._dials[peer]
                if peer not in self._wires:
                    self._dial_one(peer, dial)
                    if peer not in self._wires:
                        due_next = min(due_next, dial.due)
            with trio.move_on_at(due_next):
                await self._redial.wait()

    def _dial_one(self, peer: PeerId, dial: _Dial) -> None:
        now = trio.current_time()
        if dial.due > now:
            return
        if self._medium.dial(self, peer, self._book.get_addresses(peer)):
            dial.backoff_s = REDIAL_BASE_S
            return
        dial.due = now + dial.backoff_s * self._medium.chance.uniform(0.5, 1.5)
        dial.backoff_s = min(REDIAL_CAP_S, 2 * dial.backoff_s)
