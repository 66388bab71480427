"""Benchmark of the cost per job, event or member at large scale, compared with small scale.

Uses the daemon's CPU time, because the machine may be busy. The floor is the small case, so the ratio shows growth.
"""

import json
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_idle import measure_usage, read_cpu_seconds
from bench.figures import Effort, Figure, main
from bench.testnets import make_client, make_workflow, testnet, wait_until_finished
from coterie.client.calls.client import GIT_TIMEOUT_S, Client

JOBS: Final = {Effort.QUICK: (10, 80), Effort.NORMAL: (40, 500), Effort.LONG: (40, 1_000)}
COMBINATIONS_MAX: Final = 250
REGISTERED: Final = {Effort.QUICK: (10, 100), Effort.NORMAL: (10, 1_000), Effort.LONG: (10, 1_000)}
EVENTS: Final = 10
PEERS: Final = {Effort.QUICK: (3, 6), Effort.NORMAL: (3, 12), Effort.LONG: (3, 20)}
IDLE_S: Final = {Effort.QUICK: 5.0, Effort.NORMAL: 15.0, Effort.LONG: 60.0}
SETTLING_S: Final = 5.0
RUN_S_MAX: Final = 900.0
GROWTH_MAX: Final = 1.5
GOAL_EVENT_MS: Final = 10.0


def make_matrix_workflow(jobs: int) -> str:
    """Return a workflow with `jobs` matrix jobs."""
    sizes = [min(COMBINATIONS_MAX, jobs - start) for start in range(0, jobs, COMBINATIONS_MAX)]
    matrix_jobs = {
        f"job{number}": {
            "runs-on": "linux",
            "strategy": {"matrix": {"cell": list(range(size))}},
            "steps": [{"run": "true"}],
        }
        for number, size in enumerate(sizes)
    }
    return json.dumps({"on": "workflow_dispatch", "jobs": matrix_jobs})


def measure_job_ms(client: Client, pid: int, jobs: int) -> float:
    """Return the CPU milliseconds per job of one run."""
    before = read_cpu_seconds(pid)
    run = client.submit({"file": "bench.yml", "text": make_matrix_workflow(jobs)})["run"]
    wait_until_finished(client, run, RUN_S_MAX, look_s=1.0)
    return 1000 * (read_cpu_seconds(pid) - before) / jobs


def measure_event_ms(client: Client, pid: int) -> float:
    """Return the CPU milliseconds for an event that triggers no workflow."""
    before = read_cpu_seconds(pid)
    for _ in range(EVENTS):
        client.post("/v1/triggers", {"event": "issues"}, timeout_s=GIT_TIMEOUT_S)
    return 1000 * (read_cpu_seconds(pid) - before) / EVENTS


def measure_idle_percent(peers: int, seconds: float) -> float:
    """Return the median CPU percentage of the daemons in an idle testnet."""
    with testnet(peers) as state:
        time.sleep(SETTLING_S)
        return median(cost.cpu_percent for cost in measure_usage([peer.pid for peer in state.peers], seconds))


def measure(effort: Effort) -> Iterator[Figure]:
    """Measure each cost at small and large scale."""
    with testnet(1) as state:
        client, pid = make_client(state.peers[0]), state.peers[0].pid
        measure_job_ms(client, pid, 5)  # warm up lazy imports
        few, many = (measure_job_ms(client, pid, jobs) for jobs in JOBS[effort])
        yield Figure(
            what=f"a job in a run of {JOBS[effort][1]:,}",
            value=many,
            unit="ms",
            goal=GROWTH_MAX * few,
            floor=few,
            floor_is=f"in a run of {JOBS[effort][0]}",
        )
        costs: list[float] = []
        for start, end in zip((0, REGISTERED[effort][0]), REGISTERED[effort], strict=True):
            for number in range(start, end):
                client.register(
                    {"name": f"w{number}", "submit": {"file": "w.yml", "text": make_workflow(f"echo {number}")}}
                )
            costs.append(measure_event_ms(client, pid))
        yield Figure(
            what=f"an event that none of {REGISTERED[effort][1]:,} workflows matches",
            value=costs[1],
            unit="ms",
            goal=GOAL_EVENT_MS,
            floor=costs[0],
            floor_is=f"none of {REGISTERED[effort][0]}",
        )
    few, many = (measure_idle_percent(peers, IDLE_S[effort]) for peers in PEERS[effort])
    yield Figure(
        what=f"an idle peer of a testnet of {PEERS[effort][1]}",
        value=many,
        unit="% of CPU",
        goal=GROWTH_MAX * few * PEERS[effort][1] / PEERS[effort][0],  # one heartbeat per peer per second
        floor=few,
        floor_is=f"of a testnet of {PEERS[effort][0]}",
    )


if __name__ == "__main__":
    main(measure)
