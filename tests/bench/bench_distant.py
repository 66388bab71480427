"""Benchmark of a transfer at 100 Mbit/s with a round-trip time of 150 ms. It needs root, for network namespaces.

The floor is curl, which downloads the same file over the same link. Each side is timed from the start of the command
until the file is written. The delay is simulated by a Python process, which needs a CPU of its own.
"""

import filecmp
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_blobs import MIB, read_peak_memory, write_random_file
from bench.figures import Effort, Figure, main
from namespaces.lab import Lab, Machine, has_lab
from namespaces.scattered import LinkProfile, NamespaceCluster, wait_until_all_connected
from support.real_daemon import until

SIZE_MIB: Final = {Effort.QUICK: 60, Effort.NORMAL: 200, Effort.LONG: 1000}
ONE_WAY_MS: Final = 75.0
SHAPER: Final = "tc qdisc add dev eth0 root tbf rate 100mbit burst 128kb latency 150ms"
TIMES_CURL_MAX: Final = 1.25
MEMORY_GOAL_MIB: Final = 36
"""The goal for a transfer on loopback, plus the limit on the growth of a connection's windows."""
TIMEOUT_S: Final = 600.0


def time_command(*command: str | Path) -> float:
    started_at = time.perf_counter()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT_S)
    return time.perf_counter() - started_at


def time_curl(server: Machine, client: Machine, file: Path) -> float:
    command = [sys.executable, "-u", "-m", "http.server", "--bind", str(server.address), "--directory", file.parent]
    with subprocess.Popen([*server.prefix, *command], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        try:
            assert process.stdout is not None
            process.stdout.readline()  # printed once it listens
            url = f"http://{server.address}:8000/{file.name}"
            return time_command(*client.prefix, "curl", "-fsS", "--noproxy", "*", "-o", file.with_name("curl"), url)
        finally:
            process.kill()


def measure(effort: Effort) -> Iterator[Figure]:
    if not has_lab():
        print("skipped: network namespaces need root, ip and nft", file=sys.stderr)
        return
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="coterie-bench-")))
        cluster = NamespaceCluster(stack.enter_context(Lab()), directory)
        stack.callback(cluster.end)
        file, copy = directory / "blob", directory / "copy"
        write_random_file(file, SIZE_MIB[effort])
        server = cluster.in_public("server", local_discovery=False)
        laptop = cluster.at_home("laptop", line=LinkProfile(ONE_WAY_MS), local_discovery=False)
        cluster.machines["server"].run(*SHAPER.split())
        wait_until_all_connected(server, laptop)
        until(laptop.client.network, lambda view: view["report"]["connections"]["paths"][0]["rtt_s"], 60.0)
        peaks = {daemon.pid: read_peak_memory(daemon.pid) for daemon in (server, laptop)}
        cid = server.client.put_blob(file)["cid"]
        curl_s = time_curl(cluster.machines["server"], cluster.machines["laptop"], file)
        taken_s = time_command(
            sys.executable, "-m", "coterie.cli", "blob", "get", cid, "-o", copy, "--socket", laptop.socket
        )
        growth = max(read_peak_memory(pid) - peak for pid, peak in peaks.items())
        assert filecmp.cmp(file, copy, shallow=False)
    what = f"{SIZE_MIB[effort]} MiB at 100 Mbit/s and 150 ms"
    yield Figure(what=what, value=taken_s, unit="s", goal=TIMES_CURL_MAX * curl_s, floor=curl_s, floor_is="curl")
    yield Figure(what="  growth of a daemon's peak memory", value=growth / MIB, unit="MiB", goal=MEMORY_GOAL_MIB)


if __name__ == "__main__":
    main(measure)
