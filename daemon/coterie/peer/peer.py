"""The loop of one peer: stimulus -> replica -> save -> send -> start.

The order of effects is written once, in `_perform`: what others will see is saved first. A stimulus and its effects
are one synchronous piece, so nobody ever sees a replica that is ahead of its store.
"""

import gc
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from importlib.metadata import version
from typing import Final, assert_never

import structlog
import trio

from coterie.peer.copies import Copies
from coterie.peer.event_streams import EventStreams
from coterie.peer.history import History
from coterie.peer.inbox import Inbox, is_bulk
from coterie.peer.metrics import Metrics
from coterie.peer.questions import Questions
from coterie.peer.running_tasks import RunningTasks
from coterie.peer.unfinished_tasks import UnfinishedTasks
from coterie.peer.worker_tasks import WorkerTasks
from coterie.ports.blobs import Blobs
from coterie.ports.events import Checks, Store
from coterie.ports.network import Network
from coterie.ports.tasks import Launcher, Logs, Runner
from coterie.system.changes import Changes
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Claim, Note, Register, Role, RunId, Submit, Unregister
from coterie_protocols.effects import (
    Answer,
    Broadcast,
    Changed,
    Disconnect,
    Dismiss,
    Drain,
    DropAside,
    Effect,
    FetchBlobs,
    Forget,
    KeepGroupKey,
    Remember,
    Save,
    Send,
    SendEvents,
    SendExcerpt,
    SendOnEach,
    SendPart,
    SetAside,
    StartTask,
    StartWorkflow,
    StopTask,
    TakeOver,
    TellRefusal,
    TellRemoval,
    TellTwin,
    UseAliases,
)
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.stimuli import (
    ApprovalDecided,
    DeadlineReached,
    DrainAsked,
    HeirNamed,
    Instant,
    NoteMade,
    OccasionPassed,
    RecoveryKeyMade,
    RegistrationChanged,
    RemovalAsked,
    RolesAsked,
    RunCancelled,
    RunSubmitted,
    Stimulus,
    StopBegan,
)

NOTED_AT_ONCE: Final = 64
"""The notes of one op, which has to fit into an event."""
BOOT_NOTE: Final = "boot-ms"
TWIN_HINT: Final = "On the copy: coterie down, then coterie peer renew"
DRAIN_NOTE: Final = "draining"
GROUP_KEY_NOTE: Final = "group-key"

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class PeerSettings:
    """Bounds of the shell. Times in seconds."""

    inbox_max: int = 1024
    keep_days: float | None = 30.0
    """How long this machine wants to know of runs that have ended; None: for good."""
    known_days: float = 7.0
    """It never forgets what it has not known for so long."""
    answer_timeout_s: float = 30.0
    stop_timeout_s: float = 8.0
    finish_timeout_s: float = 3.0
    """The rest of `stop_timeout_s` is for killing what has not ended, and for telling the others."""


