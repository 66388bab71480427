"""Benchmark of event propagation among ten real daemons, one of which writes five events per second.

Latency runs from when an event is durable on its author until it is durable on each other peer. The daemons record the
times themselves (see timed_daemon.py), so nothing polls them. The events are cancel requests for one run, evenly spaced
so that each gets its own announcement. The floor is one bare durable commit.
"""

import sys
import time
from collections.abc import Iterator
from pathlib import Path

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_store import time_bare_commits
from bench.figures import Effort, Figure, main, percentile
from bench.histories import make_history
from bench.testnets import Stamp, make_client, stop_and_read_stamps, submit, timed_testnet
from coterie.client.calls.client import Client

WRITING_S = {Effort.QUICK: 4.0, Effort.NORMAL: 20.0, Effort.LONG: 60.0}
PEERS = 10
EVENTS_PER_S = 5
SETTLE_S = 5.0
AFTER_S = 2.0
"""Grace period for the last events. An event that is still missing is counted with this latency."""
FLOOR_COMMITS = 50
GOAL_P99_MS = 300.0


def write_events(author: Client, run: str, seconds: float) -> None:
    """Send cancel requests for the run at a constant rate."""
    start = time.monotonic()
    for number in range(int(seconds * EVENTS_PER_S)):
        time.sleep(max(0.0, start + number / EVENTS_PER_S - time.monotonic()))
        author.cancel(run, f"event {number}")


def compute_delays_ms(author: str, stamps: dict[str, list[Stamp]], skipped: frozenset[str]) -> list[float]:
    """Return the latency in milliseconds of each of the author's events to each other peer, except `skipped`."""
    written = {stamp.whose: stamp.at_ns for stamp in stamps[author] if stamp.what == "event"}
    delays: list[float] = []
    for peer in stamps.keys() - {author}:
        arrived = {stamp.whose: stamp.at_ns for stamp in stamps[peer]}
        for event in written.keys() - skipped:
            late_ns = arrived.get(event, written[event] + int(AFTER_S * 1e9)) - written[event]
            delays.append(late_ns / 1e6)
    return delays


def time_bare_commit_ms(folder: Path) -> float:
    """Return the mean duration of a bare durable commit of a small event."""
    events = make_history(FLOOR_COMMITS).events
    return time_bare_commits(folder / "bare.db", events, 1) / len(events) * 1e3


def measure(effort: Effort) -> Iterator[Figure]:
    """Measure p50 and p99 over all events and peers."""
    with timed_testnet(PEERS) as state:
        author = state.peers[0]
        run = str(submit(make_client(author), "true", label="nobody-has-this")["run"])
        time.sleep(SETTLE_S)
        before = time.time_ns()
        floor = time_bare_commit_ms(state.dir.parent)
        write_events(make_client(author), run, WRITING_S[effort])
        time.sleep(AFTER_S)
        stamps = stop_and_read_stamps(state)
    early = frozenset(stamp.whose for stamp in stamps[author.peer] if stamp.at_ns < before)
    delays = compute_delays_ms(author.peer, stamps, early)
    for percent, goal in ((50, None), (99, GOAL_P99_MS)):
        yield Figure(
            what=f"{PEERS} peers have an event, p{percent}",
            value=percentile(delays, percent),
            unit="ms",
            goal=goal,
            floor=floor,
            floor_is="a bare commit",
            note=f"{len(delays)} arrivals, worst {max(delays):.0f}",
        )


if __name__ == "__main__":
    main(measure)
