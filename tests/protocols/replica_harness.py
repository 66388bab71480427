"""A harness for one replica, with a manual clock and other peers simulated by the test."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from random import Random
from typing import TypeVar

from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.ops import Op, RunId, Submit
from coterie_protocols.effects import Broadcast, DiscardStagedEvents, Effect, ReplaceLog, Reply, Save, Send, StageEvent
from coterie_protocols.encoding import Cid, get_event_digest
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import ALLOW_ALL, Policy
from coterie_protocols.replica.replica import Replica
from coterie_protocols.replica.settings import ReplicaSettings
from coterie_protocols.scheduling.settings import SchedulerSettings
from coterie_protocols.stimuli import (
    DeadlineReached,
    FrameReceived,
    GossipReceived,
    Instant,
    PeerConnected,
    PeerDisconnected,
    RunSubmitted,
    Stimulus,
)
from coterie_protocols.sync.message_encoding import (
    decode_announcement_untrusted,
    decode_frame_untrusted,
    encode_events,
    encode_message,
)
from coterie_protocols.sync.messages import (
    VERSION,
    Announcement,
    ClaimAck,
    ClaimQuery,
    MemberUsage,
    Message,
    OfferAck,
    OfferQuery,
    SyncDone,
)
from protocols.builders import EventBuilder, key
from protocols.naive import ReferenceState

T = TypeVar("T", bound=Effect)
O = TypeVar("O", bound=Op)  # noqa: E741
Timed = list[tuple[float, Effect]]
SCHEDULING = SchedulerSettings(labels=frozenset(), slots=2)
IMMEDIATE_ROUNDS_MAX = 8
STEPS_MAX = 2_000
ADDRESSES = tuple(f"/ip4/127.0.0.1/tcp/{port}" for port in range(1, 41))  # more than other peers accept


def digests_of(events: Iterable[Event], author: PeerId, after: int, until: int) -> Iterable[bytes]:
    """Return the digests of an author's events with `after < seq <= until`."""
    headers = (event.header for event in events)
    return (
        get_event_digest(header.cid) for header in headers if header.author == author and after < header.seq <= until
    )


class StagedEventStore:
    """An in-memory store for staged events."""

    def __init__(self) -> None:
        self.events: dict[Cid, Event] = {}

    def header(self, cid: Cid) -> Header | None:
        event = self.events.get(cid)
        return None if event is None else event.header

    def event(self, cid: Cid) -> Event | None:
        return self.events.get(cid)

    def digests(self, author: PeerId, after: int, until: int) -> Iterable[bytes]:
        return digests_of(self.events.values(), author, after, until)


