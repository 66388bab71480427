"""Benchmark of the mesh: time to connect fully from one address, time to reconnect, and idle connection cost.

The members are real hosts with the real core, in `PROCESSES` processes plus the founder's (see mesh_peers.py), because
with thirty real daemons import time would dominate. Idle cost is measured on a real daemon. The floor is one py-libp2p
handshake per pair, divided over all CPUs.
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
from statistics import median
from typing import Any, Final

import coterie.node.network  # noqa: F401 - must be imported before libp2p, parts of which it replaces

# isort: split
import psutil
import trio
from libp2p.peer.id import ID
from multiaddr.multiaddr import Multiaddr

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_idle import ResourceUsage, measure_usage
from bench.figures import Effort, Figure, main
from contracts.libp2p_node import open_libp2p_node, wait_until_connected
from coterie.app.init_and_join import IDENTITY_FILE, init_coterie, join
from coterie.node.network.identity_file import load_or_create_identity
from coterie.settings.settings import Settings
from coterie_protocols.clock.event import Event
from coterie_protocols.encoding import Cid
from protocols.builders import EventBuilder, key
from support.real_daemon import DaemonProcess, kill_on_exit

SIZES: Final = {Effort.QUICK: (3, 10), Effort.NORMAL: (3, 10, 30), Effort.LONG: (3, 10, 30)}
ROUNDS: Final = {Effort.QUICK: 1, Effort.NORMAL: 3, Effort.LONG: 5}
IDLE_S: Final = {Effort.QUICK: 8.0, Effort.NORMAL: 20.0, Effort.LONG: 600.0}
PROCESSES: Final = 2
SETTLING_S: Final = 5.0
HANDSHAKES: Final = 5
IDLE_CONNECTIONS: Final = (10, 30)
GOAL_MESH_S: Final = {3: 1.0, 10: 3.0, 30: 15.0}
GOAL_RECONNECT_S: Final = 2.0
GOAL_CPU_PERCENT: Final = 2.0
GOAL_MEMORY_MB: Final = 150.0
DEFAULT_TIMINGS: Final = {name: getattr(Settings(), name) for name in ("lease_s", "presence_interval_s", "stagger_s")}
OFFLINE_SETTINGS: Final = {"port_mapping": False, "local_discovery": False, "public_network": False}
_PEERS: Final = Path(__file__).with_name("mesh_peers.py")


class PeerProcess:
    """A subprocess that hosts several members."""

    def __init__(self, coterie: str, company: int, members: Sequence[tuple[bytes, Sequence[Event]]]) -> None:
        self._process = subprocess.Popen([sys.executable, str(_PEERS)], stdin=-1, stdout=-1, text=True)
        member_specs = [
            {"seed": seed.hex(), "events": [event.data.hex() for event in events]} for seed, events in members
        ]
        self.send({"coterie": coterie, "company": company, "members": member_specs})
        self.addresses: list[str] = []

    def send(self, command: dict[str, object]) -> None:
        """Send a command."""
        assert self._process.stdin
        self._process.stdin.write(json.dumps(command) + "\n")
        self._process.stdin.flush()

    def receive(self) -> Any:
        """Read the response to the previous command."""
        assert self._process.stdout
        return json.loads(self._process.stdout.readline())

    def end(self) -> None:
        self._process.kill()
        self._process.communicate()


@contextmanager
def start_mesh(total: int) -> Generator[tuple[PeerProcess, list[PeerProcess]]]:
    """Start a founder in its own process and the other members, all unconnected."""
    author = EventBuilder()
    entries = {number: author.join(number) for number in range(2, total + 1)}
    with ExitStack() as stack:
        founder = PeerProcess(author.coterie, total - 1, [(key(1).seed, [author.genesis])])
        stack.callback(founder.end)
        others: list[PeerProcess] = []
        for place in range(min(PROCESSES, total - 1)):
            numbers = range(2 + place, total + 1, PROCESSES)
            group = PeerProcess(
                author.coterie, total - 1, [(key(number).seed, [author.genesis, entries[number]]) for number in numbers]
            )
            stack.callback(group.end)
            others.append(group)
        for peers in (founder, *others):
            peers.addresses = peers.receive()
        yield founder, others


def time_mesh_formation(founder: PeerProcess, others: Sequence[PeerProcess]) -> float:
    """Return the seconds from giving the members the founder's address until the mesh is complete."""
    for group in others:
        group.send({"dial": {"peer": key(1).peer_id, "address": founder.addresses[0]}})
    times = [group.receive() for group in others]
    return float(max(ended for _, ended in times) - min(start_time for start_time, _ in times))


