"""Log replacement: replaces the local clock with one received from a member.

The clock must be replaced when the member has pruned events that this peer lacks. A joining peer also replaces its
clock twice: first with the partial snapshot, and later with the full clock.

The events are collected in a staging clock, which replaces the local clock atomically once it is complete and contains
all permanent events. A daemon that is killed in the meantime keeps its old clock, and an invalid clock leaves no trace.

A checkpoint does not prove that a clock has the notes, decisions and runs that must be retained. A peer therefore
replaces its clock only if it has to, and lets only an admin send one that omits any of these that the peer knows.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from coterie_protocols.clock.clock import Clock, EventReader
from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.horizon_parts import iter_checkpoints
from coterie_protocols.clock.ops import HORIZON_PARTS_MAX, Checkpoint, HorizonPart, Op, RunId
from coterie_protocols.clock.partial_snapshot import PartialSnapshot
from coterie_protocols.effects import DiscardStagedEvents, ReplaceLog, StageEvent, ViewChanged
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.history.replay_after_restore import RestoreReplay, find_events_since
from coterie_protocols.replica.members.credentials import Credentials
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State

CHECKPOINT_EVENTS_MAX: Final = 2 * (HORIZON_PARTS_MAX + 1)
"""Enough for two checkpoints with all parts of their horizons."""


class LogReplacement:
    """The staging clock that is being received from `source`. `staged` reads its stored events."""

    def __init__(
        self, key: SigningKey, clock: Clock, state: State, credentials: Credentials, staged: EventReader
    ) -> None:
        self.source: PeerId | None = None
        self._key = key
        self._local = clock, state, credentials
        self._staged = staged
        self._checkpoints: Sequence[Event] = ()
        self._concurrent_events: list[Event] = []
        self._create_staging_clock()

    def _create_staging_clock(self) -> None:
        local_clock, state, _ = self._local
        self._lost_ms = 0  # time of our newest event that other members have and we lost
        self._is_needed = False
        self._clock = Clock(local_clock.coterie, self._staged)
        self._clock.accepts_below_horizon = True
        self._state = State(self._clock, keeps_pruned_runs=state.keeps_pruned_runs)
        self._credentials = Credentials(self._key.peer_id, self._state)

    def start(self, source: PeerId, checkpoints: Sequence[Event], reaction: Reaction) -> None:
        """Start a staging clock at the horizon of the checkpoints. Raise BadMessage if the checkpoints are invalid.

        If this peer keeps pruned runs, their events are copied into the staging clock. A horizon with many parts
        arrives in several frames, so this method may be called repeatedly. If this peer has all pruned events, nothing
        starts, and the events that follow are an ordinary response.
        """
        coterie = self._local[0].coterie
        if not checkpoints or not all(_is_checkpoint(event, coterie) for event in checkpoints):
            raise BadMessage("forgotten: expected checkpoint events")
        received = *self._checkpoints, *checkpoints
        self._is_needed |= any(self._lacks_events_of(op) for _, op in iter_checkpoints(received))
        has_parts = any(isinstance(op, HorizonPart) for event in checkpoints for op in event.ops)
        if self.source is None and not self._is_needed and not has_parts:
            return
        self.start_unpruned(source, reaction)
        self._checkpoints = received
        if len(self._checkpoints) > CHECKPOINT_EVENTS_MAX:
            raise BadMessage("forgotten: too many checkpoints")
        self._clock.start_from(self._checkpoints)
        if self._local[1].keeps_pruned_runs:
            self.ingest(self._collect_old_events(), reaction)

    def _lacks_events_of(self, op: Checkpoint) -> bool:
        """Return whether the local clock lacks events below a horizon, or has other branches than its author."""
        clock = self._local[0]
        return (
            clock.partial_snapshot is not None
            or any(
                author not in clock.frontier or clock.frontier[author].seq < seq for author, seq in op.horizon.items()
            )
            or op.permanent_fingerprint != clock.compute_permanent_fingerprint(op.horizon)
        )

    def start_unpruned(self, source: PeerId, reaction: Reaction) -> None:
        """Start a staging clock without a horizon."""
        if self.source is None:
            reaction.effects.append(DiscardStagedEvents())
        self.source = source

    def start_snapshot(self, source: PeerId, snapshot: PartialSnapshot, reaction: Reaction) -> None:
        """Start a staging clock at the horizon of a partial snapshot."""
        self.start_unpruned(source, reaction)
        self._clock.start_from((), snapshot)

    def _collect_old_events(self) -> list[Event]:
        """Return our events below the new horizon, with their authors' entries, without which they would be dropped.

        Events of forked logs are omitted, because we cannot tell which branch is valid.
        """
        forks, horizon = self._local[0].forks, self._clock.horizon
        events = self._walk_local_clock(lambda _: True)
        old = [event for event in events if horizon.covers_seq(event.header.author, event.header.seq)]
        return [event for event in old if event.header.author not in forks]

    def _collect_new_events(self) -> list[Event]:
        """Return our events above the new horizon.

        If we have a partial snapshot, omit the events that are already staged.
        """
        snapshot = self._local[0].partial_snapshot
        return self._walk_local_clock(
            lambda header: (
                not self._clock.horizon.covers(header) and not (snapshot and self._clock.has_event(header.cid))
            )
        )

    def _walk_local_clock(self, include: Callable[[Header], bool]) -> list[Event]:
        """Walk the local clock back from its heads while `include` is true, and return the events, parents first."""
        local_clock, _, _ = self._local
        events: dict[Cid, Event] = {}
        seen, stack = (
            set[Cid](),
            [*(head.cid for head in local_clock.heads), *(tip.cid for tip in local_clock.frontier.values())],
        )
        while stack:
            cid = stack.pop()
            event = None if cid in seen else local_clock.load_event(cid)
            seen.add(cid)
            if event is not None and include(event.header):
                events[cid] = event
                stack += event.header.parents
                stack += () if event.header.prev is None else (event.header.prev,)
        return sorted(events.values(), key=lambda event: (event.header.lamport, event.cid))

    def ingest(self, events: Iterable[Event], reaction: Reaction) -> None:
        """Add events to the staging clock. Raise BadMessage if one is invalid."""
        for event in events:
            for inserted in self._clock.insert(event, in_response=True):
                self._stage(inserted, reaction)
            if event.header.author == self._key.peer_id and self._was_lost(event.header):
                self._lost_ms = max(self._lost_ms, event.header.time_ms)

    def _was_lost(self, header: Header) -> bool:
        """Return whether the local clock lacks an event that it has not pruned."""
        clock = self._local[0]
        return not clock.has_event(header.cid) and not (clock.partial_snapshot is None and clock.horizon.covers(header))

    def _stage(self, event: Event, reaction: Reaction) -> None:
        self._credentials.add_event(event)
        self._state.apply(event)
        self._state.unload_ended()
        reaction.effects.append(StageEvent(event))

    def track_concurrent_events(self, events: Iterable[Event]) -> None:
        """Remember events added to the local clock, until they are stored and no replacement is in progress."""
        if (
            self.source is None
            and self._concurrent_events
            and self._local[0].load_event(self._concurrent_events[-1].cid) is not None
        ):
            self._concurrent_events = []
        self._concurrent_events += events

    def complete(self, reaction: Reaction, *, force: bool = False) -> None:
        """Replace the local clock with the staging clock. Raise BadMessage if the staging clock lacks permanent events.

        If the staging clock does not cover our partial snapshot, the snapshot is kept, unless `force` is set. With
        `force`, our events that depend on the missing events are replayed, because no other peer could accept them.
        """
        checkpoints = list(iter_checkpoints(self._checkpoints))
        has_checkpoint = (bool(checkpoints) and self._is_needed) or not self._checkpoints
        if (
            not has_checkpoint
            or not all(self._is_valid_checkpoint(*checkpoint) for checkpoint in checkpoints)
            or not self._is_snapshot_complete()
        ):
            self.abort(reaction)
            raise BadMessage("the received clock lacks permanent events")
        for event in (
            event
            for event in (*self._collect_new_events(), *self._concurrent_events)
            if not self._clock.horizon.covers(event.header)
        ):
            with suppress(BadMessage):  # it descends from an event that the other members rejected
                self.ingest([event], reaction)
        clock, state, credentials = self._local
        if self._checkpoints and not self._may_omit_events() and self._omits_known_events():
            self.abort(reaction)
            raise BadMessage("the received clock lacks members, notes, decisions or results that must be retained")
        if clock.partial_snapshot is not None and not self._covers(clock):
            if not force or self._key.peer_id not in self._clock.frontier:
                self.abort(reaction)
                return
            self._lost_ms = self._lost_ms or 1  # any of our events may be affected
        new_run_ids = self._replay_lost_events(reaction)
        clock.replace_with(self._clock)
        state.replace_with(self._state)
        credentials.restore(self._credentials.snapshot())
        checkpoint_cids = tuple(event.cid for event in self._checkpoints)
        reaction.effects += [ViewChanged(None), ReplaceLog(checkpoint_cids, new_run_ids, clock.partial_snapshot)]
        self._reset()

    def _may_omit_events(self) -> bool:
        """Return whether the source is an admin, or this peer was restored and has events that no other can accept."""
        states = self._local[1], self._state
        is_admin = all(self.source and state.authority.has_role(self.source, "admin") for state in states)
        return is_admin or (bool(self._lost_ms) and self._local[0].partial_snapshot is None)

    def _omits_known_events(self) -> bool:
        """Return whether the staging clock lacks something that every member retains and that this peer can check."""
        clock, state, _ = self._local
        horizon = self._clock.horizon
        runs = filter(None, map(state.get_submitted_run, horizon.retained_runs))
        absent = (clock.header(cid) for run in runs for cid in run.get_events() if not self._clock.has_event(cid))
        missing = (*filter(None, absent), *state.find_notes_missing_from(self._state))
        forks = clock.forks.keys() | self._clock.forks.keys()  # the source may not know this peer's branch
        return (
            any(horizon.covers(header) and header.author not in forks for header in missing)
            or not horizon.seqs.keys() <= self._clock.entries.keys()
            or self._omits_known_decisions()
        )

    def _omits_known_decisions(self) -> bool:
        """Return whether the staging clock lacks voters or decisions of the coterie's sequence that it must have."""
        clock, state, _ = self._local
        known, received, authority = state.sequence, self._state.sequence, self._state.authority
        has_epochs = set(known.get_epochs(authority)) <= set(received.get_epochs(authority))
        if has_epochs and known.get_next_position(authority) <= received.get_next_position(authority):
            return False
        if clock.partial_snapshot is None:
            return True
        # Events above the horizon may have been lost with the snapshot's sender. If not, a later sync delivers them.
        absent = (clock.header(cid) for cid in known.get_permanent_events(authority) if not self._clock.has_event(cid))
        return any(self._clock.horizon.covers(header) for header in absent if header is not None)

    def _replay_lost_events(self, reaction: Reaction) -> Mapping[RunId, RunId]:
        """If this peer lost the tail of its log, replay the events that it wrote afterward. Return the new run ids."""

        def write(ops: tuple[Op, ...], ms: int) -> Event:
            event = self._clock.write(self._key, ops, ms)
            self._stage(event, reaction)
            return event

        recent = find_events_since(self._local[0], self._key.peer_id, self._lost_ms) if self._lost_ms else []
        lost = [event.header for event in recent if not self._is_accepted(event.header)]
        replay = RestoreReplay(write, {header.cid for header in lost}, self._state.registrations)
        if lost:
            replay.replay(self._walk_local_clock(lambda header: header.lamport >= lost[0].lamport))
        return replay.runs

    def _is_accepted(self, header: Header) -> bool:
        return self._clock.has_event(header.cid) and not self._clock.horizon.covers(header)

    def _is_valid_checkpoint(self, header: Header, op: Checkpoint) -> bool:
        return self._clock.has_event(header.cid) and self._state.is_valid_checkpoint(header, op)

    def _is_snapshot_complete(self) -> bool:
        """Return whether the snapshot, if any, has all permanent events and the tip of every log.

        The tips are required so that the snapshot hides nothing.
        """
        snapshot, frontier = self._clock.partial_snapshot, self._clock.frontier
        return snapshot is None or (
            all(author in frontier and frontier[author].seq == seq for author, seq in snapshot.horizon.items())
            and all(map(self._clock.has_event, snapshot.heads))
            and snapshot.permanent_fingerprint == self._clock.compute_permanent_fingerprint(snapshot.horizon)
        )

    def _covers(self, clock: Clock) -> bool:
        """Return whether the staging clock extends at least as far as `clock` for every author."""
        frontier = self._clock.frontier
        return all(author in frontier and frontier[author].seq >= tip.seq for author, tip in clock.frontier.items())

    def abort(self, reaction: Reaction) -> None:
        """Discard the staging clock."""
        if self.source is not None:
            reaction.effects.append(DiscardStagedEvents())
            self._reset()

    def _reset(self) -> None:
        self.source, self._checkpoints, self._concurrent_events = None, (), []
        self._create_staging_clock()


def _is_checkpoint(event: Event, coterie: Cid) -> bool:
    return event.header.coterie == coterie and any(isinstance(op, Checkpoint | HorizonPart) for op in event.ops)
