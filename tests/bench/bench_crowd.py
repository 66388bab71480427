"""Benchmark of what each member of a large simulated coterie receives and computes. The floor is a small coterie.

The CPU time is that of the protocol core, with each signature verified once for all members.
"""

import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from protocols.builders import spec, submit
from simulation.caches import cache_decoding
from simulation.crowd import ReplicaCluster

SMALL: Final = 10
LARGE: Final = {Effort.QUICK: 30, Effort.NORMAL: 100, Effort.LONG: 200}
SETTLED_S: Final = 30.0
IDLE_S: Final = 60.0
JOBS: Final = 8
RUN_S: Final = 3.0
UNITS: Final = ("messages", "kB", "CPU ms")


def measure_until(crowd: ReplicaCluster, until: float, divisor: float = 1.0) -> list[float]:
    """Return what each member receives and computes until that time, in UNITS."""

    def read_totals() -> tuple[float, ...]:
        return crowd.received_counts.total(), crowd.received_bytes / 1000, 1000 * time.process_time()

    before = read_totals()
    crowd.pass_time(until)
    return [(new - old) / len(crowd.peers) / divisor for new, old in zip(read_totals(), before, strict=True)]


def measure_phases(members: int) -> dict[str, list[float]]:
    with cache_decoding():
        crowd = ReplicaCluster(members)
        phases = {"all start together": measure_until(crowd, SETTLED_S)}
        phases["an idle second"] = measure_until(crowd, crowd.now + IDLE_S, IDLE_S)
        crowd.submit(next(iter(crowd.peers)), submit(*(spec(f"job{number}") for number in range(JOBS))))
        phases["a job"] = measure_until(crowd, crowd.now + RUN_S, JOBS)
    assert sorted(crowd.started) == [f"job{number}" for number in range(JOBS)], crowd.started
    return phases


def measure(effort: Effort) -> Iterator[Figure]:
    small, large = measure_phases(SMALL), measure_phases(LARGE[effort])
    for phase, values in large.items():
        for unit, value, floor in zip(UNITS, values, small[phase], strict=True):
            what = f"each of {LARGE[effort]} members: {phase}"
            yield Figure(what=what, value=value, unit=unit, floor=floor, floor_is=f"{SMALL} members")


if __name__ == "__main__":
    main(measure)