def time_reconnect(founder: PeerProcess) -> float:
    """Drop all of the founder's connections and return the seconds until it has reconnected."""
    founder.send({"cut": True})
    start_time, ended = founder.receive()
    return float(ended - start_time)


async def time_handshake() -> float:
    """Time a handshake between two hosts in one process, including the work of both ends."""
    async with open_libp2p_node(1) as one, open_libp2p_node(2) as two:
        one.network.keep_connected(two.peer, two.network.addresses())
        await wait_until_connected(one, two)
        swarm = one.libp2p.components.swarm
        address, peer = Multiaddr(two.network.addresses()[0]), ID.from_base58(two.peer)
        times: list[float] = []
        for _ in range(HANDSHAKES):
            start_time = time.perf_counter()
            await swarm.dial_addr(address, peer)
            times.append(time.perf_counter() - start_time)
        return median(times)


@contextmanager
def run_connected_daemon(connections: int) -> Generator[DaemonProcess]:
    """Start a real daemon with `connections` connected members."""
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as name, ExitStack() as stack:
        folder = Path(name)
        founding = init_coterie(folder / "daemon", "bench")
        daemon = DaemonProcess(folder / "daemon", settings={**DEFAULT_TIMINGS, **OFFLINE_SETTINGS})
        stack.enter_context(kill_on_exit(daemon))
        status = daemon.start().wait_until_ready()
        token = daemon.client.invite({"roles": ["work"], "uses": connections, "valid_s": 600.0})["token"]
        members: list[tuple[bytes, Sequence[Event]]] = []
        for number in range(connections):
            joined = join(folder / str(number), token, f"member {number}", (), 1)
            members.append(
                (load_or_create_identity(folder / str(number) / IDENTITY_FILE).seed, (*founding.events, *joined.events))
            )
        peers = PeerProcess(Cid(status["coterie"]), 1, members)
        stack.callback(peers.end)
        peers.receive()
        peers.send({"dial": {"peer": status["peer"], "address": status["addresses"][0]}})
        peers.receive()
        yield daemon


def measure_idle(connections: int, seconds: float) -> tuple[ResourceUsage, float]:
    """Return the daemon's resource usage and its memory growth in MB."""
    with run_connected_daemon(connections) as daemon:
        time.sleep(SETTLING_S)
        before = psutil.Process(daemon.pid).memory_info().rss
        (cost,) = measure_usage([daemon.pid], seconds)
        return cost, cost.rss_mb - before / 1e6


def measure(effort: Effort) -> Iterator[Figure]:
    floor_s = trio.run(time_handshake)
    for total in SIZES[effort]:
        met: list[float] = []
        back: list[float] = []
        for _ in range(ROUNDS[effort]):
            with start_mesh(total) as (founder, others):
                met.append(time_mesh_formation(founder, others))
                time.sleep(SETTLING_S)  # a connection that closes sooner counts as a failed attempt
                back.append(time_reconnect(founder))
        pairs, processors = total * (total - 1) / 2, min(os.cpu_count() or 1, total)
        yield Figure(
            what=f"{total} peers know one address, full mesh",
            value=median(met),
            unit="s",
            goal=GOAL_MESH_S[total],
            floor=pairs * floor_s / processors,
            floor_is="a handshake for each pair",
            note=f"worst {max(met):.2f}",
        )
        yield Figure(
            what=f"one of {total} lost all connections, back",
            value=median(back),
            unit="s",
            goal=GOAL_RECONNECT_S,
            floor=(total - 1) * floor_s / processors,
            floor_is="a handshake with each",
            note=f"worst {max(back):.2f}",
        )
    for connections in IDLE_CONNECTIONS:
        cost, growth_mb = measure_idle(connections, IDLE_S[effort])
        what = f"idle daemon, {connections} connections"
        yield Figure(what=f"{what}, CPU", value=cost.cpu_percent, unit="% of CPU", goal=GOAL_CPU_PERCENT)
        note = f"{growth_mb:+.1f} in {IDLE_S[effort]:g} s; {cost.wake_ups_per_s:.1f} wake-ups a second"
        yield Figure(what=f"{what}, memory", value=cost.rss_mb, unit="MB", goal=GOAL_MEMORY_MB, note=note)


if __name__ == "__main__":
    main(measure)
