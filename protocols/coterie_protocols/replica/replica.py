"""The core of one peer: takes stimuli, returns effects. Passes each stimulus to the machine that handles it.

`handle` is the only way to change a replica once it started, and it is synchronous: under trio, atomic. Every event
that it writes or accepts is in a `Save` effect of the same batch, which the shell makes durable before all else.

The machines: `event_log` takes in and writes events, `join_checker` lets newcomers in, `contacts` greets and announces,
`event_exchange` syncs, `handover` takes whole clocks over, `prober` looks for lost members, `farewells` parts with
former ones, `latecomers` removes those whose invitation had ended, `group_keys` has the key of those that remain,
`own_name` notes what this machine is called, `local_requests` serves our user and runner, `decisions` claims and starts
tasks. The daemon never touches them: it reads through the `queries` package, and stores through `persistence`.
"""

from collections.abc import Iterable
from typing import Final, assert_never

from coterie_protocols.clock.clock import Clock, Headers, NoHeaders
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.excerpt import Excerpt
from coterie_protocols.effects import Changed, Disconnect, Effect, Send, TakeOver, TellRefusal, TellTwin
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, UnknownKind
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.presence.announcer import Announcer
from coterie_protocols.presence.presence import SILENT_INTERVALS, Presence, Suspicions
from coterie_protocols.replica.contacts import Contacts, MemberAddresses
from coterie_protocols.replica.credentials import Credentials
from coterie_protocols.replica.decisions import Decisions
from coterie_protocols.replica.draining import Draining
from coterie_protocols.replica.event_exchange import EventExchange
from coterie_protocols.replica.event_log import EventLog, HeadMerger
from coterie_protocols.replica.excerpts import Excerpts
from coterie_protocols.replica.farewells import Farewells
from coterie_protocols.replica.forgetting import Forgetting
from coterie_protocols.replica.group_keys import GroupKeys
from coterie_protocols.replica.handover import Handover
from coterie_protocols.replica.inviting_key import InvitingKey
from coterie_protocols.replica.join_checker import JoinChecker
from coterie_protocols.replica.latecomers import Latecomers
from coterie_protocols.replica.local_requests import LocalRequests
from coterie_protocols.replica.member_requests import MemberRequests
from coterie_protocols.replica.own_name import OwnName
from coterie_protocols.replica.persistence import Derived, Persistence
from coterie_protocols.replica.prober import Prober
from coterie_protocols.replica.queries.capacity import CapacityQueries
from coterie_protocols.replica.queries.coterie import CoterieQueries
from coterie_protocols.replica.queries.local import LocalQueries
from coterie_protocols.replica.queries.log import LogQueries
from coterie_protocols.replica.queries.members import MemberQueries
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.replica.settings import ReplicaSettings
from coterie_protocols.replica.takeover import Takeover
from coterie_protocols.replica.twin import Twin
from coterie_protocols.scheduling.blob_copies import BlobCopies
from coterie_protocols.scheduling.idle_runs import IdleRuns
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.workflow_starter import NEWS_MS_MAX, WorkflowStarter
from coterie_protocols.stimuli import (
    AcquaintanceMade,
    AddressesChanged,
    ApprovalDecided,
    DeadlineReached,
    DrainAsked,
    FrameReceived,
    GossipReceived,
    HeirNamed,
    HistoryAged,
    Instant,
    NoteMade,
    OccasionPassed,
    PeerConnected,
    PeerDisconnected,
    PolicyChanged,
    RecoveryKeyMade,
    RegistrationChanged,
    RemovalAsked,
    RolesAsked,
    RoomChanged,
    RunCancelled,
    RunSubmitted,
    Stimulus,
    StopBegan,
    TaskEnded,
    WorkerLeft,
    WorkerWaits,
)
from coterie_protocols.sync.message_encoding import (
    decode_announcement_untrusted,
    decode_frame_untrusted,
    encode_message,
)
from coterie_protocols.sync.messages import (
    AllWanted,
    Announcement,
    ClockPart,
    DrainWanted,
    Events,
    Forgotten,
    GroupKey,
    JoinRefused,
    Message,
    PeerRecords,
    Probe,
    SyncDone,
    SyncRequest,
    Vouch,
    company_of,
)
from coterie_protocols.sync.peer_exchange import PeerExchange
from coterie_protocols.sync.sync import Chance, Recovery, Sync

