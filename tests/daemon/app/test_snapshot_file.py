"""Tests that starting from a snapshot yields the same state as replaying all events."""

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from coterie.app import snapshot_file
from coterie.app.data_directory import SNAPSHOT_FILE
from coterie.app.snapshot_file import SnapshotFile
from coterie.node.store.errors import StoreFailed
from coterie.node.store.sqlite import SqliteStore
from coterie_protocols.clock.event import Event
from coterie_protocols.replica.replica import Replica
from coterie_protocols.replica.settings import ReplicaSettings
from protocols.builders import cancel, key
from protocols.histories import History, random_moves
from protocols.removal_vectors import ANNA, CARL, build_coterie
from protocols.replica_harness import SCHEDULING


class SnapshotHarness:
    """The part of a daemon that loads and writes the snapshot."""

    def __init__(self, directory: Path, coterie: str, me: int = 1) -> None:
        self.store = SqliteStore(directory / "coterie.db")
        self.snapshot = SnapshotFile(directory, key(me), self.store)
        self.replica = Replica(key(1), coterie, self.store, ReplicaSettings("one", SCHEDULING), Random(0))
        self.taken: list[bytes] = []
        load = self.replica.load

        def record_load(events: Iterator[bytes], *others: object) -> None:
            self.taken = list(events)
            load(self.taken, *others)

        self.replica.load = record_load
        self.snapshot.load(self.replica)

    def apply_events(self, events: Sequence[Event]) -> None:
        """Store and apply events that are already validated."""
        self.store.append(events)
        for event in events:
            self.replica.clock.restore(event)
            self.replica.state.apply(event)
            self.replica._credentials.add_event(event)

    def dump_state(self) -> dict[str, object]:
        """Return the replica's state for comparison."""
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
        """Close the store, first writing a snapshot if `clean` is set."""
        if clean:
            self.snapshot.write(self.replica)
        self.store.close()


@pytest.mark.parametrize("seed", range(6))
def test_daemon_resumes_from_the_previous_snapshot(tmp_path: Path, seed: int) -> None:
    events = History(random_moves(seed, 120)).pen.events
    half = len(events) // 2
    first = SnapshotHarness(tmp_path, events[0].cid)
    first.apply_events(events[:half])
    first.stop()
    second = SnapshotHarness(tmp_path, events[0].cid)
    assert second.taken == []
    second.apply_events(events[half:])
    expected = second.dump_state()
    second.stop(clean=False)
    third = SnapshotHarness(tmp_path, events[0].cid)  # replays the events that the second daemon did not snapshot
    assert third.taken == [event.data for event in events[half:]]
    assert third.dump_state() == expected
    third.stop(clean=False)
    (tmp_path / SNAPSHOT_FILE).unlink()
    fresh = SnapshotHarness(tmp_path, events[0].cid)
    assert fresh.dump_state() == expected
    fresh.stop()


@pytest.fixture
def stopped(tmp_path: Path) -> History:
    """The history of a daemon that stopped cleanly."""
    history = History(random_moves(1, 40))
    daemon = SnapshotHarness(tmp_path, history.pen.coterie)
    daemon.apply_events(history.pen.events)
    daemon.stop()
    return history


def replayed(directory: Path, history: History, me: int = 1) -> int:
    """Start a daemon and return the number of events that it replayed."""
    daemon = SnapshotHarness(directory, history.pen.coterie, me)
    daemon.stop(clean=False)
    return len(daemon.taken)


def test_restored_runs_accept_new_events(tmp_path: Path, stopped: History) -> None:
    daemon = SnapshotHarness(tmp_path, stopped.pen.coterie)
    runs = daemon.replica.state.runs
    assert runs
    for run in runs:
        daemon.apply_events([stopped.pen.write(1, cancel(run.id))])
        assert daemon.replica.state.run(run.id).cancels
    daemon.stop()


