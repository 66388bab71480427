"""Benchmark of planning large workflow files, compared with libyaml parsing the same text."""

import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import yaml

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from coterie_protocols.workflow.planning.plan import plan_workflow

ROUNDS = {Effort.QUICK: 3, Effort.NORMAL: 7, Effort.LONG: 25}
GOALS_MS = {1_000: 100.0, 10_000: 1_000.0}
CHAIN = 10
"""The number of jobs that wait for one another."""


def make_workflow(jobs: int) -> str:
    """A file of jobs with two steps each."""
    return "on: push\njobs:\n" + "".join(
        f"  job{number}:\n    runs-on: ubuntu-latest\n    needs: [{f'job{number - 1}' if number % CHAIN else ''}]\n"
        f"    steps:\n      - uses: actions/checkout@v4\n      - run: make ${{{{ github.ref }}}} part{number}\n"
        for number in range(jobs)
    )


def make_matrix_workflow(jobs: int) -> str:
    """Return a workflow whose matrices have `jobs` combinations in total."""
    values = list(range(100))
    return "on: push\njobs:\n" + "".join(
        f"  job{number}:\n    runs-on: ['${{{{ matrix.n }}}}']\n    strategy: {{matrix: {{n: {values}}}}}\n"
        "    steps: [{run: make}]\n"
        for number in range(jobs // len(values))
    )


def time_alternating_ms(floor: Callable[[], object], ours: Callable[[], object], rounds: int) -> tuple[float, float]:
    """Return the best time of each function in milliseconds. They alternate, so that load affects both."""
    times: tuple[list[float], list[float]] = ([], [])
    for _ in range(rounds):
        for measured, samples in zip((floor, ours), times, strict=True):
            start = time.perf_counter()
            measured()
            samples.append(1000 * (time.perf_counter() - start))
    return min(times[0]), min(times[1])


def measure(effort: Effort) -> Iterator[Figure]:
    """Measure files with many jobs, then with many matrix combinations."""
    for what, make in (("jobs", make_workflow), ("matrix combinations", make_matrix_workflow)):
        for jobs, goal_ms in GOALS_MS.items():
            text = make(jobs)
            assert len(plan_workflow("ci.yml", text, event="push").jobs) == jobs
            floor_ms, ours_ms = time_alternating_ms(
                lambda: yaml.load(text, Loader=yaml.CSafeLoader),  # noqa: B023 - called immediately
                lambda: plan_workflow("ci.yml", text, event="push"),  # noqa: B023 - called immediately
                ROUNDS[effort],
            )
            yield Figure(
                what=f"plan {jobs:,} {what}",
                value=ours_ms,
                unit="ms",
                goal=goal_ms,
                floor=floor_ms,
                floor_is="libyaml into plain values",
            )


if __name__ == "__main__":
    main(measure)
