"""The main loop of one peer: stimulus -> replica -> save -> send -> start.

`_execute` defines the order of effects: anything that other peers will see is saved first. A stimulus and its effects
are handled synchronously, so no task ever sees a replica that is ahead of its store.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from importlib.metadata import version
from typing import Final, assert_never

import structlog
import trio

from coterie.node.interface import Node
from coterie.node.peer.event_streams import EventStreams
from coterie.node.peer.history import HistoryRetention
from coterie.node.peer.inbox import Inbox
from coterie.node.peer.metrics import Metrics
from coterie.node.peer.pending_requests import PendingRequests
from coterie.node.peer.running_tasks import FindFault, RunningTasks, find_no_fault
from coterie.node.peer.unfinished_tasks import UnfinishedTasks
from coterie.node.peer.worker_tasks import WorkerTasks
from coterie.node.ports.blobs import Blobs
from coterie.node.ports.events import SignatureVerifier, Store
from coterie.node.ports.network import Network
from coterie.node.ports.tasks import Launcher, Logs, PlanReader, Runner
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.node.transfer.blob_watcher import BlobWatcher
from coterie.node.transfer.inline_plans import compress_plan
from coterie.system.stop_times import JOB_STOP_S_MAX
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Claim, Role
from coterie_protocols.effects import (
    Broadcast,
    DiscardStagedEvents,
    Disconnect,
    Drain,
    DuplicateIdentityChanged,
    Effect,
    EvaluateCondition,
    FetchBlobs,
    KeepPlan,
    LocalPeerRemoved,
    MembershipRejected,
    OpDropped,
    Prune,
    RememberAddresses,
    ReplaceLog,
    Reply,
    Save,
    SaveGroupKey,
    SavePromises,
    Send,
    SendClockChunk,
    SendEvents,
    SendOnAllConnections,
    SendPartialSnapshot,
    SendRemovalNotice,
    StageEvent,
    StartTask,
    StartWorkflow,
    StopTask,
    UseAliases,
    ViewChanged,
    WatchBlob,
)
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.stimuli import (
    DeadlineReached,
    DrainRequested,
    Instant,
    RecoveryKeyCreated,
    RemovalRequested,
    RoleChangeRequested,
    ShutdownStarted,
    Stimulus,
    SuccessorChosen,
    VotersChosen,
)

BOOT_TIME_KEY: Final = "boot-ms"
CLOCK_LEAD_KEY: Final = "clock-lead-ms"
CLOCK_LEAD_CHANGE_MS_MIN: Final = 1000
"""Smaller changes come from the transit times of heartbeats, and are not worth a write."""
DUPLICATE_IDENTITY_HINT: Final = "on the cloned machine, run `coterie down` and then `coterie peer renew`"
DRAIN_KEY: Final = "draining"
GROUP_KEY_METADATA_KEY: Final = "group-key"
PROMISES_KEY: Final = "promises"

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class PeerSettings:
    """The limits and timeouts of a peer."""

    inbox_max: int = 1024
    keep_days: float | None = 30.0
    """How long this machine retains finished runs, or None to retain them forever."""
    known_days: float = 7.0
    """The minimum time for which an event is stored on this machine before it may be pruned."""
    answer_timeout_s: float = 30.0
    stop_timeout_s: float = 8.0
    finish_timeout_s: float = 3.0
    """The grace period for tasks. The rest of `stop_timeout_s` is for killing them and notifying other peers."""
    slow_stop_timeout_s: float = JOB_STOP_S_MAX
    """The further time for tasks that are still stopping after `stop_timeout_s`."""
    artifacts_across_repositories: bool = False


class Peer:
    """The I/O shell around a replica: feeds it stimuli and executes its effects."""

    def __init__(
        self,
        replica: Replica,
        store: Store,
        blobs: Blobs,
        plans: PlanReader,
        logs: Logs,
        wall_ms: Callable[[], int],
        settings: PeerSettings,
        verifier: SignatureVerifier | None = None,
        unfinished: UnfinishedTasks | None = None,
    ) -> None:
        self.replica = replica
        self.metrics = Metrics(version("coterie"), replica.me)
        self._store = store
        replica.persistence.restore_group_key(bytes.fromhex(store.get_metadata(GROUP_KEY_METADATA_KEY) or ""))
        replica.persistence.restore_promises(bytes.fromhex(store.get_metadata(PROMISES_KEY) or ""))
        self._clock_lead_ms = int(store.get_metadata(CLOCK_LEAD_KEY) or 0)
        self._wall_ms = wall_ms
        self._settings = settings
        self._inbox = Inbox(settings.inbox_max, verifier)
        self._requests = PendingRequests(self.deliver, settings.answer_timeout_s)
        self.node = Node(replica, self.now, self._requests.request, self.deliver, partial(compress_plan, blobs))
        """The part of this peer that the rest of the daemon uses."""
        self._event_streams = EventStreams(store, replica)
        self.workers = WorkerTasks(replica, blobs, self._requests.request, self.deliver)
        self._tasks = RunningTasks(
            replica,
            blobs,
            plans,
            logs,
            wall_ms,
            self.metrics,
            self.node.changes,
            self.deliver,
            self._get_name,
            self.workers,
            self.node.record_save,
            unfinished,
            settings.artifacts_across_repositories,
        )
        self.history = HistoryRetention(replica, store, self.deliver, wall_ms, settings.keep_days, settings.known_days)
        self.removal = ""
        """Who removed this machine from the coterie and when. Empty while it is a member."""
        self.removed = trio.Event()
        self.unverified_removal: MembershipRejected | None = None
        """A member's claim that this machine was removed. It stops nothing, because any member could make it."""
        self._idle = trio.Event()

    @property
    def steps(self) -> Mapping[Cid, str | None]:
        """The current step of each task running on this machine, by claim."""
        return self._tasks.steps

    async def deliver(self, stimulus: Stimulus) -> None:
        """Queue a stimulus, waiting while the inbox is full."""
        await self._inbox.put(stimulus)

    def inbox_depth(self) -> int:
        """Return the number of queued stimuli."""
        return self._inbox.depth()

    def now(self) -> Instant:
        """Return the current monotonic and wall-clock time."""
        return Instant(trio.current_time(), self._wall_ms())

    def _get_name(self, peer: PeerId) -> str:
        return "this machine" if peer == self.replica.me else self.replica.members.get_name(peer)

    async def run(
        self,
        network: Network,
        blob_fetcher: BlobFetcher,
        runner: Runner,
        launcher: Launcher,
        find_fault: FindFault = find_no_fault,
    ) -> None:
        """Run until cancelled, executing effects through these adapters, which may themselves make requests.

        Store errors propagate, because a peer that cannot save events must stop.
        """
        async with trio.open_nursery() as nursery:
            self._network, self._blob_fetcher, self._nursery = network, blob_fetcher, nursery
            self._runner, self._launcher = runner, launcher
            self._tasks.find_fault = find_fault
            self._blob_watcher = BlobWatcher(blob_fetcher.estimate_transfer, self.deliver)
            self.replica.persistence.restore_clock_lead(self._clock_lead_ms, self.now())
            draining = bool(self._store.get_metadata(DRAIN_KEY))
            self._execute(
                self.replica.start(self.now(), network.addresses(), self._record_boot_time(), draining=draining)
            )
            nursery.start_soon(self.history.watch)
            try:
                await self._process_inbox()
            finally:  # from now on, nothing renews the leases or notices that they expire
                self._tasks.kill_protected(runner)

    async def _process_inbox(self) -> None:
        while True:
            stimuli = await self._inbox.receive_batch(self.replica.deadline(self.now())) or (DeadlineReached(),)
            self._handle(stimuli)
            if self.replica.local.has_stopped and not self._tasks:
                self._idle.set()

    def _handle(self, stimuli: Sequence[Stimulus]) -> None:
        """Pass stimuli to the replica and execute the effects in one commit, except during a log replacement."""
        now, effects = self.now(), list[Effect]()
        for stimulus in stimuli:
            effects += self.replica.handle(self._inbox.attach_signatures(stimulus), now)
            if any(isinstance(effect, StageEvent | ReplaceLog) for effect in effects):
                self._execute(effects)  # the next stimulus needs the staged events or the new log
                effects = []
        self._execute(effects)
        self._record_clock_lead(now)

    def _record_clock_lead(self, now: Instant) -> None:
        """Save how far the system clock is ahead, so that no schedule starts early after a restart in isolation."""
        lead_ms = self.replica.persistence.export_clock_lead_ms(now)
        if abs(lead_ms - self._clock_lead_ms) >= CLOCK_LEAD_CHANGE_MS_MIN:
            self._store.set_metadata(CLOCK_LEAD_KEY, str(lead_ms))
            self._clock_lead_ms = lead_ms

    def _record_boot_time(self) -> int:
        """Save and return this daemon's start time, which is always later than the previous start time.

        Otherwise, after the system time was set back, other peers would ignore this daemon's announcements as outdated.
        """
        earlier = self._store.get_metadata(BOOT_TIME_KEY)
        boot_ms = max(self._wall_ms(), 0 if earlier is None else int(earlier) + 1)
        self._store.set_metadata(BOOT_TIME_KEY, str(boot_ms))
        return boot_ms

    def _execute(self, effects: Sequence[Effect]) -> None:
        # Anything sent to other peers must survive a crash, so save the events and votes first.
        events = [effect.event for effect in effects if isinstance(effect, Save)]
        if events:
            with self.metrics.time_save():
                self._store.append(events)
            self._count_events(events)
        if promises := [effect for effect in effects if isinstance(effect, SavePromises)]:
            self._store.set_metadata(PROMISES_KEY, promises[-1].data.hex())
        self._stage_events(effects)
        for effect in effects:
            self._execute_one(effect)

    def _stage_events(self, effects: Sequence[Effect]) -> None:
        events = list[Event]()
        for effect in effects:
            if isinstance(effect, DiscardStagedEvents):
                self._store.discard_staged()
                events = []
            elif isinstance(effect, StageEvent):
                events.append(effect.event)
        if events:
            self._store.stage(events)

    def _count_events(self, events: Sequence[Event]) -> None:
        local_events = [event for event in events if event.header.author == self.replica.me]
        self.metrics.count_appended_events(len(local_events))
        self.metrics.count_received_events(len(events) - len(local_events))
        for event in local_events:
            if any(isinstance(op, Claim) for op in event.ops):
                self.metrics.record_claim()

    def _execute_one(self, effect: Effect) -> None:
        match effect:
            case Save() | SavePromises() | StageEvent() | DiscardStagedEvents():
                pass  # already executed as a batch
            case ReplaceLog():
                self.history.reset()
                self._store.promote_staged(effect.checkpoints, effect.partial_snapshot)
                if effect.rewritten_runs:
                    log.warning(
                        "other members had pruned runs of this machine; those runs now have new IDs",
                        runs=effect.rewritten_runs,
                    )
            case Send():
                self._network.post(effect.peer, effect.data)
            case SendOnAllConnections():
                self._nursery.start_soon(self._network.send_on_all_connections, effect.peer, effect.data)
            case DuplicateIdentityChanged():
                self._log_duplicate_identity(effect.machine)
            case SendEvents() | SendPartialSnapshot() | SendClockChunk():
                self._nursery.start_soon(self._event_streams.respond, self._network, effect)
            case Broadcast():
                self._network.broadcast(effect.data)
            case SaveGroupKey():
                self._store.set_metadata(GROUP_KEY_METADATA_KEY, effect.data.hex())
            case UseAliases():
                self._network.use_aliases(effect.aliases)
            case StartTask():
                self._tasks.start(effect, self._runner, self._blob_fetcher, self._nursery)
            case EvaluateCondition():
                self._nursery.start_soon(self._tasks.evaluate_condition, effect.task, self._runner, self._blob_fetcher)
            case StopTask():
                self._tasks.stop(effect, self._runner)
            case StartWorkflow():
                self._nursery.start_soon(self._launcher.launch, effect)
            case FetchBlobs():
                self._blob_fetcher.prefetch(
                    effect.blobs, effect.sources, effect.member, effect.upstream, is_backup=effect.is_backup
                )
            case KeepPlan():
                self._blob_fetcher.keep_plan(effect.compressed)
            case WatchBlob():
                self._blob_watcher.watch(effect, self._nursery)
            case RememberAddresses():
                self._network.keep_connected(effect.peer, effect.addresses, effect.record)
            case Disconnect():
                log.warning("peer dropped", peer=effect.peer, reason=effect.reason)
                self._network.drop(effect.peer, effect.reason)
            case SendRemovalNotice():
                log.info("disconnecting a former member", peer=effect.peer)
                self._nursery.start_soon(self._network.dismiss, effect.peer, effect.frames)
            case LocalPeerRemoved():
                self._end_membership(effect)
            case MembershipRejected():
                self._note_rejection(effect)
            case Drain():
                self._drain(effect)
            case Reply():
                self._requests.resolve(effect)
            case OpDropped():
                log.error("dropped an op that members could not decode", reason=effect.reason)
            case Prune():
                self._nursery.start_soon(self.history.prune)
            case ViewChanged():
                self._tasks.forward_cancellations(effect.run, self._runner)
                self._tasks.stop_refused()
                self.workers.hand_over_singletons()
                self.node.changes.notify(effect.run)
            case _:
                assert_never(effect)

    def _log_duplicate_identity(self, machine: str) -> None:
        if machine:
            log.warning(f"another machine is using this machine's key: {machine}", hint=DUPLICATE_IDENTITY_HINT)
        else:
            log.info("no other machine is using this machine's key any longer; accepting jobs again")

    def _drain(self, effect: Drain) -> None:
        """Start or stop draining, and persist the drain state if requested."""
        self._store.set_metadata(DRAIN_KEY, "yes" if effect.on and effect.persistent else "")
        description = (
            "is draining: it accepts no new jobs and finishes the running ones" if effect.on else "accepts jobs again"
        )
        log.info(f"this machine {description}", by=self._get_name(effect.by))

    def _note_rejection(self, effect: MembershipRejected) -> None:
        hint = "with a new invitation, run `coterie down`, then `coterie join --replace TOKEN`"
        log.warning("a member rejected this machine", peer=effect.peer, reason=effect.reason, hint=hint)
        if effect.is_removal:
            self.unverified_removal = effect

    def _end_membership(self, effect: LocalPeerRemoved) -> None:
        """Signal the daemon to stop after this machine is removed.

        Do not signal if the local user requested the removal and a request is still waiting for its response.
        """
        log.warning(effect.message)
        self.removal = effect.message
        if not (effect.is_voluntary and self._requests.has_pending):
            self.removed.set()

    # -- membership -----------------------------------------------------------------------------------------------

    async def remove(self, member: PeerId, since: Cid | None, reason: str) -> None:
        """Remove a member, which may be this machine. Raise UserError on failure."""
        await self._requests.request(lambda request_id: RemovalRequested(request_id, member, since, reason))

    async def set_roles(self, member: PeerId, roles: frozenset[Role]) -> None:
        """Change a member's roles. Raise UserError on failure."""
        await self._requests.request(lambda request_id: RoleChangeRequested(request_id, member, roles))

    async def set_successor(self, member: PeerId) -> None:
        """Make `member` the admin that ranks directly after this machine. Raise UserError on failure."""
        await self._requests.request(lambda request_id: SuccessorChosen(request_id, member))

    async def set_voters(self, voters: tuple[PeerId, ...], *, force: bool) -> None:
        """Name the voters, or return to the default if there are none. Raise UserError on failure."""
        await self._requests.request(lambda request_id: VotersChosen(request_id, voters, force))

    async def create_recovery_key(self, invite: PeerId) -> None:
        """Record that whoever joins with the invitation key `invite` ranks directly before this machine.

        Raise UserError on failure.
        """
        await self._requests.request(lambda request_id: RecoveryKeyCreated(request_id, invite))

    async def drain(self, member: PeerId, *, on: bool, keep: bool) -> None:
        """Start or stop draining a member, which may be this machine. Raise UserError on failure."""
        await self._requests.request(lambda request_id: DrainRequested(request_id, member, on, keep))

    # -- shutdown --

    async def stop(self, finish: bool) -> None:
        """Release the running tasks and announce the shutdown.

        If `finish` is true, first wait up to `finish_timeout_s` for the tasks to finish. A removed machine does not,
        because the members restart its tasks and would not accept their results.
        """
        self._tasks.prepare_shutdown()
        with trio.move_on_after(self._settings.stop_timeout_s):
            if finish and not self.removal:
                with trio.move_on_after(self._settings.finish_timeout_s):
                    await self._stop_and_wait(finish=True)
            if not self._idle.is_set():
                await self._stop_and_wait(finish=False)
        if self._tasks:  # a job needs its claim and the network for its last save, and the announcement ends both
            with trio.move_on_after(self._settings.slow_stop_timeout_s):
                await self._idle.wait()
        self._execute(self.replica.announce_shutdown(self.now()))

    async def _stop_and_wait(self, finish: bool) -> None:
        await self.deliver(ShutdownStarted(finish))
        await self._idle.wait()
