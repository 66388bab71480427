"""Log replacement: replaces the local clock with one received from a member.

This is needed when the member has pruned events that this peer lacks. A joining peer also uses it twice: for the
partial snapshot, and later for the full clock.

The events are collected in a staging clock, which replaces the local clock atomically once it is complete and contains
all permanent events. A daemon that is killed in the meantime keeps its old clock, and an invalid clock leaves no trace.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from coterie_protocols.clock.clock import Clock, Headers
from coterie_protocols.clock.cut_parts import checkpoints_of
from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.excerpt import Excerpt
from coterie_protocols.clock.ops import CUT_PARTS_MAX, Checkpoint, CutPart, Op, RunId
from coterie_protocols.effects import Changed, DropAside, SetAside, TakeOver
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.credentials import Credentials
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.replica.second_writing import SecondWriting, written_since
from coterie_protocols.scheduling.state import State

EVENTS_MAX: Final = 2 * (CUT_PARTS_MAX + 1)
"""Enough for two checkpoints with all parts of their horizons."""


class Takeover:
    """The staging clock that is being received from `source`. `staged` reads its stored events."""

    def __init__(self, key: SigningKey, clock: Clock, state: State, credentials: Credentials, staged: Headers) -> None:
        self.giver: PeerId | None = None
        self._key = key
        self._own = clock, state, credentials
        self._aside = staged
        self._checkpoints: Sequence[Event] = ()
        self._beside: list[Event] = []
        self._begin()

    def _begin(self) -> None:
        local_clock, state, _ = self._own
        self._lost_ms = 0  # time of our newest event that other members have and we lost
        self._clock = Clock(local_clock.coterie, self._aside)
        self._clock.takes_all = True
        self._state = State(self._clock, keeps_all=state.keeps_all)
        self._credentials = Credentials(self._key.peer_id, self._state)

    def begin(self, source: PeerId, checkpoints: Sequence[Event], reaction: Reaction) -> None:
        """Start a staging clock at the horizon of the checkpoints. Raise BadMessage if they are invalid.

        If this peer keeps pruned runs, their events are copied into it. A horizon with many parts arrives in several
        frames, so this method may be called repeatedly.
        """
        coterie = self._own[0].coterie
        if not checkpoints or not all(_is_checkpoint(event, coterie) for event in checkpoints):
            raise BadMessage("forgotten: expected checkpoint events")
        self.begin_whole(source, reaction)
        self._checkpoints = *self._checkpoints, *checkpoints
        if len(self._checkpoints) > EVENTS_MAX:
            raise BadMessage("forgotten: too many checkpoints")
        self._clock.begin_at(self._checkpoints)
        if self._own[1].keeps_all:
            self.take(self._old(), reaction)

    def begin_whole(self, source: PeerId, reaction: Reaction) -> None:
        """Start a staging clock without a horizon."""
        if self.giver is None:
            reaction.effects.append(DropAside())
        self.giver = source

    def begin_excerpt(self, source: PeerId, snapshot: Excerpt, reaction: Reaction) -> None:
        """Start a staging clock at the horizon of a partial snapshot."""
        self.begin_whole(source, reaction)
        self._clock.begin_at((), snapshot)

    def _old(self) -> list[Event]:
        """Return our events below the new horizon, except for forked logs, where we cannot tell which branch is
        valid.
        """
        forks, horizon = self._own[0].forks, self._clock.cut
        events = self._reach(lambda _: True)
        return [event for event in events if horizon.covers(event.header) and event.header.author not in forks]

    def _new(self) -> list[Event]:
        """Return our events above the new horizon. If we have a partial snapshot, omit those that are already
        staged.
        """
        snapshot = self._own[0].excerpt
        return self._reach(
            lambda header: not self._clock.cut.covers(header) and not (snapshot and self._clock.knows(header.cid))
        )

    def _reach(self, include: Callable[[Header], bool]) -> list[Event]:
        """Walk the local clock back from its heads while `include` is true, and return the events, parents first."""
        local_clock, _, _ = self._own
        events: dict[Cid, Event] = {}
        seen, stack = (
            set[Cid](),
            [*(head.cid for head in local_clock.heads), *(tip.cid for tip in local_clock.frontier.values())],
        )
        while stack:
            cid = stack.pop()
            event = None if cid in seen else local_clock.stored(cid)
            seen.add(cid)
            if event is not None and include(event.header):
                events[cid] = event
                stack += event.header.parents
                stack += () if event.header.prev is None else (event.header.prev,)
        return sorted(events.values(), key=lambda event: (event.header.lamport, event.cid))

    def take(self, events: Iterable[Event], reaction: Reaction) -> None:
        """Add events to the staging clock. Raise BadMessage if one is invalid."""
        for event in events:
            for inserted in self._clock.insert(event, answered=True):
                self._keep(inserted, reaction)
            if event.header.author == self._key.peer_id and not self._own[0].knows(event.cid):
                self._lost_ms = max(self._lost_ms, event.header.time_ms)

    def _keep(self, event: Event, reaction: Reaction) -> None:
        self._credentials.take(event)
        self._state.apply(event)
        self._state.unload_ended()
        reaction.effects.append(SetAside(event))

    def note(self, events: Iterable[Event]) -> None:
        """Remember events added to the local clock, until they are stored and no replacement is in progress."""
        if self.giver is None and self._beside and self._own[0].stored(self._beside[-1].cid) is not None:
            self._beside = []
        self._beside += events

    def complete(self, reaction: Reaction, *, in_any_case: bool = False) -> None:
        """Replace the local clock with the staging clock. Raise BadMessage if it lacks permanent events.

        If the staging clock does not cover our partial snapshot, the snapshot is kept, unless `force` is set. In that
        case, our events that depend on the missing ones are replayed, because no other peer could accept them.
        """
        checkpoints = list(checkpoints_of(self._checkpoints))
        has_checkpoint = bool(checkpoints) or not self._checkpoints
        if (
            not has_checkpoint
            or not all(self._is_right(*checkpoint) for checkpoint in checkpoints)
            or not self._has_excerpt()
        ):
            self.drop(reaction)
            raise BadMessage("the received clock lacks permanent events")
        for event in (event for event in (*self._new(), *self._beside) if not self._clock.cut.covers(event.header)):
            with suppress(BadMessage):  # it descends from an event that the other members rejected
                self.take([event], reaction)
        clock, state, credentials = self._own
        if clock.excerpt is not None and not self._has_all_of(clock):
            if not in_any_case or self._key.peer_id not in self._clock.frontier:
                self.drop(reaction)
                return
            self._lost_ms = self._lost_ms or 1  # any of our events may be affected
        new_run_ids = self._write_again(reaction)
        clock.become(self._clock)
        state.become(self._state)
        credentials.restore(self._credentials.kept())
        checkpoint_cids = tuple(event.cid for event in self._checkpoints)
        reaction.effects += [Changed(None), TakeOver(checkpoint_cids, new_run_ids, clock.excerpt)]
        self._end()

    def _write_again(self, reaction: Reaction) -> Mapping[RunId, RunId]:
        """Replay the events written since this peer lost the tail of its log, if it did. Return the new run ids."""

        def write(ops: tuple[Op, ...], ms: int) -> Event:
            event = self._clock.write(self._key, ops, ms)
            self._keep(event, reaction)
            return event

        recent = written_since(self._own[0], self._key.peer_id, self._lost_ms) if self._lost_ms else []
        lost = [event.header for event in recent if not self._has_place(event.header)]
        replay = SecondWriting(write, {header.cid for header in lost}, self._state.registrations)
        if lost:
            replay.write(self._reach(lambda header: header.lamport >= lost[0].lamport))
        return replay.runs

    def _has_place(self, header: Header) -> bool:
        return self._clock.knows(header.cid) and not self._clock.cut.covers(header)

    def _is_right(self, header: Header, op: Checkpoint) -> bool:
        return self._clock.knows(header.cid) and self._state.is_right(header, op)

    def _has_excerpt(self) -> bool:
        """Return whether the snapshot, if any, has all permanent events, and the tip of every log so that it hides
        nothing.
        """
        snapshot, frontier = self._clock.excerpt, self._clock.frontier
        return snapshot is None or (
            all(author in frontier and frontier[author].seq == seq for author, seq in snapshot.cut.items())
            and all(map(self._clock.knows, snapshot.heads))
            and snapshot.lasting == self._clock.sum_of_lasting(snapshot.cut)
        )

    def _has_all_of(self, clock: Clock) -> bool:
        """Return whether the staging clock extends at least as far as `clock` for every author."""
        frontier = self._clock.frontier
        return all(author in frontier and frontier[author].seq >= tip.seq for author, tip in clock.frontier.items())

    def drop(self, reaction: Reaction) -> None:
        """Discard the staging clock."""
        if self.giver is not None:
            reaction.effects.append(DropAside())
            self._end()

    def _end(self) -> None:
        self.giver, self._checkpoints, self._beside = None, (), []
        self._begin()


def _is_checkpoint(event: Event, coterie: Cid) -> bool:
    return event.header.coterie == coterie and any(isinstance(op, Checkpoint | CutPart) for op in event.ops)
