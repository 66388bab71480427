"""Peers that forget at other times, keep all, or come late agree, whatever happened before and after a checkpoint."""

from collections.abc import Sequence

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from coterie_protocols.clock import horizon_parts
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Checkpoint, Role
from coterie_protocols.effects import ReplaceLog, StageEvent
from coterie_protocols.encoding import Cid
from coterie_protocols.presence.presence import Presence, SuspicionTracker
from coterie_protocols.replica import pruning
from coterie_protocols.replica.credentials import Credentials
from coterie_protocols.replica.log_replacement import LogReplacement
from coterie_protocols.replica.pruning import Pruner
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import Instant, RetentionUpdated
from protocols.building import key
from protocols.histories import KINDS, History, Move, Observer, small

NOW = Instant(1.0, 2_000_000)


WORDS = ("remove", "remove", "roles")
"""The ops about members that the founder writes, beside all other moves."""


class Coterie(History):
    """A history in which members are removed, too."""

    def _play(self, kind: str, who: int, what: int, over: int) -> None:
        others = [author for author in self.authors if author != 1]
        if kind == "remove":
            self.pen.remove(1, others[who % len(others)], keep=self.authors[: what % 8])
        elif kind == "roles":
            roles: tuple[Role, ...] = (("work",), ("submit", "work"), ("admin", "submit"))[what % 3]
            self.pen.set_roles(1, others[who % len(others)], *roles, keep=self.authors[: over % 8])
        else:
            super()._play(kind, who, what, over)


class Peer(Observer):
    """A peer that can forget."""

    def __init__(self, coterie: Cid, me: int, *, keeps_all: bool = False) -> None:
        super().__init__(coterie)
        self.me = key(me).peer_id
        self.state = State(self.clock, keeps_pruned_runs=keeps_all)
        self.credentials = Credentials(self.me, self.state)
        presence = Presence(30.0, SuspicionTracker(1.0, 6.0))
        self.forgetting = Pruner(self.me, self.clock, self.state, presence, self.credentials)

    def hear(self, events: Sequence[Event]) -> None:
        """Takes in a complete answer of another peer."""
        for event in events:
            for each in self.clock.insert(event, in_response=True):
                self.stored[each.cid] = each
                self.credentials.add_event(each)
                self.state.apply(each)
                self.state.unload_ended()

    def heed(self) -> None:
        """Heeds all checkpoints, and drops what may go."""
        self.forgetting.on_history_aged(
            RetentionUpdated(dict.fromkeys(self.clock.frontier, 2**50), NOW.wall_ms, {}, 0, 0), Reaction(NOW)
        )
        self.forgetting.apply_checkpoints(Reaction(NOW))
        self.drop()

    def drop(self) -> None:
        """Drops what lies below the cut."""
        if not self.state.keeps_pruned_runs:
            gone = [
                e
                for e in self.stored.values()
                if self.clock.horizon.covers(e.header) and not self.forgetting.must_retain(e)
            ]
            for event in gone:
                del self.stored[event.cid]
            self.clock.record_pruning(len(self.stored), gone)

    def look(self) -> dict[str, object]:
        """Lists all on which peers must agree."""
        state = self.state
        live = [run for run in state.runs if not state.is_archived(run)]
        return {
            "digest": state.digest(),
            "fingerprint": self.clock.fingerprint,
            "members": dict(state.members),
            "registrations": dict(state.registrations),
            "runs": {run.id: run.get_status(state.authority) for run in live},
        }


def write_checkpoint(admin: Peer, history: History, first: int) -> Checkpoint | None:
    """The admin finds the first events old, and writes what it must."""
    below = history.pen.events[:first]
    seqs: dict[str, int] = {}
    for header in (event.header for event in below):
        seqs[header.author] = max(header.seq, seqs.get(header.author, 0))
    later = (event.header for event in history.pen.events[first:])
    branches = frozenset(header.author for header in later if header.seq <= seqs.get(header.author, 0))
    lamport = max(event.header.lamport for event in below)
    admin.forgetting.last_in_sync.update(dict.fromkeys(admin.state.members, NOW.wall_ms))
    reaction = Reaction(NOW)
    admin.forgetting.on_history_aged(RetentionUpdated(seqs, 0, seqs, lamport, 1_500, branches), reaction)  # type: ignore[arg-type]
    if not reaction.ops:
        return None
    prev = admin.stored[admin.clock.frontier[admin.me].cid]
    for op in reaction.ops:
        prev = history.pen.write(1, op, prev=prev)
    return next(op for op in reaction.ops if isinstance(op, Checkpoint))


