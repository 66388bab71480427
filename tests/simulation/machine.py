"""A simulated machine: its persistent state, and a process that runs the real replica and peer loop."""

from collections.abc import Awaitable, Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from random import Random
from typing import Protocol

import trio

from coterie.cluster.runs.plan_reader import StoredPlans
from coterie.node.network.connections.address_book import AddressBook
from coterie.node.peer.peer import PROMISES_KEY, Peer, PeerSettings
from coterie.node.ports.tasks import Launcher
from coterie.node.store.errors import StoreFailed
from coterie.node.transfer.blob_download import ActiveFetch
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.node.transfer.fetch_access import RestrictedFetches
from coterie_protocols.clock.clock import EventReader
from coterie_protocols.clock.event import Event, decode_event_untrusted
from coterie_protocols.clock.ops import Register, RunId, Submit, Unregister
from coterie_protocols.effects import Effect
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.finality.promises import FORGOTTEN_PROMISES
from coterie_protocols.replica.replica import Replica
from coterie_protocols.replica.settings import ReplicaSettings
from coterie_protocols.stimuli import Instant, Stimulus
from simulation.faults import Pause
from simulation.freezer import freeze
from simulation.launcher import build_launcher
from simulation.memory_files import MemoryFiles, UnlimitedQuotas, make_request_handler
from simulation.memory_store import MemoryStore
from simulation.network import Medium, MemoryNetwork
from simulation.runner import FakeRunner, Journal, Work

WALL_MS_AT_START = 1_750_000_000_000


@dataclass(frozen=True, slots=True)
class MachineSettings:
    """The settings and initial events of one machine."""

    name: str
    key: SigningKey
    coterie: Cid
    founding: tuple[Event, ...]
    contacts: dict[PeerId, tuple[str, ...]]
    replica: ReplicaSettings
    work: Work
    seed: int
    keep_s: float | None = 30 * 86_400.0
    known_s: float = 7 * 86_400.0


class WatchedStore(MemoryStore):
    """A store that reports saved events to a callback."""

    def __init__(self, saved: Callable[[Sequence[Event]], None]) -> None:
        super().__init__()
        self._saved = saved

    def append(self, events: Sequence[Event]) -> None:
        super().append(events)
        self._saved(events)

    def stage(self, events: Sequence[Event]) -> None:
        super().stage(events)
        self._saved(events)


class WatchedReplica(Replica):
    """A replica that reports each stimulus and its effects to a callback."""

    def __init__(
        self,
        key: SigningKey,
        coterie: Cid,
        stored: EventReader,
        settings: ReplicaSettings,
        chance: Random,
        watch: Callable[["WatchedReplica", Stimulus | None, Sequence[Effect], Instant], None],
        staged_log: EventReader | None = None,
    ) -> None:
        super().__init__(key, coterie, stored, settings, chance, staged_log)
        self._watch = watch

    def start(
        self, now: Instant, addresses: tuple[str, ...], boot_ms: int | None = None, *, draining: bool = False
    ) -> list[Effect]:
        effects = super().start(now, addresses, boot_ms, draining=draining)
        self._watch(self, None, effects, now)
        return effects

    def handle(self, stimulus: Stimulus, now: Instant) -> list[Effect]:
        effects = super().handle(stimulus, now)
        self._watch(self, stimulus, effects, now)
        return effects


class MachineObserver(Protocol):
    """An observer of a machine's steps and saved events."""

    def watch(
        self,
        machine: "Machine",
        replica: WatchedReplica,
        stimulus: Stimulus | None,
        effects: Sequence[Effect],
        now: Instant,
    ) -> None:
        """Observe a step of the replica. `stimulus` is None at startup."""
        ...

    def saved(self, machine: "Machine", events: Sequence[Event]) -> None:
        """Observe events that became durable."""
        ...

    def paused(self, machine: "Machine", until_s: float) -> None:
        """Observe the start of a suspension."""
        ...


