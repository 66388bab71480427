"""Admission control: checks the entries that a non-member sends before they are inserted into the clock.

This is the only place that checks whether an invitation is used up or expired, or the joining peer is outdated. After
admitting a peer, the local peer writes a witness for the new entry, so that other members accept the entry without
repeating the check. An entry that is in the clock therefore has the same effect in every release.
"""

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import PARENTS_MAX, Event
from coterie_protocols.clock.genesis_and_join import check_join_untrusted
from coterie_protocols.clock.ops import Certificate, Join
from coterie_protocols.effects import Send
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.members.credentials import NON_MEMBER_EVENTS_MAX, Credentials, is_witness
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.versions import name_release
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import MEMBER_VERSION_MIN, JoinRejected

LISTED_INVITEES_MAX: Final = 4
"""The maximum number of machines that are listed in the rejection of a used-up invitation."""
NEW_INVITATION_HINT: Final = "ask an admin for a new invitation"


class JoinChecker:
    """Admits joining peers, and tracks the entries that still need a witness."""

    def __init__(self, clock: Clock, state: State, credentials: Credentials, event_log: EventLog) -> None:
        self._clock = clock
        self._state = state
        self._credentials = credentials
        self._event_log = event_log
        self._admitted: list[Cid] = []

    def on_events(self, sender: PeerId, encoded_events: Sequence[bytes], reaction: Reaction) -> None:
        """Ingest the valid entries, and send the reason if the sender's own entry is rejected.

        Raise BadMessage if the frame is invalid.
        """
        if len(encoded_events) > NON_MEMBER_EVENTS_MAX:
            raise BadMessage("too many events from a non-member")
        events = [self._decode(data, reaction) for data in encoded_events]
        waiting = [event for event in events if _get_join(event) and not self._clock.has_event(event.cid)]
        while (entry := self._find_admissible(waiting, events, reaction.now.wall_ms)) is not None:
            waiting.remove(entry)
            self._event_log.ingest(entry, reaction)
        for entry in waiting:
            if entry.header.author == sender:
                self._reject(entry, reaction)

    def _decode(self, data: bytes, reaction: Reaction) -> Event:
        event = self._event_log.decode(data, reaction)
        if self._clock.coterie not in (event.cid, event.header.coterie):
            raise BadMessage("event belongs to another coterie")
        return event

    def _find_admissible(self, waiting: Iterable[Event], events: Iterable[Event], now_ms: int) -> Event | None:
        """Return an entry that can be admitted now. Admitting it may make further entries admissible."""
        ready = [entry for entry in waiting if all(map(self._clock.has_event, entry.header.parents))]
        member_events = [event for event in events if event.header.author in self._state.members]
        for entry in ready:
            if any(is_witness(event, entry) for event in member_events):
                return entry
        for entry in ready:
            if not self._check_invitation(entry, now_ms):
                self._admitted.append(entry.cid)
                return entry
        return None

    def _check_invitation(self, entry: Event, now_ms: int) -> str:
        """Return why an entry without a witness is not admitted, or "" if it is."""
        join = _get_join(entry)
        assert join is not None
        certificate = join.certificate
        if reason := self._check_revocation(entry.header.author, certificate):
            return reason
        if join.version < MEMBER_VERSION_MIN:
            return (
                f"its release of Coterie is too old; install {name_release(MEMBER_VERSION_MIN)} or later, "
                "and then join with a new token"
            )
        if now_ms > certificate.expires_ms:
            times = (
                f"{_format_time(certificate.expires_ms)}, and the admitting machine's time is {_format_time(now_ms)}"
            )
            return f"the invitation has expired: it was valid until {times}; {NEW_INVITATION_HINT}"
        invitees = {peer: op.name for peer, op in self._credentials.find_invitees(certificate.invite)}
        invitees.pop(entry.header.author, None)
        return _format_used_up(list(invitees.values())) if len(invitees) >= certificate.uses else ""

    def _check_revocation(self, joining_peer: PeerId, certificate: Certificate) -> str:
        """Return a description of the removal or demotion that revoked the invitation, or "" if there is none."""
        authority = self._state.authority
        if joining_peer in authority.former:
            return f"this machine was removed earlier and cannot rejoin with the same key; {NEW_INVITATION_HINT}"
        if authority.is_unrevoked(certificate):
            return ""
        issuer = authority.get_key_owner(certificate.issuer)
        name = self._state.get_name(issuer)
        if issuer in authority.former:
            return f"the invitation was revoked when its issuer {name} was removed; {NEW_INVITATION_HINT}"
        return f"the invitation was revoked when its issuer {name} lost the admin role; {NEW_INVITATION_HINT}"

    def _reject(self, entry: Event, reaction: Reaction) -> None:
        """Send the reason for the rejection, but only if the peer has proved that it holds the invitation."""
        join, header = _get_join(entry), entry.header
        reason = self._check_invitation(entry, reaction.now.wall_ms)
        if join is not None and reason:
            check_join_untrusted(join, self._clock.coterie, header.author, header.time_ms)
            reaction.effects.append(Send(header.author, encode_message(JoinRejected(reason))))

    def write_witnesses(self, reaction: Reaction) -> None:
        """Write witnesses for the entries that this peer admitted, except those that the clock then rejected."""
        inserted = filter(self._clock.has_event, dict.fromkeys(self._admitted))  # a frame can repeat an entry
        unwitnessed = [cid for cid in inserted if not self._credentials.has_witness(cid)]
        self._admitted.clear()
        for start in range(0, len(unwitnessed), PARENTS_MAX):
            self._event_log.write_witness(unwitnessed[start : start + PARENTS_MAX], reaction)


def _get_join(event: Event) -> Join | None:
    """Return the `join` op if the event is an entry that starts with one."""
    first_op = event.ops[0] if event.ops and event.header.prev is None else None
    return first_op if isinstance(first_op, Join) else None


def _format_used_up(invitees: Sequence[str]) -> str:
    suffix = f" and {len(invitees) - LISTED_INVITEES_MAX} more" if len(invitees) > LISTED_INVITEES_MAX else ""
    return (
        f"the invitation is used up: it was already used by "
        f"{', '.join(invitees[:LISTED_INVITEES_MAX])}{suffix}; {NEW_INVITATION_HINT}"
    )


def _format_time(time_ms: int) -> str:
    try:
        return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%d %H:%M} UTC"
    except (OverflowError, ValueError):
        return "an out-of-range time"
