"""Benchmark of traffic between two members while a non-member floods one of them: `python bench_flood.py`.

Control rounds flood a different peer, which loads the machine equally, so the difference is the cost of handling the
flood. Throughput is counted per CPU second of the two members, to be independent of system load.
"""

import subprocess
import sys
import time
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from threading import Thread
from typing import IO, Final, cast

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import psutil

from bench.figures import Effort, Figure, main

TESTS: Final = Path(__file__).resolve().parent.parent
ROUNDS: Final = {Effort.QUICK: 2, Effort.NORMAL: 6, Effort.LONG: 20}
SETTLE_S: Final = 3.0
"""Time excluded at the start of each round while the flooder starts."""
ROUND_S: Final = 5.0
LOST_PERCENT_MAX: Final = 20.0


class Pair:
    """Two members in a separate process. `address` and `peer` identify one of them."""

    def __init__(self, process: "subprocess.Popen[str]") -> None:
        self._output = cast("IO[str]", process.stdout)
        self._usage = psutil.Process(process.pid)
        self._exchanges = 0
        self.address, self.peer = self._output.readline().split()
        Thread(target=self._count, daemon=True).start()

    def _count(self) -> None:
        for _ in self._output:
            self._exchanges += 1

    def exchanges_per_cpu_s(self) -> float:
        """Measure the throughput over one round."""
        exchanges, used = self._exchanges, self._usage.cpu_times()
        time.sleep(ROUND_S)
        now = self._usage.cpu_times()
        return (self._exchanges - exchanges) / (now.user + now.system - used.user - used.system)


@contextmanager
def run_program(program: str, *arguments: str) -> Generator["subprocess.Popen[str]"]:
    """Run a test support program for the duration of the context."""
    command = [sys.executable, str(TESTS / "support" / program), *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def measure(effort: Effort) -> Iterator[Figure]:
    """In each round, flood an unrelated peer first and then one of the members."""
    lost: list[float] = []
    with run_program("honest_pair.py") as busy, run_program("honest_pair.py", "idle") as idle:
        members, others = Pair(busy), Pair(idle)
        for _ in range(ROUNDS[effort]):
            speeds: list[float] = []
            for flooded in (others, members):
                with run_program("flooder.py", flooded.address, flooded.peer):
                    time.sleep(SETTLE_S)
                    speeds.append(members.exchanges_per_cpu_s())
            lost.append(100 * (1 - speeds[1] / speeds[0]))
    yield Figure(
        what="sync throughput lost to a non-member's flood",
        value=median(lost),
        unit="%",
        goal=LOST_PERCENT_MAX,
        note=f"{min(lost):.0f} to {max(lost):.0f} in {len(lost)} rounds",
    )


if __name__ == "__main__":
    main(measure)
