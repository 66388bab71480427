"""Tests that the SQLite store satisfies the contract, matches the in-memory model, and converges on forks."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from contracts.event_factory import compute_frontier, get_cids, make_history, make_signing_key
from contracts.store_contract import CONTRACT, converge, insert_ready, read_all_missing, read_stored_events
from coterie.node.ports.events import Store
from coterie.node.ports.network import KnownAddress, KnownPeer
from coterie.node.store import sqlite, store_file
from coterie.node.store.database import APPLICATION_ID, open_database
from coterie.node.store.event_tables import HEADERS_MAX
from coterie.node.store.sqlite import SqliteStore
from coterie_protocols.clock.event import Event, Tip, shorten_frontier
from coterie_protocols.encoding import get_event_digest
from simulation.memory_store import MemoryStore

KNOWN_PEER = KnownPeer(
    make_signing_key(1).peer_id,
    "member",
    1_750_000_000_000,
    (KnownAddress("/dns4/a/tcp/1", "given", 1_750_000_000_000, 2, 30), KnownAddress("/ip4/127.0.0.1/tcp/1")),
    b"a record",
)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[SqliteStore]:
    opened = SqliteStore(tmp_path / "coterie.db")
    yield opened
    opened.close()


@pytest.mark.parametrize("check", CONTRACT, ids=lambda check: check.__name__)
def test_contract(store: SqliteStore, check: Callable[[Store], None]) -> None:
    check(store)


def test_data_persists_after_reopening(tmp_path: Path) -> None:
    events = make_history(50, authors=4, forks=5)
    first = SqliteStore(tmp_path / "coterie.db")
    first.append(events)
    first.set_metadata("name", "value")
    first.save_peers([KNOWN_PEER])
    first.close()
    first.close()
    reopened = SqliteStore(tmp_path / "coterie.db")
    assert get_cids(read_stored_events(reopened)) == get_cids(events)
    assert reopened.count() == 50
    assert [reopened.header(event.cid) for event in events] == [event.header for event in events]
    assert reopened.get_metadata("name") == "value"
    assert reopened.load_peers() == (KNOWN_PEER,)
    assert reopened.quick_check() == ()
    reopened.close()


def test_peers_are_replaced_and_deleted(store: SqliteStore) -> None:
    other = KnownPeer(make_signing_key(2).peer_id, "neighbour")
    store.save_peers([KNOWN_PEER, other])
    moved = replace(KNOWN_PEER, addresses=(KnownAddress("/ip4/127.0.0.1/tcp/2", "found"),))
    store.save_peers([moved], [other.peer])
    assert store.load_peers() == (moved,)


def test_headers_beyond_the_cache_are_read_from_the_file(store: SqliteStore) -> None:
    events = make_history(HEADERS_MAX + 50)
    store.append(events)
    assert [store.header(event.cid) for event in events] == [event.header for event in events]
    assert [store.header(event.cid) for event in reversed(events)] == [event.header for event in reversed(events)]


def test_others_cannot_read_the_file(store: SqliteStore, tmp_path: Path) -> None:
    store.append(make_history(3))
    assert {path.name: oct(path.stat().st_mode & 0o777) for path in tmp_path.iterdir()} == {
        "coterie.db": "0o600",
        "coterie.db-wal": "0o600",
        "coterie.db-shm": "0o600",
    }


def test_replay_reads_in_batches_and_can_be_abandoned(store: SqliteStore) -> None:
    events = make_history(600)
    store.append(events[:599])
    replay = store.replay()
    assert next(replay) == events[0].data
    store.append(events[599:])  # an open cursor would not block this, but would prevent WAL truncation
    assert store.quick_check() == ()


def test_rolled_back_append_does_not_affect_later_events(tmp_path: Path) -> None:
    events = make_history(30, authors=4)
    others = {event.header.author: event for event in events if event.header.prev is None}
    genesis, second, third, fourth = others.values()
    stray = next(event for event in events if event.header.prev == fourth.cid)
    with closing(SqliteStore(tmp_path / "coterie.db")) as store:
        store.append([genesis])
        with pytest.raises(ValueError, match="does not follow"):
            store.append([second, stray])
        store.append([third])
        store.append([second])
    with closing(SqliteStore(tmp_path / "coterie.db")) as reopened:
        assert get_cids(read_stored_events(reopened)) == get_cids([genesis, third, second])


def test_log_replacement_is_atomic(tmp_path: Path) -> None:
    old, new = make_history(40), make_history(400, seed=5)
    path = tmp_path / "coterie.db"
    with closing(SqliteStore(path)) as store:
        store.append(old)
        store.stage(new[:300])
    with closing(SqliteStore(path)) as store:  # as after a crash: staged events are discarded
        assert get_cids(read_stored_events(store)) == get_cids(old)
        assert store.staged.event(new[0].cid) is None
        store.stage(new[:300])
        store.stage(new[300:])
        store.promote_staged([new[7].cid])
    with closing(SqliteStore(path)) as store:
        assert get_cids(read_stored_events(store)) == get_cids(new)
        assert store.get_checkpoints() == (new[7],)
        assert store.quick_check() == ()


def test_staged_events_are_the_same_in_memory_and_on_disk(store: SqliteStore, monkeypatch: pytest.MonkeyPatch) -> None:
    events = make_history(200)
    author = events[-1].header.author
    hashes = sorted(
        get_event_digest(stored.cid) for stored in events if stored.header.author == author and stored.header.seq > 2
    )
    monkeypatch.setattr(sqlite, "STAGING_BUFFER_BYTES_MAX", sum(len(event.data) for event in events[:75]))
    for start in range(0, 200, 10):  # the last ones stay in memory
        store.stage(events[start : start + 10])
    assert [store.staged.event(event.cid) for event in events] == events
    assert [store.staged.header(event.cid) for event in events] == [event.header for event in events]
    assert sorted(store.staged.digests(author, 2, 1_000)) == hashes
    store.promote_staged(())
    assert get_cids(read_stored_events(store)) == get_cids(events)


def test_only_staging_commits_skip_fsync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    statements: list[str] = []

    def open_traced(path: Path) -> sqlite3.Connection:
        connection = open_database(path)
        connection.set_trace_callback(statements.append)
        return connection

    def modes() -> list[str]:
        """Return the synchronous mode of each commit since the last call."""
        commit_modes, mode = [], "FULL"
        for statement in statements:
            if statement.startswith("PRAGMA synchronous"):
                mode = statement.split()[-1]
            elif statement == "COMMIT":
                commit_modes.append(mode)
        statements.clear()
        assert mode == "FULL"
        return commit_modes

    monkeypatch.setattr(store_file, "open_database", open_traced)
    monkeypatch.setattr(sqlite, "STAGING_BUFFER_BYTES_MAX", 1)
    old, new = make_history(40), make_history(40, seed=5)
    with closing(SqliteStore(tmp_path / "coterie.db")) as store:
        store.stage(new[:20])
        modes()
        store.stage(new[20:])
        assert modes() == ["NORMAL"]
        store.append(old)
        store.stage(new[:1])
        store.promote_staged(())
        assert modes() == ["FULL", "NORMAL", "FULL"]


@pytest.mark.slow
def test_legacy_file_is_vacuumed_on_startup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, events = tmp_path / "coterie.db", make_history(3_000, authors=1)
    with closing(sqlite3.connect(path)) as connection:
        connection.execute("PRAGMA auto_vacuum = NONE")
        connection.execute(f"PRAGMA application_id = {APPLICATION_ID}")
        connection.execute("VACUUM")
    with closing(SqliteStore(path)) as store:
        store.append(events)
        assert sum(map(len, store.prune({events[0].header.author: 2_900}, lambda _: False))) == 2_900
        assert not store.reclaim_space()
    before = path.stat().st_size
    monkeypatch.setattr(store_file, "FULL_VACUUM_PAGES_MIN", 10)
    with closing(SqliteStore(path)) as store:
        assert get_cids(read_stored_events(store)) == get_cids(events[2_900:])
    assert path.stat().st_size < before / 4


def test_pruning_stops_after_log_replacement(store: SqliteStore) -> None:
    events = make_history(900)
    store.append(events)
    store.stage(events)
    steps = store.prune({event.header.author: 280 for event in events}, lambda _: False)
    assert next(steps)
    store.promote_staged(())
    assert list(steps) == []
    assert get_cids(read_stored_events(store)) == get_cids(events)


@pytest.mark.slow
def test_events_are_stored_compressed(tmp_path: Path) -> None:
    with closing(SqliteStore(tmp_path / "coterie.db")) as store:
        store.append(make_history(3_000))
    assert (tmp_path / "coterie.db").stat().st_size < 0.9 * sum(len(event.data) for event in make_history(3_000))


@st.composite
def _histories(draw: st.DrawFn) -> tuple[list[Event], list[Event], int]:
    """Generate two causally closed subsets of one forked history: the store's and the requester's."""
    count = draw(st.integers(8, 40))
    authors = draw(st.integers(2, 4))
    events = make_history(
        count, authors, draw(st.integers(0, min(6, count - authors - 2))), draw(st.integers(0, 10_000))
    )
    parts = [_select_closed_subset(events, draw(st.sets(st.integers(0, count - 1), max_size=4))) for _ in range(2)]
    return parts[0], parts[1], draw(st.sampled_from([1, 500, 4096, 10**6]))


def _select_closed_subset(events: list[Event], excluded: set[int]) -> list[Event]:
    dropped = {events[index].cid for index in excluded}
    subset: list[Event] = []
    for event in events:
        if dropped.isdisjoint((event.cid, event.header.prev, *event.header.parents)):
            subset.append(event)
        else:
            dropped.add(event.cid)
    return subset


@pytest.mark.slow
@settings(max_examples=60, suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow])
@given(_histories())
def test_missing_agrees_with_the_model(
    tmp_path_factory: pytest.TempPathFactory, drawn: tuple[list[Event], list[Event], int]
) -> None:
    local, remote, bytes_max = drawn
    model, store = MemoryStore(), SqliteStore(tmp_path_factory.mktemp("store") / "coterie.db")
    model.append(local)
    store.append(local)
    have = compute_frontier(remote)
    missing = read_all_missing(store, have, bytes_max)
    assert get_cids(missing) == get_cids(read_all_missing(model, have, bytes_max))
    short = shorten_frontier(have)
    assert store.read_missing(short, 5, bytes_max) == model.read_missing(short, 5, bytes_max)
    for event in remote[::3]:  # an honest peer reports only one tip per author
        short += shorten_frontier({event.header.author: Tip(event.header.seq, event.cid)})
    assert store.read_missing(short, 0, bytes_max) == model.read_missing(short, 0, bytes_max)
    store.close()


@pytest.mark.slow
@settings(max_examples=40)
@given(_histories(), st.booleans())
def test_two_stores_converge_after_three_alternating_pulls(
    drawn: tuple[list[Event], list[Event], int], ours_first: bool
) -> None:
    stores = (MemoryStore(), MemoryStore())
    for store, events in zip(stores, drawn[:2], strict=True):
        store.append(events)
    union = {event.cid for part in drawn[:2] for event in part}
    waiting: dict[int, dict[str, Event]] = {0: {}, 1: {}}
    for pull in range(3):
        to = (pull + ours_first) % 2
        for event in read_all_missing(stores[1 - to], compute_frontier(read_stored_events(stores[to]))):
            if stores[to].header(event.cid) is None:
                waiting[to][event.cid] = event
        insert_ready(stores[to], waiting[to])
    assert set(get_cids(read_stored_events(stores[0]))) | set(waiting[0]) == union
    assert set(get_cids(read_stored_events(stores[1]))) | set(waiting[1]) == union


@pytest.mark.parametrize("seed", range(5))
def test_forked_histories_converge_among_many(seed: int) -> None:
    random = Random(seed)
    events = make_history(60, authors=5, forks=8, seed=seed)
    stores = [MemoryStore() for _ in range(4)]
    for store in stores:
        store.append(_select_closed_subset(events, set(random.sample(range(1, 60), 5))))
    stores[0].append(events)
    converge(stores, random, pulls_max=200)
    assert stores[1].count() == 60
