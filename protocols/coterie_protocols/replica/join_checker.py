"""Admission control: checks the entries that a non-member sends before they are inserted into the clock.

This is the only place that checks whether an invitation is used up or expired. After admitting a peer, this peer writes
a witness for its entry, so that other members admit it without repeating the check.
"""

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.entering import check_join_untrusted
from coterie_protocols.clock.event import PARENTS_MAX, Event
from coterie_protocols.clock.ops import Certificate, Join
from coterie_protocols.effects import Send
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.credentials import STRANGER_EVENTS_MAX, Credentials, testifies
from coterie_protocols.replica.event_log import EventLog
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import JoinRefused

GUESTS_NAMED_MAX: Final = 4
"""The maximum number of machines that are listed in the rejection of a used-up invitation."""
NEW_ONE: Final = "ask an admin for a new invitation"


class JoinChecker:
    """Admits joining peers, and tracks the entries that still need a witness."""

    def __init__(self, clock: Clock, state: State, credentials: Credentials, event_log: EventLog) -> None:
        self._clock = clock
        self._state = state
        self._credentials = credentials
        self._event_log = event_log
        self._let_in: list[Cid] = []

    def hear(self, sender: PeerId, encoded_events: Sequence[bytes], reaction: Reaction) -> None:
        """Ingest the valid entries, and send the reason if the sender's own entry is rejected.

        Raise BadMessage if the frame is invalid.
        """
        if len(encoded_events) > STRANGER_EVENTS_MAX:
            raise BadMessage("too many events from a non-member")
        events = [self._read(data, reaction) for data in encoded_events]
        waiting = [event for event in events if _join_in(event) and not self._clock.knows(event.cid)]
        while (entry := self._next(waiting, events, reaction.now.wall_ms)) is not None:
            waiting.remove(entry)
            self._event_log.take_in(entry, reaction)
        for entry in waiting:
            if entry.header.author == sender:
                self._refuse(entry, reaction)

    def _read(self, data: bytes, reaction: Reaction) -> Event:
        event = self._event_log.read(data, reaction)
        if self._clock.coterie not in (event.cid, event.header.coterie):
            raise BadMessage("event belongs to another coterie")
        return event

    def _next(self, waiting: Iterable[Event], events: Iterable[Event], now_ms: int) -> Event | None:
        """Return an entry that can be admitted now. Admitting it may make further entries admissible."""
        ready = [entry for entry in waiting if all(map(self._clock.knows, entry.header.parents))]
        member_events = [event for event in events if event.header.author in self._state.members]
        for entry in ready:
            if any(testifies(event, entry) for event in member_events):
                return entry
        for entry in ready:
            if not self._objection(entry, now_ms):
                self._let_in.append(entry.cid)
                return entry
        return None

    def _objection(self, entry: Event, now_ms: int) -> str:
        """Return why the entry's invitation is no longer valid, or "" if it is valid."""
        join = _join_in(entry)
        assert join is not None
        certificate = join.certificate
        if reason := self._removal(entry.header.author, certificate):
            return reason
        if now_ms > certificate.expires_ms:
            times = f"{_in_words(certificate.expires_ms)}, and the admitting machine's time is {_in_words(now_ms)}"
            return f"the invitation has expired: it was valid until {times}; {NEW_ONE}"
        invitees = {peer: op.name for peer, op in self._credentials.of_invitation(certificate.invite)}
        invitees.pop(entry.header.author, None)
        return _used_up_by(list(invitees.values())) if len(invitees) >= certificate.uses else ""

    def _removal(self, joining_peer: PeerId, certificate: Certificate) -> str:
        """Return a description of the removal or demotion that revoked the invitation, or "" if there is none."""
        authority = self._state.authority
        if joining_peer in authority.former:
            return f"this machine was removed earlier and cannot rejoin with the same key; {NEW_ONE}"
        if authority.is_open(certificate):
            return ""
        issuer = authority.owner_of(certificate.issuer)
        name = self._state.name_of(issuer)
        if issuer in authority.former:
            return f"the invitation was revoked when its issuer {name} was removed; {NEW_ONE}"
        return f"the invitation was revoked when its issuer {name} lost the admin role; {NEW_ONE}"

    def _refuse(self, entry: Event, reaction: Reaction) -> None:
        """Send the reason for the rejection, but only to a peer that proves that it holds the invitation."""
        join, header = _join_in(entry), entry.header
        reason = self._objection(entry, reaction.now.wall_ms)
        if join is not None and reason:
            check_join_untrusted(join, self._clock.coterie, header.author, header.time_ms)
            reaction.effects.append(Send(header.author, encode_message(JoinRefused(reason))))

    def testify(self, reaction: Reaction) -> None:
        """Write witnesses for the entries that this peer admitted."""
        unwitnessed = [cid for cid in self._let_in if not self._credentials.has_witness(cid)]
        self._let_in.clear()
        for start in range(0, len(unwitnessed), PARENTS_MAX):
            self._event_log.write_over(unwitnessed[start : start + PARENTS_MAX], reaction)


def _join_in(event: Event) -> Join | None:
    """Return the `join` op if the event is an entry that starts with one."""
    first_op = event.ops[0] if event.ops and event.header.prev is None else None
    return first_op if isinstance(first_op, Join) else None


def _used_up_by(invitees: Sequence[str]) -> str:
    suffix = f" and {len(invitees) - GUESTS_NAMED_MAX} more" if len(invitees) > GUESTS_NAMED_MAX else ""
    return (
        f"the invitation is used up: it was already used by {', '.join(invitees[:GUESTS_NAMED_MAX])}{suffix}; {NEW_ONE}"
    )


def _in_words(time_ms: int) -> str:
    try:
        return f"{datetime.fromtimestamp(time_ms // 1000, UTC):%Y-%m-%d %H:%M} UTC"
    except (OverflowError, ValueError):
        return "an out-of-range time"
