"""Benchmark of the network traffic of idle members with default settings. It needs root, for network namespaces.

One member has a public address, and each of the others is behind its own NAT. The figures come from the counters of
each member's interface, in both directions, so they include acknowledgements, keepalives and all headers. The first
member polls a repository on its loopback interface, so the figures exclude the polls (see `bench_polling`).
"""

import re
import sys
import tempfile
import time
from collections.abc import Collection, Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import mean
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from coterie.client.calls.client import GIT_TIMEOUT_S
from coterie.settings.settings import Settings
from namespaces.lab import Lab, Machine, has_lab
from namespaces.scattered import NamespaceCluster, wait_until_all_connected
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.greeting_server import enter_network
from support.real_daemon import until

SAMPLE_S: Final = {Effort.QUICK: 20.0, Effort.NORMAL: 120.0, Effort.LONG: 600.0}
MEMBERS: Final = {Effort.QUICK: (3,), Effort.NORMAL: (3, 4), Effort.LONG: (3, 4)}
GOAL_MB_PER_DAY: Final = {3: 20.0, 4: 27.0}
DAY_S: Final = 86_400
DEFAULT_SETTINGS: Final = {name: getattr(Settings(), name) for name in ("lease_s", "presence_interval_s")} | {
    "local_discovery": False
}
QUIET_S: Final = 10.0
QUIET_BYTES_MAX: Final = 200
"""The payload of two heartbeats, which is the most that an idle member sends to another in `QUIET_S`."""
SETTLING_S_MAX: Final = 200.0
"""It includes the fifth attempt at hole punching."""
WORKFLOWS: Final = {".github/workflows/ci.yml": "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: date}]}}\n"}


def read_counters(machine: Machine) -> tuple[int, int]:
    """Return the bytes and the packets that a machine has sent and received."""
    counters = machine.read_counters()
    return counters["rx"]["bytes"] + counters["tx"]["bytes"], counters["rx"]["packets"] + counters["tx"]["packets"]


def read_sent_bytes(machines: Collection[Machine]) -> dict[tuple[str, str], int]:
    """Return the payload sent on each TCP connection between machines, by its local and remote address."""
    command = ("ss", "--tcp", "--numeric", "--info", "--oneline", "state", "established", "not", "dst", "127.0.0.1")
    listing = "".join(machine.run(*command) for machine in machines)
    connections = re.findall(r"^\d+ +\d+ +(\S+) +(\S+) .*\bbytes_sent:(\d+)", listing, re.MULTILINE)
    return {(local, remote): int(sent) for local, remote, sent in connections}


def is_steady(machines: Collection[Machine]) -> bool:
    """Return whether each pair of members has one direct connection, which carries only heartbeats for `QUIET_S`.

    Until then, members exchange history, punch holes and look for relays, at many times the idle rate.
    """
    before = read_sent_bytes(machines)
    time.sleep(QUIET_S)
    after = read_sent_bytes(machines)
    is_mesh = before.keys() == after.keys() and len(after) == len(machines) * (len(machines) - 1)
    return is_mesh and all(after[ends] - before[ends] <= QUIET_BYTES_MAX for ends in after)


def measure_members(count: int, effort: Effort) -> Figure:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="coterie-bench-")))
        cluster = NamespaceCluster(stack.enter_context(Lab()), directory)
        server = cluster.public_machine("server")
        stack.enter_context(enter_network(server))
        forge = stack.enter_context(serve_forge(FakeForge()))
        stack.callback(cluster.end)
        forge.state.git_root = directory / "git"
        forge.state.push("acme/app", WORKFLOWS)
        poller = cluster.start_member("server", server, DEFAULT_SETTINGS, forge.get_environment())
        for number in range(1, count):
            cluster.at_home(f"laptop{number}", **DEFAULT_SETTINGS)
        wait_until_all_connected(*cluster.daemons.values())
        poller.client.post("/v1/repositories/add", {"location": f"{forge.url}/acme/app"}, timeout_s=GIT_TIMEOUT_S)
        machines, connected_at = cluster.machines.values(), time.monotonic()
        until(lambda: is_steady(machines), bool, SETTLING_S_MAX)
        before, started_at = list(map(read_counters, machines)), time.monotonic()
        time.sleep(SAMPLE_S[effort])
        after, elapsed_s = list(map(read_counters, machines)), time.monotonic() - started_at
    mb_per_day = [(new[0] - old[0]) / elapsed_s * DAY_S / 1e6 for old, new in zip(before, after, strict=True)]
    packets_per_s = mean((new[1] - old[1]) / elapsed_s for old, new in zip(before, after, strict=True))
    return Figure(
        what=f"an idle member of {count}, mean traffic",
        value=mean(mb_per_day),
        unit="MB/day",
        goal=None if effort is Effort.QUICK else GOAL_MB_PER_DAY[count],  # one retry would dominate a quick sample
        note=f"server {mb_per_day[0]:.1f}, worst laptop {max(mb_per_day[1:]):.1f}; {packets_per_s:.1f} packets/s; "
        f"steady after {started_at - connected_at:.0f} s",
    )


def measure(effort: Effort) -> Iterator[Figure]:
    if has_lab():
        yield from (measure_members(count, effort) for count in MEMBERS[effort])
    else:
        print("skipped: network namespaces need root, ip and nft", file=sys.stderr)


if __name__ == "__main__":
    main(measure)
