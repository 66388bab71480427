"""Decodes the messages of other peers, and passes each to the component that handles its kind."""

from dataclasses import dataclass
from typing import assert_never

from coterie_protocols.clock.partial_snapshot import PartialSnapshot
from coterie_protocols.effects import (
    Disconnect,
    KeepPlan,
    MembershipRejected,
)
from coterie_protocols.errors import BadMessage, UnknownKind
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.contacts import Contacts, MemberAddresses
from coterie_protocols.replica.decisions import Decisions
from coterie_protocols.replica.drain import DrainController
from coterie_protocols.replica.event_exchange import EventExchange
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.finality.finalizer import Finalizer
from coterie_protocols.replica.history.pruning import Pruner
from coterie_protocols.replica.history.state_transfer import StateTransfer
from coterie_protocols.replica.members.duplicate_identity import DuplicateIdentityDetector
from coterie_protocols.replica.members.group_keys import GroupKeys
from coterie_protocols.replica.members.join_checker import JoinChecker
from coterie_protocols.replica.members.removal_notices import RemovalNotices
from coterie_protocols.replica.offer_acks import OfferAcks
from coterie_protocols.replica.prober import Prober
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import (
    FrameReceived,
    GossipReceived,
)
from coterie_protocols.sync.message_encoding import (
    decode_announcement_untrusted,
    decode_frame_untrusted,
)
from coterie_protocols.sync.messages import (
    Announcement,
    AnnouncementRequest,
    ClaimAck,
    ClaimQuery,
    ClockChunk,
    ClockChunkRequest,
    DrainCommand,
    Events,
    EventsPruned,
    GroupKey,
    Heartbeat,
    JoinRejected,
    Message,
    OfferAck,
    OfferQuery,
    PeerRecords,
    Probe,
    ProbeAck,
    RoutedMessage,
    SyncDone,
    SyncRequest,
)
from coterie_protocols.sync.sync import StartupRecovery, SyncScheduler
from coterie_protocols.sync.votes import LeaseAck, LeaseRequest, Vote, VoteRequest


