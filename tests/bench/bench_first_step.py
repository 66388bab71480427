"""Benchmark of the time from submit to first step, beside release 0.2.0, with three real daemons of each.

`COTERIE_BASELINE` names the Python interpreter of an installation of 0.2.0. Without it, the figures have no floor.
Submissions alternate between the two testnets, so that system load affects both equally.

While all machines are idle, the nearest one takes the job. Two machines are then occupied, so the third takes each job.
It is not the nearest for two jobs out of three, and so the median includes the wait for acknowledgements.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main, percentile
from bench.testnets import SETTINGS, make_client, submit, testnet, wait_until, wait_until_finished
from coterie.client.calls.client import Client

SUBMISSIONS: Final = {Effort.QUICK: 9, Effort.NORMAL: 45, Effort.LONG: 300}
PEERS: Final = 3
OVERRIDES: Final = {"slots": 1, "lease_s": 12.0, "presence_interval_s": 10.0, "stagger_s": 0.5}
SETTLE_S: Final = 3.0
PAUSE_S: Final = 0.15
"""Pause between runs, so that announcement rate limiting does not delay the next submission."""
TIMES_FLOOR_MAX: Final = 1.5
START_S_MAX: Final = 120.0
START_BASELINE: Final = """
import json, pathlib, sys
from coterie.app.testnet import running
state = running.start(pathlib.Path(sys.argv[1]), int(sys.argv[2]), json.loads(sys.argv[3]), lambda message: None)
print(json.dumps([peer.socket for peer in state.peers]))
"""


@contextmanager
def run_baseline(python: str, directory: Path) -> Generator[list[Client]]:
    """Run a testnet of 0.2.0, and yield the clients of its daemons."""
    start = [python, "-I", "-c", START_BASELINE, str(directory), str(PEERS), json.dumps(SETTINGS | OVERRIDES)]
    try:
        sockets = subprocess.run(start, stdout=subprocess.PIPE, check=True, timeout=START_S_MAX).stdout
        yield [Client(Path(socket)) for socket in json.loads(sockets)]
    finally:
        stop = [python, "-I", "-m", "coterie.cli", "testnet", "down", "--dir", str(directory)]
        subprocess.run(stop, capture_output=True, check=False, timeout=START_S_MAX)


def time_first_step_ms(client: Client, stamp_file: Path) -> float:
    """Submit a run, wait for its end, and return the time from the submission to the first line of its step."""
    posted_s = time.time_ns() / 1e9
    run = submit(client, f'echo "$EPOCHREALTIME" >> {stamp_file}')["run"]
    wait_until(stamp_file.exists, "the first step")
    wait_until_finished(client, str(run))
    started_s = float(stamp_file.read_text().split()[0])
    stamp_file.unlink()
    time.sleep(PAUSE_S)
    return (started_s - posted_s) * 1e3


def measure_medians_ms(testnets: Sequence[Sequence[Client]], folder: Path, count: int) -> list[float]:
    """Return the median of each testnet. Submissions go to the daemons in turn."""
    rounds = [
        [time_first_step_ms(clients[number % PEERS], folder / "started") for clients in testnets]
        for number in range(count)
    ]
    return [percentile(times, 50) for times in zip(*rounds, strict=True)]


def occupy_machine(client: Client, marker: Path) -> None:
    """Start a job that runs until its testnet is stopped."""
    submit(client, f"touch {marker}; sleep infinity")
    wait_until(marker.exists, "a job that occupies a machine")
    marker.unlink()


def measure(effort: Effort) -> Iterator[Figure]:
    """Report the median on the nearest machine, and on another one."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="coterie-bench-")))
        testnets = [[make_client(peer) for peer in stack.enter_context(testnet(PEERS, **OVERRIDES)).peers]]
        if python := os.environ.get("COTERIE_BASELINE"):
            testnets.append(stack.enter_context(run_baseline(python, folder / "net")))
        time.sleep(SETTLE_S)
        measure_medians_ms(testnets, folder, 2 * PEERS)  # warm up lazy imports
        nearest_ms, *baseline_ms = measure_medians_ms(testnets, folder, SUBMISSIONS[effort])
        yield build_figure("the nearest machine", nearest_ms, baseline_ms)
        for clients in testnets * (PEERS - 1):
            occupy_machine(clients[0], folder / "occupied")
        other_ms, *baseline_ms = measure_medians_ms(testnets, folder, SUBMISSIONS[effort])
        yield build_figure("another machine", other_ms, baseline_ms)


def build_figure(machine: str, median_ms: float, baseline_ms: Sequence[float]) -> Figure:
    floor = baseline_ms[0] if baseline_ms else None
    return Figure(
        what=f"submit to first step on {machine}, p50",
        value=median_ms,
        unit="ms",
        goal=floor and floor * TIMES_FLOOR_MAX,
        floor=floor,
        floor_is="0.2.0" if floor else "",
        note="" if floor else "set COTERIE_BASELINE to compare with 0.2.0",
    )


if __name__ == "__main__":
    main(measure)
