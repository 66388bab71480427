"""Benchmark of the time from `workflow submit` to the first line of the first step, with three real daemons.

Timed by the wall clock, from just before the client's POST to a timestamp that the step writes. Submissions go to the
peers in turn, one at a time, with stable views. The floor is a bare `python -I -S` (like the job supervisor) that runs
bash.

The breakdown comes from the daemons' stamps (see timed_daemon.py), which cost about a microsecond each.
"""

import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main, percentile
from bench.testnets import (
    Stamp,
    make_client,
    stop_and_read_stamps,
    submit,
    timed_testnet,
    wait_until,
    wait_until_finished,
)
from coterie.app.testnet.state import TestnetState

SUBMISSIONS = {Effort.QUICK: 15, Effort.NORMAL: 100, Effort.LONG: 300}
PEERS = 3
SETTLE_S = 5.0
PAUSE_S = 0.15
"""Pause between runs, so that announcement rate limiting does not delay the next submission."""
FLOOR_ROUNDS = 20
GOAL_P50_MS = 100.0
GOAL_P99_MS = 500.0


@dataclass(frozen=True, slots=True)
class Submission:
    """One submission. Times are Unix nanoseconds; `submitter` and `worker` are peer ids."""

    run: str
    submitter: str
    worker: str
    posted_ns: int
    answered_ns: int
    started_ns: int

    @property
    def ms(self) -> float:
        """The time from the POST to the step's first line."""
        return (self.started_ns - self.posted_ns) / 1e6


def start_one(state: TestnetState, number: int) -> Submission:
    """Submit a run and wait for it to finish."""
    peer = state.peers[number % len(state.peers)]
    client, stamp_file = make_client(peer), state.dir.parent / f"started-{number}"
    posted_ns = time.time_ns()
    run = str(submit(client, f'echo "$EPOCHREALTIME" > {stamp_file}')["run"])
    answered_ns = time.time_ns()
    wait_until(stamp_file.exists, "the first step")
    job = wait_until_finished(client, run)["jobs"][0]
    seconds, micros = stamp_file.read_text().split(".")
    stamp_file.unlink()
    return Submission(run, peer.peer, job["peer"], posted_ns, answered_ns, (int(seconds) * 10**6 + int(micros)) * 1000)


def time_baseline_ms(folder: Path) -> float:
    """Return the median time for a bare interpreter to start bash and run its first line."""
    code = "import os,sys; os.execv('/bin/bash', ['bash', '-c', sys.argv[1]])"
    times: list[float] = []
    for number in range(FLOOR_ROUNDS):
        stamp_file = folder / f"floor-{number}"
        start_ns = time.time_ns()
        script = f'echo "$EPOCHREALTIME" > {stamp_file}'
        subprocess.run([sys.executable, "-I", "-S", "-c", code, script], check=True, timeout=30)
        times.append((float(stamp_file.read_text()) * 1e9 - start_ns) / 1e6)
        stamp_file.unlink()
    return percentile(times, 50)


def split_into_phases(start: Submission, stamps: dict[str, list[Stamp]]) -> dict[str, float]:
    """Break one start down into its phases, in milliseconds."""

    def at(peer: str, what: str) -> int:
        return min(stamp.at_ns for stamp in stamps[peer] if stamp.what == what and start.run in stamp.facts)

    worker = start.worker
    times = {
        "POST until the submission is durable": at(start.submitter, "submit"),
        "gossip until the worker has it": at(worker, "submit"),
        "until the worker's claim is durable": at(worker, "claim"),
        "until the plan is here and the runner called": at(worker, "run"),
        "workspace, supervisor, shell, first line": start.started_ns,
    }
    before = [start.posted_ns, *times.values()]
    return {name: (at_ns - earlier) / 1e6 for (name, at_ns), earlier in zip(times.items(), before, strict=False)}


def measure(effort: Effort) -> Iterator[Figure]:
    """Report p50 and p99, then the median of each phase for local and for remote runs."""
    with timed_testnet(PEERS) as state:
        floor = time_baseline_ms(state.dir.parent)
        time.sleep(SETTLE_S)
        starts: list[Submission] = []
        for number in range(SUBMISSIONS[effort]):
            starts.append(start_one(state, number))
            time.sleep(PAUSE_S)
        stamps = stop_and_read_stamps(state)
    times = [start.ms for start in starts]
    remote = [start for start in starts if start.worker != start.submitter]
    local = [start for start in starts if start.worker == start.submitter]
    note = f"{len(starts)} submissions, {len(remote)} of them run by another peer"
    floor_is = "bare python and bash, p50"
    for percent, goal in ((50, GOAL_P50_MS), (99, GOAL_P99_MS)):
        value = percentile(times, percent)
        yield Figure(
            what=f"submit to first step, p{percent}",
            value=value,
            unit="ms",
            goal=goal,
            floor=floor,
            floor_is=floor_is,
            note=note,
        )
    yield from _summarize_phases("run by the submitter", local, stamps)
    yield from _summarize_phases("run by another peer", remote, stamps)


def _summarize_phases(which: str, starts: Sequence[Submission], stamps: dict[str, list[Stamp]]) -> Iterator[Figure]:
    if not starts:
        return
    yield Figure(what=f"p50, {which}", value=percentile([start.ms for start in starts], 50), unit="ms")
    parts = [split_into_phases(start, stamps) for start in starts]
    for name in parts[0]:
        values = [part[name] for part in parts]
        yield Figure(
            what=f"  {name}", value=percentile(values, 50), unit="ms", note=f"p90 {percentile(values, 90):.0f}"
        )


if __name__ == "__main__":
    main(measure)
