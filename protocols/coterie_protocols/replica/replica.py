"""The state machine of one peer: dispatches each stimulus to a component and returns the resulting effects.

Once a replica has started, only `handle` changes it. `handle` is synchronous, and therefore atomic under trio. Every
event that it writes or accepts appears in a `Save` effect of the same batch, and the daemon makes those durable before
it executes any other effect.

The main components are:

- `message_dispatch`: passes the messages of other peers to the components below
- `event_log`: ingests and writes events
- `join_checker`: admits joining peers
- `contacts`: introductions and announcements
- `event_exchange`: synchronizes events
- `state_transfer`: receives whole clocks and partial snapshots
- `prober`: probes suspected members
- `removal_notices`: notifies and disconnects former members
- `revoked_joins`: removes peers admitted by a revoked invitation
- `departures`: confirms that an admin has left
- `server_upkeep`: grants the role `server`, and names the servers as the voters
- `temporary_removal`: removes temporary members that have vanished
- `group_keys`: maintains the key shared by the current members
- `name_publisher`: publishes this machine's name
- `local_requests`: handles requests of the local user and runner
- `decisions`: claims and starts tasks
- `finality`: votes on and proposes quorum decisions

The daemon does not access them directly. It reads through the `queries` package and stores through `persistence`.
"""

from collections.abc import Iterable
from typing import Final, assert_never

from coterie_protocols.clock.clock import Clock, EmptyEventReader, EventReader
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import RunId
from coterie_protocols.effects import (
    DuplicateIdentityChanged,
    Effect,
    ReplaceLog,
    Send,
    ViewChanged,
)
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.presence.announcer import Announcer
from coterie_protocols.presence.heartbeats import RenewalWatch
from coterie_protocols.presence.presence import HEARTBEAT_TIMEOUT_INTERVALS, Presence, SuspicionTracker
from coterie_protocols.replica.contacts import Contacts, MemberAddresses
from coterie_protocols.replica.decisions import Decisions
from coterie_protocols.replica.drain import DrainController
from coterie_protocols.replica.event_exchange import EventExchange
from coterie_protocols.replica.event_log import EventLog, HeadMerger
from coterie_protocols.replica.finality.finalizer import Finalizer
from coterie_protocols.replica.history.log_replacement import LogReplacement
from coterie_protocols.replica.history.partial_snapshots import PartialSnapshotBuilder
from coterie_protocols.replica.history.pruning import Pruner
from coterie_protocols.replica.history.state_transfer import StateTransfer
from coterie_protocols.replica.local_requests import LocalRequests
from coterie_protocols.replica.members.credentials import Credentials
from coterie_protocols.replica.members.departures import Departures
from coterie_protocols.replica.members.duplicate_identity import DuplicateIdentityDetector
from coterie_protocols.replica.members.group_keys import GroupKeys
from coterie_protocols.replica.members.issuer_key import IssuerKey
from coterie_protocols.replica.members.join_checker import JoinChecker
from coterie_protocols.replica.members.member_requests import MemberRequests
from coterie_protocols.replica.members.name_publisher import NamePublisher
from coterie_protocols.replica.members.removal_notices import RemovalNotices
from coterie_protocols.replica.members.revoked_joins import RevokedJoins
from coterie_protocols.replica.members.server_upkeep import ServerUpkeep
from coterie_protocols.replica.members.temporary_removal import TemporaryRemoval
from coterie_protocols.replica.message_dispatch import MessageDispatcher
from coterie_protocols.replica.offer_acks import OfferAcks
from coterie_protocols.replica.persistence import DerivedState, Persistence
from coterie_protocols.replica.prober import Prober
from coterie_protocols.replica.queries.capacity import CapacityQueries
from coterie_protocols.replica.queries.coterie import CoterieQueries
from coterie_protocols.replica.queries.finality import FinalityQueries
from coterie_protocols.replica.queries.local import LocalQueries
from coterie_protocols.replica.queries.log import LogQueries
from coterie_protocols.replica.queries.members import MemberQueries
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.replica.queries.transitions import TransitionQueries
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.replica.settings import ReplicaSettings
from coterie_protocols.scheduling.blob_replication import BlobReplication
from coterie_protocols.scheduling.runs.idle_runs import IdleRunCanceller
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.triggers.workflow_starter import TRIGGER_AGE_MS_MAX, WorkflowStarter
from coterie_protocols.scheduling.versions import MemberVersions
from coterie_protocols.stimuli import (
    AddressesChanged,
    ApprovalDecided,
    ConditionEvaluated,
    DeadlineReached,
    DiskQuotaChanged,
    DrainRequested,
    FrameReceived,
    GossipReceived,
    HandshakeCompleted,
    Instant,
    JobBegun,
    JobSaved,
    LoanUsed,
    MachineMeasured,
    NoteWritten,
    OfferChanged,
    PeerConnected,
    PeerDisconnected,
    PolicyChanged,
    RecoveryKeyCreated,
    RegistrationChanged,
    RemovalRequested,
    RetentionUpdated,
    RoleChangeRequested,
    RunCancelled,
    RunSubmitted,
    ShutdownStarted,
    Stimulus,
    SuccessorChosen,
    TaskEnded,
    TransferEstimated,
    TransitionsObserved,
    TriggerFilteredOut,
    VotersChosen,
    WorkerLeft,
    WorkerWaiting,
)
from coterie_protocols.sync.message_encoding import (
    encode_message,
)
from coterie_protocols.sync.messages import (
    hash_connected_members,
)
from coterie_protocols.sync.peer_exchange import PeerExchange
from coterie_protocols.sync.sync import RandomSource, StartupRecovery, SyncScheduler

