"""Tests for notes, the replicated key-value entries: the newest wins if its author is authorized."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.clock.ops import Checkpoint, Note
from coterie_protocols.effects import Reply
from coterie_protocols.errors import NotAllowed
from coterie_protocols.scheduling.notes import NoteValue
from coterie_protocols.scheduling.repositories import INDEX_TOPIC, build_topic
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import NoteWritten
from protocols.builders import EventBuilder, key
from protocols.histories import Observer
from protocols.replica_harness import ReplicaHarness, of
from protocols.scheduling.test_state import observe


def texts(state: State, topic: str = "t") -> dict[str, str]:
    return {name: note.text for name, note in state.get_notes(topic).items()}


def test_newest_note_wins_and_an_empty_note_deletes() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.write(1, Note("t", {"a": "1", "b": "1", "c": "1"}))
    pen.write(2, Note("t", {"a": "2", "b": ""}), Note("other", {"a": "3"}))
    assert texts(observe(pen).state) == {"a": "2", "c": "1"}
    assert texts(observe(pen).state, "other") == {"a": "3"}
    assert texts(observe(pen).state, "none") == {}


def test_note_without_the_submit_role_is_ignored() -> None:
    pen = EventBuilder()
    pen.join(2, "work")
    pen.write(1, Note("t", {"a": "1"}))
    pen.write(2, Note("t", {"a": "2"}))
    assert texts(observe(pen).state) == {"a": "1"}
    [reply] = of(ReplicaHarness(pen, 2).handle(NoteWritten(1, Note("t", {"a": "3"}))), Reply)
    assert isinstance(reply.error, NotAllowed)


def test_local_note_has_a_timestamp() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    assert of(stage.handle(NoteWritten(1, Note("t", {"a": "1"}))), Reply) == [Reply(1, None)]
    assert stage.replica.state.get_notes("t") == {"a": NoteValue("1", stage.instant().wall_ms)}


@pytest.mark.slow
@given(st.integers(0, 2**32))
def test_notes_converge_in_any_order(seed: int) -> None:
    pen = EventBuilder()
    start = pen.join(2)
    for at in range(6):  # three pairs of concurrent events
        pen.write(1 + at % 2, Note("t", {"a": str(at), str(at % 3): str(at)}), parents=[start] if at < 2 else None)
    shuffled = Observer(pen.coterie)
    shuffled.receive_all(pen.events, Random(seed))
    assert shuffled.state.get_notes("t") == observe(pen).state.get_notes("t")
    assert len(texts(shuffled.state)) == 4


@pytest.mark.slow
@given(st.integers(0, 2**32), st.integers(0, 3))
def test_a_removal_leaves_the_last_valid_shared_note_in_any_order(seed: int, last: int) -> None:
    pen = EventBuilder()
    pen.join(2, "admin", "submit")
    notes = [pen.write(2, Note("shared/index", {"a": text})) for text in ("0", "1", "2", "")]
    pen.remove(1, 2, notes[last], parents=[])
    shuffled = Observer(pen.coterie)
    shuffled.receive_all(pen.events, Random(seed))
    for state in (observe(pen).state, shuffled.state):
        assert texts(state, "shared/index") == ({} if last == 3 else {"a": str(last)})


PROTECTIVE_TOPICS = ["shared/index", "sign-outs/forge/7", "run link generations", INDEX_TOPIC, build_topic("id")]


@pytest.mark.parametrize("topic", PROTECTIVE_TOPICS)
def test_a_voided_note_leaves_the_earlier_protection(topic: str) -> None:
    pen, name = EventBuilder(), key(2).peer_id
    pen.join(2, "admin", "submit")
    valid, _ = (pen.write(2, Note(topic, {name: text})) for text in ("1", "2"))
    pen.remove(1, 2, valid)
    assert texts(observe(pen).state, topic) == {name: "1"}


@pytest.mark.parametrize("topic", PROTECTIVE_TOPICS)
def test_a_note_counts_once_the_removal_of_its_author_is_voided(topic: str) -> None:
    pen, name = EventBuilder(), key(3).peer_id
    senior = pen.join(2, "admin", "submit")
    pen.join(3, "admin", "submit", issuer=2)
    first = pen.write(3, Note(topic, {name: "1"}))
    pen.remove(2, 3)
    second = pen.write(3, Note(topic, {name: "2"}), parents=[first])
    assert texts(observe(pen).state, topic) == {name: "1"}
    pen.remove(1, 2, senior, keep=[3], parents=[second])
    assert texts(observe(pen).state, topic) == {name: "2"}


@pytest.mark.parametrize("old_count", range(1, 5))
def test_pruning_retains_a_shared_note_until_its_replacement_is_old(old_count: int) -> None:
    pen = EventBuilder()
    notes = [pen.write(1, Note("shared/index", {"a": str(number)})).header for number in range(4)]
    state, last_old = observe(pen).state, notes[old_count - 1]
    state.prune(Checkpoint({last_old.author: last_old.seq}, last_old.lamport, 1_000, bytes(32)))
    assert state.get_retained_events() == {header.cid for header in notes[old_count - 1 :]}


ADMIN, POLLER, SUBMITTER, WORKER = 1, 2, 3, 4


@pytest.mark.parametrize(
    ("topic", "note_key", "text", "authors"),
    [
        ("shared/index", "id", "x", {ADMIN}),
        ("shared/oidc", "issuer", "x", {ADMIN}),
        ("shared/oidc", f"active/0/{key(ADMIN).peer_id}", "x", {ADMIN}),
        ("shared/oidc", f"active/0/{key(POLLER).peer_id}", "x", set()),
        ("resealed/index", "id", "x", {ADMIN, POLLER}),
        ("repositories/index", "id", "x", {ADMIN, POLLER}),
        ("repository github.com/acme/app", "refs/heads/main", "x", {ADMIN, POLLER}),
        ("owner github.com/acme", "newest", "0", {ADMIN, POLLER}),
        ("notify target", "since", "x", {ADMIN, POLLER}),
        ("run link urls", key(POLLER).peer_id, "x", {POLLER}),
        ("run link urls", key(SUBMITTER).peer_id, "x", set()),
        ("run link generations", "run", "revoked", {ADMIN, POLLER, SUBMITTER}),
        ("run link generations", "run", "x", {ADMIN}),
        ("run link generations", "*", "revoked", {ADMIN}),
        ("pings", f"url/{key(SUBMITTER).peer_id}", "1", {SUBMITTER}),
        ("dispatch", f"id/nonce/{key(SUBMITTER).peer_id}", "x", {ADMIN, POLLER, SUBMITTER}),
        ("dispatch", f"id/nonce/{key(WORKER).peer_id}", "x", {ADMIN, POLLER}),
        ("names", key(WORKER).peer_id, "x", {WORKER}),
    ],
)
def test_each_topic_requires_its_own_authority(topic: str, note_key: str, text: str, authors: set[int]) -> None:
    for author in (ADMIN, POLLER, SUBMITTER, WORKER):
        history = EventBuilder()
        for number, roles in ((POLLER, ("submit", "work")), (SUBMITTER, ("submit",)), (WORKER, ("work",))):
            history.join(number, *roles)
        history.write(author, Note(topic, {note_key: text}))
        assert (note_key in texts(observe(history).state, topic)) == (author in authors), author


@pytest.mark.parametrize("author", [POLLER, SUBMITTER])
def test_only_an_admin_can_undo_the_revocation_of_a_run_link(author: int) -> None:
    history, topic = EventBuilder(), "run link generations"
    history.join(POLLER)
    history.join(SUBMITTER)
    history.write(ADMIN, Note(topic, {"*": "second"}))
    history.write(POLLER, Note(topic, {"run": "revoked"}))
    history.write(author, Note(topic, {"run": "", "*": ""}))
    assert texts(observe(history).state, topic) == {"run": "revoked", "*": "second"}


def test_a_topic_is_resolved_again_only_after_an_event() -> None:
    pen = EventBuilder()
    pen.join(2)
    first = pen.write(2, Note("t", {"a": "1"}))
    observer = observe(pen)
    assert observer.state.get_notes("t") is observer.state.get_notes("t")
    observer.receive(pen.write(2, Note("t", {"b": "2"})))
    assert texts(observer.state) == {"a": "1", "b": "2"}
    observer.receive(pen.remove(1, 2, first, parents=[]))
    assert texts(observer.state) == {"a": "1"}
