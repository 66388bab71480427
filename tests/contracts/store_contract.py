"""Contract tests for `Store`. Test modules run each check in `CONTRACT` against their own implementation."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from random import Random
from typing import Final

import pytest

from contracts.event_factory import (
    compute_frontier,
    get_cids,
    make_genesis,
    make_history,
    make_next_event,
    make_signing_key,
)
from coterie.node.ports.events import Store
from coterie_protocols.clock.event import Event, Frontier, Tip, decode_event_untrusted, shorten_frontier
from coterie_protocols.clock.partial_snapshot import PartialSnapshot
from coterie_protocols.encoding import get_event_digest
from coterie_protocols.identity import PeerId

FRAME_BYTES: Final = 4096


def read_all_missing(store: Store, have: Frontier, bytes_max: int = FRAME_BYTES) -> list[Event]:
    """Return all events that `store` would send to a peer whose frontier is `have`, reading frame by frame."""
    after, events, short_frontier = 0, list[Event](), shorten_frontier(have)
    while True:
        after, frame = store.read_missing(short_frontier, after, bytes_max)
        if not frame:
            return events
        events += [decode_event_untrusted(data, verify=False) for data in frame]


def read_stored_events(store: Store) -> list[Event]:
    return [decode_event_untrusted(data, verify=False) for data in store.replay()]


def check_new_store_is_empty(store: Store) -> None:
    assert store.count() == 0
    assert list(store.replay()) == []
    assert store.read_missing((), 0, FRAME_BYTES) == (0, [])
    assert store.header(make_genesis().cid) is None
    assert store.get_metadata("anything") is None


def check_replay_returns_exact_bytes_in_insertion_order(store: Store) -> None:
    events = make_history(30)
    store.append(events[:10])
    for event in events[10:]:
        store.append([event])
    assert list(store.replay()) == [event.data for event in events]
    assert store.count() == 30
    assert [store.header(event.cid) for event in events] == [event.header for event in events]


def check_duplicate_events_are_skipped(store: Store) -> None:
    events = make_history(12)
    store.append(events[:8])
    store.append([*events[4:8], events[9 - 1], events[8], *events[9:], events[0]])
    store.append([])
    assert get_cids(read_stored_events(store)) == get_cids(events)
    assert store.count() == 12


def check_both_events_of_a_fork_are_stored(store: Store) -> None:
    genesis = make_genesis()
    first = make_next_event(2, genesis, None, [genesis])
    left, right = (make_next_event(2, genesis, first, [genesis], reason) for reason in ("left", "right"))
    store.append([genesis, first, left])
    store.append([right])
    assert left.header.seq == right.header.seq
    assert get_cids(read_stored_events(store)) == get_cids([genesis, first, left, right])
    assert store.header(left.cid) == left.header
    assert store.header(right.cid) == right.header


def check_event_without_prev_rolls_back_the_batch(store: Store) -> None:
    genesis = make_genesis()
    first = make_next_event(2, genesis, None, [genesis])
    second = make_next_event(2, genesis, first, [genesis])
    store.append([genesis])
    with pytest.raises(ValueError, match="does not follow"):
        store.append([make_next_event(3, genesis, None, [genesis]), second])
    assert get_cids(read_stored_events(store)) == [genesis.cid]
    assert store.count() == 1
    store.append([first, second])
    assert store.count() == 3
    gap = replace(make_next_event(2, genesis, second, [genesis]).header, seq=9)
    with pytest.raises(ValueError, match="does not follow"):
        store.append([Event(gap, (), b"")])
    wrong_author = replace(make_next_event(2, genesis, second, [genesis]).header, author=make_signing_key(3).peer_id)
    with pytest.raises(ValueError, match="does not follow"):
        store.append([Event(wrong_author, (), b"")])
    assert store.count() == 3


def check_branch_may_start_in_pruned_history(store: Store) -> None:
    """An author that was restored from an old backup writes such a branch."""
    genesis = make_genesis()
    first = make_next_event(2, genesis, None, [genesis])
    second, lost = (make_next_event(2, genesis, first, [genesis], reason) for reason in ("known", "lost"))
    tip, branch = make_next_event(2, genesis, second, [genesis]), make_next_event(2, genesis, lost, [genesis])
    store.append([genesis, first, second, tip])
    list(store.prune({tip.header.author: 2}, lambda event: event.header.prev is None))
    store.append([branch])
    assert get_cids(read_stored_events(store)) == get_cids([genesis, first, tip, branch])


def check_replay_ignores_concurrent_appends(store: Store) -> None:
    events = make_history(700)
    store.append(events[:600])
    replayed: list[bytes] = []
    for data in store.replay():
        if len(replayed) % 100 == 0 and len(replayed) < 1000:
            store.append([events[600 + len(replayed) // 100]])
        replayed.append(data)
    assert replayed == [event.data for event in events[:600]]
    assert store.count() == 606


def check_missing_returns_events_beyond_the_frontier(store: Store) -> None:
    events = make_history(120, authors=5)
    store.append(events)
    for prefix_length in (0, 1, 7, 60, 119, 120):
        assert get_cids(read_all_missing(store, compute_frontier(events[:prefix_length]))) == get_cids(
            events[prefix_length:]
        )


def check_missing_respects_byte_limit_but_makes_progress(store: Store) -> None:
    events = make_history(20)
    store.append(events)
    after, frame = store.read_missing((), 0, 1)
    assert (after, frame) == (1, [events[0].data])
    two_events_bytes = len(events[1].data) + len(events[2].data)
    assert store.read_missing((), after, two_events_bytes) == (3, [events[1].data, events[2].data])
    assert store.read_missing((), 20, FRAME_BYTES) == (20, [])


def check_missing_resumes_with_newly_appended_events(store: Store) -> None:
    events = make_history(40)
    store.append(events[:20])
    after, frame = store.read_missing((), 0, 10**6)
    assert len(frame) == 20
    store.append(events[20:])
    assert store.read_missing((), after, 10**6) == (40, [event.data for event in events[20:]])


def check_lost_tail_is_sent_back_to_its_author(store: Store) -> None:
    events = make_history(50, authors=2)
    store.append(events)
    author_log = [event for event in events if event.header.author == make_signing_key(2).peer_id]
    have = {**compute_frontier(events), author_log[0].header.author: Tip(author_log[3].header.seq, author_log[3].cid)}
    assert get_cids(read_all_missing(store, have)) == get_cids(author_log[4:])


def check_peer_that_is_ahead_receives_nothing(store: Store) -> None:
    events = make_history(60, authors=3)
    store.append(events[:40])
    assert read_all_missing(store, compute_frontier(events)) == []


def check_tip_on_unknown_branch_covers_no_events(store: Store) -> None:
    genesis = make_genesis()
    first = make_next_event(2, genesis, None, [genesis])
    local, remote = (make_next_event(2, genesis, first, [genesis], reason) for reason in ("ours", "theirs"))
    store.append([genesis, first, local])
    have = compute_frontier([genesis, first, remote])
    assert get_cids(read_all_missing(store, have)) == get_cids([first, local])


def check_other_branches_of_a_known_fork_are_sent(store: Store) -> None:
    genesis = make_genesis()
    first = make_next_event(2, genesis, None, [genesis])
    left = [make_next_event(2, genesis, first, [genesis], "left")]
    right = [make_next_event(2, genesis, first, [genesis], "right")]
    for branch in (left, right):
        branch.append(make_next_event(2, genesis, branch[-1], [genesis], "second"))
    store.append([genesis, first, left[0], right[0], right[1], left[1]])
    author = first.header.author
    have = {genesis.header.author: Tip(1, genesis.cid)}
    assert get_cids(read_all_missing(store, {**have, author: Tip(2, right[0].cid)})) == get_cids(
        [left[0], right[1], left[1]]
    )
    assert get_cids(read_all_missing(store, {**have, author: Tip(3, left[1].cid)})) == get_cids([right[0], right[1]])
    assert get_cids(read_all_missing(store, {**have, author: Tip(1, first.cid)})) == get_cids(
        [*left[:1], *right, *left[1:]]
    )


def check_invalid_tip_covers_no_events(store: Store) -> None:
    events = make_history(30, authors=2)
    store.append(events)
    first_author, second_author = make_signing_key(1).peer_id, make_signing_key(2).peer_id
    honest = compute_frontier(events)
    first_log, second_log = (
        [event for event in events if event.header.author == author] for author in (first_author, second_author)
    )
    wrong_seq = {**honest, second_author: Tip(honest[second_author].seq - 1, honest[second_author].cid)}
    assert get_cids(read_all_missing(store, wrong_seq)) == get_cids(second_log)
    wrong_author = {**honest, second_author: Tip(1, first_log[0].cid)}
    assert get_cids(read_all_missing(store, wrong_author)) == get_cids(second_log)
    assert read_all_missing(store, {**honest, make_signing_key(9).peer_id: Tip(5, honest[first_author].cid)}) == []


def check_author_prefix_collision_hides_no_events(store: Store) -> None:
    events = make_history(40, authors=2)
    first_author, second_author = (make_signing_key(number).peer_id for number in (1, 2))
    first_log = [event for event in events if event.header.author == first_author]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("coterie_protocols.clock.event.AUTHOR_BYTES", 0)  # makes all author prefixes collide
        store.append(first_log)
        remote_frontier = {first_author: Tip(2, first_log[1].cid), second_author: Tip(100, make_genesis(7).cid)}
        assert get_cids(read_all_missing(store, remote_frontier)) == get_cids(first_log[2:])
        store.append(events[:30])
        stored_events = read_stored_events(store)
        assert get_cids(read_all_missing(store, compute_frontier(stored_events))) == []
        assert get_cids(read_all_missing(store, compute_frontier(events[:10]))) == get_cids(
            [e for e in stored_events if e not in events[:10]]
        )
        assert get_cids(read_all_missing(store, {first_author: Tip(100, make_genesis(7).cid)})) == get_cids(
            stored_events
        )


def check_metadata_is_overwritten(store: Store) -> None:
    store.set_metadata("key", "first")
    store.set_metadata("key", "second ✓")
    store.set_metadata("other", "")
    assert (store.get_metadata("key"), store.get_metadata("other"), store.get_metadata("none")) == (
        "second ✓",
        "",
        None,
    )


def check_pruning_retains_permanent_events_and_tips(store: Store) -> None:
    events = make_history(60)
    store.append(events)
    horizon = {event.header.author: 12 for event in events}
    permanent = {event.cid for event in events[::7]}
    pruned = [event for step in store.prune(horizon, lambda event: event.cid in permanent) for event in step]
    remaining = get_cids(read_stored_events(store))
    assert pruned
    assert sorted(remaining) == sorted({event.cid for event in events} - {event.cid for event in pruned})
    assert store.count() == len(remaining)
    assert all(event.header.seq <= 12 and event.cid not in permanent for event in pruned)
    assert all(store.header(event.cid) is None and store.event(event.cid) is None for event in pruned)
    assert set(compute_frontier(events).values()) <= set(compute_frontier(read_stored_events(store)).values())
    assert [event for step in store.prune(horizon, lambda event: event.cid in permanent) for event in step] == []
    newer = make_next_event(1, events[0], _find_founder_tip(events), [events[-1]])
    store.append([newer])
    assert read_all_missing(store, compute_frontier(events)) == [newer]


def _get_seq(event: Event) -> int:
    return event.header.seq


def check_log_continues_after_a_pruned_gap(store: Store) -> None:
    events = make_history(40, authors=2)
    retained = [*events[:9], *events[20:]]
    store.append(retained[:20])
    store.append(retained[20:])
    assert get_cids(read_stored_events(store)) == get_cids(retained)
    assert read_all_missing(store, compute_frontier(retained)) == []
    assert get_cids(read_all_missing(store, compute_frontier(events[:30]))) == get_cids(events[30:])
    assert sorted(get_cids(read_all_missing(store, {}))) == sorted(get_cids(retained))


def check_staged_events_are_invisible_until_swapped_in(store: Store) -> None:
    old, new = make_history(30), make_history(50, authors=4, seed=3)
    store.append(old)
    store.set_metadata("key", "value")
    position = store.get_last()[0]
    store.stage(new[:20])
    store.stage(new[20:])
    assert (get_cids(read_stored_events(store)), store.count(), store.event(new[-1].cid)) == (get_cids(old), 30, None)
    assert (store.staged.header(new[-1].cid), store.staged.event(old[-1].cid)) == (new[-1].header, None)
    store.promote_staged([new[2].cid, new[4].cid])
    assert (get_cids(read_stored_events(store)), store.count(), store.staged.event(new[0].cid)) == (
        get_cids(new),
        50,
        None,
    )
    assert (store.get_checkpoints(), store.get_metadata("key")) == ((new[2], new[4]), "value")
    assert store.event(old[-1].cid) is None
    assert len(store.read_missing((), position, 10**6)[1]) == 50, (
        "a peer in the middle of a sync must receive all events"
    )
    next_event = make_next_event(1, new[0], _find_founder_tip(new), [new[-1]])
    store.append([next_event])
    assert read_all_missing(store, compute_frontier(new)) == [next_event]


def check_select_returns_events_in_insertion_order(store: Store) -> None:
    events = make_history(30)
    store.append(events)
    requested = [events[20], events[3], make_history(5, seed=9)[4], events[8]]
    assert store.select(event.cid for event in requested) == [events[number].data for number in (3, 8, 20)]


def check_partial_snapshot_is_recorded(store: Store) -> None:
    events = make_history(20)
    snapshot = PartialSnapshot({events[3].header.author: 4}, 9, 1_000, bytes(32), (events[19].cid,))
    store.append(events[:5])
    store.stage(events)
    assert store.get_partial_snapshot() is None
    store.promote_staged((), snapshot)
    assert store.get_partial_snapshot() == snapshot
    store.stage(events)
    store.promote_staged((events[4].cid,))
    assert (store.get_partial_snapshot(), store.get_checkpoints()) == (None, (events[4],))


def check_staging_can_restart_after_discard(store: Store) -> None:
    events = make_history(20)
    store.append(events[:5])
    store.discard_staged()
    store.stage(events[:10])
    store.discard_staged()
    assert store.staged.header(events[0].cid) is None
    store.stage(events[:15])
    store.promote_staged(())
    assert get_cids(read_stored_events(store)) == get_cids(events[:15])


def check_staged_log_may_have_pruned_gaps(store: Store) -> None:
    events = make_history(60, authors=2)
    store.append(events)
    store.stage([*events[:6], *events[40:]])
    store.promote_staged(())
    assert get_cids(read_stored_events(store)) == get_cids([*events[:6], *events[40:]])
    assert read_all_missing(store, compute_frontier(events)) == []


def check_digests_cover_the_requested_range(store: Store) -> None:
    events = make_history(80, authors=2, forks=4)
    store.append(events)
    author = events[0].header.author
    for after, until in ((0, 100), (3, 17), (5, 6), (6, 6), (30, 500)):
        expected = {get_event_digest(event.cid) for event in events if _is_between(event, author, after, until)}
        assert set(store.digests(author, after, until)) == expected


def _is_between(event: Event, author: PeerId, after: int, until: int) -> bool:
    return event.header.author == author and after < event.header.seq <= until


def _find_founder_tip(events: Sequence[Event]) -> Event:
    """Return the latest event by the author of the first event."""
    return max((event for event in events if event.header.author == events[0].header.author), key=_get_seq)


def check_lowest_seqs_after_a_position(store: Store) -> None:
    events = make_history(30, authors=2)
    store.append(events)
    position = store.get_last()[0] - 10
    lowest_seqs = {event.header.author: event.header.seq for event in reversed(events[-10:])}
    assert store.get_first_seqs_after(position) == lowest_seqs
    assert store.get_first_seqs_after(store.get_last()[0]) == {}


def check_log_lengths_at_a_position(store: Store) -> None:
    events = make_history(30)
    store.append(events)
    position, digest = store.get_last()
    assert digest == get_event_digest(events[-1].cid)
    assert store.get_frontier_at(0) == ({}, 0)
    expected = {author: tip.seq for author, tip in compute_frontier(events).items()}
    assert store.get_frontier_at(position) == (expected, max(event.header.lamport for event in events))
    half = {author: tip.seq for author, tip in compute_frontier(events[:15]).items()}
    assert store.get_frontier_at(position - 15)[0] == half


CONTRACT: Final[Sequence[Callable[[Store], None]]] = (
    check_new_store_is_empty,
    check_replay_returns_exact_bytes_in_insertion_order,
    check_duplicate_events_are_skipped,
    check_both_events_of_a_fork_are_stored,
    check_branch_may_start_in_pruned_history,
    check_event_without_prev_rolls_back_the_batch,
    check_replay_ignores_concurrent_appends,
    check_missing_returns_events_beyond_the_frontier,
    check_missing_respects_byte_limit_but_makes_progress,
    check_missing_resumes_with_newly_appended_events,
    check_lost_tail_is_sent_back_to_its_author,
    check_peer_that_is_ahead_receives_nothing,
    check_tip_on_unknown_branch_covers_no_events,
    check_other_branches_of_a_known_fork_are_sent,
    check_invalid_tip_covers_no_events,
    check_author_prefix_collision_hides_no_events,
    check_metadata_is_overwritten,
    check_pruning_retains_permanent_events_and_tips,
    check_log_continues_after_a_pruned_gap,
    check_staged_events_are_invisible_until_swapped_in,
    check_select_returns_events_in_insertion_order,
    check_partial_snapshot_is_recorded,
    check_staging_can_restart_after_discard,
    check_staged_log_may_have_pruned_gaps,
    check_digests_cover_the_requested_range,
    check_lowest_seqs_after_a_position,
    check_log_lengths_at_a_position,
)


def converge(stores: Sequence[Store], random: Random, pulls_max: int) -> int:
    """Sync random pairs of stores until all have the same events, and return the number of pulls.

    Like the clock, the receiver buffers an event until its parents have arrived.
    """
    waiting: dict[int, dict[str, Event]] = {index: {} for index in range(len(stores))}
    for pulls in range(pulls_max):
        sets = [set(get_cids(read_stored_events(store))) for store in stores]
        if all(cid_set == sets[0] for cid_set in sets):
            return pulls
        target, source = random.sample(range(len(stores)), 2)
        for event in read_all_missing(stores[source], compute_frontier(read_stored_events(stores[target]))):
            waiting[target][event.cid] = event
        insert_ready(stores[target], waiting[target])
    raise AssertionError(f"not converged after {pulls_max} pulls")


def insert_ready(store: Store, waiting: dict[str, Event]) -> None:
    """Append events from `waiting` until none is left whose parents are all stored."""
    while True:
        ready = [event for event in waiting.values() if _has_all_parents(store, event)]
        if not ready:
            return
        store.append(ready)
        for event in ready:
            del waiting[event.cid]


def _has_all_parents(store: Store, event: Event) -> bool:
    header = event.header
    needed = header.parents if header.prev is None else (*header.parents, header.prev)
    return all(store.header(cid) is not None for cid in needed)