class Peer:
    """Performs what the replica asks for, and tells it what happens."""

    def __init__(
        self,
        replica: Replica,
        store: Store,
        runner: Runner,
        blobs: Blobs,
        logs: Logs,
        launcher: Launcher,
        wall_ms: Callable[[], int],
        settings: PeerSettings,
        checks: Checks | None = None,
        unfinished: UnfinishedTasks | None = None,
    ) -> None:
        self.replica = replica
        self.changes = Changes[RunId | None]()
        """Runs as they change; None stands for members, liveness or the clock."""
        self.metrics = Metrics(version("coterie"), replica.me)
        self._store = store
        replica.persistence.restore_group_key(bytes.fromhex(store.noted(GROUP_KEY_NOTE) or ""))
        self._launcher = launcher
        self._wall_ms = wall_ms
        self._settings = settings
        self._inbox = Inbox(settings.inbox_max, checks)
        self._questions = Questions(self.deliver, settings.answer_timeout_s)
        self._event_streams = EventStreams(store, replica)
        self.workers = WorkerTasks(replica, blobs, self._questions.ask, self.deliver)
        self._tasks = RunningTasks(
            replica,
            runner,
            blobs,
            logs,
            wall_ms,
            self.metrics,
            self.changes,
            self.deliver,
            self._name_of,
            self.workers,
            unfinished,
        )
        self.history = History(replica, store, self.deliver, wall_ms, settings.keep_days, settings.known_days)
        self.removal = ""
        """By whom and when this machine was removed from the coterie; empty while it is a member."""
        self.removed = trio.Event()
        self._idle = trio.Event()

    @property
    def steps(self) -> Mapping[Cid, str]:
        """The present step of each task that runs here, by its claim."""
        return self._tasks.steps

    async def deliver(self, stimulus: Stimulus) -> None:
        """Hands in a stimulus; waits while the inbox is full."""
        await self._inbox.put(stimulus)

    def inbox_depth(self) -> int:
        """The number of stimuli that wait."""
        return self._inbox.depth()

    def now(self) -> Instant:
        """The present, in both senses."""
        return Instant(trio.current_time(), self._wall_ms())

    def believes_in(self, other: PeerId) -> bool:
        """Is that peer thought to be alive, connected or not?"""
        return self.replica.members.is_alive(other)

    def _name_of(self, peer: PeerId) -> str:
        return "this machine" if peer == self.replica.me else self.replica.members.name_of(peer)

    async def run(self, network: Network, copies: Copies) -> None:
        """Runs until cancelled. Raises what the store raises: a peer that can't save must not go on."""
        async with trio.open_nursery() as nursery:
            self._network, self._copies, self._nursery = network, copies, nursery
            draining = bool(self._store.noted(DRAIN_NOTE))
            self._perform(self.replica.start(self.now(), network.addresses(), self._boot_ms(), draining=draining))
            nursery.start_soon(self.history.watch)
            while True:
                stimuli = await self._inbox.next(self.replica.deadline(self.now())) or (DeadlineReached(),)
                self._handle(stimuli)
                if any(map(is_bulk, stimuli)):
                    gc.freeze()  # history is no garbage: to look through what has come costs a tenth of taking it in
                if self.replica.local.has_stopped and not self._tasks:
                    self._idle.set()

    def _handle(self, stimuli: Sequence[Stimulus]) -> None:
        """Lets the replica handle stimuli; one commit does for the effects of all, but where a clock is taken over."""
        now, effects = self.now(), list[Effect]()
        for each in stimuli:
            effects += self.replica.handle(self._inbox.checked(each), now)
            if any(isinstance(effect, SetAside | TakeOver) for effect in effects):
                self._perform(effects)  # the next stimulus needs what is set aside, or meets another clock
                effects = []
        self._perform(effects)

    def _boot_ms(self) -> int:
        """The start of this daemon, in any case later than the one before: the wall clock may have been set back, and
        then nobody would listen to what seem to be old announcements."""
        earlier = self._store.noted(BOOT_NOTE)
        boot_ms = max(self._wall_ms(), 0 if earlier is None else int(earlier) + 1)
        self._store.note(BOOT_NOTE, str(boot_ms))
        return boot_ms

    def _perform(self, effects: Sequence[Effect]) -> None:
        # What we tell others must survive our crash, so save before anything else.
        events = [effect.event for effect in effects if isinstance(effect, Save)]
        if events:
            with self.metrics.saving():
                self._store.append(events)
            self._count(events)
        self._set_aside(effects)
        for effect in effects:
            self._perform_one(effect)

    def _set_aside(self, effects: Sequence[Effect]) -> None:
        events = list[Event]()
        for effect in effects:
            if isinstance(effect, DropAside):
                self._store.drop_aside()
                events = []
            elif isinstance(effect, SetAside):
                events.append(effect.event)
        if events:
            self._store.set_aside(events)

    def _count(self, events: Sequence[Event]) -> None:
        own = [event for event in events if event.header.author == self.replica.me]
        self.metrics.events_appended(len(own))
        self.metrics.events_received(len(events) - len(own))
        for event in own:
            if any(isinstance(op, Claim) for op in event.ops):
                self.metrics.task_claimed()

    def _perform_one(self, effect: Effect) -> None:
        match effect:
            case Save() | SetAside() | DropAside():
                pass  # done above, all at once
            case TakeOver():
                self.history.begin_anew()
                self._store.swap_aside(effect.checkpoints, effect.excerpt)
                if effect.moved:
                    log.warning("the others had forgotten runs of this machine: they have new ids", runs=effect.moved)
            case Send():
                self._network.post(effect.peer, effect.data)
            case SendOnEach():
                self._nursery.start_soon(self._network.send_on_each, effect.peer, effect.data)
            case TellTwin():
                self._tell_twin(effect.machine)
            case SendEvents() | SendExcerpt() | SendPart():
                self._nursery.start_soon(self._event_streams.answer, self._network, effect)
            case Broadcast():
                self._network.broadcast(effect.data)
            case KeepGroupKey():
                self._store.note(GROUP_KEY_NOTE, effect.data.hex())
            case UseAliases():
                self._network.use_aliases(effect.aliases)
            case StartTask():
                self._tasks.start(effect, self._copies, self._nursery)
            case StopTask():
                self._tasks.stop(effect)
            case StartWorkflow():
                self._nursery.start_soon(self._launch, effect)
            case FetchBlobs():
                self._copies.want(effect.blobs, effect.sources, effect.member)
            case Remember():
                self._network.remember(effect.peer, effect.addresses, effect.record)
            case Disconnect():
                log.warning("peer dropped", peer=effect.peer, reason=effect.reason)
                self._network.drop(effect.peer, effect.reason)
            case Dismiss():
                log.info("a former member is connected: parting with it", peer=effect.peer)
                self._nursery.start_soon(self._network.dismiss, effect.peer, effect.farewell)
            case TellRemoval():
                self._end_membership(effect)
            case TellRefusal():
                hint = "join by another token, with another --data-dir"
                log.warning("a member does not let this machine in", peer=effect.peer, reason=effect.reason, hint=hint)
            case Drain():
                self._drain(effect)
            case Answer():
                self._questions.answer(effect)
            case Forget():
                self._nursery.start_soon(self.history.forget)
            case Changed():
                self.changes.tell(effect.run)
            case _:
                assert_never(effect)

    def _tell_twin(self, machine: str) -> None:
        if machine:
            log.warning(f"another machine has the key of this one: {machine}", hint=TWIN_HINT)
        else:
            log.info("no other machine has the key of this one any more: it takes work again")

    def _drain(self, effect: Drain) -> None:
        """Remembers it if asked to, and hands the duties on; what runs ends by itself."""
        self._store.note(DRAIN_NOTE, "yes" if effect.on and effect.keep else "")
        told = "takes nothing new, and finishes what runs" if effect.on else "takes work again"
        log.info(f"this machine {told}", by=self._name_of(effect.by))
        if effect.on:
            self.workers.end_duties("this machine takes nothing new")

    def _end_membership(self, effect: TellRemoval) -> None:
        """Ends the daemon's work, but where the user asked for it not before that is answered."""
        log.warning(effect.said)
        self.removal = effect.said
        if not (effect.by_itself and self._questions.are_open):
            self.removed.set()

    # -- registered workflows --------------------------------------------------------------------------------------

    async def _launch(self, start: StartWorkflow) -> None:
        """Submits a run of a registered workflow. What goes wrong is tried again, here and by others."""
        workflow, occasion = start.occasion.workflow, start.occasion.key
        try:
            wanted = (start.register.workflow,) if start.plan is None else (start.register.workflow, start.plan)
            await self._copies.need(wanted, (start.author,), member=start.author)
            submit = self._launcher.prepare(start, self.replica)
            if submit is None:
                await self.deliver(OccasionPassed(start.occasion))
                return
            run = await self.submit(submit)
        except (UserError, BadMessage) as error:
            log.warning("registered workflow not started", workflow=workflow, occasion=occasion, reason=str(error))
        else:
            log.info("registered workflow started", workflow=workflow, occasion=occasion, run=run)

    # -- requests -------------------------------------------------------------------------------------------------

    async def submit(self, op: Submit) -> RunId:
        """Records a run; returns once it is durable. Raises UserError."""
        run = await self._questions.ask(lambda number: RunSubmitted(number, op))
        assert run is not None, "a run that is recorded has an id"
        return run

    async def cancel(self, run: RunId, reason: str) -> RunId:
        """Records the wish to stop a run. Raises UserError."""
        await self._questions.ask(lambda number: RunCancelled(number, run, reason))
        return run

    async def decide(self, run: RunId, task: str, reject: bool, comment: str) -> None:
        """Approves a task that waits for that, or with `reject` fails it. Raises UserError."""
        await self._questions.ask(lambda number: ApprovalDecided(number, run, task, reject, comment))

    async def register(self, op: Register | Unregister) -> None:
        """Records that a workflow starts by itself, or no longer does; returns once it is durable. Raises UserError."""
        await self._questions.ask(lambda number: RegistrationChanged(number, op))

    async def note(self, topic: str, texts: Mapping[str, str]) -> None:
        """Notes texts for the other members; returns once they are durable. Raises UserError."""
        keys = list(texts)
        for start in range(0, len(keys), NOTED_AT_ONCE):
            note = Note(topic, {key: texts[key] for key in keys[start : start + NOTED_AT_ONCE]})
            await self._questions.ask(partial(NoteMade, note=note))

    async def remove(self, member: PeerId, since: Cid | None, reason: str) -> None:
        """Records that a member is none any more, this machine itself included. Raises UserError."""
        await self._questions.ask(lambda number: RemovalAsked(number, member, since, reason))

    async def set_roles(self, member: PeerId, roles: frozenset[Role]) -> None:
        """Records that a member has other roles from now on. Raises UserError."""
        await self._questions.ask(lambda number: RolesAsked(number, member, roles))

    async def name_heir(self, member: PeerId) -> None:
        """Records which admin comes right behind this one. Raises UserError."""
        await self._questions.ask(lambda number: HeirNamed(number, member))

    async def make_recovery_key(self, invite: PeerId) -> None:
        """Records that who joins by an invitation for that key comes right before this machine. Raises UserError."""
        await self._questions.ask(lambda number: RecoveryKeyMade(number, invite))

    async def drain(self, member: PeerId, *, on: bool, keep: bool) -> None:
        """Has a member, maybe this one, take nothing new, or work again. Raises UserError."""
        await self._questions.ask(lambda number: DrainAsked(number, member, on, keep))

    # -- the end --------------------------------------------------------------------------------------------------

    async def stop(self, finish: bool) -> None:
        """Releases what runs (with `finish`, what has not ended `finish_timeout_s` later), and says goodbye."""
        self._tasks.end_soon()
        with trio.move_on_after(self._settings.stop_timeout_s):
            if finish:
                with trio.move_on_after(self._settings.finish_timeout_s):
                    await self._stop_and_wait(finish=True)
            if not self._idle.is_set():
                await self._stop_and_wait(finish=False)
        self._perform(self.replica.say_goodbye(self.now()))

    async def _stop_and_wait(self, finish: bool) -> None:
        await self.deliver(StopBegan(finish))
        await self._idle.wait()
