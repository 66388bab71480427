"""Benchmark of the time from a job being queued on GitHub until its runner starts on one of three machines."""

import os
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main, percentile
from bench.testnets import testnet
from support.fake_forge.runner_program import install_fake_runner
from support.fake_forge.scale_set import FakeScaleSet
from support.fake_forge.scale_set_server import serve_fake_scale_set

ROUNDS = {Effort.QUICK: 5, Effort.NORMAL: 30, Effort.LONG: 200}
WARM_UP = 2
GOAL_MS = 2000.0
PAUSE_S = 0.5
"""Pause between jobs, so that the previous runner has exited."""
WAIT_S = 60.0


def measure_waits_ms(scale_set: FakeScaleSet, rounds: int) -> list[float]:
    """Milliseconds from each job to the runner that takes it."""
    scale_set.wait_until(lambda: scale_set.capacity > 0, WAIT_S)
    times: list[float] = []
    for _ in range(rounds):
        time.sleep(PAUSE_S)
        jobs = scale_set.queue_jobs(2)  # a leftover runner from the previous round may take one immediately
        scale_set.wait_until(scale_set.are_all_jobs_completed, WAIT_S)
        times.append(max(job.started_at - job.queued_at for job in jobs) * 1e3)
    return times


def measure(effort: Effort) -> Iterator[Figure]:
    """Measure percentiles with three real daemons and a fake GitHub."""
    with serve_fake_scale_set() as scale_set, tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
        os.environ |= {"GITHUB_API_URL": scale_set.url, "GH_TOKEN": "secret-token"}
        program = install_fake_runner(Path(folder) / "program")
        with testnet(3, github={"runners": ["acme"], "runner_dir": str(program)}):
            times = measure_waits_ms(scale_set, WARM_UP + ROUNDS[effort])[WARM_UP:]
    for percent in (50, 99):
        what = f"queued at GitHub to runner started, p{percent}"
        yield Figure(what=what, value=percentile(times, percent), unit="ms", goal=GOAL_MS)


if __name__ == "__main__":
    main(measure)
