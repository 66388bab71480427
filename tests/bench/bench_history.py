"""Benchmark of a long history: memory and disk space per finished run, and startup CPU time."""

import gc
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from random import Random

import psutil

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from bench.histories import make_history
from coterie.app.snapshot_file import SnapshotFile
from coterie.node.store.sqlite import SqliteStore
from coterie_protocols.clock.event import Event
from coterie_protocols.identity import SigningKey
from coterie_protocols.replica.replica import Replica
from coterie_protocols.replica.settings import ReplicaSettings
from coterie_protocols.scheduling.settings import SchedulerSettings

EVENTS = {Effort.QUICK: 20_000, Effort.NORMAL: 60_000, Effort.LONG: 270_000}
GOAL_KB = 3.0
GOAL_DISK_KB = 10.0
"""At this size, 30 days of 1,000 runs per day take 300 MB."""
GOAL_START_S = 2.0
BATCH = 5_000


def new_replica(key: SigningKey, coterie: Event, store: SqliteStore) -> Replica:
    """Create an empty replica with no job slots."""
    settings = ReplicaSettings("bench", SchedulerSettings(labels=frozenset(), slots=0))
    return Replica(key, coterie.cid, store, settings, Random(1))


def measure_growth_kb(replica: Replica, events: Sequence[Event]) -> float:
    """Return the memory per run in the second half of a history. The first half includes fixed costs."""
    memory, runs = list[int](), list[int]()
    for part in (events[: len(events) // 2], events[len(events) // 2 :]):
        replica.load(event.data for event in part)
        gc.collect()
        memory.append(psutil.Process().memory_info().rss)
        runs.append(len(replica.state.runs))
    return (memory[1] - memory[0]) / (runs[1] - runs[0]) / 1e3


def time_startup(folder: Path, key: SigningKey, coterie: Event) -> float:
    """Return the CPU time that the replica needs to start."""
    with closing(SqliteStore(folder / "coterie.db")) as store:
        replica, snapshot = new_replica(key, coterie, store), SnapshotFile(folder, key, store)
        start_time = time.process_time()
        snapshot.load(replica)
        cpu_s = time.process_time() - start_time
        snapshot.write(replica)
    return cpu_s


def measure(effort: Effort) -> Iterator[Figure]:
    """Measure memory first, because reuse of freed memory would hide the growth."""
    history = make_history(EVENTS[effort])
    events, key = [*history.entries, *history.events], history.joiner
    with tempfile.TemporaryDirectory() as name:
        with closing(SqliteStore(Path(name) / "coterie.db")) as store:
            for at in range(0, len(events), BATCH):
                store.append(events[at : at + BATCH])
            replica = new_replica(key, events[0], store)
            yield Figure(
                what="memory per finished run", value=measure_growth_kb(replica, events), unit="KB", goal=GOAL_KB
            )
            count = len(replica.state.runs)
        size = (Path(name) / "coterie.db").stat().st_size
        yield Figure(what="disk space per finished run", value=size / count / 1e3, unit="KB", goal=GOAL_DISK_KB)
        from_events, from_snapshot = (time_startup(Path(name), key, events[0]) for _ in range(2))
    yield Figure(
        what=f"a start with {count:,} runs of four jobs",
        value=from_snapshot,
        unit="s of CPU time",
        goal=GOAL_START_S,
        floor=from_events,
        floor_is="replaying all events",
    )


if __name__ == "__main__":
    main(measure)
