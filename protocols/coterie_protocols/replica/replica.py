"""The state machine of one peer: dispatches each stimulus to a component and returns the resulting effects.

Once a replica has started, only `handle` changes it. `handle` is synchronous, and therefore atomic under trio. Every
event that it writes or accepts appears in a `Save` effect of the same batch, and the daemon makes those durable before
it executes any other effect.

The main components are:

- `event_log`: ingests and writes events
- `join_checker`: admits joining peers
- `contacts`: introductions and announcements
- `event_exchange`: synchronizes events
- `state_transfer`: receives whole clocks and partial snapshots
- `prober`: probes suspected members
- `removal_notices`: notifies and disconnects former members
- `revoked_joins`: removes peers admitted by a revoked invitation
- `group_keys`: maintains the key shared by the current members
- `name_publisher`: publishes this machine's name
- `local_requests`: handles requests of the local user and runner
- `decisions`: claims and starts tasks

The daemon does not access them directly. It reads through the `queries` package and stores through `persistence`.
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
"""The minimum and maximum suspicion timeout, in leases. The leases of a suspect's claims have expired by then."""


class Replica:
    """The state machine of one peer. `stored` provides the events that are no longer in memory."""

    def __init__(
        self,
        key: SigningKey,
        coterie: Cid,
        stored: Headers,
        settings: ReplicaSettings,
        rng: Chance,
        staged: Headers | None = None,
    ) -> None:
        """`staged` provides the events that were staged during a state transfer."""
        self.me: PeerId = key.peer_id
        self.settings = settings
        self.clock = Clock(coterie, stored)
        self.state = State(self.clock, keeps_all=settings.keeps_all)
        lease_s = settings.scheduler.lease_s
        suspicions = Suspicions(lease_s * SUSPICION_SHARES[0], lease_s * SUSPICION_SHARES[1])
        self.presence = Presence(SILENT_INTERVALS * settings.presence_interval_s, suspicions)
        self.scheduler = Scheduler(self.me, settings.scheduler, self.state, self.presence, settings.name)
        self.starter = WorkflowStarter(self.me, self.state, self.presence, self.scheduler.candidates)
        self.sync = Sync(settings.sync_timeout_s, settings.anti_entropy_interval_s, rng)
        self.announcer = Announcer(
            settings.name,
            sorted(settings.scheduler.labels),
            settings.scheduler.slots,
            settings.announce_interval_s,
            settings.presence_interval_s,
            rng,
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
        self._prober = Prober(key, coterie, self.presence, rng)
        self.group_keys = GroupKeys(key, coterie, self.state, self.presence, self.announcer)
        self.twin = Twin(key, self._prober, self._describe)
        self._member_addresses = MemberAddresses(self.peer_exchange, self.state, self.presence, self._credentials)
        partial_snapshots = Excerpts(self.clock, self.state, self._credentials)
        self._event_exchange = EventExchange(
            self.me, self.sync, self.clock, self.state, self.presence, self.scheduler, self._recovery, partial_snapshots
        )
        self._handover = Handover(
            self.clock,
            self.state,
            self.presence,
            self.sync,
            self._recovery,
            Takeover(key, self.clock, self.state, self._credentials, staged or NoHeaders()),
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
        """Load the events that this peer stored earlier. Their signatures are not verified again.

        `killed_during` lists the claims whose tasks were running when the previous daemon was killed. If `derived` is
        given, `events` must contain only the events stored after it was exported.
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
        """Start the replica. If there are other members, it first recovers the tail of its log, which it may have lost.

        `boot_ms` must be greater than at all earlier starts; it defaults to the wall clock. With `draining`, the peer
        claims no tasks.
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
        """Add all runs that may need a decision to the backlog, which is processed incrementally."""
        runs = (run for run in self.state.runs if not self.state.is_past(run))
        self._decisions.put_off({(run.id, None) for run in runs if self._may_matter(run, now)})

    def _may_matter(self, run: Run, now: Instant) -> bool:
        """Return whether a run may need a decision: it is not over, or ended recently enough to trigger a workflow."""
        authority = self.state.authority
        return not run.is_over(authority) or now.wall_ms - (run.ended_ms(authority) or 0) < NEWS_MS_MAX

    def handle(self, stimulus: Stimulus, now: Instant) -> list[Effect]:
        """Process a stimulus and return its effects."""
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
                self.scheduler.member_limits.full = {usage.member: usage for usage in stimulus.reached}
                self.announcer.want()
            case StopBegan():
                ops, effects = self.scheduler.stop("the peer is shutting down", finish=stimulus.finish)
                reaction.ops += ops
                reaction.effects += effects
            case HistoryAged() if self.clock.excerpt is not None:
                pass  # not meaningful until the full clock has arrived
            case HistoryAged():
                may_write = not self._recovery.under_way(now.monotonic) and not self.sync.answering
                self._forgetting.age(stimulus, reaction, may_write=may_write)
            case DeadlineReached():
                pass  # `_finish_reaction` runs due timers after every stimulus
            case _:
                assert_never(stimulus)
        if any(isinstance(effect, TakeOver) for effect in reaction.effects):
            self._look_at_all(now)
            return reaction.effects  # the new clock is readable only after these effects are executed
        return self._settle(reaction)

    def _received(self, stimulus: FrameReceived | GossipReceived, reaction: Reaction) -> None:
        peer = stimulus.peer
        if self.me in self.state.authority.former:
            return  # a removed peer ignores all messages
        try:
            gossip = isinstance(stimulus, GossipReceived)
            message = (decode_announcement_untrusted if gossip else decode_frame_untrusted)(stimulus.data)
            if peer in self.state.members:
                self._from_member(peer, message, reaction)
            else:
                self._from_stranger(peer, message, reaction)
        except UnknownKind:
            pass  # later releases may add kinds of frames
        except BadMessage as error:
            reaction.effects.append(Disconnect(peer, str(error)))

    def _from_stranger(self, peer: PeerId, message: Message, reaction: Reaction) -> None:
        """Accept only events from a non-member: a joining peer sends the events that make it a member."""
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
            case PeerRecords():  # sent only to members, so the sender knows us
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
                if message.reason != self._refused_for:  # repeated on every connection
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
        """Return a human-readable description of this machine."""
        return " ".join((self.settings.name, *(f"at {address}" for address in self.announcer.addresses[:1])))

    def _heed_twin(self, reaction: Reaction) -> None:
        """Stop claiming tasks while another daemon uses our key, and ignore that daemon's claims."""
        candidates = self.scheduler.candidates
        has_duplicate = self.twin.is_there(reaction.now.monotonic)
        if candidates.has_twin == has_duplicate:
            return
        candidates.has_twin = has_duplicate
        if not has_duplicate:  # peers use the announcements and addresses of the daemon that started last
            self.announcer.start(reaction.now.wall_ms)
            self._member_addresses.move(self.announcer.addresses, reaction)
        self._draining.show()
        announcement = encode_message(self.announcer.compose(self.clock, tuple(self.scheduler.held)))
        members = self.presence.connected(self.state.members)
        reaction.effects += [
            TellTwin(self.twin.machine),
            Changed(None),
            *(Send(member, announcement) for member in members),
        ]
        self._decisions.put_off({(run.id, None) for run in self.state.unfinished})

    def _company(self) -> bytes:
        connected = self.presence.connected(self.state.members)
        return company_of((self.me, *connected)) if connected else b""

    def _settle(self, reaction: Reaction) -> list[Effect]:
        """Finish the reaction to any stimulus: process new events, then run the timers that are due."""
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
        """Return the monotonic time at which `DeadlineReached` is due, or infinity if nothing is scheduled."""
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
        self._due = min(times)  # used to detect late timers
        return self._due

    def say_goodbye(self, now: Instant) -> list[Effect]:
        """Send the final announcement, so that other peers stop waiting for this one."""
        return self._contacts.say_goodbye(now)

    def lineage(self) -> tuple[Event, ...]:
        """Return the entries that made this peer a member: the genesis, each issuer's entry, and its own."""
        return self._credentials.lineage()