class ReplicaHarness:
    """A started replica that has the pen's events and, by default, has finished startup recovery.

    Its own events are appended to the pen, so that other peers can use them as parents. Times are seconds since the
    start.
    """

    def __init__(
        self,
        pen: EventBuilder,
        me: int,
        scheduling: SchedulerSettings = SCHEDULING,
        *,
        known: Sequence[Event] | None = None,
        settled: bool = True,
        recover_timeout_s: float = 3.0,
        wall_ms: int = 1_000_000,
        killed_during: Iterable[Cid] = (),
        keeps_all: bool = False,
        forgotten_by: Sequence[Event] = (),
        version: int = VERSION,
    ) -> None:
        self.pen, self.me, self.peer = pen, me, key(me).peer_id
        self.saved: dict[Cid, Event] = {}
        self.now, self._wall_ms = 0.0, wall_ms
        self.settings = ReplicaSettings(
            f"peer {me}", scheduling, recover_timeout_s=recover_timeout_s, keeps_pruned_runs=keeps_all, version=version
        )
        self.staged_log = StagedEventStore()
        self.replica = Replica(key(me), pen.coterie, self, self.settings, Random(0), self.staged_log)
        self.replica.clock.start_from(forgotten_by)
        events = pen.events if known is None else known
        self.replica.load((event.data for event in events), killed_during)
        self.saved = {event.cid: event for event in events}
        self._announced: dict[int, int] = {}
        self.is_acknowledged = True
        """Whether the peers that have announced themselves acknowledge claims and offers at once."""
        self.first = self._take(self.replica.start(self.instant(), ADDRESSES))
        if settled:
            self.wait(5.0)

    def header(self, cid: Cid) -> Header | None:
        """Return a stored event's header. After loading, only Save effects add to the store."""
        event = self.saved.get(cid)
        return None if event is None else event.header

    def event(self, cid: Cid) -> Event | None:
        return self.saved.get(cid)

    def digests(self, author: PeerId, after: int, until: int) -> Iterable[bytes]:
        return digests_of(self.saved.values(), author, after, until)

    def instant(self) -> Instant:
        """Return the current monotonic and wall-clock time."""
        return Instant(self.now, self._wall_ms + int(1_000 * self.now))

    def handle(self, stimulus: Stimulus) -> list[Effect]:
        """Deliver a stimulus, check the invariants, and return the effects."""
        effects = self._take(self.replica.handle(stimulus, self.instant()))
        if any(isinstance(effect, ReplaceLog) for effect in effects):
            effects += self._take(self.replica.handle(DeadlineReached(), self.instant()))
        for _ in range(IMMEDIATE_ROUNDS_MAX):  # for example, the voters react to a timeout only in the next round
            if self.replica.deadline(self.instant()) > self.now:
                break
            effects += self._take(self.replica.handle(DeadlineReached(), self.instant()))
        assert self.replica.deadline(self.instant()) > self.now, "a deadline in the past would cause a busy loop"
        return effects + self._acknowledge(effects) if self.is_acknowledged else effects

    def _acknowledge(self, effects: list[Effect]) -> list[Effect]:
        announced = {key(number).peer_id: number for number in self._announced}
        answers: list[Effect] = []
        for send in (effect for effect in effects if isinstance(effect, Send) and effect.peer in announced):
            match sends([send])[0][1]:
                case ClaimQuery(claim):
                    answers += self.frame(announced[send.peer], encode_message(ClaimAck(claim)))
                case OfferQuery(boot_ms, number):
                    answers += self.frame(announced[send.peer], encode_message(OfferAck(boot_ms, number, 0)))
        return answers

    def _take(self, effects: list[Effect]) -> list[Effect]:
        for effect in effects:
            if isinstance(effect, Save):
                self.saved[effect.event.cid] = effect.event
                if effect.event.header.author == self.peer:
                    self.pen.events.append(effect.event)
                    self.pen.last[self.peer] = effect.event
            elif isinstance(effect, StageEvent):
                self.staged_log.events[effect.event.cid] = effect.event
            elif isinstance(effect, DiscardStagedEvents):
                self.staged_log.events.clear()
            elif isinstance(effect, ReplaceLog):
                self.saved, self.staged_log.events = self.staged_log.events, {}
        for message in [*broadcasts(effects), *(message for _, message in sends(effects))]:
            if isinstance(message, Announcement):
                assert set(message.heads) <= self.saved.keys(), "announced heads must be saved first"
        return effects

    def wait(self, seconds: float) -> Timed:
        """Advance time from deadline to deadline, as the shell does."""
        until = self.now + seconds
        happened: Timed = []
        for _ in range(STEPS_MAX):
            due = self.replica.deadline(self.instant())
            if due > until:
                self.now = until
                return happened
            self.now = due
            happened += [(self.now, effect) for effect in self.handle(DeadlineReached())]
        raise AssertionError("the replica never becomes idle")

    def wait_for(self, kind: type[T], seconds: float = 60.0) -> tuple[float, T]:
        """Return the delay until the first effect of a kind, and that effect."""
        start = self.now
        for at, effect in self.wait(seconds):
            if isinstance(effect, kind):
                self.now = at if at == self.now else self.now
                return at - start, effect
        raise AssertionError(f"no {kind.__name__} in {seconds} s")

    # -- the other peers ------------------------------------------------------------------------------------------

    def connect(self, *peers: int, slots: int = 2, labels: tuple[str, ...] = ()) -> list[Effect]:
        """Connect peers and deliver an announcement from each."""
        effects: list[Effect] = []
        for peer in peers:
            self._announced.setdefault(peer, 0)
            effects += self.handle(PeerConnected(key(peer).peer_id))
            effects += self.announce(peer, slots=slots, labels=labels)
        return effects

    def disconnect(self, *peers: int) -> list[Effect]:
        """Disconnect peers."""
        return [effect for peer in peers for effect in self.handle(PeerDisconnected(key(peer).peer_id))]

    def announce(
        self,
        peer: int,
        *,
        slots: int = 2,
        labels: tuple[str, ...] = (),
        leaving: bool = False,
        claims: Sequence[Event] = (),
        heads: Sequence[Event] = (),
        events: Sequence[Event] = (),
        policy: Policy = ALLOW_ALL,
        reached: Sequence[MemberUsage] = (),
        workers: tuple[tuple[str, ...], ...] = (),
        busy_workers: tuple[tuple[str, ...], ...] = (),
        version: int = VERSION,
        time_ms: int = 0,
    ) -> list[Effect]:
        """Deliver a peer's announcement by gossip."""
        number = self._announced[peer] = self._announced.get(peer, 0) + 1
        announcement = Announcement(
            boot_ms=1,
            number=number,
            time_ms=time_ms,
            name=f"peer {peer}",
            labels=labels,
            slots=slots,
            leaving=leaving,
            claims=tuple(event.cid for event in claims),
            addresses=(f"/ip4/127.0.0.1/tcp/{peer}",),
            heads=tuple(event.cid for event in heads),
            fingerprint=bytes(32),
            events=tuple(event.data for event in events),
            policy=policy,
            reached_quotas=tuple(reached),
            workers=workers,
            busy_workers=busy_workers,
            version=version,
        )
        return self.handle(GossipReceived(key(peer).peer_id, encode_message(announcement)))

    def deliver_events(self, *events: Event, by: int = 1) -> list[Effect]:
        """Deliver events from a peer."""
        return self.frame(by, encode_events([event.data for event in events]))

    def sync_events(self, *events: Event, by: int = 1) -> list[Effect]:
        """Deliver events from a peer, followed by SyncDone."""
        effects = self.deliver_events(*events, by=by)
        return effects + self.deliver_message(by, SyncDone((), self.replica.clock.fingerprint, reply_requested=False))

    def deliver_message(self, peer: int, message: Message) -> list[Effect]:
        """Deliver a message from a peer."""
        return self.frame(peer, encode_message(message))

    def frame(self, peer: int, data: bytes) -> list[Effect]:
        """Deliver raw frame bytes from a peer."""
        return self.handle(FrameReceived(key(peer).peer_id, data))

    def handle_submission(self, op: Submit) -> tuple[RunId, list[Effect]]:
        """Submit a run as the local user."""
        effects = self.handle(RunSubmitted(1, op))
        (reply,) = of(effects, Reply)
        assert reply.run is not None, reply.error
        return reply.run, effects

    # -- what it wrote ----------------------------------------------------------------------------------------------

    def written(self, effects: Iterable[Effect], kind: type[O]) -> list[tuple[Event, O]]:
        """Return the ops of one kind that the replica wrote."""
        events = [e.event for e in effects if isinstance(e, Save) and e.event.header.author == self.peer]
        return [(event, op) for event in events for op in event.ops if isinstance(op, kind)]