SUSPICION_LEASE_FRACTIONS: Final = (1 / 12, 1 / 2)
"""The minimum and maximum suspicion timeout, as fractions of the lease period.

The leases of a suspect's claims have expired by the time the suspicion times out.
"""
FINALITY_ROUNDS_MAX: Final = 4


class Replica:
    """The state machine of one peer. `stored` provides the events that are no longer in memory."""

    def __init__(
        self,
        key: SigningKey,
        coterie: Cid,
        stored: EventReader,
        settings: ReplicaSettings,
        rng: RandomSource,
        staged: EventReader | None = None,
    ) -> None:
        """`staged` provides the events that were staged during a state transfer."""
        self.me: PeerId = key.peer_id
        self.settings = settings
        self.clock = Clock(coterie, stored)
        self.state = State(self.clock, keeps_pruned_runs=settings.keeps_pruned_runs)
        lease_s = settings.scheduler.lease_s
        suspicions = SuspicionTracker(lease_s * SUSPICION_LEASE_FRACTIONS[0], lease_s * SUSPICION_LEASE_FRACTIONS[1])
        self.presence = Presence(HEARTBEAT_TIMEOUT_INTERVALS * settings.presence_interval_s, suspicions)
        self._versions = MemberVersions(self.me, settings.version, self.state, self.presence)
        self.scheduler = Scheduler(
            self.me, settings.scheduler, self.state, self.presence, self._versions, settings.name
        )
        self.starter = WorkflowStarter(self.me, self.state, self.presence, self.scheduler.candidates)
        self.sync = SyncScheduler(settings.sync_timeout_s, settings.anti_entropy_interval_s, rng)
        self.announcer = Announcer(
            settings.name,
            sorted(settings.scheduler.labels),
            settings.scheduler.slots,
            settings.announce_interval_s,
            settings.presence_interval_s,
            rng,
            self.scheduler.router,
            settings.scheduler.policy,
            settings.version,
        )
        self.announcer.get_reached_quotas = self.scheduler.claimer.get_local_reached_limits
        self.announcer.get_worker_tags = self.scheduler.claimer.get_announced_workers
        self.announcer.has_begun = lambda claim: self.scheduler.held[claim].has_begun
        self.announcer.get_machine = lambda: self.scheduler.candidates.machine
        self.announcer.get_connected_hash = self._hash_connected_members
        self.announcer.get_interval_factor = lambda: self.presence.compute_interval_factor(self.state.members)
        self.peer_exchange = PeerExchange(key)
        self._due = float("inf")
        self._was_on_hold = False
        self._recovery = StartupRecovery(settings.recover_timeout_s)
        self._idle_runs = IdleRunCanceller(self.scheduler)
        self._credentials = Credentials(self.me, self.state)
        self._pruner = Pruner(self.me, self.clock, self.state, self.presence, self._credentials)
        self._event_log = EventLog(key, self.clock, self.state, self._credentials, self.announcer)
        self._join_checker = JoinChecker(self.clock, self.state, self._credentials, self._event_log)
        self.issuer_key = IssuerKey(key, settings.name, self.clock, self.state, self._credentials, self._event_log)
        members = MemberRequests(
            self.me, self.clock, self.state, self.presence, self._event_log, self.scheduler.get_name, self.issuer_key
        )
        self._drain = DrainController(
            self.me, self.state, self.presence, self.scheduler, self.announcer, self.scheduler.get_name
        )
        self._offer_acks = OfferAcks(self.clock, self.scheduler.candidates, self.announcer, self.scheduler.router)
        self._removal_notices = RemovalNotices(
            self.me, self.state, self.presence, self._credentials, self.scheduler.get_name
        )
        self._revoked_joins = RevokedJoins(self.me, self.clock, self.state, self.presence, self._event_log)
        self._departures = Departures(self.me, self.clock, self.state, self._event_log, members.simulate)
        self._name_publisher = NamePublisher(self.me, settings.name, self.state, self.presence)
        blob_copies = BlobReplication(self.scheduler.candidates)
        self._decisions = Decisions(blob_copies, self.scheduler, self.starter, self._event_log)
        self._head_merger = HeadMerger(self.me, self.clock, self.state, self.presence)
        self._prober = Prober(key, coterie, self.presence, rng)
        self.group_keys = GroupKeys(key, coterie, self.state, self.presence, self.announcer)
        self.duplicate_detector = DuplicateIdentityDetector(key, self._prober, self._describe)
        self._member_addresses = MemberAddresses(self.peer_exchange, self.state, self.presence, self._credentials)
        partial_snapshots = PartialSnapshotBuilder(self.clock, self.state, self._credentials)
        self._event_exchange = EventExchange(
            self.me, self.sync, self.clock, self.state, self.presence, self.scheduler, self._recovery, partial_snapshots
        )
        self._finalizer = Finalizer(
            key,
            self.clock,
            self.scheduler,
            self._event_log,
            self._recovery,
            self._event_exchange.request_events,
        )
        self._server_upkeep = ServerUpkeep(
            members, self._finalizer.selection, self._recovery, self._event_exchange.request_from_any_member
        )
        self._temporary_removal = TemporaryRemoval(members, self.scheduler, self._server_upkeep)
        self._requests = LocalRequests(
            self.me,
            self.state,
            self.scheduler,
            self.starter,
            self._event_log,
            members,
            self._drain,
            self._finalizer,
        )
        self._state_transfer = StateTransfer(
            self.clock,
            self.state,
            self.presence,
            self.sync,
            self._recovery,
            LogReplacement(key, self.clock, self.state, self._credentials, staged or EmptyEventReader()),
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
            duplicate_detector=self.duplicate_detector,
            group_keys=self.group_keys,
            renewals=RenewalWatch(lease_s),
        )
        self._messages = MessageDispatcher(
            me=self.me,
            state=self.state,
            presence=self.presence,
            scheduler=self.scheduler,
            sync=self.sync,
            contacts=self._contacts,
            decisions=self._decisions,
            drain=self._drain,
            duplicate_detector=self.duplicate_detector,
            event_exchange=self._event_exchange,
            event_log=self._event_log,
            finalizer=self._finalizer,
            group_keys=self.group_keys,
            join_checker=self._join_checker,
            member_addresses=self._member_addresses,
            offer_acks=self._offer_acks,
            prober=self._prober,
            pruner=self._pruner,
            recovery=self._recovery,
            removal_notices=self._removal_notices,
            state_transfer=self._state_transfer,
        )
        self.runs = RunQueries(self.state, self.scheduler)
        self.members = MemberQueries(
            self.me, self.state, self.presence, self.scheduler, self.announcer, self._credentials
        )
        self.coterie = CoterieQueries(self.clock, self.state, self.group_keys, self.issuer_key)
        self.transitions = TransitionQueries(self.state)
        self.finality = FinalityQueries(self.scheduler, self._finalizer)
        self.capacity = CapacityQueries(self.scheduler, stored)
        self.local = LocalQueries(self.me, self.state, self.scheduler, self.duplicate_detector)
        self.log = LogQueries(self.clock, self.state, self._pruner)
        self.persistence = Persistence(
            self.clock,
            self.state,
            self._credentials,
            self._pruner,
            self.group_keys,
            self.peer_exchange,
            self._finalizer.promises,
            self.starter,
        )

    def load(
        self, events: Iterable[bytes], killed_during: Iterable[Cid] = (), derived: DerivedState | None = None
    ) -> None:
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
        """Start the replica.

        If there are other members, the replica first recovers any events that it has lost from the tail of its own log.
        `boot_ms` must be greater than at all earlier starts; it defaults to the wall clock. With `draining`, the peer
        claims no tasks.
        """
        self.announcer.start(now.wall_ms if boot_ms is None else boot_ms)
        self.announcer.addresses = addresses
        self.peer_exchange.set_addresses(addresses, now.wall_ms if boot_ms is None else boot_ms)
        self._finalizer.start(now.wall_ms if boot_ms is None else boot_ms)
        self._drain.set_draining(draining)
        self.sync.start(now.monotonic)
        self._requests.start(now.monotonic)
        if len(self.state.members) > 1:
            self._recovery.start(now.monotonic)
        self._reconsider_all_runs(now)
        return self._finish_reaction(Reaction(now, idle=True))

    def _reconsider_all_runs(self, now: Instant) -> None:
        """Add all runs that may need a decision to the backlog, which is processed incrementally."""
        runs = (run for run in self.state.runs if not self.state.is_archived(run))
        self._decisions.defer({(run.id, None) for run in runs if self._needs_reconsidering(run, now)})

    def _needs_reconsidering(self, run: Run, now: Instant) -> bool:
        """Return whether a run may need a decision: it is not over or final, or recent enough to trigger a workflow."""
        authority = self.state.authority
        return (
            not run.is_over(authority)
            or run.awaits_seal(authority)
            or now.wall_ms - (run.get_ended_ms(authority) or 0) < TRIGGER_AGE_MS_MAX
        )

    def handle(self, stimulus: Stimulus, now: Instant) -> list[Effect]:
        """Process a stimulus and return its effects."""
        reaction = Reaction(now, isinstance(stimulus, DeadlineReached))
        self.presence.suspicions.health.record_wakeup(self._due, now.monotonic)
        self.scheduler.confirmations.record_wakeup(now.monotonic)
        match stimulus:
            case PeerConnected():
                self._contacts.on_connected(stimulus.peer, reaction)
            case PeerDisconnected():
                self._contacts.on_disconnected(stimulus.peer, reaction)
            case HandshakeCompleted():
                self._contacts.on_handshake(stimulus.peer, reaction)
            case FrameReceived():
                reaction.signed = stimulus.verified
                self._messages.dispatch(stimulus, reaction)
                self._versions.recheck([stimulus.peer])
            case GossipReceived():
                self._messages.dispatch(stimulus, reaction)
                self._versions.recheck([stimulus.peer])
            case AddressesChanged():
                self.announcer.set_addresses(stimulus.addresses)
                self._member_addresses.update_addresses(stimulus.addresses, reaction)
            case (
                RunSubmitted()
                | RunCancelled()
                | ApprovalDecided()
                | RegistrationChanged()
                | NoteWritten()
                | JobSaved()
                | TransitionsObserved()
                | WorkerWaiting()
                | TaskEnded()
                | RemovalRequested()
                | RoleChangeRequested()
                | SuccessorChosen()
                | RecoveryKeyCreated()
                | DrainRequested()
                | VotersChosen()
            ):
                if self._recovery.is_in_progress(now.monotonic):
                    self._requests.enqueue(stimulus, reaction)
                else:
                    self._requests.handle_request(stimulus, reaction)
            case PolicyChanged():
                self.scheduler.candidates.policy = stimulus.policy
                self.announcer.set_policy(stimulus.policy)
            case OfferChanged():
                self.scheduler.change_offer(stimulus)
                self.announcer.set_offer(sorted(stimulus.labels), stimulus.slots, stimulus.policy)
                reaction.effects.append(ViewChanged(None))
            case TransferEstimated():
                self.scheduler.open_tasks.record_estimate(stimulus, now.monotonic)
            case ConditionEvaluated():
                self.scheduler.conditions.record(stimulus, now.monotonic)
                reaction.touched.add((stimulus.task.run, stimulus.task.task))
            case JobBegun():
                if held := self.scheduler.held.get(stimulus.claim):
                    held.has_begun = True
                    self.announcer.request_announcement()
            case LoanUsed():
                self.scheduler.sharing.record_use(stimulus, reaction.effects)
            case MachineMeasured():
                self._drain.update_machine(stimulus.machine, reaction)
            case TriggerFilteredOut():
                self.starter.dismiss(stimulus.trigger_key)
            case WorkerLeft():
                reaction.effects += self.scheduler.on_worker_left(stimulus.worker)
            case DiskQuotaChanged():
                self.scheduler.member_limits.over_disk_quota = {usage.member: usage for usage in stimulus.reached}
                self.announcer.request_announcement()
            case ShutdownStarted():
                ops, effects = self.scheduler.stop("the peer is shutting down", finish=stimulus.finish)
                reaction.ops += ops
                reaction.effects += effects
                if self.scheduler.held.values():  # dispatchers and pilots wait for `is_winding_down`
                    reaction.effects.append(ViewChanged(None))
            case RetentionUpdated() if self.clock.partial_snapshot is not None:
                pass  # not meaningful until the full clock has arrived
            case RetentionUpdated():
                may_write = not self._recovery.is_in_progress(now.monotonic) and not self.sync.is_receiving_response
                self._pruner.on_history_aged(stimulus, reaction, may_write=may_write)
            case DeadlineReached():
                pass  # `_finish_reaction` runs due timers after every stimulus
            case _:
                assert_never(stimulus)
        if any(isinstance(effect, ReplaceLog) for effect in reaction.effects):
            self._reconsider_all_runs(now)
            return reaction.effects  # the new clock is readable only after these effects are executed
        return self._finish_reaction(reaction)

    def _describe(self) -> str:
        """Return a human-readable description of this machine."""
        return " ".join((self.settings.name, *(f"at {address}" for address in self.announcer.addresses[:1])))

    def _handle_duplicate_identity(self, reaction: Reaction) -> None:
        """Stop claiming tasks while another daemon uses our key, and ignore that daemon's claims."""
        candidates = self.scheduler.candidates
        has_duplicate = self.duplicate_detector.has_duplicate(reaction.now.monotonic)
        if candidates.has_duplicate == has_duplicate:
            return
        candidates.has_duplicate = has_duplicate
        if not has_duplicate:  # peers use the announcements and addresses of the daemon that started last
            self.announcer.start(reaction.now.wall_ms)
            self._member_addresses.update_addresses(self.announcer.addresses, reaction)
        self._drain.announce()
        announcement = encode_message(
            self.announcer.compose(self.clock, tuple(self.scheduler.held), wall_ms=reaction.now.wall_ms)
        )
        members = self.presence.list_connected(self.state.members)
        reaction.effects += [
            DuplicateIdentityChanged(self.duplicate_detector.machine),
            ViewChanged(None),
            *(Send(member, announcement) for member in members),
        ]
        self._decisions.defer({(run.id, None) for run in self.state.unfinished})

    def _handle_hold(self, reaction: Reaction) -> None:
        """Tell the daemon's services that a hold has begun or ended, and reconsider the work that it has kept back."""
        if self._versions.is_on_hold != self._was_on_hold:
            self._was_on_hold = not self._was_on_hold
            self._decisions.defer({(run.id, None) for run in self.state.unfinished})
            reaction.effects.append(ViewChanged(None))

    def _hash_connected_members(self) -> bytes:
        connected = self.presence.list_connected(self.state.members)
        return hash_connected_members((self.me, *connected)) if connected else b""

    def _finish_reaction(self, reaction: Reaction) -> list[Effect]:
        """Finish the reaction to any stimulus: process new events, then run the timers that are due."""
        now = reaction.now.monotonic
        self._handle_duplicate_identity(reaction)
        if not self._recovery.is_in_progress(now):
            self._join_checker.write_witnesses(reaction)
        self._contacts.greet_new_members(reaction)
        reaction.effects += self._offer_acks.update(now)
        if not self.sync.is_receiving_response:
            self._decisions.release(reaction)
        self._versions.recheck(event.header.author for event in reaction.received)
        self._decisions.copy_blobs(reaction)
        self._finalizer.detect_rollback(reaction)
        self._temporary_removal.observe(now)
        changed = {run for run, _ in reaction.touched}
        if self._recovery.is_in_progress(now):
            self._decisions.defer(reaction.touched)
        else:
            self._requests.handle_queued(reaction)
            if (rules := self.state.build_missing_rules(self.me)) is not None:
                reaction.ops.append(rules)
            self._name_publisher.publish_when_due(reaction, has_duplicate=self.scheduler.candidates.has_duplicate)
            reaction.ops += self._versions.build_missing_note()
            offer = self.scheduler.settings
            reaction.ops += self.scheduler.candidates.x64_labels.build_missing_note(offer.labels, offer.slots)
            reaction.ops += self._idle_runs.build_cancels(reaction.now)
            self._event_log.write(reaction.ops, reaction)
            if self.clock.partial_snapshot is None and self._pruner.apply_checkpoints(reaction):
                self._event_exchange.request_all_events(reaction)
            self.issuer_key.enroll_secondary_key(reaction)
            if not self.sync.is_receiving_response:
                self._revoked_joins.remove_when_due(reaction)
                self._departures.confirm(reaction)
                self._server_upkeep.write_when_due(reaction)
                self._temporary_removal.remove_when_due(reaction)
            changed |= self._decide(reaction)
        self._handle_hold(reaction)
        self.group_keys.update(
            reaction, may_create=not self._recovery.is_in_progress(now) and not self.sync.is_receiving_response
        )
        self._removal_notices.notify_removed(reaction)
        self._member_addresses.report_new_addresses(reaction)
        if self._head_merger.is_due(now, may_write=not self._recovery.is_in_progress(now)):
            self._event_log.write_event((), reaction)
        self._contacts.run_periodic_tasks(reaction)
        self._state_transfer.request_when_due(reaction)
        self._state_transfer.track_concurrent_events(reaction)
        reaction.effects += [ViewChanged(run) for run in sorted(changed)]
        self._finalizer.save(reaction)
        return reaction.effects

    def _decide(self, reaction: Reaction) -> set[RunId]:
        """Run the scheduler and the finalizer in turn, because each reacts to the events of the other."""
        changed = set[RunId]()
        for _ in range(FINALITY_ROUNDS_MAX):
            self._finalizer.prepare(reaction)
            runs, count = self._decisions.decide(reaction), self.clock.count
            self._finalizer.decide(runs, reaction, is_synced=not self.sync.is_receiving_response)
            changed |= runs
            if self.clock.count == count:
                break
        return changed

    def deadline(self, now: Instant) -> float:
        """Return the monotonic time at which `DeadlineReached` is due, or infinity if nothing is scheduled."""
        times = [
            self._contacts.get_announcement_deadline(),
            self._contacts.renewals.get_deadline(),
            self.sync.get_deadline(),
            self._state_transfer.deadline(),
            self._offer_acks.deadline(),
            self._head_merger.deadline(),
            self._revoked_joins.deadline(),
            self._name_publisher.deadline(),
            self.presence.get_deadline(now.monotonic),
            self.duplicate_detector.deadline(is_connected=self.presence.has_connected(self.state.members)),
        ]
        if self._recovery.is_in_progress(now.monotonic):
            times.append(self._recovery.until)
        else:
            times += self.scheduler.deadline(), self._finalizer.deadline(now), self._requests.deadline()
            if not self.sync.is_receiving_response:
                times += self.group_keys.deadline(), self._server_upkeep.deadline, self._temporary_removal.deadline
            times.append(float("inf") if self.scheduler.stopping else self.starter.deadline(now))
            times.append(now.monotonic if self._decisions else float("inf"))
        self._due = min(times)  # used to detect late timers
        self.scheduler.confirmations.wakeup_due = max(self._due, now.monotonic)  # a deadline may have passed long ago
        return self._due

    def announce_shutdown(self, now: Instant) -> list[Effect]:
        """Send the final announcement, so that other peers stop waiting for this one."""
        return self._contacts.announce_shutdown(now)

    def get_lineage(self) -> tuple[Event, ...]:
        """Return the entries that made this peer a member: the genesis, each issuer's entry, and its own."""
        return self._credentials.get_lineage()
