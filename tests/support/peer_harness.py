"""A harness that runs a real peer, both core and I/O shell, with a recording network and a scripted runner."""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from random import Random
from typing import cast

import trio
import trio.testing

from coterie.cluster.runs.plan_reader import StoredPlans
from coterie.cluster.triggers.launcher import WorkflowLauncher
from coterie.node.peer.peer import Peer, PeerSettings
from coterie.node.ports.blobs import Blobs
from coterie.node.ports.network import Unreachable
from coterie.node.ports.tasks import ArtifactStore, Logs, LogWriter, Runner
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie_protocols.clock.event import Event
from coterie_protocols.effects import Aliases, StartTask
from coterie_protocols.encoding import Cid, blob_cid_from_digest
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.replica.settings import ReplicaSettings
from coterie_protocols.scheduling.settings import SchedulerSettings
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.sync.message_encoding import decode_announcement_untrusted, decode_frame_untrusted
from coterie_protocols.sync.messages import VERSION, Announcement, Events, Message
from protocols.builders import EventBuilder, key
from simulation.launcher import build_launcher
from simulation.memory_files import MemoryFiles, UnlimitedQuotas
from simulation.memory_store import MemoryStore

WALL_MS = 1_795_271_460_000
MISSING_CID = blob_cid_from_digest(b"\7" * 32)

FetchResponder = Callable[[PeerId, bytes], AbstractAsyncContextManager[AsyncIterator[bytes]]]
TaskFunction = Callable[[StartTask, LogWriter, Callable[[str], None]], Awaitable[TaskResult]]


