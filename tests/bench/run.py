"""Run the benchmarks in sequence, each in its own process: `python tests/bench/run.py [NAME]... [--json]`.

Prints each figure with its goal, verdict and floor. Exits with 1 if a goal was missed or a benchmark failed.

Requirements:
  split         Downloads NetworkX and pytest-split from PyPI.
  exec          GNU time and the Git history. It compares with GNU parallel and an interpreter with HyperQueue in
                HYPERQUEUE_PYTHON or TaskVine in TASKVINE_PYTHON, if it finds them. The comparison with rsync needs
                `sshd` on PATH, and root.
  repeat        The Git history, and an interpreter with Snakemake in SNAKEMAKE_PYTHON.
  blobs         Kubo's `ipfs` on PATH.
  organization  `gitea` on PATH.
  traffic, polling, distant
                Root.
  job_start, webhook, back_to_back
                The Git history, from which they build a baseline.
  replay        act, on PATH or in ACT, with ACT_OPTIONS. It times a project's last 20 pull requests and merges against
                act and the bare commands, both without a sandbox. bench_replay.py describes its input, whose job must
                pass on those changes, and cache one path under the hash of one file.
"""

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import (
    Effort,
    Figure,
    decode_figure,
    encode_figure,
    exit_on_signal,
    format_figures,
    get_effort,
    parse,
)

BENCHES: Final = {
    "status": "coterie status, wall-clock time",
    "idle": "an idle daemon",
    "traffic": "the network traffic of idle members",
    "crowd": "the traffic and CPU time of each member of a large simulated coterie",
    "polling": "the network traffic of polling an unchanged repository",
    "organization": "polling 100 idle repositories on Gitea, compared with polling each",
    "append": "durable appends",
    "merge": "merging a remote log",
    "catchup": "catch-up sync",
    "blobs": "a large blob, compared with Kubo",
    "distant": "a transfer over a fast link with a long delay, compared with curl",
    "cache": "restoring a large cache, compared with zstd and tar",
    "warm": "a checkout and a cache from spare copies",
    "back_to_back": "jobs with a checkout and a cache but no idle time, compared with 0.3.0",
    "replay": "pull requests and merges of real projects, compared with act and a warm directory",
    "split": "a real test suite split between two members, compared with pytest-split",
    "source": "a second commit, and an interrupted download",
    "newcomer": "a machine joins an old coterie",
    "history": "a clock with thousands of runs",
    "start": "submit to first step",
    "first_step": "submit to first step, compared with 0.2.0",
    "job_start": "the start of a sandboxed job, compared with 0.3.0",
    "webhook": "a webhook to the first step, compared with 0.3.0",
    "steps": "a job's steps compared with their bare shells",
    "reports": "finding and reading JUnit reports",
    "alone": "a run without a daemon, compared with act",
    "debug": "a shell in a failed job, and a retry",
    "logs": "step output",
    "convergence": "ten peers",
    "failover": "the holder is killed",
    "flood": "a flood from a non-member",
    "mesh": "mesh formation and reconnection",
    "scale": "unit cost at small and large scale",
    "store": "the store in isolation",
    "disk": "disk usage of runs",
    "state": "saving a job's state, beside restic",
    "maps": "distributed maps, beside Dask and 0.7.0",
    "exec": "commands for each item, beside xargs, GNU parallel, HyperQueue, rsync and 0.7.0",
    "repeat": "one new file after 100,000 finished ones, beside Snakemake and 0.7.0",
    "crawl": "a million simulated pages, and a real crawl with a failover",
    "repair": "restoring the second copies of runs' files",
    "plan": "planning large workflow files",
    "engine": "the engine compared with bare trio",
    "submit": "an execution over the socket",
    "workers": "a task reaches a worker on another peer",
    "discover": "tagged workflows in 200 repositories",
    "budget": "required checks of 100 repositories within GitHub's limits, in virtual time",
    "runners": "a job at GitHub gets its runner",
    "page": "the dashboard in a browser",
    "peers": "the engine compared with engines from PyPI",
    "heap": "the Fibonacci heap against heapq",
}
TIMEOUT_S: Final = {Effort.QUICK: 60.0, Effort.NORMAL: 180.0, Effort.LONG: 1800.0}
TIMEOUT_FACTORS: Final = {
    "replay": 30,
    "organization": 10,
    "split": 5,
    "page": 4,
    "warm": 3,
    "back_to_back": 2,
    "traffic": 4,
    "polling": 2,
    "budget": 4,
    "repair": 6,
    "state": 3,
    "maps": 30,
    "exec": 150,
    "repeat": 40,
    "crawl": 4,
}
"""The benchmarks that need longer, because they run test suites, write gigabytes or need a steady state."""
_CAN_RUN: Final = {
    "replay": "REPLAY_PROJECTS" in os.environ,
    "state": bool(shutil.which("restic")),
    "maps": "DASK_PYTHON" in os.environ,
    "exec": "HYPERQUEUE_PYTHON" in os.environ,
    "repeat": "SNAKEMAKE_PYTHON" in os.environ,
}
DEFAULT_BENCHES: Final = [name for name in BENCHES if _CAN_RUN.get(name, True)]
STOP_TIMEOUT_S: Final = 30.0
"""Grace period for a timed-out benchmark to stop its daemons."""


