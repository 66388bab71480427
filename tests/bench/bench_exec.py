"""Benchmark of `coterie exec` on two real daemons with one core each, beside HyperQueue and GNU parallel.

HYPERQUEUE_PYTHON is an interpreter that has the package `hyperqueue`. CPU time is that of the whole machine, which must
be idle otherwise. The start of the servers is excluded.
"""

import json
import os
import socketserver
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from random import Random
from statistics import median
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_maps import Cost, measure_cost, start_two_machines
from bench.bench_state import read_peak_mb
from bench.figures import Effort, Figure, main
from support.real_daemon import DaemonProcess, make_isolated_env

EMPTY_COUNT: Final = 20_000
FILE_COUNT: Final = 300
COMPRESS: Final = 'xz -9e -T1 <"$1" | wc -c'
HYPERQUEUE: Final = """
import json
from hyperqueue import Job, LocalCluster
from hyperqueue.cluster import WorkerConfig
with LocalCluster() as cluster:
    for _ in range(2):
        cluster.start_worker(WorkerConfig(cores=1))
    client = cluster.client()
    print("ready", flush=True)
    job = Job()
    for arguments in json.loads(input()):
        job.program(arguments, stdout=None, stderr=None)
    assert client.wait_for_jobs([client.submit(job)])
    print("ready", flush=True)
"""
ONLY_LOOPBACK: Final = ("unshare", "-rnu", "sh", "-ec", 'ip link set lo up; hostname localhost; exec "$@"', "sh")


class Bench:
    def __init__(self, top: Path, daemons: list[DaemonProcess]) -> None:
        self.daemons = daemons
        self.tree = top / "tree"
        self.tree.mkdir()
        self.env = make_isolated_env(top)
        self.coterie = [Path(sys.executable).with_name("coterie"), "--socket", daemons[0].socket]

    def run(self, *command) -> Cost:
        def work() -> None:
            result = subprocess.run(
                command, cwd=self.tree, env=self.env, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, check=False
            )
            assert result.returncode == 0, result.stderr

        return measure_cost(work)

    def exec(self, *arguments) -> Cost:
        return self.run(*self.coterie, "exec", *arguments)

    def run_hyperqueue(self, commands: list[list[str]]) -> Cost:
        command = [*ONLY_LOOPBACK, os.environ["HYPERQUEUE_PYTHON"], "-c", HYPERQUEUE]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        with subprocess.Popen(command, cwd=self.tree, env=self.env, text=True, **pipes) as process:
            signals = (line for line in process.stdout if line == "ready\n")
            next(signals)
            print(json.dumps(commands), file=process.stdin, flush=True)
            cost = measure_cost(lambda: next(signals))
        assert process.returncode == 0
        return cost


def measure_latency(bench: Bench) -> Iterator[Figure]:
    peer = bench.daemons[1].client.status()["peer"]
    for name, steps in {"submit": [], "submit with a checkout": [{"uses": "actions/checkout@v4"}]}.items():
        job = {"runs-on": peer, "steps": [*steps, {"run": "true"}]}
        (bench.tree / "one.yml").write_text(json.dumps({"on": "push", "jobs": {"a": job}}))
        submit = (*bench.coterie, "submit", "--watch", "one.yml")
        rounds = [(bench.exec("--on", peer, "true"), bench.run(*submit)) for _ in range(15)]
        own_s, submit_s = (median(cost.wall_s for cost in costs) for costs in zip(*rounds, strict=True))
        yield Figure(what="exec -- true", value=own_s, unit="s", goal=1.2 * submit_s, floor=submit_s, floor_is=name)


def measure_empty(bench: Bench) -> Iterator[Figure]:
    items = list(map(str, range(EMPTY_COUNT)))
    (bench.tree / "list").write_text("\n".join(items))
    own = bench.exec("--each", "list", "/bin/true")
    peers = {
        "HyperQueue": bench.run_hyperqueue([["/bin/true", item] for item in items]),
        "GNU parallel": bench.run("parallel", "-j2", "-k", "-a", "list", "/bin/true"),
    }
    for name, cost in peers.items():
        own_ms, peer_ms = (1000 * item.cpu_s / EMPTY_COUNT for item in (own, cost))
        yield Figure(what="an empty command: CPU", value=own_ms, unit="ms", goal=peer_ms, floor=peer_ms, floor_is=name)


def measure_memory(bench: Bench) -> Iterator[Figure]:
    def find_peaks_mb(size: str) -> list[float]:
        bench.run("time", "-f", "%M", "-o", "peak", *bench.coterie, "exec", "head", "-c", size, "/dev/urandom")
        return [int((bench.tree / "peak").read_text()) / 1000, *map(read_peak_mb, bench.daemons)]

    names = ("the command", "the first daemon", "the second daemon")
    for name, small, large in zip(names, find_peaks_mb("100MB"), find_peaks_mb("1GB"), strict=True):
        yield Figure(what=f"1 GB of output: memory of {name}", value=large, unit="MB", floor=small, floor_is="100 MB")


def measure_files(bench: Bench) -> Iterator[Figure]:
    names = [f"{number:03}.dna" for number in range(FILE_COUNT)]
    bases = bytes(b"ACGT"[byte % 4] for byte in range(256))
    for name in names:
        (bench.tree / name).write_bytes(Random(name).randbytes(1_000_000).translate(bases))
    arguments = ("--each-file", "*.dna", "sh", "-c", COMPRESS, "sh")
    both_s = bench.exec(*arguments).wall_s
    peer_s = bench.run_hyperqueue([["sh", "-c", COMPRESS, "sh", name] for name in names]).wall_s
    yield Figure(what="300 files", value=both_s, unit="s", goal=1.15 * peer_s, floor=peer_s, floor_is="HyperQueue")
    one_s = bench.exec("--on", bench.daemons[0].data_dir.name, *arguments).wall_s
    yield Figure(what="300 files: two machines", value=both_s, unit="s", goal=one_s / 1.8, floor=one_s, floor_is="one")
    starts = []

    def count_start(*_) -> None:
        starts.append(None)
        if len(starts) == FILE_COUNT // 2:
            bench.daemons[1].kill()

    with socketserver.TCPServer(("127.0.0.1", 0), count_start) as counter:
        threading.Thread(target=counter.serve_forever, daemon=True).start()
        script = f": </dev/tcp/127.0.0.1/{counter.server_address[1]}; {COMPRESS}"
        killed_s = bench.exec("--each-file", "*.dna", "bash", "-c", script, "sh").wall_s
        counter.shutdown()
    yield Figure(what="300 files, one machine killed halfway", value=killed_s, unit="s", floor=both_s, floor_is="none")
    yield Figure(what="300 files: repeated items", value=len(starts) - FILE_COUNT, unit="")


def measure(effort: Effort) -> Iterator[Figure]:
    with start_two_machines() as (top, daemons):
        bench = Bench(top, daemons)
        yield from measure_latency(bench)
        if effort is not Effort.QUICK:
            yield from measure_empty(bench)
            yield from measure_memory(bench)
            yield from measure_files(bench)


if __name__ == "__main__":
    main(measure)