class Machine:
    """Runs and restarts a simulated daemon until `run` is cancelled."""

    def __init__(self, settings: MachineSettings, medium: Medium, journal: Journal, watch: MachineObserver) -> None:
        self.settings = settings
        self.name = settings.name
        self._watch = watch
        self.peer_id: PeerId = settings.key.peer_id
        self.repair_s = 0.0
        self.peer: Peer | None = None
        self.store = self._new_store()
        self.book = AddressBook()
        self.files = MemoryFiles()
        self.skew_s = 0.0
        self.lives = 0
        self.asking = 0
        self.companions: list[Callable[[Peer], Awaitable[None]]] = []
        """Tasks that run alongside the daemon for the lifetime of its process."""
        self.build_launcher: Callable[[Peer, BlobFetcher], Launcher] = build_launcher
        self._paused_process: trio.Nursery | None = None
        self.killed_during: frozenset[Cid] = frozenset()
        self.network: MemoryNetwork | None = None
        self.blob_fetcher: BlobFetcher | None = None
        self._medium = medium
        self._journal = journal
        self._nursery: trio.Nursery | None = None
        self._may_start = trio.Event()
        self.store.append(settings.founding)
        for peer, addresses in settings.contacts.items():
            self.book.add_addresses(peer, addresses, "given")

    def _new_store(self) -> MemoryStore:
        return WatchedStore(lambda events: self._watch.saved(self, events))

    def wall_ms(self) -> int:
        """Return the wall-clock time, including skew."""
        return WALL_MS_AT_START + int(1000 * (self._medium.now() + self.skew_s))

    @property
    def is_paused(self) -> bool:
        """Whether the current process is suspended, or is about to be."""
        return self._nursery is not None and self._paused_process is self._nursery

    @property
    def replica(self) -> Replica:
        """The replica of the current process."""
        assert self.peer is not None, f"{self.name} is down"
        return self.peer.replica

    async def run(self) -> None:
        """Run the daemon, and restart it whenever starting is allowed."""
        while True:
            await self._may_start.wait()
            await self._live()

    def allow_start(self) -> None:
        """Start the daemon if it is down."""
        self._may_start.set()

    async def _live(self) -> None:
        self.lives += 1
        self.store.crash()
        peer = self.peer = self._new_peer()
        members = peer.replica.state
        downloads: dict[Cid, ActiveFetch] = {}
        network = MemoryNetwork(
            self._medium,
            self.name,
            self.peer_id,
            peer.deliver,
            RestrictedFetches(make_request_handler(self.files, downloads), peer.replica),
            lambda other: other in members.members,
            self.book,
            peer.replica.group_keys.get_aliases(),
        )
        self.network = network
        copies = BlobFetcher(
            self.files,
            network,
            lambda: tuple(members.members),
            peer.node.members.is_alive,
            UnlimitedQuotas(),
            fetching=downloads,
        )
        self.blob_fetcher = copies
        runner = FakeRunner(self.name, self.settings.work, self.settings.seed, self._journal, self._medium)
        network.rise()
        failed = False
        try:
            async with trio.open_nursery() as self._nursery:
                self._nursery.start_soon(network.run)
                self._nursery.start_soon(copies.run)
                self._nursery.start_soon(peer.run, network, copies, runner, self.build_launcher(peer, copies))
                for companion in self.companions:
                    self._nursery.start_soon(companion, peer)
        except* StoreFailed:
            failed = True
        finally:
            self._end_life()
        if failed:
            await trio.sleep(self.repair_s)

    def _new_peer(self) -> Peer:
        settings = self.settings
        rng = Random(f"{settings.seed}/{self.name}/{self.lives}")

        def watch(replica: WatchedReplica, stimulus: Stimulus | None, effects: Sequence[Effect], now: Instant) -> None:
            self._watch.watch(self, replica, stimulus, effects, now)

        replica_settings = replace(settings.replica, keeps_pruned_runs=settings.keep_s is None)
        replica = WatchedReplica(
            settings.key, settings.coterie, self.store, replica_settings, rng, watch, self.store.staged
        )
        replica.clock.start_from(self.store.get_checkpoints(), self.store.get_partial_snapshot())
        replica.load(self.store.replay(), self.killed_during)
        replica.peer_exchange.restore(known_peer.record for known_peer in self.book.list_peers() if known_peer.record)
        keep_days = None if settings.keep_s is None else settings.keep_s / 86_400
        shell = PeerSettings(keep_days=keep_days, known_days=settings.known_s / 86_400)
        return Peer(replica, self.store, self.files, StoredPlans(replica, self.files), self.files, self.wall_ms, shell)

    def _end_life(self) -> None:
        self._journal.kill(self.name, self._medium.now())
        self._nursery = None
        self.peer = None

    # Faults and user actions.

    def kill(self, silently: bool = False) -> None:
        """Kill the process. It stays down until `allow_start` is called.

        The next process knows which claims were running, unless `silently` simulates a power failure.
        """
        running = {attempt.claim for attempt in self._journal.live.get(self.name, ())}
        self.killed_during = frozenset() if silently else self.killed_during | running
        self._hold()
        if self.peer is not None and self.network is not None and self._nursery is not None:
            self.network.fall(silently)
            self._end_life_of(self._nursery)

    def _end_life_of(self, nursery: trio.Nursery) -> None:
        nursery.cancel_scope.cancel()
        self._journal.kill(self.name, self._medium.now())

    async def pause(self, fault: Pause) -> None:
        """Suspend the process, if it is up, and return once it continues."""
        network = self.network
        if self.is_paused or self._nursery is None or network is None:
            return
        process = self._paused_process = self._nursery
        async with freeze(process, fault.steps):
            if process is not self._nursery:  # it has died during its last steps
                return
            network.is_frozen = True
            self._watch.paused(self, self._medium.now() + fault.for_s)
            for wire in network.wires() if fault.disconnects else ():
                self._medium.kill(wire)
            await trio.sleep(fault.for_s)
        self._paused_process, network.is_frozen = None, False

    def fill_disk(self, repair_s: float) -> None:
        """Fail the next write, which kills the daemon. It restarts after `repair_s`."""
        self.repair_s = repair_s
        self.store.fail_next_append()

    def restore(self, events: Sequence[bytes], promises: bytes = FORGOTTEN_PROMISES) -> None:
        """Replace the store with these events, as if restoring a backup."""
        self.store = self._new_store()
        self.store.append([decode_event_untrusted(data, verify=False) for data in events])
        self.store.set_metadata(PROMISES_KEY, promises.hex())

    def _hold(self) -> None:
        if self._may_start.is_set():
            self._may_start = trio.Event()

    def terminate(self, finish: bool) -> None:
        """Stop the daemon as SIGTERM does. It stays down until `allow_start` is called."""
        self.killed_during = frozenset()
        self._hold()
        if self._nursery is not None:
            self._nursery.start_soon(self._stop, finish)

    async def _stop(self, finish: bool) -> None:
        peer, nursery = self.peer, self._nursery
        if peer is not None and nursery is not None:
            await peer.stop(finish)
            nursery.cancel_scope.cancel()

    def submit(self, op: Submit, acknowledged: Callable[[RunId], None]) -> None:
        """Submit a run, and call `acknowledged` with its ID if the daemon accepts it."""
        if self._nursery is not None:
            self._nursery.start_soon(self._submit, op, acknowledged)

    async def _submit(self, op: Submit, acknowledged: Callable[[RunId], None]) -> None:
        if self.peer is not None:
            with self._asking():
                acknowledged(await self.peer.node.submit(op))

    def register(self, op: Register | Unregister) -> None:
        """Register or unregister a workflow."""
        if self._nursery is not None:
            self._nursery.start_soon(self._register, op)

    async def _register(self, op: Register | Unregister) -> None:
        if self.peer is not None:
            with self._asking():
                await self.peer.node.register(op)

    def cancel(self, run: RunId) -> None:
        """Cancel a run."""
        if self._nursery is not None:
            self._nursery.start_soon(self._cancel, run)

    async def _cancel(self, run: RunId) -> None:
        if self.peer is not None:
            with self._asking():
                await self.peer.node.cancel(run, "no longer wanted")

    def ask(self, request: Callable[[Peer], Awaitable[object]]) -> None:
        """Make a request as an admin would, if the daemon is up."""
        if self._nursery is not None:
            self._nursery.start_soon(self._ask, request)

    async def _ask(self, request: Callable[[Peer], Awaitable[object]]) -> None:
        if self.peer is not None:
            with self._asking():
                await request(self.peer)

    @contextmanager
    def _asking(self) -> Generator[None]:
        self.asking += 1
        try:
            yield
        except UserError:
            pass  # a real user would see this error
        finally:
            self.asking -= 1
