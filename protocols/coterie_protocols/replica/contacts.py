"""Connection handling: peer introductions, incoming and outgoing announcements, and address exchange."""

from dataclasses import dataclass

from coterie_protocols.clock.clock import Clock
from coterie_protocols.effects import Broadcast, Effect, RememberAddresses, Send, ViewChanged
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.announcer import Announcer
from coterie_protocols.presence.heartbeats import RenewalWatch, can_send_heartbeats, expand_heartbeat
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.event_exchange import EventExchange
from coterie_protocols.replica.members.credentials import Credentials
from coterie_protocols.replica.members.duplicate_identity import DuplicateIdentityDetector
from coterie_protocols.replica.members.group_keys import GroupKeys
from coterie_protocols.replica.prober import Prober
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import Instant
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import Announcement, AnnouncementRequest, Heartbeat, Message, PeerRecords, Probe
from coterie_protocols.sync.peer_exchange import PeerExchange, PeerRecord
from coterie_protocols.sync.sync import StartupRecovery


@dataclass(frozen=True, slots=True)
class Contacts:
    """The connections of the local peer `me`. `lease_s` is how long a claim stays valid without a heartbeat."""

    me: PeerId
    lease_s: float
    clock: Clock
    state: State
    presence: Presence
    scheduler: Scheduler
    announcer: Announcer
    peer_exchange: PeerExchange
    prober: Prober
    credentials: Credentials
    event_exchange: EventExchange
    recovery: StartupRecovery
    duplicate_detector: DuplicateIdentityDetector
    group_keys: GroupKeys
    renewals: RenewalWatch

    def on_connected(self, peer: PeerId, reaction: Reaction) -> None:
        """Record a new connection, and greet the peer if it is a member."""
        self.presence.connect(peer, reaction.now.monotonic, is_member=peer in self.state.members)
        reaction.effects.append(ViewChanged(None))
        if peer in self.state.members:
            self.greet(peer, reaction)

    def greet_new_members(self, reaction: Reaction) -> None:
        """Greet the new members that are connected, and schedule an announcement for those that are not."""
        for peer in reaction.joined:
            self.announcer.schedule_greeting(reaction.now.monotonic)
            if peer in self.state.members and self.presence.is_connected(peer):
                self.greet(peer, reaction)

    def on_handshake(self, peer: PeerId, reaction: Reaction) -> None:
        """Prove our membership to a peer after the handshake, unless the peer already knows us as a member."""
        if not self.presence.get_status(peer).accepts_local_peer:
            reaction.effects += [Send(peer, encode_message(message)) for message in self.credentials.present()]

    def greet(self, peer: PeerId, reaction: Reaction) -> None:
        """Introduce this peer to a member.

        Events are requested only during recovery after a start. Afterward, each side detects missing events from the
        heads in the other's announcements.
        """
        announcement = self._compose(reaction)
        records = self.peer_exchange.build_greeting(peer, self.state.members)
        key = self.group_keys.current
        messages: tuple[Message, ...] = (*self.credentials.present(), announcement, records, *((key,) if key else ()))
        reaction.effects += [Send(peer, encode_message(message)) for message in messages]
        self.duplicate_detector.probe_soon()
        if self.recovery.is_in_progress(reaction.now.monotonic):
            self.recovery.record_member_contact(reaction.now.monotonic)
            if not self.recovery.is_synced:
                self.event_exchange.request_events(peer, reaction)

    def _compose(self, reaction: Reaction) -> Announcement:
        return self.announcer.compose(self.clock, tuple(self.scheduler.held), wall_ms=reaction.now.wall_ms)

    def on_announcement_request(self, peer: PeerId, reaction: Reaction) -> None:
        """Send a full announcement to a member that could not expand a heartbeat."""
        reaction.effects.append(Send(peer, encode_message(self._compose(reaction))))

    def on_heartbeat(self, peer: PeerId, heartbeat: Heartbeat, reaction: Reaction) -> Announcement | None:
        """Return the announcement that a heartbeat stands for. If that is unknown, request it and return None."""
        announcement = expand_heartbeat(heartbeat, self.presence.get_status(peer).announcement)
        if announcement is None:
            self.presence.record_heartbeat(peer, reaction.now.monotonic)
            reaction.effects.append(Send(peer, encode_message(AnnouncementRequest())))
        return announcement

    def on_disconnected(self, peer: PeerId, reaction: Reaction) -> None:
        """Record that the last connection to a peer has closed. If it is a member, probe it through other members."""
        if peer not in self.state.members:
            self.presence.remove(peer)
        elif self.presence.disconnect(peer, reaction.now.monotonic):
            self._probe(peer, reaction)
        self.event_exchange.drop_peer(peer)
        self.group_keys.drop_peer(peer)
        reaction.effects.append(ViewChanged(None))

    def _probe(self, suspect: PeerId, reaction: Reaction) -> None:
        reaction.effects += self.prober.probe(suspect, self.presence.list_connected(self.state.members), reaction.now)

    def on_probe(self, peer: PeerId, probe: Probe, reaction: Reaction) -> None:
        """Answer or relay a probe. A suspect also announces itself, for the members whose probes cannot reach it."""
        reaction.effects += self.prober.on_probe(peer, probe)
        if probe.about == self.me and probe.by != peer:
            self.announcer.announce_in_full(until=reaction.now.monotonic + self.lease_s)

    def on_announcement(self, peer: PeerId, message: Announcement, reaction: Reaction) -> None:
        """Handle a member's announcement. The events that it carries must already have been ingested."""
        previous = self.presence.get_status(peer).announcement
        if self.presence.record_announcement(peer, message, reaction.now.monotonic):
            self._record_time(peer, message, reaction)
            self.scheduler.renew_leases(message.claims, peer, reaction.now.monotonic)
            begun = self.scheduler.leases.mark_begun(message.list_begun_claims(), peer)
            reaction.effects += [ViewChanged(run) for run, _ in begun]
            self.renewals.record(peer, message, reaction.now.monotonic)
            if previous is None or previous.addresses != message.addresses:
                reaction.effects.append(RememberAddresses(peer, message.addresses))
            if previous is None or _get_offered_capacity(previous) != _get_offered_capacity(message):
                reaction.effects.append(ViewChanged(None))
        elif self.presence.record_older_daemon(peer, message, reaction.now.monotonic):
            self._record_time(peer, message, reaction)
            self.scheduler.renew_leases(message.claims, peer, reaction.now.monotonic)
        self.event_exchange.request_missing_heads(message.heads, peer, reaction)

    def _record_time(self, peer: PeerId, message: Announcement, reaction: Reaction) -> None:
        """Record the sender's system time."""
        if time_ms := message.time_ms:
            self.presence.get_status(peer).clock_skew_ms = time_ms - reaction.now.wall_ms
            self.presence.clocks.record(peer, time_ms, reaction.now.monotonic)

    def run_periodic_tasks(self, reaction: Reaction) -> None:
        """Probe unresponsive members, request events, and announce this peer, each if it is due."""
        now = reaction.now.monotonic
        for suspect in self.presence.refresh(self.state.members, now):
            self._probe(suspect, reaction)
        for holder in self.renewals.take_overdue(now):
            if self.presence.get_liveness(holder) == "alive":
                members = self.presence.list_connected(self.state.members)
                reaction.effects += self.prober.request_announcements(holder, members, reaction.now)
        self.event_exchange.request_when_due(reaction)
        if self.duplicate_detector.is_probe_due(now):
            members = self.presence.list_connected(self.state.members)
            reaction.effects += self.duplicate_detector.probe(members, reaction.now)
        if self.get_announcement_deadline() <= now:
            announcement = self.announcer.publish(self.clock, tuple(self.scheduler.held), now, reaction.now.wall_ms)
            self.group_keys.rotate_when_due(reaction)
            self.group_keys.publish_aliases(reaction)
            reaction.effects += self._distribute(announcement, now)
            self.event_exchange.on_announcement_sent(reaction)

    def _distribute(self, announcement: Announcement, now: float) -> list[Effect]:
        """Send an announcement, or a heartbeat in its place. Members expand only those of one daemon per key."""
        may_abbreviate = not self.scheduler.held.has_user_work() and not self.scheduler.candidates.has_duplicate
        heartbeat = self.announcer.abbreviate(announcement) if may_abbreviate else None
        if heartbeat and can_send_heartbeats(self.presence, self.state.members, announcement.connected_hash):
            return self._send_to_connected(encode_message(heartbeat))
        data = encode_message(announcement)
        return [*(self._send_to_connected(data) if self.group_keys.is_in_transition(now) else ()), Broadcast(data)]

    def _send_to_connected(self, data: bytes) -> list[Effect]:
        return [Send(peer, data) for peer in self.presence.list_connected(self.state.members)]

    def get_announcement_deadline(self) -> float:
        """Return the monotonic time of the next heartbeat."""
        return self.announcer.get_due_time(self.lease_s, len(self.scheduler.held))

    def announce_shutdown(self, now: Instant) -> list[Effect]:
        """Send the final announcement, so that other peers stop waiting for this one."""
        self.announcer.leaving = True
        announcement = encode_message(self.announcer.publish(self.clock, (), now.monotonic, now.wall_ms))
        return [Broadcast(announcement), *self._send_to_connected(announcement)]


