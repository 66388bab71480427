"""The core as a whole, as transcripts: what comes in, what goes out, and that nobody can make it do otherwise."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie_protocols.clock.event import Event, Tip, decode_event_untrusted, hash_author, shorten_frontier
from coterie_protocols.effects import (
    Disconnect,
    Effect,
    FetchBlobs,
    RememberAddresses,
    Save,
    Send,
    SendEvents,
    StartTask,
)
from coterie_protocols.encoding import compute_event_cid, encode
from coterie_protocols.stimuli import (
    GossipReceived,
    HandshakeCompleted,
    PeerConnected,
    TaskEnded,
    TaskResult,
)
from coterie_protocols.sync.messages import (
    Announcement,
    Events,
    PeerRecords,
    Probe,
    SyncDone,
    SyncRequest,
    hash_connected_members,
)
from protocols.building import Pen, cancel, claim, done, key, raw_body, run_of, seal, spec, submit
from protocols.histories import History, Move, moves
from protocols.stage import Stage, broadcasts, of, scheduling, sends, untimed


def peers(count: int, *, me: int = 1, settled: bool = True) -> Stage:
    """A coterie of so many members that all may work and submit; nobody is connected."""
    pen = Pen()
    for number in range(2, count + 1):
        pen.join(number)
    return Stage(pen, me, scheduling(slots=0), settled=settled)


def saved(effects: list[Effect]) -> list[Event]:
    """Lists the events that were taken in or written."""
    return [effect.event for effect in of(effects, Save)]


# -- connecting and syncing ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("settled", [False, True])
def test_two_members_greet_each_other_and_who_has_just_started_asks(settled: bool) -> None:
    stage = peers(2, settled=settled)
    messages = [message for _, message in sends(stage.handle(PeerConnected(key(2).peer_id)))]
    asks = [] if settled else [SyncRequest]
    assert [type(message) for message in messages] == [Events, Announcement, PeerRecords, *asks, Probe]
    assert messages[0] == Events((stage.pen.entries[stage.me].data,))
    if asks:
        clock = stage.replica.clock
        assert messages[3] == SyncRequest(shorten_frontier(clock.frontier), clock.fingerprint)


def test_an_announced_event_tells_how_far_the_clocks_are_apart() -> None:
    stage = peers(3)
    stage.connect(2, 3)
    ahead = stage.pen.write(2, submit(), time_ms=stage.instant().wall_ms + 3_600_000)
    old = stage.pen.write(3, submit(), time_ms=1)
    stage.announce(2, events=[ahead])
    stage.hear(old, by=3)  # asked for, and so of any age
    stage.announce(3, events=[old])
    assert [stage.replica.presence.get_status(key(peer).peer_id).clock_skew_ms for peer in (2, 3)] == [3_600_000, None]


def is_told(stage: Stage, peer: int) -> list[Effect]:
    """The peer answers that there is nothing new."""
    clock = stage.replica.clock
    return stage.tell(peer, SyncDone(shorten_frontier(clock.frontier), clock.fingerprint, reply_requested=False))


def test_what_is_asked_for_is_streamed_and_the_favour_asked_in_return() -> None:
    stage = peers(2)
    stage.connect(2)
    is_told(stage, 2)
    have = shorten_frontier({key(1).peer_id: Tip(9, compute_event_cid(b"news"))})
    (answer,) = of(stage.tell(2, SyncRequest(have, bytes(32))), SendEvents)
    assert (answer.peer, answer.have, answer.reply_requested) == (key(2).peer_id, have, True)
    is_told(stage, 2)
    (answer,) = of(stage.tell(2, SyncRequest((), bytes(32))), SendEvents)
    assert not answer.reply_requested  # nor who holds less
    clock = stage.replica.clock
    is_told(stage, 2)
    (answer,) = of(stage.tell(2, SyncRequest(shorten_frontier(clock.frontier), clock.fingerprint)), SendEvents)
    assert not answer.reply_requested  # who holds the same has nothing for us


def test_the_other_side_gets_what_it_lacks_in_return_once() -> None:
    stage = peers(2)
    stage.connect(2)
    have = {key(1).peer_id: Tip(1, stage.pen.coterie)}
    (answer,) = of(stage.tell(2, SyncDone(shorten_frontier(have), bytes(32), reply_requested=True)), SendEvents)
    assert not answer.reply_requested
    assert not of(stage.tell(2, SyncDone(shorten_frontier(have), bytes(32), reply_requested=False)), SendEvents)


def test_what_was_announced_while_an_answer_came_is_asked_for_after_it() -> None:
    stage = peers(3)
    stage.connect(2, 3)
    is_told(stage, 2)
    is_told(stage, 3)
    first, second = stage.pen.write(2), stage.pen.write(3)
    assert asked(stage.announce(2, heads=[first])) == [key(2).peer_id]
    assert asked(stage.announce(3, heads=[second])) == []  # the answer that is under way may bring it
    stage.hear(first, by=2)
    assert len(asked(is_told(stage, 2))) == 1
    stage.hear(second, by=3)
    assert asked([*is_told(stage, 2), *is_told(stage, 3)]) == []


def asked(effects: list[Effect]) -> list[str]:
    """Lists the peers that are asked for events."""
    return [peer for peer, message in sends(effects) if isinstance(message, SyncRequest)]


def test_after_a_fork_that_authors_log_is_sent_whole() -> None:
    stage = peers(3)
    stage.connect(2)
    clock = stage.replica.clock
    entry = stage.pen.entries[3]
    for time_ms in (1, 2):
        stage.hear(stage.pen.write(3, prev=entry, parents=[entry], time_ms=time_ms), by=2)
    have = shorten_frontier(clock.frontier)
    (answer,) = of(stage.tell(2, SyncRequest(have, bytes(32))), SendEvents)
    assert answer.have == tuple(tip for tip in have if tip.author != hash_author(key(3).peer_id))
    (answer,) = of(stage.tell(2, SyncRequest(have, clock.fingerprint)), SendEvents)
    assert answer.have == have


def test_unknown_heads_are_asked_for_with_one_question_at_a_time() -> None:
    stage = peers(2)
    stage.connect(2)
    is_told(stage, 2)
    news = stage.pen.write(2)
    asked = [m for _, m in sends(stage.announce(2, heads=[news])) if isinstance(m, SyncRequest)]
    assert len(asked) == 1
    assert not [m for _, m in sends(stage.announce(2, heads=[news])) if isinstance(m, SyncRequest)]
    assert saved(stage.hear(news, by=2)) == [news]
    assert not sends(stage.announce(2, heads=[news]))


def test_a_question_that_nobody_answers_is_put_to_another() -> None:
    stage = peers(3)
    stage.connect(2, 3)
    for peer in (2, 3):
        is_told(stage, peer)
    news = stage.pen.write(2)
    stage.announce(2, heads=[news])
    happened = stage.wait(stage.settings.sync_timeout_s)
    assert key(3).peer_id in {peer for peer, m in sends(untimed(happened)) if isinstance(m, SyncRequest)}


def test_what_nobody_has_is_not_asked_for_without_end() -> None:
    stage = peers(3)
    stage.connect(2, 3)
    lost = stage.pen.write(2)
    child = stage.pen.write(2, parents=[lost])
    stage.hear(child, by=2)
    assert stage.replica.clock.get_missing_parents() == (lost.cid,)
    questions = 0
    for _ in range(20):
        for peer in (2, 3):
            clock = stage.replica.clock
            effects = stage.tell(
                peer, SyncDone(shorten_frontier(clock.frontier), clock.fingerprint, reply_requested=False)
            )
            questions += sum(isinstance(message, SyncRequest) for _, message in sends(effects))
    assert questions <= 3


def test_a_slow_random_round_asks_somebody() -> None:
    stage = peers(3)
    stage.connect(2, 3)
    for peer in (2, 3):
        stage.tell(peer, SyncDone((), stage.replica.clock.fingerprint, reply_requested=False))
    asked = [at for at, e in stage.wait(600.0) if isinstance(e, Send) and isinstance(sends([e])[0][1], SyncRequest)]
    # a round each 15 to 45 s; nobody answers here, and each question that expires is put again
    assert len(asked) >= 600 / 45


def test_a_newcomer_shows_its_entry_and_is_greeted() -> None:
    stage = peers(1)
    pen = stage.pen
    assert not sends(stage.handle(PeerConnected(key(2).peer_id)))
    entry = pen.join(2)
    effects = stage.hear(entry, by=2)
    assert [event.header.parents for event in saved(effects)] == [(pen.coterie,), (entry.cid,)]
    assert [type(message) for peer, message in sends(effects) if peer == key(2).peer_id][:2] == [Events, Announcement]


# -- strangers and liars ------------------------------------------------------------------------------------------


def look(stage: Stage) -> tuple[object, ...]:
    """Lists all that a stranger must not change."""
    clock, state = stage.replica.clock, stage.replica.state
    scheduler = stage.replica.scheduler
    return (
        clock.fingerprint, clock.count, clock.pending_count, clock.heads, dict(clock.frontier), state.digest(),
        len(state.runs), dict(scheduler.held), dict(scheduler.leases), len(scheduler.open_tasks), len(stage.saved),
    )  # fmt: skip


def test_a_strangers_words_change_nothing() -> None:
    stage = peers(2)
    pen = stage.pen
    run = run_of(stage.pen.write(1, submit()))
    stage.hear(pen.events[-1])
    before = look(stage)
    stranger = pen.write(8, submit(), claim(run), cancel(run), parents=[pen.genesis])
    later = pen.write(8, claim(run), prev=stranger, parents=[pen.genesis])
    other = Pen(9)
    for effects in (
        stage.handle(PeerConnected(key(8).peer_id)),
        stage.hear(stranger, by=8),
        stage.hear(later, by=8),
        stage.hear(stranger, by=2),
        stage.hear(other.genesis, by=8),
        stage.announce(8, events=[stranger]),
        stage.announce(2, events=[stranger]),
        stage.tell(8, SyncRequest((), bytes(32))),
        stage.tell(8, SyncDone((), bytes(32), reply_requested=True)),
        stage.hear(*[pen.genesis] * 9, by=8),
        stage.frame(8, b"garbage"),
        stage.handle(GossipReceived(key(8).peer_id, b"garbage")),
        stage.disconnect(8),
    ):
        assert not of(effects, Save)
        assert not of(effects, Send)
        assert not of(effects, SendEvents)
        assert not of(effects, FetchBlobs)
        assert not of(effects, RememberAddresses)
        assert look(stage) == before


def test_two_newcomers_that_never_heard_of_each_other_get_acquainted() -> None:
    pen = Pen()
    entries = {number: pen.join(number) for number in (2, 3)}
    here, there = (Stage(pen, me, known=[pen.genesis, entries[me]]) for me in (2, 3))
    assert not sends(here.handle(PeerConnected(key(3).peer_id)))
    assert not sends(there.handle(PeerConnected(key(2).peer_id)))
    ((peer, told),) = sends(here.handle(HandshakeCompleted(key(3).peer_id)))
    assert (peer, told) == (key(3).peer_id, Events((pen.genesis.data, entries[2].data)))
    (_, greeting), *_ = sends(there.tell(2, told))
    assert greeting == Events((pen.genesis.data, entries[3].data))
    here.tell(3, greeting)
    for stage in (here, there):
        assert {key(1).peer_id, key(2).peer_id, key(3).peer_id} == set(stage.replica.state.members)


def test_who_has_greeted_us_as_a_member_is_not_told_again_how_we_became_one() -> None:
    stage = peers(2)
    stage.connect(2)
    (lineage,) = sends(stage.handle(HandshakeCompleted(key(2).peer_id)))
    stage.tell(2, PeerRecords((), bytes(32)))
    assert not sends(stage.handle(HandshakeCompleted(key(2).peer_id)))
    stage.disconnect(2)
    stage.connect(2)  # it may have lost its clock meanwhile
    assert sends(stage.handle(HandshakeCompleted(key(2).peer_id))) == [lineage]


def test_strangers_that_come_and_go_leave_nothing_behind() -> None:
    stage = peers(2)
    stage.connect(2)
    known = len(stage.replica.presence._statuses)
    changed_at = stage.replica.presence.changed_at
    stage.wait(3.0)
    for number in range(100, 200):
        stage.handle(PeerConnected(key(number).peer_id))
        stage.disconnect(number)
    assert len(stage.replica.presence._statuses) == known
    assert stage.replica.presence.changed_at == changed_at  # else each would make every claim settle first


def test_who_breaks_the_protocol_is_cut_off() -> None:
    stage = peers(2)
    stage.connect(2)
    good = stage.pen.write(2)
    bad = seal(key(2), {**raw_body(stage.pen.write(2)), "lamport": 99})
    for effects in (
        stage.frame(2, b"garbage"),
        stage.handle(GossipReceived(key(2).peer_id, b"\xa0")),
        stage.tell(2, Events((good.data, bad))),
        stage.tell(2, Events((good.data[:-1] + b"\x00",))),
    ):
        (cut,) = of(effects, Disconnect)
        assert cut.peer == key(2).peer_id
    assert stage.replica.clock.has_event(good.cid)  # what was good before it counts


def test_who_speaks_of_what_only_later_versions_know_is_not_cut_off() -> None:
    stage = peers(2)
    stage.connect(2)
    assert stage.frame(2, encode({"kind": "later", "what": 1})) == []


def test_an_observers_ops_change_nothing() -> None:
    pen = Pen()
    pen.join(2, "observe")
    pen.join(3)
    stage = Stage(pen, 1)
    stage.connect(2, 3)
    submission = pen.write(3, submit(spec("t", labels=("nowhere",))))
    stage.hear(submission, by=3)
    run = run_of(submission)
    state = stage.replica.state
    views = {task: state.runs[0].get_view(task, state.authority) for task in state.runs[0].specs}
    taken = pen.write(2, claim(run))
    effects = stage.hear(taken, pen.write(2, done(run, taken)), pen.write(2, cancel(run)), pen.write(2, submit()), by=2)
    assert len(saved(effects)) == 4  # kept, so that all peers hold the same
    assert {task: state.runs[0].get_view(task, state.authority) for task in state.runs[0].specs} == views
    assert len(state.runs) == 1
    assert not stage.replica.scheduler.leases
    assert not of(effects, FetchBlobs)


@settings(max_examples=40)
@given(moves, st.integers(0, 2**32))
def test_any_history_in_any_order_leaves_the_core_standing(moves: list[Move], seed: int) -> None:
    """Forks, voided members, claims of every sort: whatever comes, it answers, and comes to rest."""
    pen = History(moves).pen
    events = list(pen.events)
    for me in (1, 3):
        stage = Stage(pen, me, known=events[:4], settled=True)
        stage.connect(2, slots=1)
        order = Random(seed).sample(events, len(events))
        for event in [*order, *events]:
            stage.hear(event, by=2)
        for start in of(untimed(stage.wait(40.0)), StartTask):
            stage.handle(TaskEnded(start.run, start.task, start.claim, TaskResult("success")))
        assert {event.cid for event in events} <= stage.saved.keys()
        for event in stage.saved.values():
            decode_event_untrusted(event.data)
        pen.events[len(events) :] = []


def test_an_announcement_tells_who_hears_it_from_us() -> None:
    pen = Pen()
    pen.join(2)
    pen.join(3)
    stage = Stage(pen, 1)
    assert stage.replica.announcer.compose(stage.replica.clock, ()).connected_hash == b""
    stage.connect(3, 2)
    assert broadcasts(untimed(stage.wait(10.0)))[-1].connected_hash == hash_connected_members(
        key(each).peer_id for each in (1, 2, 3)
    )
    stage.disconnect(2)
    assert broadcasts(untimed(stage.wait(10.0)))[-1].connected_hash == hash_connected_members(
        key(each).peer_id for each in (1, 3)
    )
