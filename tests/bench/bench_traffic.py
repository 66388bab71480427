"""Benchmark of the network traffic of idle members with default settings. It needs root, for network namespaces.

One member has a public address, and each of the others is behind its own NAT. The figures come from the counters of
each member's interface, in both directions, so they include acknowledgements, keepalives and all headers.
"""

import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import mean
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from coterie.settings.settings import Settings
from namespaces.lab import Lab, Machine, has_lab
from namespaces.scattered import NamespaceCluster, wait_until_all_connected

SETTLING_S: Final = {Effort.QUICK: 20.0, Effort.NORMAL: 40.0, Effort.LONG: 120.0}
SAMPLE_S: Final = {Effort.QUICK: 20.0, Effort.NORMAL: 90.0, Effort.LONG: 600.0}
MEMBERS: Final = {Effort.QUICK: (3,), Effort.NORMAL: (4,), Effort.LONG: (3, 4)}
GOAL_MB_PER_DAY: Final = {3: 20.0, 4: 27.0}
DAY_S: Final = 86_400


def read_counters(machine: Machine) -> tuple[int, int]:
    """Return the bytes and the packets that a machine has sent and received."""
    counters = machine.read_counters()
    return counters["rx"]["bytes"] + counters["tx"]["bytes"], counters["rx"]["packets"] + counters["tx"]["packets"]


def measure_members(count: int, effort: Effort) -> Figure:
    settings = {name: getattr(Settings(), name) for name in ("lease_s", "presence_interval_s")} | {
        "local_discovery": False
    }
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as directory, Lab() as lab:
        cluster = NamespaceCluster(lab, Path(directory))
        try:
            cluster.in_public("server", **settings)
            for number in range(1, count):
                cluster.at_home(f"laptop{number}", **settings)
            wait_until_all_connected(*cluster.daemons.values())
            time.sleep(SETTLING_S[effort])
            before, started_at = list(map(read_counters, cluster.machines.values())), time.monotonic()
            time.sleep(SAMPLE_S[effort])
            after, elapsed_s = list(map(read_counters, cluster.machines.values())), time.monotonic() - started_at
        finally:
            cluster.end()
    mb_per_day = [(new[0] - old[0]) / elapsed_s * DAY_S / 1e6 for old, new in zip(before, after, strict=True)]
    packets_per_s = mean((new[1] - old[1]) / elapsed_s for old, new in zip(before, after, strict=True))
    return Figure(
        what=f"an idle member of {count}, mean traffic",
        value=mean(mb_per_day),
        unit="MB/day",
        goal=None if effort is Effort.QUICK else GOAL_MB_PER_DAY[count],  # a quick sample includes startup traffic
        note=f"server {mb_per_day[0]:.1f}, worst laptop {max(mb_per_day[1:]):.1f}; {packets_per_s:.1f} packets/s",
    )


def measure(effort: Effort) -> Iterator[Figure]:
    if has_lab():
        yield from (measure_members(count, effort) for count in MEMBERS[effort])
    else:
        print("skipped: network namespaces need root, ip and nft", file=sys.stderr)


if __name__ == "__main__":
    main(measure)
