"""Benchmark of the transfer of one large blob between two real daemons on loopback.

The floor is the same transfer between two Kubo nodes, which needs `ipfs` on the PATH. Each side is timed from the start
of the command until the file is written.
"""

import filecmp
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

import psutil

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from bench.testnets import make_client, testnet
from interop.kubo import kubo_node

MIB: Final = 1024 * 1024
SIZE_MIB: Final = {Effort.QUICK: 60, Effort.NORMAL: 300, Effort.LONG: 2000}
MEMORY_GOAL_MIB: Final = 20


def write_random_file(path: Path, size_mib: int) -> None:
    with path.open("wb") as file:
        for _ in range(size_mib):
            file.write(os.urandom(MIB))


def read_peak_memory(pid: int) -> int:
    """Return a daemon's peak resident memory in bytes."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024


def time_transfer(transfer: Callable[[], object], daemons: Sequence[psutil.Process]) -> tuple[float, float]:
    """Return the seconds that a transfer takes, and the CPU seconds that the daemons spend on it."""

    def read_cpu_s() -> float:
        return sum(sum(daemon.cpu_times()[:2]) for daemon in daemons)

    os.sync()
    start, start_cpu_s = time.perf_counter(), read_cpu_s()
    transfer()
    return time.perf_counter() - start, read_cpu_s() - start_cpu_s


def time_kubo(folder: Path, file: Path) -> tuple[float, float]:
    """Time one Kubo node getting the file from another."""
    config = {"Routing": {"Type": "none"}}
    with kubo_node(folder / "server", config=config) as server, kubo_node(folder / "client", config=config) as client:
        cid = server.add(file, "--cid-version=1")
        client.connect(server.address)
        daemons = [child for child in psutil.Process().children() if child.name() == "ipfs"]
        return time_transfer(lambda: client.run("get", cid, "--output", folder / "from-kubo", timeout_s=600), daemons)


def measure(effort: Effort) -> Iterator[Figure]:
    size_mib = SIZE_MIB[effort]
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as name:
        folder = Path(name)
        file, copy = folder / "blob", folder / "copy"
        write_random_file(file, size_mib)
        with testnet(2, slots=0) as state:
            server, client = state.peers
            peaks = [read_peak_memory(peer.pid) for peer in state.peers]
            cid = make_client(server).put_blob(file)["cid"]
            command = [sys.executable, "-m", "coterie.cli", "blob", "get", cid, "-o", copy, "--socket", client.socket]
            daemons = [psutil.Process(peer.pid) for peer in state.peers]
            taken_s, cpu_s = time_transfer(lambda: subprocess.run(command, check=True, capture_output=True), daemons)
            growth = max(read_peak_memory(peer.pid) - peak for peer, peak in zip(state.peers, peaks, strict=True))
        assert filecmp.cmp(file, copy, shallow=False)
        kubo_s, kubo_cpu_s = time_kubo(folder, file) if shutil.which("ipfs") else (None, None)
    kubo_speed = size_mib / kubo_s if kubo_s else None
    yield Figure(
        what=f"a blob of {size_mib} MiB between two daemons",
        value=size_mib / taken_s,
        unit="MiB/s",
        better="more",
        goal=kubo_speed,
        floor=kubo_speed,
        floor_is="two Kubo nodes",
        note="" if kubo_speed else "install Kubo to compare",
    )
    yield Figure(what="  CPU time of both daemons", value=cpu_s, unit="s", floor=kubo_cpu_s, floor_is="two Kubo nodes")
    yield Figure(what="  growth of a daemon's peak memory", value=growth / MIB, unit="MiB", goal=MEMORY_GOAL_MIB)


if __name__ == "__main__":
    main(measure)
