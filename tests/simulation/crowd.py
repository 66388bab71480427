"""A lightweight simulation of many replicas, without I/O shells, faults or invariant checks.

Every peer starts with all join events and addresses, and is connected to the peers that the real network would choose.
A frame takes 0.1 s, as does each of the two gossip hops to a non-neighbor.
"""

from collections import Counter
from heapq import heappop, heappush
from random import Random
from typing import Final

from coterie.node.network.connections.targets import select_ring_peers
from coterie.node.network.settings import NetworkSettings
from coterie_protocols.clock.event import Event, shorten_frontier
from coterie_protocols.clock.ops import Submit
from coterie_protocols.effects import Aliases, Broadcast, Effect, Save, Send, SendEvents, StartTask, UseAliases
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.merkle_clock import MerkleClock
from coterie_protocols.replica.replica import Replica
from coterie_protocols.replica.settings import ReplicaSettings
from coterie_protocols.scheduling.settings import SchedulerSettings
from coterie_protocols.stimuli import (
    DeadlineReached,
    FrameReceived,
    GossipReceived,
    Instant,
    PeerConnected,
    RemovalRequested,
    RunSubmitted,
    Stimulus,
    TaskEnded,
    TaskResult,
)
from coterie_protocols.sync.message_encoding import encode_events, encode_message
from coterie_protocols.sync.messages import EVENTS_FRAME_BYTES, SyncDone
from coterie_protocols.sync.peer_exchange import sign_peer_record
from simulation.machine import WALL_MS_AT_START
from simulation.memory_store import MemoryStore
from simulation.swarm import Member, create_coterie

STEP_S: Final = 0.1
TASK_S: Final = 1.0
STARTS_S: Final = 1.0
"""The window in which all peers start, as after a power failure."""


