"""Removal notices: tells former members who removed them and when, then disconnects them.

The notice includes the event that removed the peer. The removed peer may lack that event's ancestors and will not
receive them, but it can still verify that the author was an admin with the right to perform the removal. The author's
entries come first, in case it joined while the peer was away. If it was promoted meanwhile, the peer has only the word
of the member that sent the notice.
"""

from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Final

from coterie_protocols.clock.event import decode_event_untrusted
from coterie_protocols.clock.ops import Remove, SetRoles
from coterie_protocols.effects import LocalPeerRemoved, SendRemovalNotice
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import FormerMember, extract_authority_ops
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.members.credentials import NON_MEMBER_EVENTS_MAX, Credentials
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import Events, JoinRejected

_REJOIN_ADVICE: Final = "; to rejoin, use a new invitation"
_DESCRIPTION_CHARS_MAX: Final = 512 - len(_REJOIN_ADVICE)


class RemovalNotices:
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
        self._get_name = get_name
        self._notified = set[PeerId]()
        self._is_removed = False
        self._revoker: PeerId | None = None

    def notify_removed(self, reaction: Reaction) -> None:
        """Notify and disconnect the former members that are connected, or report that this peer has been removed."""
        former = self._state.authority.former
        if not former:
            return
        if self._me in former:
            self._report_own_removal(former[self._me], reaction)
            return
        connected = set(self._presence.list_connected(former))
        for peer in sorted(connected - self._notified):
            reaction.effects.append(SendRemovalNotice(peer, self._build_notice(former[peer])))
        self._notified = connected

    def _build_notice(self, former: FormerMember) -> tuple[bytes, ...]:
        event = self._credentials.get_revocation(former.event)
        reason = format_removal(former, self._get_name)[:_DESCRIPTION_CHARS_MAX] + _REJOIN_ADVICE
        entries = self._credentials.get_lineage_of(event.header.author)[1:][-NON_MEMBER_EVENTS_MAX:]
        proof = (encode_message(Events((item.data,))) for item in (*entries, event))
        return *proof, encode_message(JoinRejected(reason))

    def has_sent_revocation(self, peer: PeerId) -> bool:
        """Return whether a peer's last events were the start of a removal notice."""
        return peer == self._revoker

    def on_events(self, peer: PeerId, events: Sequence[bytes], reaction: Reaction) -> None:
        """Detect a removal notice for this peer, even if the notice's event is still pending.

        Raise BadMessage if the event is malformed.
        """
        self._revoker = None if peer == self._revoker else self._revoker
        if len(events) != 1 or self._is_removed:
            return
        event = decode_event_untrusted(events[0], verify=False)  # verified when it was ingested
        if any(isinstance(op, Remove | SetRoles) for op in event.ops):
            self._revoker = peer
        # Nothing has validated a pending event. Only the clock can check an entry, or detect a backdated fork.
        is_new = event.header.prev is not None and event.header.seq > self._state.get_log_length(event.header.author)
        if is_new and (membership_ops := extract_authority_ops(event)):
            authority = self._state.simulate_authority(event.header, *(op for _, op in membership_ops))
            if self._me in authority.former:
                self._report_own_removal(authority.former[self._me], reaction)

    def _report_own_removal(self, former: FormerMember, reaction: Reaction) -> None:
        if not self._is_removed:
            self._is_removed = True
            description = format_removal(former, self._get_name)
            reaction.effects.append(LocalPeerRemoved(description, is_voluntary=former.by == self._me))


def format_removal(former: FormerMember, get_name: Callable[[PeerId], str]) -> str:
    """Describe who removed this machine, when, and why."""
    try:
        time_suffix = f" at {datetime.fromtimestamp(former.time_ms // 1000, UTC):%Y-%m-%d %H:%M} UTC"
    except (OverflowError, ValueError):
        time_suffix = ""
    if former.by == former.member.peer:
        return f"this machine left the coterie{time_suffix}"
    reason = f": {former.reason}" if former.reason else ""
    return f"{get_name(former.by)} removed this machine from the coterie{time_suffix}{reason}"
