"""A start takes up what the last daemon knew, and comes to the same as one that takes in all events again."""

import sqlite3
from collections.abc import Iterator, Sequence
from pathlib import Path
from random import Random

import pytest

from coterie.app import snapshot_file
from coterie.app.snapshot_file import SNAPSHOT_FILE, SnapshotFile
from coterie.store.errors import StoreFailed
from coterie.store.sqlite import SqliteStore
from coterie_protocols.clock.event import Event
from coterie_protocols.replica.replica import Replica
from coterie_protocols.replica.settings import ReplicaSettings
from protocols.building import cancel, key
from protocols.histories import History, random_moves
from protocols.removal_vectors import ANNA, CARL, coterie
from protocols.stage import SCHEDULING


class Daemon:
    """The part of a daemon that keeps a snapshot."""

    def __init__(self, folder: Path, coterie: str, me: int = 1) -> None:
        self.store = SqliteStore(folder / "coterie.db")
        self.snapshot = SnapshotFile(folder, key(me), self.store)
        self.replica = Replica(key(1), coterie, self.store, ReplicaSettings("one", SCHEDULING), Random(0))
        self.taken: list[bytes] = []
        load = self.replica.load

        def noted(events: Iterator[bytes], *others: object) -> None:
            self.taken = list(events)
            load(self.taken, *others)

        self.replica.load = noted
        self.snapshot.load(self.replica)

    def learn(self, events: Sequence[Event]) -> None:
        """Takes in events that were checked."""
        self.store.append(events)
        for event in events:
            self.replica.clock.restore(event)
            self.replica.state.apply(event)
            self.replica._credentials.add_event(event)

    def look(self) -> dict[str, object]:
        """Lists all that the replica knows, for comparison."""
        clock, state = self.replica.clock, self.replica.state
        return {
            "digest": state.digest(),
            "clock": (clock.count, clock.fingerprint, clock.heads, dict(clock.frontier), dict(clock.bytes_by_author)),
            "runs": {run.id: {task: run.get_view(task, state.authority) for task in run.specs} for run in state.runs},
            "statuses": {run.id: run.get_status(state.authority) for run in state.runs},
            "caches": state.caches,
            "lineage": self.replica.get_lineage(),
        }

    def stop(self, *, clean: bool = True) -> None:
        """Ends it."""
        if clean:
            self.snapshot.write(self.replica)
        self.store.close()


@pytest.mark.parametrize("seed", range(6))
def test_a_daemon_goes_on_where_the_last_one_stopped(tmp_path: Path, seed: int) -> None:
    events = History(random_moves(seed, 120)).pen.events
    half = len(events) // 2
    first = Daemon(tmp_path, events[0].cid)
    first.learn(events[:half])
    first.stop()
    second = Daemon(tmp_path, events[0].cid)
    assert second.taken == []
    second.learn(events[half:])
    said = second.look()
    second.stop(clean=False)
    third = Daemon(tmp_path, events[0].cid)  # which takes in what the second one left no snapshot of
    assert third.taken == [event.data for event in events[half:]]
    assert third.look() == said
    third.stop(clean=False)
    (tmp_path / SNAPSHOT_FILE).unlink()
    fresh = Daemon(tmp_path, events[0].cid)
    assert fresh.look() == said
    fresh.stop()


@pytest.fixture
def stopped(tmp_path: Path) -> History:
    """A daemon stopped after a short history."""
    history = History(random_moves(1, 40))
    daemon = Daemon(tmp_path, history.pen.coterie)
    daemon.learn(history.pen.events)
    daemon.stop()
    return history


def taken(folder: Path, history: History, me: int = 1) -> int:
    """The number of events that the next daemon takes in."""
    daemon = Daemon(folder, history.pen.coterie, me)
    daemon.stop(clean=False)
    return len(daemon.taken)