class ReplicaCluster:
    """Simulated replicas. `received_counts` counts the messages per replica; `now` is in virtual seconds."""

    def __init__(self, count: int, seed: int = 0, scale: float = 1.0) -> None:
        """`scale` reduces the number of members that each peer dials."""
        founding, rng = create_coterie(seed), Random(seed)
        keys = [founding.founder, *(founding.key(f"m{number}") for number in range(1, count))]
        entries = [founding.entry(key, Member(f"m{number}")) for number, key in enumerate(keys) if number]
        records = {key.peer_id: sign_peer_record(key, WALL_MS_AT_START, ()).envelope for key in keys}
        history = _merge_heads([founding.genesis, *entries], founding.founder)
        peer_ids = [key.peer_id for key in keys]
        self.aliases = dict.fromkeys(peer_ids, Aliases((founding.genesis.cid,), (founding.genesis.cid,)))
        dialed_max = int(scale * NetworkSettings(coterie=founding.genesis.cid).members_dialed_max)
        self.now = 0.0
        self.received_counts = Counter[PeerId]()
        self.received_bytes = 0
        self.started: list[str] = []
        self.peers: dict[PeerId, Replica] = {}
        self.neighbours: dict[PeerId, set[PeerId]] = {peer: set() for peer in peer_ids}
        self._stores: dict[PeerId, MemoryStore] = {}
        self._coming: list[tuple[float, int, PeerId, Stimulus]] = []
        self._due: dict[PeerId, float] = {}
        self._count = 0
        for key in keys:
            store = self._stores[key.peer_id] = MemoryStore()
            store.append(history)
            settings = ReplicaSettings("peer", SchedulerSettings(frozenset(), 1))
            peer = self.peers[key.peer_id] = Replica(key, founding.genesis.cid, store, settings, Random(rng.random()))
            peer.load(store.replay())
            peer.peer_exchange.restore(record for other, record in records.items() if other != key.peer_id)
            for other in select_ring_peers(key.peer_id, peer_ids, dialed_max):
                self.neighbours[key.peer_id].add(other)
                self.neighbours[other].add(key.peer_id)
        for peer in peer_ids:
            self._at(rng.uniform(0, STARTS_S), peer, DeadlineReached())

    def submit(self, peer: PeerId, op: Submit) -> None:
        """Submit a run on the given peer."""
        self._at(self.now, peer, RunSubmitted(1, op))

    def remove(self, member: PeerId) -> None:
        """Remove a member on behalf of the founder."""
        founder = next(iter(self.peers))
        self._at(self.now, founder, RemovalRequested(2, member))

    def pass_time(self, until: float) -> None:
        """Process everything that is due up to `until`."""
        while self._coming and self._coming[0][0] <= until:
            self.now, _, peer, stimulus = heappop(self._coming)
            if not isinstance(stimulus, DeadlineReached):
                self.received_counts[peer] += 1
                self.received_bytes += len(getattr(stimulus, "data", b""))
            elif self._due.get(peer, self.now) != self.now:
                continue  # the deadline was superseded
            self._let(peer, stimulus)
        self.now = until

    def _instant(self) -> Instant:
        return Instant(self.now, WALL_MS_AT_START + int(1_000 * self.now))

    def _let(self, peer: PeerId, stimulus: Stimulus) -> None:
        core = self.peers[peer]
        if peer in self._due:
            self._execute(peer, core.handle(stimulus, self._instant()))
        elif isinstance(stimulus, DeadlineReached):
            self._start(peer)
        else:
            return  # the peer has not started yet
        self._due[peer] = core.deadline(self._instant())
        if self._due[peer] < float("inf"):
            self._at(self._due[peer], peer, DeadlineReached())

    def _start(self, peer: PeerId) -> None:
        self._execute(peer, self.peers[peer].start(self._instant(), (), WALL_MS_AT_START))
        for other in sorted(self.neighbours[peer] & self._due.keys()):
            self._at(self.now, peer, PeerConnected(other))
            self._at(self.now, other, PeerConnected(peer))

    def _execute(self, peer: PeerId, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Save():
                    self._stores[peer].append([effect.event])
                case Send():
                    self._at(self.now + STEP_S, effect.peer, FrameReceived(peer, effect.data))
                case UseAliases():
                    self.aliases[peer] = effect.aliases
                case Broadcast():
                    for other in self._due.keys() - {peer}:
                        steps = 1 if other in self.neighbours[peer] else 2
                        for _ in set(self.aliases[peer].published).intersection(self.aliases[other].subscribed):
                            self._at(self.now + steps * STEP_S, other, GossipReceived(peer, effect.data))
                case StartTask():
                    self.started.append(effect.task)
                    ended = TaskEnded(effect.run, effect.task, effect.claim, TaskResult("success"))
                    self._at(self.now + TASK_S, peer, ended)
                case SendEvents():
                    self._answer(peer, effect)
                case _:
                    pass

    def _answer(self, peer: PeerId, wanted: SendEvents) -> None:
        clock, store = self.peers[peer].clock, self._stores[peer]
        position, events = store.read_missing(wanted.have, 0, EVENTS_FRAME_BYTES)
        while events:
            self._at(self.now + STEP_S, wanted.peer, FrameReceived(peer, encode_events(events)))
            position, events = store.read_missing(wanted.have, position, EVENTS_FRAME_BYTES)
        have = shorten_frontier(clock.frontier) if wanted.reply_requested else ()
        done = encode_message(SyncDone(have, clock.fingerprint, wanted.reply_requested))
        self._at(self.now + STEP_S, wanted.peer, FrameReceived(peer, done))

    def _at(self, at: float, peer: PeerId, stimulus: Stimulus) -> None:
        self._count += 1
        heappush(self._coming, (at, self._count, peer, stimulus))


def _merge_heads(events: list[Event], founder: SigningKey) -> list[Event]:
    """Append events by the founder that merge all heads, as members eventually do."""
    clock = MerkleClock(events[0].cid)
    for event in events:
        clock.insert(event)
    while len(clock.heads) > 1:
        events.append(clock.append(founder, (), WALL_MS_AT_START))
    return events