def _get_offered_capacity(announcement: Announcement) -> tuple[object, ...]:
    pause_reason = announcement.machine.pause_reason if announcement.machine else ""
    condition = announcement.leaving, announcement.draining, pause_reason
    return announcement.labels, announcement.slots, announcement.workers, condition


class MemberAddresses:
    """Distributes the signed peer records held by `peer_exchange`."""

    def __init__(self, peer_exchange: PeerExchange, state: State, presence: Presence, credentials: Credentials) -> None:
        self._peer_exchange = peer_exchange
        self._state = state
        self._presence = presence
        self._credentials = credentials

    def on_records(self, peer: PeerId, message: PeerRecords, reaction: Reaction) -> None:
        """Ingest the peer records that a member sent, and respond to the member's greeting.

        Raise BadMessage if a record is invalid.
        """
        self._peer_exchange.receive_records(message)
        responses = self._peer_exchange.respond_to_greeting(peer, message, self._state.members)
        reaction.effects += [Send(peer, encode_message(response)) for response in responses]

    def update_addresses(self, addresses: tuple[str, ...], reaction: Reaction) -> None:
        """Send our new addresses to all connected members."""
        message = encode_message(self._peer_exchange.set_addresses(addresses, reaction.now.wall_ms))
        reaction.effects += [Send(peer, message) for peer in self._presence.list_connected(self._state.members)]

    def report_new_addresses(self, reaction: Reaction) -> None:
        """Report members' new addresses to the daemon. Announced addresses take precedence over signed records."""
        for record in self._peer_exchange.pop_new_records(self._state.members):
            peer_status = self._presence.get_status(record.peer)
            addresses = record.addresses if peer_status.announcement is None else peer_status.announcement.addresses
            reaction.effects.append(RememberAddresses(record.peer, addresses, record.envelope))
            if peer_status.connected and self._peer_exchange.is_new_peer(record.peer):
                self._introduce(record, reaction)

    def _introduce(self, record: PeerRecord, reaction: Reaction) -> None:
        """Send a new member's entry and addresses to all connected members, so that they can dial it immediately."""
        entry = self._credentials.introduce(record.peer)
        messages = encode_message(entry), encode_message(PeerRecords((record.envelope,)))
        recipients = [peer for peer in self._presence.list_connected(self._state.members) if peer != record.peer]
        reaction.effects += [Send(peer, message) for peer in recipients for message in messages]
