"""Benchmark of the bytes that a worker downloads for the source tree of a large repository, between real daemons.

It measures a first commit, a second commit that edits three files, and a download whose source is killed halfway.
"""

import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import httpx

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_cache import write_source_files
from bench.figures import Effort, Figure, main
from bench.testnets import make_client, make_workflow, testnet, wait_until
from coterie.app.testnet.state import PeerState
from coterie.source.tree import pack_for_run
from coterie_protocols.formats.unixfs import compute_file_cid

FILES: Final = {Effort.QUICK: 1_000, Effort.NORMAL: 5_000, Effort.LONG: 20_000}
EDITED_FILES: Final = 3
CHANGES_GOAL_FRACTION: Final = 0.05
RESUMED_GOAL_FRACTION: Final = 1.05
TIMEOUT_S: Final = 120.0
MB: Final = 1e6


def commit_and_pack(repository: Path, tree: Path) -> Path:
    identity = ("-c", "user.name=bench", "-c", "user.email=bench@example.com")
    for command in (("init", "--quiet"), ("add", "--all"), ("commit", "--quiet", "--message=change")):
        subprocess.run(["git", *identity, *command], cwd=repository, check=True)
    pack_for_run(repository, tree, "", for_others=True)
    return tree


def count_received_bytes(peer: PeerState) -> int:
    """Return the bytes of blobs that a daemon has received, according to its metrics."""
    with httpx.Client(transport=httpx.HTTPTransport(uds=peer.socket)) as client:
        metrics = client.get("http://localhost/metrics").text
    return int(float(metrics.partition('fetch_bytes_total{direction="in"}')[2].split()[0]))


def submit_tree(submitter: PeerState, tree: Path) -> str:
    """Submit a run that no machine can start, so that every worker only fetches its tree. Return the tree's CID."""
    cid, client = compute_file_cid(tree.read_bytes()), make_client(submitter)
    client.submit({"file": "bench.yml", "text": make_workflow("true"), "source": client.upload(tree)})
    return cid


def has_blob(peer: PeerState, cid: str) -> bool:
    return Path(peer.dir, "blobs", cid[-2:], cid).exists()


def measure_fetch(submitter: PeerState, worker: PeerState, tree: Path) -> tuple[int, float]:
    """Return the bytes and the seconds that the worker needs to get a tree."""
    received_bytes = count_received_bytes(worker)
    cid, start = submit_tree(submitter, tree), time.perf_counter()
    wait_until(lambda: has_blob(worker, cid), "the source tree", TIMEOUT_S, 0.01)
    taken_s = time.perf_counter() - start
    return count_received_bytes(worker) - received_bytes, taken_s


def measure_interrupted_fetch(submitter: PeerState, holder: PeerState, worker: PeerState, blob: Path) -> int:
    """Return the bytes that the worker receives if the submitter is killed halfway, and `holder` also has the blob."""
    make_client(holder).put_blob(blob)
    received_bytes = count_received_bytes(worker)
    cid, incoming = submit_tree(submitter, blob), Path(worker.dir, "blobs", "incoming")
    half = blob.stat().st_size // 2
    wait_until(lambda: any(path.stat().st_size > half for path in incoming.iterdir()), "half of the blob", TIMEOUT_S)
    os.kill(submitter.pid, signal.SIGKILL)
    wait_until(lambda: has_blob(worker, cid), "the rest of the blob", TIMEOUT_S, 0.01)
    return count_received_bytes(worker) - received_bytes


def measure(effort: Effort) -> Iterator[Figure]:
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as name, testnet(3, slots=0) as state:
        folder, (submitter, holder, worker) = Path(name), state.peers
        files = write_source_files(folder / "repository", FILES[effort])
        first = commit_and_pack(folder / "repository", folder / "first.tar")
        for path in random.Random(1).sample(files, EDITED_FILES):
            path.write_bytes(b"# edited\n" + path.read_bytes())
        second = commit_and_pack(folder / "repository", folder / "second.tar")
        size = second.stat().st_size / MB
        first_bytes, first_s = measure_fetch(submitter, worker, first)
        second_bytes, second_s = measure_fetch(submitter, worker, second)
        yield Figure(
            what=f"download of a second commit of {len(files):,} files",
            value=second_bytes / MB,
            unit="MB",
            goal=size * CHANGES_GOAL_FRACTION,
            floor=first_bytes / MB,
            floor_is="the first commit",
            note=f"{second_s:.2f} s, compared with {first_s:.2f} s",
        )
        (folder / "blob").write_bytes(os.urandom(second.stat().st_size))
        yield Figure(
            what="download whose source is killed halfway",
            value=measure_interrupted_fetch(submitter, holder, worker, folder / "blob") / MB,
            unit="MB",
            goal=size * RESUMED_GOAL_FRACTION,
            floor=size,
            floor_is="the size of the blob",
        )


if __name__ == "__main__":
    main(measure)