def run_benchmark(name: str, effort: Effort) -> Iterator[Figure]:
    """Run one benchmark and yield its figures. Raise BenchFailed if it fails or times out."""
    command = [sys.executable, str(Path(__file__).with_name(f"bench_{name}.py")), "--json"]
    if effort is not Effort.NORMAL:
        command.append(f"--{effort.value}")
    bench = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True)
    timeout_s = TIMEOUT_S[effort] * TIMEOUT_FACTORS.get(name, 1)
    try:
        output, _ = bench.communicate(timeout=timeout_s)
    except subprocess.TimeoutExpired:
        raise BenchFailed(f"took longer than {timeout_s:g} s") from None
    finally:
        _stop(bench)
    yield from (decode_figure(json.loads(line)) for line in output.splitlines())
    if bench.returncode:
        raise BenchFailed(f"ended with exit code {bench.returncode}")


class BenchFailed(Exception):
    """A benchmark ended before reporting all of its figures."""


def _stop(bench: "subprocess.Popen[str]") -> None:
    if bench.poll() is not None:
        return
    bench.terminate()  # the benchmark stops its own subprocesses
    try:
        bench.communicate(timeout=STOP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        os.killpg(bench.pid, signal.SIGKILL)
        bench.communicate()


def run(names: Sequence[str], effort: Effort, as_json: bool) -> bool:
    """Run the named benchmarks and return whether all goals were met."""
    all_met = True
    for name in names:
        start = time.monotonic()
        if not as_json:
            print(f"\n{name}: {BENCHES[name]}", flush=True)
        try:
            for figure in run_benchmark(name, effort):
                all_met = all_met and figure.verdict != "MISS"
                text = [json.dumps({"bench": name, **encode_figure(figure)})] if as_json else format_figures([figure])
                print(*text, sep="\n", flush=True)
        except BenchFailed as failure:
            all_met = False
            print(f"{name}: {failure}", file=sys.stderr, flush=True)
        if not as_json:
            print(f"  ({time.monotonic() - start:.0f} s)", flush=True)
    return all_met


def main() -> int:
    """Run the benchmarks and return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"any of {', '.join(BENCHES)} (default: all)")
    options = parse(parser, None)
    if unknown := set(options.names) - BENCHES.keys():
        parser.error(f"unknown benchmark {', '.join(sorted(unknown))}; choose from {', '.join(BENCHES)}")
    signal.signal(signal.SIGTERM, exit_on_signal)
    return 0 if run(options.names or DEFAULT_BENCHES, get_effort(options), options.json) else 1


if __name__ == "__main__":
    sys.exit(main())
