"""Ingests remote events and writes local ones. This is the only way for an event to enter a replica.

Each event is applied to the clock and the state. Its `Save` effect precedes all effects that it causes. When there are
too many heads, the online member with the least peer id merges them with an empty event.
"""

import hashlib
from collections.abc import Collection, Iterable
from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.decisions import Confirmation, Decision
from coterie_protocols.clock.event import Event, Header, decode_event_untrusted
from coterie_protocols.clock.op_limits import batch_ops
from coterie_protocols.clock.ops import AdminOp, Note, Op, Register, Unregister
from coterie_protocols.clock.transitions import Observe
from coterie_protocols.effects import OpDropped, Save, ViewChanged
from coterie_protocols.encoding import Cid, compute_event_cid, event_cid_from_digest
from coterie_protocols.errors import UnwritableEvent
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.presence.announcer import Announcer
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.members.credentials import Credentials
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State, Touched


class EventLog:
    """Keeps the clock, the state, the credentials and the announcer consistent with each other."""

    def __init__(
        self, key: SigningKey, clock: Clock, state: State, credentials: Credentials, announcer: Announcer
    ) -> None:
        self._key = key
        self._clock = clock
        self._state = state
        self._credentials = credentials
        self._announcer = announcer

    def restore(self, events: Iterable[bytes]) -> None:
        """Load the events that this peer stored earlier. Their signatures are not verified again."""
        for data in events:
            event = decode_event_untrusted(data, verify=False)
            self._clock.restore(event)
            self._apply(event)
            self._state.unload_ended(saved=True)

    def ingest_encoded(self, events: Iterable[bytes], reaction: Reaction, *, from_response: bool = False) -> None:
        """Ingest events that a member sent, optionally as part of a sync response.

        Raise BadMessage if an event is invalid.
        """
        for data in events:
            if from_response or not self._clock.is_recent_or_pending(
                compute_event_cid(data)
            ):  # gossip delivers duplicates
                self.ingest(self.decode(data, reaction), reaction, from_response=from_response)

    def decode(self, data: bytes, reaction: Reaction) -> Event:
        """Decode an event and verify its signature, unless the signature was already verified.

        Raise BadMessage if the event is invalid.
        """
        digest = hashlib.sha256(data).digest()
        is_checked = digest in reaction.signed.digests or self._clock.is_recent_or_pending(
            event_cid_from_digest(digest)
        )
        return decode_event_untrusted(data, verify=not is_checked)

    def ingest(self, event: Event, reaction: Reaction, *, from_response: bool = False) -> None:
        """Apply an event, and the pending events that it unblocks. Raise BadMessage if it is invalid."""
        for inserted in self._clock.insert(event, in_response=from_response):
            self._accept(inserted, reaction)
            reaction.received.append(inserted)

    def write(self, ops: Iterable[Op], reaction: Reaction, required_parents: Collection[Cid] = ()) -> None:
        """Write the ops in as few events as possible. Drop and report those that members could not decode."""
        for batch in batch_ops(ops):
            try:
                self.write_event(batch, reaction, required_parents)
            except UnwritableEvent as error:
                if len(batch) == 1:
                    reaction.effects.append(OpDropped(error.message))
                else:
                    for op in batch:
                        self.write((op,), reaction, required_parents)

    def write_event(self, ops: tuple[Op, ...], reaction: Reaction, required_parents: Collection[Cid] = ()) -> Event:
        """Write one event with `required_parents` among its parents, and announce it. May raise UnwritableEvent."""
        event = self.write_unannounced(ops, reaction, required_parents)
        self._announcer.add_event(event.data)
        return event

    def write_witness(self, entries: Collection[Cid], reaction: Reaction) -> None:
        """Write an event without ops that has these entries among its parents."""
        self.write_event((), reaction, entries)

    def write_unannounced(
        self, ops: tuple[Op, ...], reaction: Reaction, required_parents: Collection[Cid] = ()
    ) -> Event:
        """Write one event without announcing it. Pass it to `announce_together` afterward."""
        event = self._clock.write(self._key, ops, reaction.now.wall_ms, required_parents)
        self._accept(event, reaction)
        return event

    def is_below_horizon(self, header: Header) -> bool:
        """Return whether an event is too old to be a parent."""
        return self._clock.horizon.covers(header)

    def announce_plan(self, plan: bytes) -> None:
        """Announce a compressed plan together with the submission that has just been written."""
        self._announcer.attach_plan(plan)

    def announce_together(self, events: Iterable[Event]) -> None:
        """Add all of these events to the next announcement, or none of them if they do not all fit."""
        self._announcer.add_events([event.data for event in events])

    def _accept(self, event: Event, reaction: Reaction) -> None:
        reaction.effects.append(Save(event))
        if event.header.prev is None:
            reaction.joined.append(event.header.author)
        reaction.touched |= self._apply(event)
        self._state.unload_ended()
        if any(map(_changes_shared_view, event.ops)):
            reaction.effects.append(ViewChanged(None))

    def _apply(self, event: Event) -> set[Touched]:
        self._credentials.add_event(event)
        return self._state.apply(event)


HEADS_MAX: Final = 16
HEAD_MERGE_DELAY_S: Final = 5.0


class HeadMerger:
    """Tracks how long the clock has had more than `HEADS_MAX` heads. Times are monotonic seconds."""

    def __init__(self, me: PeerId, clock: Clock, state: State, presence: Presence) -> None:
        self._me = me
        self._clock = clock
        self._state = state
        self._presence = presence
        self._since: float | None = None

    def is_due(self, now: float, *, may_write: bool) -> bool:
        """Return whether this peer should write the merge event now."""
        if self._clock.head_count <= HEADS_MAX or len(self._clock.eligible_heads) <= HEADS_MAX:
            self._since = None
        elif self._since is None:
            self._since = now
        elif now >= self.deadline() and may_write:
            self._since = now
            online = [peer for peer in self._state.members if self._presence.is_alive(peer)]
            return self._me == min([self._me, *online])
        return False

    def deadline(self) -> float:
        """Return the time at which the heads are due to be merged, or infinity if there are few enough."""
        return float("inf") if self._since is None else self._since + HEAD_MERGE_DELAY_S


def _changes_shared_view(op: Op) -> bool:
    if isinstance(op, Decision):
        return isinstance(op.value, Confirmation)
    return isinstance(op, Register | Unregister | AdminOp | Observe | Note)