SUSPICION_SHARES: Final = (1 / 12, 1 / 2)
"""The shortest and the longest suspicion, in leases: the claims of a suspect have ended by then."""


class Replica:
    """The state machine of one peer. `stored` answers for events that left its memory."""

    def __init__(
        self,
        key: SigningKey,
        coterie: Cid,
        stored: Headers,
        settings: ReplicaSettings,
        chance: Chance,
        aside: Headers | None = None,
    ) -> None:
        """`aside` answers for events that are stored aside (`SetAside`)."""
        self.me: PeerId = key.peer_id
        self.settings = settings
        self.clock = Clock(coterie, stored)
        self.state = State(self.clock, keeps_all=settings.keeps_all)
        lease_s = settings.scheduler.lease_s
        suspicions = Suspicions(lease_s * SUSPICION_SHARES[0], lease_s * SUSPICION_SHARES[1])
        self.presence = Presence(SILENT_INTERVALS * settings.presence_interval_s, suspicions)
        self.scheduler = Scheduler(self.me, settings.scheduler, self.state, self.presence, settings.name)
        self.starter = WorkflowStarter(self.me, self.state, self.presence, self.scheduler.candidates)
        self.sync = Sync(settings.sync_timeout_s, settings.anti_entropy_interval_s, chance)
        self.announcer = Announcer(
            settings.name,
            sorted(settings.scheduler.labels),
            settings.scheduler.slots,
            settings.announce_interval_s,
            settings.presence_interval_s,
            chance,
            settings.scheduler.policy,
        )
        self.announcer.reached = self.scheduler.claimer.reached
        self.announcer.workers = self.scheduler.claimer.offered_workers
        self.announcer.company = self._company
        self.announcer.crowding = lambda: self.presence.crowding(self.state.members)
        self.peer_exchange = PeerExchange(key)
        self._due = float("inf")
        self._refused_for = ""
        self._recovery = Recovery(settings.recover_timeout_s)
        self._idle_runs = IdleRuns(self.scheduler)
        self._credentials = Credentials(self.me, self.state)
        self._forgetting = Forgetting(self.me, self.clock, self.state, self.presence, self._credentials)
        self._event_log = EventLog(key, self.clock, self.state, self._credentials, self.announcer)
        self._join_checker = JoinChecker(self.clock, self.state, self._credentials, self._event_log)
        self.inviting = InvitingKey(key, settings.name, self.clock, self.state, self._credentials, self._event_log)
        members = MemberRequests(
            self.me, self.clock, self.state, self.presence, self._event_log, self.scheduler.name_of, self.inviting
        )
        self._draining = Draining(
            self.me, self.state, self.presence, self.scheduler, self.announcer, self.scheduler.name_of
        )
        self._requests = LocalRequests(
            self.me, self.state, self.scheduler, self.starter, self._event_log, members, self._draining
        )
        self._farewells = Farewells(self.me, self.state, self.presence, self._credentials, self.scheduler.name_of)
        self._latecomers = Latecomers(self.me, self.clock, self.state, self.presence, self._event_log)
        self._own_name = OwnName(self.me, settings.name, self.state, self.presence)
        blob_copies = BlobCopies(self.me, self.state, self.presence)
        self._decisions = Decisions(blob_copies, self.scheduler, self.starter, self._event_log)
        self._head_merger = HeadMerger(self.me, self.clock, self.state, self.presence)
        self._prober = Prober(key, coterie, self.presence, chance)
        self.group_keys = GroupKeys(key, coterie, self.state, self.presence, self.announcer)
        self.twin = Twin(key, self._prober, self._describe)
        self._member_addresses = MemberAddresses(self.peer_exchange, self.state, self.presence, self._credentials)
        excerpts = Excerpts(self.clock, self.state, self._credentials)
        self._event_exchange = EventExchange(
            self.me, self.sync, self.clock, self.state, self.presence, self.scheduler, self._recovery, excerpts
        )
        self._handover = Handover(
            self.clock,
            self.state,
            self.presence,
            self.sync,
            self._recovery,
            Takeover(key, self.clock, self.state, self._credentials, aside or NoHeaders()),
            self._event_log,
            self._event_exchange,
        )
        self._contacts = Contacts(
            me=self.me,
            lease_s=lease_s,
            clock=self.clock,
            state=self.state,
            presence=self.presence,
            scheduler=self.scheduler,
            announcer=self.announcer,
            peer_exchange=self.peer_exchange,
            prober=self._prober,
            credentials=self._credentials,
            event_exchange=self._event_exchange,
            recovery=self._recovery,
            twin=self.twin,
            group_keys=self.group_keys,
        )
        self.runs = RunQueries(self.state)
        self.members = MemberQueries(
            self.me, self.state, self.presence, self.scheduler, self.announcer, self._credentials
        )
        self.coterie = CoterieQueries(self.clock, self.state, self.group_keys, self.inviting)
        self.capacity = CapacityQueries(self.scheduler)
        self.local = LocalQueries(self.me, self.state, self.scheduler, self.twin)
        self.log = LogQueries(self.clock, self.state, self._forgetting)
        self.persistence = Persistence(
            self.clock, self.state, self._credentials, self._forgetting, self.group_keys, self.peer_exchange
        )

    def load(self, events: Iterable[bytes], killed_during: Iterable[Cid] = (), derived: Derived | None = None) -> None:
        """Takes in what this peer stored earlier; the bytes were verified when they were stored.

        `killed_during` are the claims whose tasks ran when its last daemon was killed. The events are those that came
        after what `derived` follows from.
        """
        if derived is not None:
            vars(self.clock).update(derived.clock)
            vars(self.state).update(derived.state)
            self._credentials.restore(derived.credentials)
        self._event_log.restore(events)
        self.scheduler.killed_during.update(killed_during)

    def start(
        self, now: Instant, addresses: tuple[str, ...], boot_ms: int | None = None, *, draining: bool = False
    ) -> list[Effect]:
        """Begins to act. A peer that is not alone first asks for the tail of its own log, which it may have lost.

        `boot_ms` orders this start after all earlier ones of the peer; without it the wall clock does.
        With `draining` the peer takes no work.
        """
        self.announcer.start(now.wall_ms if boot_ms is None else boot_ms)
        self.announcer.addresses = addresses
        self.peer_exchange.move(addresses, now.wall_ms if boot_ms is None else boot_ms)
        self._draining.set(draining)
        self.sync.start(now.monotonic)
        if len(self.state.members) > 1:
            self._recovery.begin(now.monotonic)
        self._look_at_all(now)
        return self._settle(Reaction(now, idle=True))

    def _look_at_all(self, now: Instant) -> None:
        """Decides again, a little at a time, about all that may matter."""
        runs = (run for run in self.state.runs if not self.state.is_past(run))
        self._decisions.put_off({(run.id, None) for run in runs if self._may_matter(run, now)})

    def _may_matter(self, run: Run, now: Instant) -> bool:
        """May there be something to decide about a run of earlier? Of those that are over, the newest start others."""
        authority = self.state.authority
        return not run.is_over(authority) or now.wall_ms - (run.ended_ms(authority) or 0) < NEWS_MS_MAX

    def handle(self, stimulus: Stimulus, now: Instant) -> list[Effect]:
        """Returns the effects of a stimulus."""
        reaction = Reaction(now, isinstance(stimulus, DeadlineReached))
        self.presence.suspicions.health.woke(self._due, now.monotonic)
        match stimulus:
            case PeerConnected():
                self._contacts.connected(stimulus.peer, reaction)
            case PeerDisconnected():
                self._contacts.disconnected(stimulus.peer, reaction)
            case AcquaintanceMade():
                self._contacts.meet(stimulus.peer, reaction)
            case FrameReceived():
                reaction.signed = stimulus.signed
                self._received(stimulus, reaction)
            case GossipReceived():
                self._received(stimulus, reaction)
            case AddressesChanged():
                self.announcer.move(stimulus.addresses)
                self._member_addresses.move(stimulus.addresses, reaction)
            case (
                RunSubmitted()
                | RunCancelled()
                | ApprovalDecided()
                | RegistrationChanged()
                | NoteMade()
                | WorkerWaits()
                | TaskEnded()
                | RemovalAsked()
                | RolesAsked()
                | HeirNamed()
                | RecoveryKeyMade()
                | DrainAsked()
            ):
                if self._recovery.under_way(now.monotonic):
                    self._requests.hold(stimulus, reaction)
                else:
                    self._requests.serve(stimulus, reaction)
            case PolicyChanged():
                self.scheduler.candidates.policy = stimulus.policy
                self.announcer.serve(stimulus.policy)
            case OccasionPassed():
                self.starter.refuse(stimulus.occasion)
            case WorkerLeft():
                reaction.effects += self.scheduler.worker_left(stimulus.worker)
            case RoomChanged():
                self.scheduler.member_limits.full = {each.member: each for each in stimulus.reached}
                self.announcer.want()
            case StopBegan():
                ops, effects = self.scheduler.stop("the peer is shutting down", finish=stimulus.finish)
                reaction.ops += ops
                reaction.effects += effects
            case HistoryAged() if self.clock.excerpt is not None:
                pass  # it says nothing of a clock that is still on its way
            case HistoryAged():
                may_write = not self._recovery.under_way(now.monotonic) and not self.sync.answering
                self._forgetting.age(stimulus, reaction, may_write=may_write)
            case DeadlineReached():
                pass  # `_settle` does what is due, after every stimulus
            case _:
                assert_never(stimulus)
        if any(isinstance(effect, TakeOver) for effect in reaction.effects):
            self._look_at_all(now)
            return reaction.effects  # the new clock can be read once these are performed
        return self._settle(reaction)

    def _received(self, stimulus: FrameReceived | GossipReceived, reaction: Reaction) -> None:
        peer = stimulus.peer
        if self.me in self.state.authority.former:
            return  # what others say is no concern of ours any more
        try:
            gossip = isinstance(stimulus, GossipReceived)
            message = (decode_announcement_untrusted if gossip else decode_frame_untrusted)(stimulus.data)
            if peer in self.state.members:
                self._from_member(peer, message, reaction)
            else:
                self._from_stranger(peer, message, reaction)
        except UnknownKind:
            pass  # peers of later versions may say more
        except BadMessage as error:
            reaction.effects.append(Disconnect(peer, str(error)))

    def _from_stranger(self, peer: PeerId, message: Message, reaction: Reaction) -> None:
        """Reads only events from strangers: a newcomer sends those that make it a member."""
        if isinstance(message, Events):
            self._join_checker.hear(peer, message.events, reaction)

    def _from_member(self, peer: PeerId, message: Message, reaction: Reaction) -> None:
        match message:
            case Events() | SyncDone() if self._handover.is_under_way(peer):
                self._handover.hear(peer, message, reaction)
            case Events():
                self._event_log.learn(message.events, reaction, answered=self.sync.is_asked(peer))
                self._farewells.hear(message.events, reaction)
                if self.sync.progress(peer, reaction.now.monotonic):
                    self._recovery.go_on(reaction.now.monotonic)
                    self._decisions.hold_back(reaction)
            case Announcement():
                self._event_log.learn(message.events, reaction)
                self._forgetting.hear(peer, message, reaction.now.wall_ms)
                self._contacts.announced(peer, message, reaction)
            case SyncRequest():
                self._event_exchange.answer(peer, message, reaction)
                self.group_keys.remind(peer, reaction)
            case SyncDone():
                self._event_exchange.answered(peer, message, reaction)
            case PeerRecords():  # are for members
                self.presence.sighting(peer).knows_us = True
                self._member_addresses.hear(peer, message, reaction)
            case Probe() if message.about == message.by == self.me:
                reaction.effects += self.twin.asked(peer, message)
            case Vouch() if message.about == message.by == self.me:
                self.twin.answered(message, reaction.now.monotonic)
            case Probe():
                reaction.effects += self._prober.probed(peer, message)
            case Vouch():
                reaction.effects += self._prober.vouched(peer, message, reaction.now)
            case DrainWanted():
                self._draining.hear(peer, message, reaction)
            case GroupKey():
                self.group_keys.hear(peer, message)
            case JoinRefused():
                if message.reason != self._refused_for:  # it comes with every connection
                    self._refused_for = message.reason
                    reaction.effects.append(TellRefusal(peer, message.reason))
            case Forgotten() | Excerpt():
                self._handover.begin(peer, message, reaction)
            case ClockPart():
                self._handover.hear_part(peer, message, reaction)
            case AllWanted():
                self._event_exchange.answer_in_parts(peer, message, reaction)
            case _:
                assert_never(message)

    def _describe(self) -> str:
        """Which machine this is, for people."""
        return " ".join((self.settings.name, *(f"at {address}" for address in self.announcer.addresses[:1])))

    def _heed_twin(self, reaction: Reaction) -> None:
        """Takes nothing new while another daemon has our key, and leaves its tasks alone."""
        candidates = self.scheduler.candidates
        has_twin = self.twin.is_there(reaction.now.monotonic)
        if candidates.has_twin == has_twin:
            return
        candidates.has_twin = has_twin
        if not has_twin:  # others heed the daemon that started last, and know its addresses
            self.announcer.start(reaction.now.wall_ms)
            self._member_addresses.move(self.announcer.addresses, reaction)
        self._draining.show()
        told = encode_message(self.announcer.compose(self.clock, tuple(self.scheduler.held)))
        members = self.presence.connected(self.state.members)
        reaction.effects += [TellTwin(self.twin.machine), Changed(None), *(Send(each, told) for each in members)]
        self._decisions.put_off({(run.id, None) for run in self.state.unfinished})

    def _company(self) -> bytes:
        others = self.presence.connected(self.state.members)
        return company_of((self.me, *others)) if others else b""

    def _settle(self, reaction: Reaction) -> list[Effect]:
        """Ends the reaction to any stimulus: decides about new events, then does what is due."""
        now = reaction.now.monotonic
        self._heed_twin(reaction)
        if not self._recovery.under_way(now):
            self._join_checker.testify(reaction)
        self._contacts.welcome(reaction)
        if not self.sync.answering:
            self._decisions.release(reaction)
        self._decisions.copy_blobs(reaction)
        changed = {run for run, _ in reaction.touched}
        if self._recovery.under_way(now):
            self._decisions.put_off(reaction.touched)
        else:
            self._requests.serve_held(reaction)
            if (rules := self.state.missing_rules(self.me)) is not None:
                reaction.ops.append(rules)
            self._own_name.tell(reaction, has_twin=self.scheduler.candidates.has_twin)
            reaction.ops += self._idle_runs.cancels(reaction.now)
            self._event_log.write(reaction.ops, reaction)
            if self.clock.excerpt is None and self._forgetting.heed(reaction):
                self._event_exchange.ask_for_all(reaction)
            self.inviting.enter(reaction)
            if not self.sync.answering:
                self._latecomers.remove(reaction)
            changed |= self._decisions.decide(reaction)
        self.group_keys.settle(reaction, may_make=not self._recovery.under_way(now) and not self.sync.answering)
        self._farewells.part(reaction)
        self._member_addresses.remember(reaction)
        if self._head_merger.is_due(now, may_write=not self._recovery.under_way(now)):
            self._event_log.write_one((), reaction)
        self._contacts.keep_in_touch(reaction)
        self._handover.ask_when_due(reaction)
        self._handover.note_beside(reaction)
        reaction.effects += [Changed(run) for run in sorted(changed)]
        return reaction.effects

    def deadline(self, now: Instant) -> float:
        """The monotonic time at which `DeadlineReached` is due; infinity if never."""
        times = [
            self._contacts.announce_due(),
            self.sync.deadline(),
            self._handover.deadline(),
            self._head_merger.deadline(),
            self._latecomers.deadline(),
            self._own_name.deadline(),
            self.presence.suspicions.deadline(now.monotonic),
            self.twin.deadline(self.presence.connected(self.state.members)),
        ]
        if self._recovery.under_way(now.monotonic):
            times.append(self._recovery.until)
        else:
            times.append(self.scheduler.deadline())
            times.append(float("inf") if self.sync.answering else self.group_keys.deadline())
            times.append(float("inf") if self.scheduler.stopping else self.starter.deadline(now))
            times.append(now.monotonic if self._decisions else float("inf"))
        self._due = min(times)  # so that we notice when we are late
        return self._due

    def say_goodbye(self, now: Instant) -> list[Effect]:
        """The last announcement: others need not wait for this peer any more."""
        return self._contacts.say_goodbye(now)

    def lineage(self) -> tuple[Event, ...]:
        """The entries that made this peer a member: the genesis, those of the issuers in between, and its own."""
        return self._credentials.lineage()
