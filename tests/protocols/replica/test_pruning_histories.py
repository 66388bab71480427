"""Tests that peers agree around a checkpoint whether they prune early, prune late, never prune or join later."""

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
from coterie_protocols.replica.history import pruning
from coterie_protocols.replica.history.log_replacement import LogReplacement
from coterie_protocols.replica.history.pruning import Pruner
from coterie_protocols.replica.members.credentials import Credentials
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import Instant, RetentionUpdated
from protocols.builders import key
from protocols.histories import KINDS, History, Move, Observer, small

NOW = Instant(1.0, 2_000_000)


WORDS = ("remove", "remove", "roles")
"""The membership moves that the founder writes in addition to the other kinds."""


class Coterie(History):
    """A history that also includes removals and role changes."""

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
    """A peer that can prune."""

    def __init__(self, coterie: Cid, me: int, *, keeps_all: bool = False) -> None:
        super().__init__(coterie)
        self.me = key(me).peer_id
        self.state = State(self.clock, keeps_pruned_runs=keeps_all)
        self.credentials = Credentials(self.me, self.state)
        presence = Presence(30.0, SuspicionTracker(1.0, 6.0))
        self.forgetting = Pruner(self.me, self.clock, self.state, presence, self.credentials)

    def receive_events(self, events: Sequence[Event]) -> None:
        """Apply a complete sync response from another peer."""
        for event in events:
            for inserted in self.clock.insert(event, in_response=True):
                self.stored[inserted.cid] = inserted
                self.credentials.add_event(inserted)
                self.state.apply(inserted)
                self.state.unload_ended()

    def heed(self) -> None:
        """Apply all checkpoints and drop the prunable events."""
        self.forgetting.on_history_aged(
            RetentionUpdated(dict.fromkeys(self.clock.frontier, 2**50), NOW.wall_ms, {}, 0, 0), Reaction(NOW)
        )
        self.forgetting.apply_checkpoints(Reaction(NOW))
        self.drop()

    def drop(self) -> None:
        """Drop the events below the pruning horizon."""
        if not self.state.keeps_pruned_runs:
            pruned = [
                e
                for e in self.stored.values()
                if self.clock.horizon.covers(e.header) and not self.forgetting.must_retain(e)
            ]
            for event in pruned:
                del self.stored[event.cid]
            self.clock.record_pruning(len(self.stored), pruned)

    def look(self) -> dict[str, object]:
        """Return everything that peers must agree on."""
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
    """Mark the first events as old for the admin, and write the resulting ops."""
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


def make_joining_peer(sender: Peer, knows: Sequence[Event], *, like: Peer) -> Peer:
    """Return a peer that replaces its log with that of another peer."""
    peer, staging = (
        Peer(sender.clock.coterie, 9, keeps_all=like.state.keeps_pruned_runs),
        Observer(sender.clock.coterie),
    )
    peer.receive_events(knows)
    replacement = LogReplacement(key(9), peer.clock, peer.state, peer.credentials, staging)
    reaction = Reaction(NOW)
    checkpoints = [event for cid in sender.state.applied_checkpoints if (event := sender.event(cid)) is not None]
    replacement.start(sender.me, checkpoints, reaction)
    replacement.ingest(sender.stored.values(), reaction)
    staging.stored = {effect.event.cid: effect.event for effect in reaction.effects if isinstance(effect, StageEvent)}
    replacement.complete(reaction)
    assert isinstance(reaction.effects[-1], ReplaceLog)
    peer.stored = {effect.event.cid: effect.event for effect in reaction.effects if isinstance(effect, StageEvent)}
    return peer


moves = st.lists(st.tuples(st.sampled_from((*KINDS, *WORDS)), small, small, small), min_size=4, max_size=20)
later = st.lists(st.tuples(st.sampled_from((*KINDS, *WORDS)), small, small, small), max_size=12)
histories = given(moves, later, st.integers(2, 30), st.sampled_from([1, 2, 600]))
"""Moves before and after a checkpoint, the number of old events, and the number of authors per event."""


@pytest.mark.slow
@settings(max_examples=100)
@histories
def test_peers_agree_regardless_of_when_they_prune(
    before: list[Move], after: list[Move], first: int, room: int
) -> None:
    _play(before, after, first, room)


@pytest.mark.nightly
@settings(max_examples=10_000, derandomize=False)
@histories
def test_peers_agree_in_random_histories(before: list[Move], after: list[Move], first: int, room: int) -> None:
    """Uses new random examples on every run."""
    _play(before, after, first, room)


def _play(before: list[Move], after: list[Move], first: int, authors_max: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pruning, "PRUNED_EVENTS_MIN", 1)
        patch.setattr(horizon_parts, "PART_AUTHORS_MAX", authors_max)
        _compare(before, after, first)


def _compare(before: list[Move], after: list[Move], first: int) -> None:
    history = Coterie(before)
    events = history.pen.events
    admin = Peer(events[0].cid, 1)
    admin.receive_events(events)
    authority = admin.state.authority
    ended = {run.id: run.get_status(authority) for run in admin.state.runs if run.has_ended(authority)}
    assume(write_checkpoint(admin, history, min(first, len(events))) is not None)
    at_once, archive = Peer(events[0].cid, 2), Peer(events[0].cid, 3, keeps_all=True)
    for peer in (at_once, archive):
        peer.receive_events(events)
        peer.heed()
        statuses = {run.id: run.get_status(peer.state.authority) for run in peer.state.runs}
        assert statuses.items() >= {id: ended[id] for id in statuses.keys() & ended.keys()}.items(), (
            "finished runs must keep their status"
        )
    assert statuses.keys() >= ended.keys(), "an archiving peer must show all runs"
    for move in after:
        history._play(*move)
    slow = Peer(events[0].cid, 4)
    for peer in (at_once, archive, slow):
        peer.receive_events(events)
        peer.heed()
    expected = at_once.look()
    assert archive.look() == expected
    if not slow.clock.horizon:  # it has a late fork, so it adopts the log that the others agree on
        slow = make_joining_peer(at_once, [*slow.stored.values()], like=slow)
    assert slow.look() == expected
    assert make_joining_peer(at_once, events[:1], like=slow).look() == expected
    assert make_joining_peer(archive, events[:1], like=slow).look() == expected
