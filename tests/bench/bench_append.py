"""Benchmark of durable local appends (sign, add to the clock, fsync), singly and in batches.

The floor is a bare signature plus a bare SQLite commit of the same bytes with the same settings.
"""

import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_store import time_bare_commits, time_call
from bench.figures import Effort, Figure, main
from bench.histories import START_MS, History, make_history
from coterie.node.store.sqlite import SqliteStore
from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event

EVENTS = {Effort.QUICK: 300, Effort.NORMAL: 3_000, Effort.LONG: 10_000}
ROUNDS = 3
BATCH_EVENTS = 64
"""The greatest number of stimuli that share one commit."""
GOAL_ONE_BY_ONE_PER_S = 1_000
GOAL_BATCHED_PER_S = 3_000


def time_appends(history: History, path: Path, batch: int) -> float:
    """Return the seconds needed to write the history's ops as local events, `batch` per commit."""
    with closing(SqliteStore(path)) as store:
        store.append(history.entries)
        clock = Clock(history.entries[0].cid, store)
        for entry in history.entries:
            clock.restore(entry)
        start = time.perf_counter()
        for first in range(0, len(history.events), batch):
            ops = [event.ops for event in history.events[first : first + batch]]
            store.append([clock.write(history.joiner, event_ops, START_MS) for event_ops in ops])
        return time.perf_counter() - start


def time_baseline(history: History, path: Path, batch: int) -> float:
    """Seconds for signing and committing the same bytes."""
    return time_bare_commits(path, history.events, batch) + _time_signatures(history, history.events)


def _time_signatures(history: History, events: Sequence[Event]) -> float:
    return time_call(lambda: [history.joiner.sign(event.data) for event in events])


def measure(effort: Effort) -> Iterator[Figure]:
    """Measure both batch sizes. Take the best of several rounds, alternating with the floor."""
    history = make_history(EVENTS[effort])
    count = len(history.events)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        for what, batch, goal in (
            ("append, one by one", 1, GOAL_ONE_BY_ONE_PER_S),
            (f"append, {BATCH_EVENTS} to a commit", BATCH_EVENTS, GOAL_BATCHED_PER_S),
        ):
            ours: list[float] = []
            floors: list[float] = []
            for number in range(ROUNDS):
                floors.append(time_baseline(history, folder / f"bare-{batch}-{number}.db", batch))
                ours.append(time_appends(history, folder / f"ours-{batch}-{number}.db", batch))
            yield Figure(
                what=what,
                value=count / min(ours),
                unit="events/s",
                better="more",
                goal=goal,
                floor=count / min(floors),
                floor_is="bare signature and commit",
            )


if __name__ == "__main__":
    main(measure)