def of(effects: Iterable[Effect], kind: type[T]) -> list[T]:
    """Return the effects of one kind."""
    return [effect for effect in effects if isinstance(effect, kind)]


def untimed(happened: Timed) -> list[Effect]:
    """Return the effects without their times."""
    return [effect for _, effect in happened]


def broadcasts(effects: Iterable[Effect]) -> list[Announcement]:
    """Return the broadcast announcements."""
    return [decode_announcement_untrusted(effect.data) for effect in of(effects, Broadcast)]


def sends(effects: Iterable[Effect]) -> list[tuple[PeerId, Message]]:
    """Return the sent messages as (recipient, message) pairs."""
    return [(effect.peer, decode_frame_untrusted(effect.data)) for effect in of(effects, Send)]


def ranking(
    pen: EventBuilder, submission: Event, workers: Sequence[int], task: str = "t", attempt: int = 1
) -> list[int]:
    """Return the workers, nearest to the task first."""
    model = ReferenceState([*pen.events, submission])
    run = model.run(next(id for id, (event, _) in model.runs().items() if event.cid == submission.cid))
    return sorted(workers, key=lambda worker: run.order(task, attempt, key(worker).peer_id))


def scheduling(**changes: object) -> SchedulerSettings:
    """Return the default scheduler settings with the given overrides."""
    return replace(SCHEDULING, **changes)
