"""The Merkle clock: all accepted events in causal order.

All code that modifies the clock is in this module. An event is pending until its parents and its author's previous
event have been inserted. `event_graph.py` has the queries about ancestry, and `event_validation.py` decides which
events are accepted.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import islice
from typing import Any, Final, cast

from coterie_protocols.clock.event import (
    PARENTS_MAX,
    SEQ_MAX,
    Event,
    Frontier,
    Header,
    ShortFrontier,
    Tip,
    create_signed_event,
    decode_event_untrusted,
    shorten_frontier,
)
from coterie_protocols.clock.event_graph import EmptyEventReader as EmptyEventReader
from coterie_protocols.clock.event_graph import EventGraph
from coterie_protocols.clock.event_graph import EventReader as EventReader
from coterie_protocols.clock.event_validation import LAMPORT_GAP_MAX as LAMPORT_GAP_MAX
from coterie_protocols.clock.event_validation import can_accept_without_parents, validate_event
from coterie_protocols.clock.horizon import has_permanent_op
from coterie_protocols.clock.horizon_parts import iter_checkpoints
from coterie_protocols.clock.op_limits import require_known
from coterie_protocols.clock.ops import Checkpoint, Genesis, Join, Op
from coterie_protocols.clock.partial_snapshot import PartialSnapshot, snapshot_to_horizon
from coterie_protocols.clock.pending import PendingPool
from coterie_protocols.encoding import Cid, encode_link, get_event_digest
from coterie_protocols.errors import BadMessage, UnwritableEvent
from coterie_protocols.identity import PeerId, SigningKey

RECENT_MAX: Final = 8192
_FINGERPRINT_MODULUS: Final = 2**256


class Clock(EventGraph):
    """The causal order of a coterie's events.

    Only recent headers and tips are held in memory, so memory use does not grow with the history.
    """

    def __init__(self, coterie: Cid, store: EventReader, recent_max: int = RECENT_MAX) -> None:
        super().__init__(coterie, store)
        self.count = 0
        self.bytes_by_author: Counter[PeerId] = Counter()
        self._recent_max = recent_max
        self._eviction_threshold = recent_max + recent_max // 8 + 1
        self._heads: dict[Cid, Header] = {}
        self._tips: dict[PeerId, Tip] = {}
        self._pending = PendingPool()
        self._fingerprint = 0
        self.is_after_removal: Callable[[Header], bool] = lambda _: False
        """A predicate that is true for events that have no effect because their author had been removed."""
        self.partial_snapshot: PartialSnapshot | None = None
        """The partial snapshot, or None once this peer has the full clock.

        Events below the snapshot were not pruned: this peer has not received them yet.
        """
        self.accepts_below_horizon = False
        """Whether events below the horizon are accepted. True only while a member is transferring its full clock."""
        self.permanent_events: dict[Cid, Header] = {}
        """The events that stay effective below the horizon: those that affect membership or registered workflows."""
        self._missing_parents: set[Cid] = set()
        self.order_changed = False
        """Whether an event arrived after it was assumed to be pruned.

        If so, the causal order of other events may have changed.
        """

    @property
    def heads(self) -> tuple[Header, ...]:
        """The events that no known event lists as a parent, newest first."""
        return tuple(sorted(self._heads.values(), key=_newest_first))

    @property
    def head_count(self) -> int:
        """The number of heads, without the cost of sorting them."""
        return len(self._heads)

    @property
    def eligible_heads(self) -> tuple[Header, ...]:
        """The heads to use as parents of new events.

        Events that an author wrote after being removed are excluded, unless there are no other heads.
        """
        heads = self.heads
        return tuple(head for head in heads if not self.is_after_removal(head)) or heads

    @property
    def frontier(self) -> Frontier:
        """The last event of each author. For a forked log, the longest branch wins, then the least CID."""
        return self._tips

    @property
    def fingerprint(self) -> bytes:
        """The 32-byte fingerprint of the set of known events: the sum of their hashes modulo 2^256."""
        return self._fingerprint.to_bytes(32, "big")

    @property
    def pending_count(self) -> int:
        """The number of events that are waiting for a predecessor."""
        return len(self._pending)

    def export_state(self) -> dict[str, Any]:
        """Return the attributes that are derived from events: all except the injected store and predicate."""
        injected = (self._store, self.is_after_removal)
        return {
            name: value for name, value in vars(self).items() if not any(value is dependency for dependency in injected)
        }

    def get_log_length(self, author: PeerId) -> int:
        """Return the `seq` of an author's last known event, even if it was pruned."""
        tip = self.frontier.get(author)
        return max(tip.seq if tip else 0, self.horizon.seqs.get(author, 0))

    def _is_duplicate(self, header: Header) -> bool:
        """Like `has_event`, but skip the store lookup if the event is beyond its author's tip."""
        tip = self._tips.get(header.author)
        return tip is not None and header.seq <= tip.seq and self.has_event(header.cid)

    def is_recent_or_pending(self, cid: Cid) -> bool:
        """Return whether the event was inserted recently or is pending. This does not read the store."""
        return cid in self._recent or cid in self._pending

    def get_missing_parents(self) -> tuple[Cid, ...]:
        """Return the missing parents of pending events."""
        return self._pending.get_missing()

    def is_behind(self, have: ShortFrontier) -> bool:
        """Return whether a peer with the frontier `have` has events that this clock lacks.

        Shorter branches of a fork are not detected.
        """
        local_tips = {tip.author: tip for tip in shorten_frontier(self._tips)}
        for tip in have:
            local_tip = local_tips.get(tip.author)
            if local_tip is None or (tip.seq >= local_tip.seq and tip != local_tip):
                return True
        return False

    def insert(self, event: Event, *, in_response: bool = False) -> list[Event]:
        """Insert `event` and any pending events that it unblocks, in causal order. Ignore an event that is known.

        Return the inserted events. The caller must make them durable before exposing them. Raise BadMessage if the
        event can never be part of this coterie. Set `in_response` if the event is part of a sync response, which omits
        only events that the sender has pruned.
        """
        if self._is_duplicate(event.header):
            return []
        if self.horizon.covers(event.header):
            return self._insert_below_horizon(event)
        parents_may_be_pruned = in_response and self.checkpoint_lamport > 0
        if event.cid in self._pending:
            if not parents_may_be_pruned:
                return []
            self._pending.remove(event)
        missing = self._find_missing_predecessors(event)
        if missing and not (parents_may_be_pruned and can_accept_without_parents(self, event)):
            self._add_pending(event, missing)
            return []
        try:
            validate_event(self, event)
        except BadMessage:
            self._pending.drop_descendants(event.cid)
            raise
        self._add(event)
        return [event, *self._insert_unblocked(event.cid)]

    def _insert_below_horizon(self, event: Event) -> list[Event]:
        """Insert an event that is below the horizon, but only during a transfer of the full clock."""
        if not self.accepts_below_horizon or event.header.author not in self.entries:
            return []
        if event.header.coterie != self.coterie:
            raise BadMessage("the event belongs to another coterie")
        self._add(event)
        return [event]

    def observe_checkpoint(self, checkpoint: Checkpoint, header: Header) -> None:
        """Record that other peers may prune up to `checkpoint`, whether or not this peer applies it."""
        self.checkpoint_lamport = max(self.checkpoint_lamport, min(checkpoint.lamport, header.lamport))

    def apply_checkpoint(self, checkpoint: Checkpoint) -> None:
        """Raise the horizon, and remove the events below it from the fingerprint, the heads and the pending pool."""
        previous_seqs = dict(self.horizon.seqs)
        self.horizon.apply_checkpoint(checkpoint)
        for author, until in self.horizon.seqs.items():
            after = max(1, previous_seqs.get(author, 0))  # an entry is never below the horizon
            pruned_sum = sum(int.from_bytes(digest, "big") for digest in self._store.digests(author, after, until))
            self._fingerprint = (self._fingerprint - pruned_sum) % _FINGERPRINT_MODULUS
        for header in self.permanent_events.values():
            if self.horizon.covers(header) and header.seq > previous_seqs.get(header.author, 0):
                self._add_to_fingerprint(header.cid)
        self._heads = self._find_heads_above_horizon()
        self._pending.drop_pruned(self.horizon.covers)

    def _find_heads_above_horizon(self) -> dict[Cid, Header]:
        """Return the heads above the horizon.

        If all current heads are below the horizon, they descend from the real heads, so search their ancestors.
        """
        heads = self._heads
        while heads:
            heads_above = {
                cid: head for cid, head in heads.items() if not self.horizon.covers_seq(head.author, head.seq)
            }
            if heads_above:
                return heads_above
            parents = (self.header(parent) for head in heads.values() for parent in head.parents)
            heads = {head.cid: head for head in parents if head is not None}
        return self._heads

    def compute_permanent_fingerprint(self, horizon: Mapping[PeerId, int]) -> bytes:
        """Return the 32-byte fingerprint of the events below `horizon` that every peer must have.

        These are the permanent events (membership and registered workflows) and the events in the forked part of a log.
        A peer that has a branch that is unknown to the others therefore sees a mismatch.
        """
        forks = {author: seq for author, seq in self.forks.items() if seq <= horizon.get(author, 0)}
        permanent = [header for header in self.permanent_events.values() if header.seq <= horizon.get(header.author, 0)]
        digests = [get_event_digest(event.cid) for event in permanent if event.seq < forks.get(event.author, SEQ_MAX)]
        for author, seq in forks.items():
            digests += self._store.digests(author, seq - 1, horizon[author])
        total = sum(int.from_bytes(digest, "big") for digest in digests) % _FINGERPRINT_MODULUS
        return total.to_bytes(32, "big")

    def record_pruning(self, count: int, events: Iterable[Event] = ()) -> None:
        """Update the clock after the store has deleted `events`. `count` is the number of events that remain."""
        self.count = count
        for event in events:
            self._recent.pop(event.cid, None)
            self.bytes_by_author[event.header.author] -= len(event.data)

    def start_from(self, checkpoints: Iterable[Event], snapshot: PartialSnapshot | None = None) -> None:
        """Initialize an empty clock at the horizon of `checkpoints`, or at that of a partial snapshot."""
        if snapshot is not None:
            self.partial_snapshot, self.horizon = snapshot, snapshot_to_horizon(snapshot)
            self.checkpoint_lamport = self.greatest_lamport = snapshot.lamport
        for header, checkpoint in iter_checkpoints(checkpoints):
            self.horizon.apply_checkpoint(checkpoint)
            self.observe_checkpoint(checkpoint, header)
            self.greatest_lamport = max(self.greatest_lamport, header.lamport)

    def replace_with(self, other: "Clock") -> None:
        """Take over the contents of `other`, which must not be used afterward.

        This clock keeps its predicate and its store, which the caller must fill with the events of `other`.
        """
        vars(self).update(other.export_state())
        self.accepts_below_horizon = False

    def restore(self, event: Event) -> None:
        """Add an event that this peer validated and stored earlier. Restore events in their original order."""
        self._add(event, saved=True)

    def _find_missing_predecessors(self, event: Event) -> list[Cid]:
        header = event.header
        skip_prev = header.prev is None or self.horizon.covers_seq(header.author, header.seq - 1)
        required = header.parents if skip_prev else (*header.parents, cast(Cid, header.prev))
        return [cid for cid in dict.fromkeys(required) if not self.has_event(cid)]

    def _add_pending(self, event: Event, missing: Sequence[Cid]) -> None:
        if event.header.coterie != self.coterie:
            raise BadMessage("the event belongs to another coterie")
        if event.header.author in self.entries:  # Non-members must not fill the pool; sync redelivers their events.
            self._pending.add(event, missing)

    def _insert_unblocked(self, inserted_cid: Cid) -> list[Event]:
        unblocked: list[Event] = []
        queue = [inserted_cid]
        while queue:
            for event in self._pending.pop_dependents(queue.pop(0)):
                if self._find_missing_predecessors(event):
                    continue
                self._pending.remove(event)
                try:
                    validate_event(self, event)
                except BadMessage:  # it could not be validated until its parents arrived
                    self._pending.drop_descendants(event.cid)
                    continue
                self._add(event)
                unblocked.append(event)
                queue.append(event.cid)
        return unblocked

    def _add(self, event: Event, *, saved: bool = False) -> None:
        header = event.header
        self._recent[header.cid] = header
        self._evict_recent(saved)
        self.count += 1
        self.bytes_by_author[header.author] += len(event.data)
        # Nothing has validated the Lamport time of a transferred event below the horizon.
        lamport = min(header.lamport, self.horizon.lamport) if self.horizon.covers(header) else header.lamport
        self.greatest_lamport = max(self.greatest_lamport, lamport)
        if header.prev is not None and has_permanent_op(event.ops):
            self.permanent_events[event.cid] = header
        if event.cid in self.permanent_events or not self.horizon.covers(header):
            self._add_to_fingerprint(event.cid)
        if not self.horizon.covers_seq(header.author, header.seq) or (
            self.partial_snapshot and header.cid in self.partial_snapshot.heads
        ):
            self._update_heads(header)
        self._update_tip(header)
        if header.prev is None:
            first_op = event.ops[0]
            is_admin = isinstance(first_op, Genesis) or (
                isinstance(first_op, Join) and "admin" in first_op.certificate.roles
            )
            self.entries.setdefault(header.author, {})[event.cid] = is_admin

    def _add_to_fingerprint(self, cid: Cid) -> None:
        self._fingerprint = (self._fingerprint + int.from_bytes(encode_link(cid)[4:], "big")) % _FINGERPRINT_MODULUS

    def _update_heads(self, header: Header) -> None:
        """Update the heads for a new event, and record which of its parents are missing."""
        for parent in header.parents:
            self._heads.pop(parent, None)
        if header.cid in self._missing_parents:
            self._missing_parents.discard(header.cid)
            self.order_changed = True
        else:
            self._heads[header.cid] = header
        if self.checkpoint_lamport:
            self._missing_parents.update(cid for cid in header.parents if not self._is_inserted(cid))

    def _is_inserted(self, cid: Cid) -> bool:
        """Return whether the event is inserted, not just stored. At startup, the store also has unrestored events."""
        header = self.header(cid)
        tip = None if header is None else self._tips.get(header.author)
        return header is not None and tip is not None and header.seq <= tip.seq

    def _evict_recent(self, saved: bool) -> None:
        """Evict headers that the store can return. Evict them in batches, because store reads are slow.

        Many events share one fsync, and until it completes only the clock has them. Events are saved in insertion
        order, so if the newest eviction candidate is stored, all of them are.
        """
        if len(self._recent) < self._eviction_threshold:
            return
        surplus = list(islice(self._recent, len(self._recent) - self._recent_max))
        if saved or self._store.header(surplus[-1]) is not None:
            for cid in surplus:
                del self._recent[cid]
        self._eviction_threshold = len(self._recent) + self._recent_max // 8 + 1

    def _update_tip(self, header: Header) -> None:
        tip = self._tips.get(header.author)
        if tip is None or header.seq > tip.seq:
            self._tips[header.author] = Tip(header.seq, header.cid)
            return
        self.forks[header.author] = min(header.seq, self.forks.get(header.author, header.seq))
        if header.seq == tip.seq and header.cid < tip.cid:
            self._tips[header.author] = Tip(header.seq, header.cid)

    def write(
        self, key: SigningKey, ops: tuple[Op, ...], time_ms: int, required_parents: Collection[Cid] = ()
    ) -> Event:
        """Create, sign and insert the next event of `key`, with the newest heads as parents.

        `required_parents` lists at most PARENTS_MAX events that must be among the parents. The event is read from its
        bytes, so that its author applies exactly what other members do. If that fails, raise UnwritableEvent and leave
        the clock unchanged.
        """
        tip = self._tips.get(key.peer_id)
        if tip is None:
            raise ValueError("the author has not joined this coterie")
        parents = self._choose_parents(required_parents)
        prev = cast(Header, self.header(tip.cid))
        lamport = 1 + max(prev.lamport, *(head.lamport for head in parents))
        try:
            signed = create_signed_event(
                key,
                coterie=self.coterie,
                seq=tip.seq + 1,
                prev=tip.cid,
                parents=tuple(head.cid for head in parents),
                lamport=lamport,
                time_ms=time_ms,
                ops=ops,
            )
            event = decode_event_untrusted(signed.data, verify=False)
            require_known(event.ops)
        except (ValueError, BadMessage) as error:
            raise UnwritableEvent(f"cannot record the change: {error}", "use fewer or shorter values") from error
        self._add(event)
        return event

    def _choose_parents(self, required_cids: Collection[Cid]) -> list[Header]:
        """Return the required parents plus as many of the newest heads as fit, newest first."""
        required = [cast(Header, self.header(cid)) for cid in required_cids]
        heads = [head for head in self.eligible_heads if head.cid not in required_cids]
        return sorted([*required, *heads][:PARENTS_MAX], key=_newest_first)


def _newest_first(header: Header) -> tuple[int, Cid]:
    return -header.lamport, header.cid
