"""Benchmark of delivering a task to a worker that waits on another peer, including durable writes on both."""

import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from queue import Queue

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_submit import measure_baseline_ms
from bench.figures import Effort, Figure, main, percentile
from bench.testnets import make_client, testnet
from coterie.client.calls.client import Client

ROUNDS = {Effort.QUICK: 30, Effort.NORMAL: 150, Effort.LONG: 1000}
WARM_UP = 5
GOAL_P50_MS, GOAL_P99_MS = 60.0, 250.0
PAUSE_S = 0.15
"""Pause between tasks, because a peer sends at most ten announcements per second."""
WAIT_S = 60.0


def run_worker(client: Client, rounds: int, arrivals: "Queue[float]") -> None:
    """Claim and complete tasks, like `coterie task next` and `complete`."""
    for _ in range(rounds):
        task = client.next_task({}, WAIT_S)
        arrivals.put(time.perf_counter())
        assert task is not None, "no task arrived"
        client.complete_task(task["task"], None)


def measure_waits_ms(submitter: Client, worker: Client, rounds: int) -> list[float]:
    """Milliseconds from each submission to its worker."""
    arrivals = Queue[float]()
    working = threading.Thread(target=run_worker, args=(worker, rounds, arrivals))
    working.start()
    times: list[float] = []
    for _ in range(rounds):
        time.sleep(PAUSE_S)
        start_time = time.perf_counter()
        submitter.submit_task({"name": "bench"})
        times.append((arrivals.get(timeout=WAIT_S) - start_time) * 1e3)
    working.join()
    return times


def measure(effort: Effort) -> Iterator[Figure]:
    """Measure percentiles with two real daemons."""
    with testnet(2) as state, tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
        one, other = map(make_client, state.peers)
        times = measure_waits_ms(one, other, WARM_UP + ROUNDS[effort])[WARM_UP:]
        floors = measure_baseline_ms(Path(folder), ROUNDS[effort])
    for percent, goal in ((50, GOAL_P50_MS), (99, GOAL_P99_MS)):
        yield Figure(
            what=f"task submit to task next on another peer, p{percent}",
            value=percentile(times, percent),
            unit="ms",
            goal=goal,
            floor=percentile(floors, percent),
            floor_is="echo and one commit",
        )


if __name__ == "__main__":
    main(measure)
