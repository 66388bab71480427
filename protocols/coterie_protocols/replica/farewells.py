"""Removal notices: tells former members who removed them and when, then disconnects them.

The notice includes the event that removed the peer. The removed peer may lack that event's ancestors and will not
receive them, but it can still verify that the author was an admin with the right to remove it.
"""

from collections.abc import Callable, Sequence
from datetime import UTC, datetime

from coterie_protocols.clock.event import decode_event_untrusted
from coterie_protocols.effects import Dismiss, TellRemoval
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import FormerMember, authority_ops
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.credentials import Credentials
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import Events, JoinRefused


class Farewells:
    """Sends removal notices to former members, and detects the removal of the local peer `me`."""

    def __init__(
        self,
        me: PeerId,
        state: State,
        presence: Presence,
        credentials: Credentials,
        get_name: Callable[[PeerId], str],
    ) -> None:
        self._me = me
        self._state = state
        self._presence = presence
        self._credentials = credentials
        self._name_of = get_name
        self._told = set[PeerId]()
        self._is_over = False

    def part(self, reaction: Reaction) -> None:
        """Notify and disconnect the former members that are connected, or report that this peer has been removed."""
        former = self._state.authority.former
        if not former:
            return
        if self._me in former:
            self._end(former[self._me], reaction)
            return
        connected = set(self._presence.connected(former))
        for peer in sorted(connected - self._told):
            reaction.effects.append(Dismiss(peer, self._farewell(former[peer])))
        self._told = connected

    def _farewell(self, former: FormerMember) -> tuple[bytes, ...]:
        event = self._credentials.ending(former.event)
        reason = f"{in_words(former, self._name_of)}; to rejoin, use a new invitation"
        return encode_message(Events((event.data,))), encode_message(JoinRefused(reason[:512]))

    def hear(self, events: Sequence[bytes], reaction: Reaction) -> None:
        """Detect a removal notice for this peer, even if its event is still pending. Raise BadMessage if it is
        malformed.
        """
        if len(events) != 1 or self._is_over:
            return
        event = decode_event_untrusted(events[0], verify=False)  # verified when it was ingested
        if membership_ops := authority_ops(event):
            authority = self._state.authority_with(event.header, *(op for _, op in membership_ops))
            if self._me in authority.former:
                self._end(authority.former[self._me], reaction)

    def _end(self, former: FormerMember, reaction: Reaction) -> None:
        if not self._is_over:
            self._is_over = True
            description = in_words(former, self._name_of)
            reaction.effects.append(TellRemoval(description, by_itself=former.by == self._me))


def in_words(former: FormerMember, get_name: Callable[[PeerId], str]) -> str:
    """Describe who removed this machine, when, and why."""
    try:
        time_suffix = f" at {datetime.fromtimestamp(former.time_ms // 1000, UTC):%Y-%m-%d %H:%M} UTC"
    except (OverflowError, ValueError):
        time_suffix = ""
    if former.by == former.member.peer:
        return f"this machine left the coterie{time_suffix}"
    reason = f": {former.reason}" if former.reason else ""
    return f"{get_name(former.by)} removed this machine from the coterie{time_suffix}{reason}"