def test_its_runs_change_as_ever(tmp_path: Path, stopped: History) -> None:
    daemon = Daemon(tmp_path, stopped.pen.coterie)
    runs = daemon.replica.state.runs
    assert runs
    for run in runs:
        daemon.learn([stopped.pen.write(1, cancel(run.id))])
        assert daemon.replica.state.run(run.id).cancels
    daemon.stop()


def test_records_of_runs_are_dropped_as_ever(tmp_path: Path) -> None:
    events = History(random_moves(0, 200)).pen.events
    first = Daemon(tmp_path, events[0].cid)
    first.learn(events)
    said = first.look()
    first.stop()
    second = Daemon(tmp_path, events[0].cid)
    state = second.replica.state
    state._loaded._changed_max = 0
    for _ in state.runs:
        state.unload_ended(saved=True)
    assert not all(run.is_loaded for run in state.runs)
    assert second.look() == said
    second.stop()


def test_no_byte_may_be_changed(tmp_path: Path, stopped: History) -> None:
    whole = (tmp_path / SNAPSHOT_FILE).read_bytes()
    for at in (0, 40, 70, 100, len(whole) - 1):
        (tmp_path / SNAPSHOT_FILE).write_bytes(whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :])
        assert taken(tmp_path, stopped) == len(stopped.pen.events)
    for part in (b"", whole[:100], whole[:-1]):
        (tmp_path / SNAPSHOT_FILE).write_bytes(part)
        assert taken(tmp_path, stopped) == len(stopped.pen.events)


def test_that_of_another_key_does_not_count(tmp_path: Path, stopped: History) -> None:
    assert taken(tmp_path, stopped, me=2) == len(stopped.pen.events)


def test_that_of_other_code_does_not_count(tmp_path: Path, stopped: History, monkeypatch: pytest.MonkeyPatch) -> None:
    assert taken(tmp_path, stopped) == 0
    monkeypatch.setattr(snapshot_file, "_code", lambda: bytes(32))
    assert taken(tmp_path, stopped) == len(stopped.pen.events)


def test_a_daemon_that_was_upgraded_while_it_ran_says_which_code_it_had(
    tmp_path: Path, stopped: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    running = Daemon(tmp_path, stopped.pen.coterie)
    monkeypatch.setattr(snapshot_file, "_code", lambda: bytes(32))
    running.stop()
    assert taken(tmp_path, stopped) == len(stopped.pen.events)


def test_that_of_another_store_does_not_count(tmp_path: Path, stopped: History) -> None:
    (tmp_path / "coterie.db").unlink()
    older = Daemon(tmp_path, stopped.pen.coterie)
    older.learn(stopped.pen.events[:9])
    older.stop(clean=False)
    assert taken(tmp_path, stopped) == 9


def test_a_damaged_event_is_found_all_the_same(tmp_path: Path, stopped: History) -> None:
    with sqlite3.connect(tmp_path / "coterie.db") as connection:
        connection.execute("UPDATE event SET data = x'00' WHERE position = 3")
    connection.close()
    with pytest.raises(StoreFailed, match="position 3"):
        Daemon(tmp_path, stopped.pen.coterie)


def test_many_new_events_are_worth_a_snapshot_at_once(
    tmp_path: Path, stopped: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / SNAPSHOT_FILE).unlink()
    monkeypatch.setattr(snapshot_file, "EVENTS_AFTER_MAX", 10)
    assert taken(tmp_path, stopped) == len(stopped.pen.events)
    assert taken(tmp_path, stopped) == 0


def test_it_still_knows_why_somebody_was_removed(tmp_path: Path) -> None:
    pen = coterie()
    removal = pen.remove(ANNA, CARL)
    first = Daemon(tmp_path, pen.coterie)
    first.learn(pen.events)
    first.stop()
    second = Daemon(tmp_path, pen.coterie)
    assert second.taken == []
    former = second.replica.state.authority.former[key(CARL).peer_id]
    assert second.replica._credentials.get_revocation(former.event) == removal
    void = pen.write(CARL, parents=[pen.genesis])
    second.learn([void])
    assert second.replica.clock.is_after_removal(void.header)
    second.stop()