@dataclass(slots=True, kw_only=True)
class MessageDispatcher:
    """The components of a replica that receive messages."""

    me: PeerId
    state: State
    presence: Presence
    scheduler: Scheduler
    sync: SyncScheduler
    contacts: Contacts
    decisions: Decisions
    drain: DrainController
    duplicate_detector: DuplicateIdentityDetector
    event_exchange: EventExchange
    event_log: EventLog
    finalizer: Finalizer
    group_keys: GroupKeys
    join_checker: JoinChecker
    member_addresses: MemberAddresses
    offer_acks: OfferAcks
    prober: Prober
    pruner: Pruner
    recovery: StartupRecovery
    removal_notices: RemovalNotices
    state_transfer: StateTransfer
    _last_rejection: str = ""

    def dispatch(self, stimulus: FrameReceived | GossipReceived, reaction: Reaction) -> None:
        """Handle a frame or an announcement, and disconnect its sender if it is malformed."""
        peer = stimulus.peer
        if self.me in self.state.authority.former:
            return  # a removed peer ignores all messages
        try:
            gossip = isinstance(stimulus, GossipReceived)
            message = (decode_announcement_untrusted if gossip else decode_frame_untrusted)(stimulus.data)
            if peer in self.state.members:
                self._on_member_message(peer, message, reaction)
            else:
                self._on_non_member_message(peer, message, reaction)
        except UnknownKind:
            pass  # later releases may add kinds of frames
        except BadMessage as error:
            reaction.effects.append(Disconnect(peer, str(error)))

    def _on_non_member_message(self, peer: PeerId, message: Message, reaction: Reaction) -> None:
        """Accept only events from a non-member: a joining peer sends the events that make it a member."""
        if isinstance(message, Events):
            self.join_checker.on_events(peer, message.events, reaction)

    def _on_member_message(self, peer: PeerId, message: Message, reaction: Reaction) -> None:
        match message:
            case Events() | SyncDone() if self.state_transfer.is_in_progress(peer):
                self.state_transfer.on_response(peer, message, reaction)
            case Events():
                self.event_log.ingest_encoded(message.events, reaction, from_response=self.sync.has_open_request(peer))
                self.removal_notices.on_events(peer, message.events, reaction)
                if self.sync.record_progress(peer, reaction.now.monotonic):
                    self.recovery.extend(reaction.now.monotonic)
                    self.decisions.buffer_events(reaction)
            case Announcement():
                if message.plan:
                    reaction.effects.append(KeepPlan(message.plan))
                self.event_log.ingest_encoded(message.events, reaction)
                self.pruner.on_announcement(peer, message, reaction.now.wall_ms)
                self.contacts.on_announcement(peer, message, reaction)
                for envelope in message.envelopes:
                    if envelope.recipient == self.me:
                        self._on_routed_message(peer, envelope.message, reaction, by_gossip=True)
            case Heartbeat():
                if announcement := self.contacts.on_heartbeat(peer, message, reaction):
                    self._on_member_message(peer, announcement, reaction)
            case AnnouncementRequest():
                self.contacts.on_announcement_request(peer, reaction)
            case SyncRequest():
                self.event_exchange.respond(peer, message, reaction)
                self.group_keys.send_key(peer, reaction)
            case SyncDone():
                self.event_exchange.on_response_complete(peer, message, reaction)
            case PeerRecords():  # sent only to members, so the sender knows us
                self.presence.get_status(peer).accepts_local_peer = True
                self.member_addresses.on_records(peer, message, reaction)
            case Probe() if message.about == message.by == self.me:
                reaction.effects += self.duplicate_detector.on_probe(peer, message)
            case ProbeAck() if message.about == message.by == self.me:
                self.duplicate_detector.on_acknowledgement(message, reaction.now.monotonic)
            case Probe():
                self.contacts.on_probe(peer, message, reaction)
            case ProbeAck():
                reaction.effects += self.prober.on_acknowledgement(peer, message, reaction.now)
            case ClaimQuery() | ClaimAck() | OfferQuery() | OfferAck():
                self._on_routed_message(peer, message, reaction, by_gossip=False)
            case VoteRequest() | Vote() | LeaseRequest() | LeaseAck():
                if not self.recovery.is_in_progress(reaction.now.monotonic):
                    self.finalizer.on_message(peer, message, reaction)
            case DrainCommand():
                self.drain.on_remote_request(peer, message, reaction)
            case GroupKey():
                self.group_keys.on_key(peer, message)
            case JoinRejected():
                if message.reason != self._last_rejection:  # repeated on every connection
                    self._last_rejection = message.reason
                    is_removal = self.removal_notices.has_sent_revocation(peer)
                    reaction.effects.append(MembershipRejected(peer, message.reason, is_removal))
            case EventsPruned() | PartialSnapshot():
                self.state_transfer.start(peer, message, reaction)
            case ClockChunk():
                self.state_transfer.on_chunk(peer, message, reaction)
            case ClockChunkRequest():
                self.event_exchange.send_clock_chunk(peer, message, reaction)
            case _:
                assert_never(message)

    def _on_routed_message(self, peer: PeerId, message: RoutedMessage, reaction: Reaction, *, by_gossip: bool) -> None:
        match message:
            case ClaimQuery():
                now = reaction.now.monotonic
                if self.scheduler.acknowledger.add_query(peer, message.claim, now, by_gossip=by_gossip):
                    self.event_exchange.request_missing_heads((message.claim,), peer, reaction)
            case ClaimAck():
                if self.scheduler.held.record_ack(peer, message):
                    self.event_exchange.request_events_of(peer, reaction)
            case OfferQuery():
                reaction.effects += self.offer_acks.answer(peer, message, by_gossip=by_gossip)
            case OfferAck():
                if self.offer_acks.record_ack(peer, message):
                    self.event_exchange.request_events_of(peer, reaction)
