"""Benchmark of disk usage after compression, for successive source trees and for logs."""

import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from coterie.node.ports.blobs import StoredBlob
from coterie.node.store.blobs import BlobStore
from coterie.source.tree import pack_for_run
from coterie_protocols.encoding import Cid

ROOT: Final = Path(__file__).resolve().parents[2]
VERSIONS: Final = {Effort.QUICK: 3, Effort.NORMAL: 8, Effort.LONG: 40}
LOG_LINES: Final = {Effort.QUICK: 100_000, Effort.NORMAL: 1_000_000, Effort.LONG: 8_000_000}
WORDS: Final = ("compiling", "linking", "src/main.c", "warning: unused variable", "in", "function", "test", "ok")
MB: Final = 1e6


def sum_blob_sizes(blobs: BlobStore) -> int:
    """Return the total size of all blobs in bytes."""
    return sum(blob.bytes for blob in blobs.list_blobs())


def compress_blob(blobs: BlobStore, cid: Cid) -> None:
    """Compress a blob regardless of its age."""
    blobs.compress(StoredBlob(cid, 0, 2**50))


def measure_source_archives(folder: Path, versions: int) -> tuple[float, float]:
    """Return the size of this project's source archive and the growth per additional commit, in MB."""
    clone, tar, blobs = folder / "clone", folder / "tree.tar", BlobStore(folder / "trees", 2**40)
    git = ["git", "-C", str(clone)]
    subprocess.run(["git", "clone", "--quiet", str(ROOT), str(clone)], check=True)
    listed = subprocess.run([*git, "log", "--format=%H", f"-{versions}"], check=True, capture_output=True, text=True)
    plain, usage = 0, list[int]()
    for commit in reversed(listed.stdout.split()):
        subprocess.run([*git, "checkout", "--quiet", commit], check=True)
        tar.unlink(missing_ok=True)
        pack_for_run(clone, tar, [], for_others=True)
        plain = tar.stat().st_size
        compress_blob(blobs, blobs.put_file(tar))
        usage.append(sum_blob_sizes(blobs))
    blobs.close()
    return plain / MB, (usage[-1] - usage[0]) / (len(usage) - 1) / MB


def time_read(blobs: BlobStore, cid: Cid) -> float:
    """Return the CPU time needed to read a whole blob."""
    start_time = time.process_time()
    with blobs.open_blob(cid) as file:
        while file.read(64 * 1024):
            pass
    return time.process_time() - start_time


def measure_log(folder: Path, lines: int) -> tuple[float, float, float, float]:
    """Return a log's raw and compressed size in MB, and its compressed and raw read speed in MB/s."""
    rng, blobs, text = random.Random(1), BlobStore(folder / "logs", 2**40), folder / "log"
    with text.open("w") as file:
        for number in range(lines):
            message = " ".join(rng.choices(WORDS, k=8))
            file.write(f"2026-11-21T14:{number // 60_000 % 60:02}:{number % 60_000 / 1000:06.3f}Z {message} {number}\n")
    cid, size = blobs.put_file(text), text.stat().st_size / MB
    plain_s = time_read(blobs, cid)
    compress_blob(blobs, cid)
    speeds = size / time_read(blobs, cid), size / plain_s
    compressed = sum_blob_sizes(blobs) / MB
    blobs.close()
    return size, compressed, *speeds


def measure(effort: Effort) -> Iterator[Figure]:
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
        tree, further = measure_source_archives(Path(folder), VERSIONS[effort])
        size, compressed, speed, plain = measure_log(Path(folder), LOG_LINES[effort])
    yield Figure(
        what="the source tree of one more commit",
        value=further,
        unit="MB",
        floor=tree,
        floor_is="the tree as it is sent",
    )
    yield Figure(what=f"a log of {size:.0f} MB", value=compressed, unit="MB")
    yield Figure(
        what="to read it", value=speed, unit="MB/s", better="more", goal=100, floor=plain, floor_is="the plain file"
    )


if __name__ == "__main__":
    main(measure)