@asynccontextmanager
async def fail_unreachable(peer: PeerId, request: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
    """Fail like a fetch from an offline peer."""
    raise Unreachable(f"{peer}: not connected")
    yield


class FakeNetwork:
    """Records sent messages and their recipients. Fetches are handled by `responder`."""

    def __init__(self, peer_id: PeerId) -> None:
        self.peer_id = peer_id
        self.connected_peers: set[PeerId] = set()
        self.sent: list[tuple[PeerId | None, Message]] = []
        self.dropped: list[tuple[PeerId, str]] = []
        self.contacts: dict[PeerId, tuple[str, ...]] = {}
        self.responder: FetchResponder = fail_unreachable
        self.fetches: list[PeerId] = []
        self.accepts_frames = True
        self.on_sent: Callable[[], None] = lambda: None

    def addresses(self) -> tuple[str, ...]:
        return ("/ip4/127.0.0.1/tcp/4001",)

    def connected(self) -> frozenset[PeerId]:
        return frozenset(self.connected_peers)

    def get_rtt_s(self, peer: PeerId) -> float | None:
        return None

    def broadcast(self, data: bytes) -> None:
        self._record(None, decode_announcement_untrusted(data))

    def use_aliases(self, aliases: Aliases) -> None:
        """Do nothing, because this fake has no non-members."""

    def post(self, peer: PeerId, data: bytes) -> bool:
        self._record(peer, decode_frame_untrusted(data))
        return self.accepts_frames

    async def send_on_all_connections(self, peer: PeerId, data: bytes) -> None:
        """Do nothing."""

    async def send(self, peer: PeerId, data: bytes) -> bool:
        await trio.lowlevel.checkpoint()
        return self.post(peer, data)

    def fetch(self, peer: PeerId, request: bytes) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        self.fetches.append(peer)
        return self.responder(peer, request)

    def keep_connected(self, peer: PeerId, addresses: Iterable[str], record: bytes = b"") -> None:
        self.contacts[peer] = tuple(addresses)

    async def dismiss(self, peer: PeerId, final_frames: Sequence[bytes]) -> None:
        """Record the removal notice frames and the disconnect."""
        await trio.lowlevel.checkpoint()
        for data in final_frames:
            self._record(peer, decode_frame_untrusted(data))
        self.dropped.append((peer, "dismissed"))

    def drop(self, peer: PeerId, reason: str) -> None:
        self.dropped.append((peer, reason))

    def _record(self, peer: PeerId | None, message: Message) -> None:
        self.sent.append((peer, message))
        self.on_sent()

    def list_announcements(self) -> list[Announcement]:
        """Return the announcements that were broadcast."""
        return [message for peer, message in self.sent if isinstance(message, Announcement) and peer is None]

    def list_messages_to(self, peer: PeerId) -> list[Message]:
        """Return the messages that were sent directly to `peer`."""
        return [message for other, message in self.sent if other == peer]

    def get_sent_events(self) -> set[bytes]:
        """Return all encoded events that were sent to any peer."""
        return {data for _, message in self.sent for data in _extract_events(message)}


def _extract_events(message: Message) -> tuple[bytes, ...]:
    return message.events if isinstance(message, Events | Announcement) else ()


@dataclass(slots=True)
class FakeRunner:
    """Runs each task by calling `work`. If `work` is None, a task waits until the test calls `finish`."""

    work: TaskFunction | None = None
    cleans_up: bool = False
    started: list[StartTask] = field(default_factory=list[StartTask])
    cancelled: list[str] = field(default_factory=list[str])
    stores: dict[str, ArtifactStore] = field(default_factory=dict[str, ArtifactStore])
    results: dict[str, TaskResult] = field(default_factory=dict[str, TaskResult])
    changed: trio.Event = field(default_factory=trio.Event)

    async def run(
        self, task: StartTask, log: LogWriter, report: Callable[[str], None], store: ArtifactStore
    ) -> TaskResult:
        self.started.append(task)
        self.stores[task.task] = store
        self._notify()
        log.handle_line(f"{task.task} begins")
        report("the only step")
        if self.work is not None:
            return await self.work(task, log, report)
        try:
            while task.task not in self.results:
                await self.changed.wait()
        except trio.Cancelled:
            self.cancelled.append(task.task)
            raise
        return self.results[task.task]

    async def find_skip_reason(self, task: StartTask) -> str | None:
        """Return None, because fake tasks have no condition."""
        return None

    def interrupt(self, claim: Cid, reason: str) -> bool:
        """Return `cleans_up`. An interrupt does not finish the task."""
        return self.cleans_up

    def skip_grace(self, claim: Cid) -> None:
        """Do nothing, because fake tasks stop at once."""

    def cancel_workflow(self, claim: Cid, reason: str) -> None:
        """Do nothing, because fake tasks have no condition."""

    def finish(self, task: str, result: TaskResult) -> None:
        """Set the result of a running or future task."""
        self.results[task] = result
        self._notify()

    async def wait_until_started(self, count: int) -> None:
        """Wait until `count` tasks have started."""
        while len(self.started) < count:
            await self.changed.wait()

    def _notify(self) -> None:
        self.changed.set()
        self.changed = trio.Event()


class RecordingStore(MemoryStore):
    """A store that records the size of each commit and calls `before_append` first."""

    def __init__(self) -> None:
        super().__init__()
        self.commits: list[int] = []
        self.before_append: Callable[[Sequence[Event]], None] = lambda events: None

    def append(self, events: Sequence[Event]) -> None:
        self.before_append(events)
        super().append(events)
        self.commits.append(len(events))


class PeerHarness:
    """A peer with key `number` and its dependencies, in the coterie whose history `author` wrote."""

    def __init__(
        self,
        author: EventBuilder | None = None,
        number: int = 1,
        *,
        slots: int = 2,
        labels: Sequence[str] = (),
        peer: PeerSettings | None = None,
        scheduler: SchedulerSettings | None = None,
        store: RecordingStore | None = None,
        blobs: Blobs | None = None,
        logs: Logs | None = None,
        runner: Runner | None = None,
        version: int = VERSION,
    ) -> None:
        self.author = author or EventBuilder()
        self.key = key(number)
        self.wall_ms = WALL_MS
        self.store = store or RecordingStore()
        self.store.append(self.author.events)
        self.files = MemoryFiles()
        self.runner = FakeRunner()
        self.network = FakeNetwork(self.key.peer_id)
        settings = ReplicaSettings("home", scheduler or SchedulerSettings(frozenset(labels), slots), version=version)
        self.replica = Replica(self.key, self.author.coterie, self.store, settings, Random(1))
        self.replica.load(self.store.replay())
        members = self.replica.state
        self.blobs = blobs or self.files
        self.logs = logs or self.files
        self._runner = runner or self.runner
        self.peer = Peer(
            self.replica,
            self.store,
            self.blobs,
            StoredPlans(self.replica, self.blobs),
            self.logs,
            lambda: self.wall_ms,
            peer or PeerSettings(),
        )
        self.blob_fetcher = BlobFetcher(
            self.blobs, self.network, lambda: tuple(members.members), self.peer.node.members.is_alive, UnlimitedQuotas()
        )
        self.launcher = build_launcher(self.peer, self.blob_fetcher, WorkflowLauncher(self.blobs, self.key).prepare)

    @asynccontextmanager
    async def start(self) -> AsyncGenerator[trio.Nursery]:
        """Run the peer within the context."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.blob_fetcher.run)
            nursery.start_soon(self.peer.run, self.network, self.blob_fetcher, self._runner, self.launcher)
            await trio.testing.wait_all_tasks_blocked()
            yield nursery
            nursery.cancel_scope.cancel()

    def read_stored_events(self) -> list[bytes]:
        return list(self.store.replay())

    def store_blob(self, data: bytes = b"plan") -> Cid:
        """Store a blob locally and return its CID."""
        return self.blobs.put(data)


def unwrap_single_error(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the only leaf exception of a nested exception group."""
    (error,) = iter_leaf_errors(group)
    return error


def iter_leaf_errors(error: BaseException) -> Iterator[BaseException]:
    """Yield the leaf exceptions of a nested exception group."""
    if isinstance(error, BaseExceptionGroup):
        for child in cast("tuple[BaseException, ...]", error.exceptions):
            yield from iter_leaf_errors(child)
    else:
        yield error
