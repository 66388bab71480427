"""Contract tests for `Store`. Test modules run each check in `CONTRACT` against their own implementation."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random
from typing import Final

import pytest

from contracts.event_pen import cids, follow, found, frontier, history, signing_key
from coterie.ports.events import Store
from coterie_protocols.clock.event import Event, Frontier, Tip, decode_event_untrusted, shortened
from coterie_protocols.clock.excerpt import Excerpt
from coterie_protocols.encoding import event_digest
from coterie_protocols.identity import PeerId

FRAME_BYTES: Final = 4096


def all_missing(store: Store, have: Frontier, bytes_max: int = FRAME_BYTES) -> list[Event]:
    """Return all events that `store` would send to a peer whose frontier is `have`, reading frame by frame."""
    after, events, short_frontier = 0, list[Event](), shortened(have)
    while True:
        after, frame = store.missing(short_frontier, after, bytes_max)
        if not frame:
            return events
        events += [decode_event_untrusted(data, verify=False) for data in frame]


def stored(store: Store) -> list[Event]:
    return [decode_event_untrusted(data, verify=False) for data in store.replay()]


def an_empty_store_holds_nothing(store: Store) -> None:
    assert store.count() == 0
    assert list(store.replay()) == []
    assert store.missing((), 0, FRAME_BYTES) == (0, [])
    assert store.header(found().cid) is None
    assert store.noted("anything") is None


def exact_bytes_come_back_in_the_order_of_insertion(store: Store) -> None:
    events = history(30)
    store.append(events[:10])
    for event in events[10:]:
        store.append([event])
    assert list(store.replay()) == [event.data for event in events]
    assert store.count() == 30
    assert [store.header(event.cid) for event in events] == [event.header for event in events]


def an_event_already_held_is_passed_over(store: Store) -> None:
    events = history(12)
    store.append(events[:8])
    store.append([*events[4:8], events[9 - 1], events[8], *events[9:], events[0]])
    store.append([])
    assert cids(stored(store)) == cids(events)
    assert store.count() == 12


def both_events_of_a_fork_are_kept(store: Store) -> None:
    genesis = found()
    first = follow(2, genesis, None, [genesis])
    left, right = (follow(2, genesis, first, [genesis], reason) for reason in ("left", "right"))
    store.append([genesis, first, left])
    store.append([right])
    assert left.header.seq == right.header.seq
    assert cids(stored(store)) == cids([genesis, first, left, right])
    assert store.header(left.cid) == left.header
    assert store.header(right.cid) == right.header


def an_event_without_its_prev_is_our_bug_and_nothing_of_the_batch_stays(store: Store) -> None:
    genesis = found()
    first = follow(2, genesis, None, [genesis])
    second = follow(2, genesis, first, [genesis])
    store.append([genesis])
    with pytest.raises(ValueError, match="does not follow"):
        store.append([follow(3, genesis, None, [genesis]), second])
    assert cids(stored(store)) == [genesis.cid]
    assert store.count() == 1
    store.append([first, second])
    assert store.count() == 3
    gap = replace(follow(2, genesis, second, [genesis]).header, seq=9)
    with pytest.raises(ValueError, match="does not follow"):
        store.append([Event(gap, (), b"")])
    wrong_author = replace(follow(2, genesis, second, [genesis]).header, author=signing_key(3).peer_id)
    with pytest.raises(ValueError, match="does not follow"):
        store.append([Event(wrong_author, (), b"")])
    assert store.count() == 3


def a_branch_may_begin_where_others_forgot(store: Store) -> None:
    """An author that was restored from an old backup writes such a branch."""
    genesis = found()
    first = follow(2, genesis, None, [genesis])
    second, lost = (follow(2, genesis, first, [genesis], reason) for reason in ("known", "lost"))
    tip, branch = follow(2, genesis, second, [genesis]), follow(2, genesis, lost, [genesis])
    store.append([genesis, first, second, tip])
    list(store.forget({tip.header.author: 2}, lambda event: event.header.prev is None))
    store.append([branch])
    assert cids(stored(store)) == cids([genesis, first, tip, branch])


def replay_shows_what_was_there_when_it_began(store: Store) -> None:
    events = history(700)
    store.append(events[:600])
    replayed: list[bytes] = []
    for data in store.replay():
        if len(replayed) % 100 == 0 and len(replayed) < 1000:
            store.append([events[600 + len(replayed) // 100]])
        replayed.append(data)
    assert replayed == [event.data for event in events[:600]]
    assert store.count() == 606


def missing_is_what_the_frontier_does_not_cover(store: Store) -> None:
    events = history(120, authors=5)
    store.append(events)
    for prefix_length in (0, 1, 7, 60, 119, 120):
        assert cids(all_missing(store, frontier(events[:prefix_length]))) == cids(events[prefix_length:])


def missing_keeps_to_the_bytes_but_never_stands_still(store: Store) -> None:
    events = history(20)
    store.append(events)
    after, frame = store.missing((), 0, 1)
    assert (after, frame) == (1, [events[0].data])
    two_events_bytes = len(events[1].data) + len(events[2].data)
    assert store.missing((), after, two_events_bytes) == (3, [events[1].data, events[2].data])
    assert store.missing((), 20, FRAME_BYTES) == (20, [])


def missing_goes_on_with_what_was_appended_meanwhile(store: Store) -> None:
    events = history(40)
    store.append(events[:20])
    after, frame = store.missing((), 0, 10**6)
    assert len(frame) == 20
    store.append(events[20:])
    assert store.missing((), after, 10**6) == (40, [event.data for event in events[20:]])


def a_lost_tail_is_sent_back_to_its_author(store: Store) -> None:
    events = history(50, authors=2)
    store.append(events)
    author_log = [event for event in events if event.header.author == signing_key(2).peer_id]
    have = {**frontier(events), author_log[0].header.author: Tip(author_log[3].header.seq, author_log[3].cid)}
    assert cids(all_missing(store, have)) == cids(author_log[4:])


def who_is_ahead_of_us_gets_nothing_back(store: Store) -> None:
    events = history(60, authors=3)
    store.append(events[:40])
    assert all_missing(store, frontier(events)) == []


def a_tip_on_an_unknown_branch_covers_nothing_of_its_author(store: Store) -> None:
    genesis = found()
    first = follow(2, genesis, None, [genesis])
    local, remote = (follow(2, genesis, first, [genesis], reason) for reason in ("ours", "theirs"))
    store.append([genesis, first, local])
    have = frontier([genesis, first, remote])
    assert cids(all_missing(store, have)) == cids([first, local])


def of_a_known_fork_all_but_the_named_branch_is_sent(store: Store) -> None:
    genesis = found()
    first = follow(2, genesis, None, [genesis])
    left = [follow(2, genesis, first, [genesis], "left")]
    right = [follow(2, genesis, first, [genesis], "right")]
    for branch in (left, right):
        branch.append(follow(2, genesis, branch[-1], [genesis], "second"))
    store.append([genesis, first, left[0], right[0], right[1], left[1]])
    author = first.header.author
    have = {genesis.header.author: Tip(1, genesis.cid)}
    assert cids(all_missing(store, {**have, author: Tip(2, right[0].cid)})) == cids([left[0], right[1], left[1]])
    assert cids(all_missing(store, {**have, author: Tip(3, left[1].cid)})) == cids([right[0], right[1]])
    assert cids(all_missing(store, {**have, author: Tip(1, first.cid)})) == cids([*left[:1], *right, *left[1:]])


def a_lying_tip_covers_nothing(store: Store) -> None:
    events = history(30, authors=2)
    store.append(events)
    first_author, second_author = signing_key(1).peer_id, signing_key(2).peer_id
    honest = frontier(events)
    first_log, second_log = (
        [event for event in events if event.header.author == author] for author in (first_author, second_author)
    )
    wrong_seq = {**honest, second_author: Tip(honest[second_author].seq - 1, honest[second_author].cid)}
    assert cids(all_missing(store, wrong_seq)) == cids(second_log)
    wrong_author = {**honest, second_author: Tip(1, first_log[0].cid)}
    assert cids(all_missing(store, wrong_author)) == cids(second_log)
    assert all_missing(store, {**honest, signing_key(9).peer_id: Tip(5, honest[first_author].cid)}) == []


def authors_that_look_alike_hide_nothing_of_each_other(store: Store) -> None:
    events = history(40, authors=2)
    first_author, second_author = (signing_key(number).peer_id for number in (1, 2))
    first_log = [event for event in events if event.header.author == first_author]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("coterie_protocols.clock.event.AUTHOR_BYTES", 0)  # makes all author prefixes collide
        store.append(first_log)
        remote_frontier = {first_author: Tip(2, first_log[1].cid), second_author: Tip(100, found(7).cid)}
        assert cids(all_missing(store, remote_frontier)) == cids(first_log[2:])
        store.append(events[:30])
        stored_events = stored(store)
        assert cids(all_missing(store, frontier(stored_events))) == []
        assert cids(all_missing(store, frontier(events[:10]))) == cids(
            [e for e in stored_events if e not in events[:10]]
        )
        assert cids(all_missing(store, {first_author: Tip(100, found(7).cid)})) == cids(stored_events)


def notes_are_replaced(store: Store) -> None:
    store.note("key", "first")
    store.note("key", "second ✓")
    store.note("other", "")
    assert (store.noted("key"), store.noted("other"), store.noted("none")) == ("second ✓", "", None)


def what_is_forgotten_is_gone_but_for_what_lasts_and_the_ends_of_logs(store: Store) -> None:
    events = history(60)
    store.append(events)
    horizon = {event.header.author: 12 for event in events}
    permanent = {event.cid for event in events[::7]}
    pruned = [event for step in store.forget(horizon, lambda event: event.cid in permanent) for event in step]
    remaining = cids(stored(store))
    assert pruned
    assert sorted(remaining) == sorted({event.cid for event in events} - {event.cid for event in pruned})
    assert store.count() == len(remaining)
    assert all(event.header.seq <= 12 and event.cid not in permanent for event in pruned)
    assert all(store.header(event.cid) is None and store.event(event.cid) is None for event in pruned)
    assert set(frontier(events).values()) <= set(frontier(stored(store)).values())
    assert [event for step in store.forget(horizon, lambda event: event.cid in permanent) for event in step] == []
    newer = follow(1, events[0], _last_of(events), [events[-1]])
    store.append([newer])
    assert all_missing(store, frontier(events)) == [newer]


def _seq(event: Event) -> int:
    return event.header.seq


def a_log_goes_on_after_events_that_others_forgot(store: Store) -> None:
    events = history(40, authors=2)
    retained = [*events[:9], *events[20:]]
    store.append(retained[:20])
    store.append(retained[20:])
    assert cids(stored(store)) == cids(retained)
    assert all_missing(store, frontier(retained)) == []
    assert cids(all_missing(store, frontier(events[:30]))) == cids(events[30:])
    assert sorted(cids(all_missing(store, {}))) == sorted(cids(retained))


def what_is_stored_aside_shows_nowhere_until_it_takes_the_place_of_all(store: Store) -> None:
    old, new = history(30), history(50, authors=4, seed=3)
    store.append(old)
    store.note("key", "value")
    position = store.last()[0]
    store.set_aside(new[:20])
    store.set_aside(new[20:])
    assert (cids(stored(store)), store.count(), store.event(new[-1].cid)) == (cids(old), 30, None)
    assert (store.aside.header(new[-1].cid), store.aside.event(old[-1].cid)) == (new[-1].header, None)
    store.swap_aside([new[2].cid, new[4].cid])
    assert (cids(stored(store)), store.count(), store.aside.event(new[0].cid)) == (cids(new), 50, None)
    assert (store.forgotten(), store.noted("key")) == ((new[2], new[4]), "value")
    assert store.event(old[-1].cid) is None
    assert len(store.missing((), position, 10**6)[1]) == 50, "a peer in the middle of a sync must receive all events"
    next_event = follow(1, new[0], _last_of(new), [new[-1]])
    store.append([next_event])
    assert all_missing(store, frontier(new)) == [next_event]


def it_selects_events_in_the_order_of_insertion(store: Store) -> None:
    events = history(30)
    store.append(events)
    requested = [events[20], events[3], history(5, seed=9)[4], events[8]]
    assert store.select(event.cid for event in requested) == [events[number].data for number in (3, 8, 20)]


def it_knows_whether_it_has_an_excerpt_only(store: Store) -> None:
    events = history(20)
    snapshot = Excerpt({events[3].header.author: 4}, 9, 1_000, bytes(32), (events[19].cid,))
    store.append(events[:5])
    store.set_aside(events)
    assert store.excerpt() is None
    store.swap_aside((), snapshot)
    assert store.excerpt() == snapshot
    store.set_aside(events)
    store.swap_aside((events[4].cid,))
    assert (store.excerpt(), store.forgotten()) == (None, (events[4],))


def what_was_dropped_aside_can_be_begun_anew(store: Store) -> None:
    events = history(20)
    store.append(events[:5])
    store.drop_aside()
    store.set_aside(events[:10])
    store.drop_aside()
    assert store.aside.header(events[0].cid) is None
    store.set_aside(events[:15])
    store.swap_aside(())
    assert cids(stored(store)) == cids(events[:15])


def a_clock_aside_may_lack_what_others_forgot(store: Store) -> None:
    events = history(60, authors=2)
    store.append(events)
    store.set_aside([*events[:6], *events[40:]])
    store.swap_aside(())
    assert cids(stored(store)) == cids([*events[:6], *events[40:]])
    assert all_missing(store, frontier(events)) == []


def it_lists_the_hashes_of_a_part_of_a_log(store: Store) -> None:
    events = history(80, authors=2, forks=4)
    store.append(events)
    author = events[0].header.author
    for after, until in ((0, 100), (3, 17), (5, 6), (6, 6), (30, 500)):
        expected = {event_digest(event.cid) for event in events if _is_between(event, author, after, until)}
        assert set(store.digests(author, after, until)) == expected


def _is_between(event: Event, author: PeerId, after: int, until: int) -> bool:
    return event.header.author == author and after < event.header.seq <= until


def _last_of(events: Sequence[Event]) -> Event:
    """Return the latest event by the author of the first event."""
    return max((event for event in events if event.header.author == events[0].header.author), key=_seq)


def it_knows_what_came_after_a_position(store: Store) -> None:
    events = history(30, authors=2)
    store.append(events)
    position = store.last()[0] - 10
    lowest_seqs = {event.header.author: event.header.seq for event in reversed(events[-10:])}
    assert store.since(position) == lowest_seqs
    assert store.since(store.last()[0]) == {}


def it_knows_how_far_each_log_went_at_a_position(store: Store) -> None:
    events = history(30)
    store.append(events)
    position, digest = store.last()
    assert digest == event_digest(events[-1].cid)
    assert store.known_at(0) == ({}, 0)
    expected = {author: tip.seq for author, tip in frontier(events).items()}
    assert store.known_at(position) == (expected, max(event.header.lamport for event in events))
    half = {author: tip.seq for author, tip in frontier(events[:15]).items()}
    assert store.known_at(position - 15)[0] == half


CONTRACT: Final[Sequence[Callable[[Store], None]]] = (
    an_empty_store_holds_nothing,
    exact_bytes_come_back_in_the_order_of_insertion,
    an_event_already_held_is_passed_over,
    both_events_of_a_fork_are_kept,
    a_branch_may_begin_where_others_forgot,
    an_event_without_its_prev_is_our_bug_and_nothing_of_the_batch_stays,
    replay_shows_what_was_there_when_it_began,
    missing_is_what_the_frontier_does_not_cover,
    missing_keeps_to_the_bytes_but_never_stands_still,
    missing_goes_on_with_what_was_appended_meanwhile,
    a_lost_tail_is_sent_back_to_its_author,
    who_is_ahead_of_us_gets_nothing_back,
    a_tip_on_an_unknown_branch_covers_nothing_of_its_author,
    of_a_known_fork_all_but_the_named_branch_is_sent,
    a_lying_tip_covers_nothing,
    authors_that_look_alike_hide_nothing_of_each_other,
    notes_are_replaced,
    what_is_forgotten_is_gone_but_for_what_lasts_and_the_ends_of_logs,
    a_log_goes_on_after_events_that_others_forgot,
    what_is_stored_aside_shows_nowhere_until_it_takes_the_place_of_all,
    it_selects_events_in_the_order_of_insertion,
    it_knows_whether_it_has_an_excerpt_only,
    what_was_dropped_aside_can_be_begun_anew,
    a_clock_aside_may_lack_what_others_forgot,
    it_lists_the_hashes_of_a_part_of_a_log,
    it_knows_what_came_after_a_position,
    it_knows_how_far_each_log_went_at_a_position,
)


def converge(stores: Sequence[Store], random: Random, pulls_max: int) -> int:
    """Sync random pairs of stores until all have the same events, and return the number of pulls.

    Like the clock, the receiver buffers an event until its parents have arrived.
    """
    waiting: dict[int, dict[str, Event]] = {index: {} for index in range(len(stores))}
    for pulls in range(pulls_max):
        sets = [set(cids(stored(store))) for store in stores]
        if all(cid_set == sets[0] for cid_set in sets):
            return pulls
        target, source = random.sample(range(len(stores)), 2)
        for event in all_missing(stores[source], frontier(stored(stores[target]))):
            waiting[target][event.cid] = event
        insert_ready(stores[target], waiting[target])
    raise AssertionError(f"not converged after {pulls_max} pulls")


def insert_ready(store: Store, waiting: dict[str, Event]) -> None:
    """Append events from `waiting` until none is left whose parents are all stored."""
    while True:
        ready = [event for event in waiting.values() if _lacks_nothing(store, event)]
        if not ready:
            return
        store.append(ready)
        for event in ready:
            del waiting[event.cid]


def _lacks_nothing(store: Store, event: Event) -> bool:
    header = event.header
    needed = header.parents if header.prev is None else (*header.parents, header.prev)
    return all(store.header(cid) is not None for cid in needed)