def test_restored_runs_can_be_unloaded(tmp_path: Path) -> None:
    events = History(random_moves(0, 200)).pen.events
    first = SnapshotHarness(tmp_path, events[0].cid)
    first.apply_events(events)
    expected = first.dump_state()
    first.stop()
    second = SnapshotHarness(tmp_path, events[0].cid)
    state = second.replica.state
    state._loaded._changed_max = 0
    for _ in state.runs:
        state.unload_ended(saved=True)
    assert not all(run.is_loaded for run in state.runs)
    assert second.dump_state() == expected
    second.stop()


def test_corrupt_snapshot_is_ignored(tmp_path: Path, stopped: History) -> None:
    original = (tmp_path / SNAPSHOT_FILE).read_bytes()
    for offset in (0, 40, 70, 100, len(original) - 1):
        (tmp_path / SNAPSHOT_FILE).write_bytes(
            original[:offset] + bytes([original[offset] ^ 1]) + original[offset + 1 :]
        )
        assert replayed(tmp_path, stopped) == len(stopped.pen.events)
    for part in (b"", original[:100], original[:-1]):
        (tmp_path / SNAPSHOT_FILE).write_bytes(part)
        assert replayed(tmp_path, stopped) == len(stopped.pen.events)


def test_snapshot_of_another_key_is_ignored(tmp_path: Path, stopped: History) -> None:
    assert replayed(tmp_path, stopped, me=2) == len(stopped.pen.events)


def test_snapshot_of_another_code_version_is_ignored(
    tmp_path: Path, stopped: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert replayed(tmp_path, stopped) == 0
    monkeypatch.setattr(snapshot_file, "_code", lambda: bytes(32))
    assert replayed(tmp_path, stopped) == len(stopped.pen.events)


def test_snapshot_records_the_code_version_at_startup(
    tmp_path: Path, stopped: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    running = SnapshotHarness(tmp_path, stopped.pen.coterie)
    monkeypatch.setattr(snapshot_file, "_code", lambda: bytes(32))
    running.stop()
    assert replayed(tmp_path, stopped) == len(stopped.pen.events)


def test_snapshot_of_another_store_is_ignored(tmp_path: Path, stopped: History) -> None:
    (tmp_path / "coterie.db").unlink()
    older = SnapshotHarness(tmp_path, stopped.pen.coterie)
    older.apply_events(stopped.pen.events[:9])
    older.stop(clean=False)
    assert replayed(tmp_path, stopped) == 9


def test_corrupt_event_is_detected_despite_a_snapshot(tmp_path: Path, stopped: History) -> None:
    with closing(sqlite3.connect(tmp_path / "coterie.db")) as connection, connection:
        connection.execute("UPDATE event SET data = x'00' WHERE position = 3")
    connection.close()
    with pytest.raises(StoreFailed, match="position 3"):
        SnapshotHarness(tmp_path, stopped.pen.coterie)


def test_replaying_many_events_writes_a_snapshot_immediately(
    tmp_path: Path, stopped: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / SNAPSHOT_FILE).unlink()
    monkeypatch.setattr(snapshot_file, "EVENTS_AFTER_MAX", 10)
    assert replayed(tmp_path, stopped) == len(stopped.pen.events)
    assert replayed(tmp_path, stopped) == 0


def test_snapshot_preserves_removal_events(tmp_path: Path) -> None:
    author = build_coterie()
    removal = author.remove(ANNA, CARL)
    first = SnapshotHarness(tmp_path, author.coterie)
    first.apply_events(author.events)
    first.stop()
    second = SnapshotHarness(tmp_path, author.coterie)
    assert second.taken == []
    former = second.replica.state.authority.former[key(CARL).peer_id]
    assert second.replica._credentials.get_revocation(former.event) == removal
    invalidated = author.write(CARL, parents=[author.genesis])
    second.apply_events([invalidated])
    assert second.replica.clock.is_after_removal(invalidated.header)
    second.stop()
