"""The joining side of admission, for a peer that has only an invitation.

The peer sends its entry to each member that it reaches, and a member responds with the entry's ancestors. After that,
the peer can run as a regular replica.
"""

from typing import Final

from coterie_protocols.clock.event import Event, decode_event_untrusted
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, UnknownKind
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import extract_authority_ops, resolve_authority
from coterie_protocols.merkle_clock import MerkleClock
from coterie_protocols.sync.message_encoding import decode_frame_untrusted, encode_message
from coterie_protocols.sync.messages import Events, JoinRejected, PeerRecords, SyncRequest

EMPTY_SYNC_REQUEST: Final = SyncRequest((), bytes(32))


class JoiningPeer:
    """The state of a join in progress. `rejection_reason` is empty unless the join has been rejected."""

    def __init__(self, coterie: Cid, entry: Event) -> None:
        self.rejection_reason = ""
        self._entry = entry
        self._clock = MerkleClock(coterie)
        self._admitting_members: set[PeerId] = set()

    def build_join_frames(self) -> tuple[bytes, ...]:
        """Return the frames to send to a member: this peer's entry, and a sync request, which requires membership."""
        return encode_message(Events((self._entry.data,))), encode_message(EMPTY_SYNC_REQUEST)

    def handle_frame(self, peer: PeerId, frame: bytes) -> None:
        """Process a frame from a member. Raise BadMessage if it is invalid."""
        try:
            message = decode_frame_untrusted(frame)
        except UnknownKind:
            return
        match message:
            case Events():
                for data in message.events:
                    self._insert_if_entry(data)
                self._insert_own_entry()
            case PeerRecords():  # sent only to members, so the sender has admitted this peer
                self._admitting_members.add(peer)
            case JoinRejected():
                self.rejection_reason = message.reason
            case _:
                pass

    def _insert_if_entry(self, data: bytes) -> None:
        """Insert the event if it is an entry. Entries are few, and depend only on other entries."""
        if decode_event_untrusted(data, verify=False).header.prev is None:
            self._clock.insert(decode_event_untrusted(data))

    def _insert_own_entry(self) -> None:
        try:
            self._clock.insert(self._entry)
        except BadMessage as error:
            self.rejection_reason = str(error)

    def get_entry_chain(self) -> tuple[Event, ...]:
        """Return the entries that establish the membership of this peer and of the member that admitted it.

        The genesis comes first. The result is empty until all of these entries have been received.
        """
        entries = {event.cid: event for event in self._clock.events}
        admitting_entry = next(
            (event for event in entries.values() if event.header.author in self._admitting_members), None
        )
        if self._entry.cid not in entries or admitting_entry is None:
            return ()
        required, stack = dict[Cid, Event](), [self._entry, admitting_entry]
        while stack:
            event = stack.pop()
            required[event.cid] = event
            stack += [entries[cid] for cid in event.header.parents if cid not in required]
        chain = tuple(event for cid, event in entries.items() if cid in required)
        return chain if self._is_member(chain) else ()

    def _is_member(self, chain: tuple[Event, ...]) -> bool:
        ops = [op for event in chain for op in extract_authority_ops(event)]
        return self._entry.header.author in resolve_authority(ops).members
