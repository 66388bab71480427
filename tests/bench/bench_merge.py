"""Benchmark of merging a remote log on one core: decode, verify, order, apply and store.

A replica receives frames of about 200 events, as in a sync, and saves them to a real store in one transaction per
frame. The floor is one bare signature check per event plus a bare insert of the same bytes.
"""

import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from random import Random

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_store import time_bare_checks, time_bare_commits
from bench.figures import Effort, Figure, main
from bench.histories import History, make_history
from coterie.node.store.sqlite import SqliteStore
from coterie_protocols.clock.clock import EmptyEventReader
from coterie_protocols.clock.event import Event
from coterie_protocols.effects import Save
from coterie_protocols.identity import SigningKey
from coterie_protocols.replica.replica import Replica
from coterie_protocols.replica.settings import ReplicaSettings
from coterie_protocols.scheduling.settings import SchedulerSettings
from coterie_protocols.stimuli import FrameReceived, Instant
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import Events

EVENTS = {Effort.QUICK: 5_000, Effort.NORMAL: 20_000, Effort.LONG: 100_000}
ROUNDS = {Effort.QUICK: 1, Effort.NORMAL: 3, Effort.LONG: 3}
FRAME_EVENTS = 200
TIMES_FLOOR_MAX = 7.5


def make_replica(key: SigningKey, events: Sequence[Event], stored: SqliteStore | EmptyEventReader) -> Replica:
    """Create a replica that knows only the members."""
    settings = ReplicaSettings("merger", SchedulerSettings(labels=frozenset(("linux",)), slots=2))
    replica = Replica(key, events[0].cid, stored, settings, Random(1))
    replica.load(event.data for event in events)
    replica.start(Instant(0.0, 0), ())
    replica.handle(FrameReceived(key.peer_id, b""), Instant(100.0, 0))  # skip past the recovery period
    return replica


def encode_frames(events: Sequence[Event]) -> list[bytes]:
    """Encode the events as sync frames."""
    batches = [events[start : start + FRAME_EVENTS] for start in range(0, len(events), FRAME_EVENTS)]
    return [encode_message(Events(tuple(event.data for event in batch))) for batch in batches]


def time_merge(history: History, path: Path) -> tuple[float, float]:
    """Return the wall-clock and CPU seconds until the joining peer has stored all events."""
    with closing(SqliteStore(path)) as store:
        store.append(history.entries)
        replica = make_replica(history.joiner, history.entries, store)
        frames = encode_frames(history.events)
        sender = history.entries[0].header.author
        start, start_cpu = time.perf_counter(), time.process_time()
        for frame in frames:
            effects = replica.handle(FrameReceived(sender, frame), Instant(100.0, 0))
            store.append([effect.event for effect in effects if isinstance(effect, Save)])
        wall_s, cpu_s = time.perf_counter() - start, time.process_time() - start_cpu
        missing = len(history.entries) + len(history.events) - replica.clock.count
        assert missing <= 0, f"{missing} events were not merged"
    return wall_s, cpu_s


def measure(effort: Effort) -> Iterator[Figure]:
    """Measure events per second. Take the best of several rounds, alternating with the floor."""
    history = make_history(EVENTS[effort])
    count = len(history.events)
    with tempfile.TemporaryDirectory() as folder:
        ours: list[tuple[float, float]] = []
        floors: list[float] = []
        for number in range(ROUNDS[effort]):
            bare = time_bare_commits(Path(folder) / f"bare{number}.db", history.events, FRAME_EVENTS)
            floors.append(bare + time_bare_checks(history.events))
            ours.append(time_merge(history, Path(folder) / f"merge{number}.db"))
    event_bytes = sum(len(event.data) for event in history.events) // count
    yield Figure(
        what=f"merge of {count:,} events, stored",
        value=count / min(ours)[0],
        unit="events/s",
        better="more",
        goal=count / min(floors) / TIMES_FLOOR_MAX,
        floor=count / min(floors),
        floor_is="bare checks and commits",
        note=f"{event_bytes} B each, {count / min(ours)[1]:,.0f}/s of CPU time",
    )


if __name__ == "__main__":
    main(measure)