def newcomer(giver: Peer, knows: Sequence[Event], *, like: Peer) -> Peer:
    """A peer that takes over the clock of another one."""
    peer, aside = Peer(giver.clock.coterie, 9, keeps_all=like.state.keeps_pruned_runs), Observer(giver.clock.coterie)
    peer.hear(knows)
    takeover = LogReplacement(key(9), peer.clock, peer.state, peer.credentials, aside)
    reaction = Reaction(NOW)
    checkpoints = [event for cid in giver.state.applied_checkpoints if (event := giver.event(cid)) is not None]
    takeover.start(giver.me, checkpoints, reaction)
    takeover.ingest(giver.stored.values(), reaction)
    aside.stored = {effect.event.cid: effect.event for effect in reaction.effects if isinstance(effect, StageEvent)}
    takeover.complete(reaction)
    assert isinstance(reaction.effects[-1], ReplaceLog)
    peer.stored = {effect.event.cid: effect.event for effect in reaction.effects if isinstance(effect, StageEvent)}
    return peer


moves = st.lists(st.tuples(st.sampled_from((*KINDS, *WORDS)), small, small, small), min_size=4, max_size=20)
later = st.lists(st.tuples(st.sampled_from((*KINDS, *WORDS)), small, small, small), max_size=12)
histories = given(moves, later, st.integers(2, 30), st.sampled_from([1, 2, 600]))
"""What happens before a checkpoint and after it, how many events are old, and how many authors fit into an event."""


@settings(max_examples=300)
@histories
def test_all_agree_whenever_they_forget(before: list[Move], after: list[Move], first: int, room: int) -> None:
    _play(before, after, first, room)


@pytest.mark.nightly
@settings(max_examples=10_000, derandomize=False)
@histories
def test_all_agree_in_histories_that_nobody_played(
    before: list[Move], after: list[Move], first: int, room: int
) -> None:
    """Others each night."""
    _play(before, after, first, room)


def _play(before: list[Move], after: list[Move], first: int, room: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pruning, "PRUNED_EVENTS_MIN", 1)
        patch.setattr(horizon_parts, "PART_AUTHORS_MAX", room)
        _compare(before, after, first)


def _compare(before: list[Move], after: list[Move], first: int) -> None:
    history = Coterie(before)
    events = history.pen.events
    admin = Peer(events[0].cid, 1)
    admin.hear(events)
    authority = admin.state.authority
    ended = {run.id: run.get_status(authority) for run in admin.state.runs if run.has_ended(authority)}
    assume(write_checkpoint(admin, history, min(first, len(events))) is not None)
    at_once, archive = Peer(events[0].cid, 2), Peer(events[0].cid, 3, keeps_all=True)
    for peer in (at_once, archive):
        peer.hear(events)
        peer.heed()
        told = {run.id: run.get_status(peer.state.authority) for run in peer.state.runs}
        assert told.items() >= {id: ended[id] for id in told.keys() & ended.keys()}.items(), "what had ended goes on"
    assert told.keys() >= ended.keys(), "it shows them all"
    for move in after:
        history._play(*move)
    slow = Peer(events[0].cid, 4)
    for peer in (at_once, archive, slow):
        peer.hear(events)
        peer.heed()
    expected = at_once.look()
    assert archive.look() == expected
    if not slow.clock.horizon:  # it knows a late branch: it gives way to what all others agree on
        slow = newcomer(at_once, [*slow.stored.values()], like=slow)
    assert slow.look() == expected
    assert newcomer(at_once, events[:1], like=slow).look() == expected
    assert newcomer(archive, events[:1], like=slow).look() == expected
