"""Benchmark of restoring a large cache: the time that `actions/cache/restore` adds to a job.

This includes the verification of the blob and the checks of all members. The files are slices of Python's standard
library, so they compress like source code.
"""

import random
import statistics
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import trio

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from coterie.actions.runner.caches import compute_cache_version
from coterie_protocols.clock.ops import Cache
from support.runner_harness import RunnerHarness, make_single_job_workflow

FILES: Final = {Effort.QUICK: 3_000, Effort.NORMAL: 15_000, Effort.LONG: 15_000}
ROUNDS: Final = {Effort.QUICK: 1, Effort.NORMAL: 1, Effort.LONG: 5}
MEAN_FILE_BYTES: Final = 21_333
GOAL_RATIO: Final = 1.3
_STEPS: Final = """
- run: date +%s.%N >start
- uses: actions/cache/restore@v4
  with: {path: deps, key: k, fail-on-cache-miss: true}
- run: echo "restored $(cat start) $(date +%s.%N) $(find deps -type f | wc -l)"
"""


def write_source_files(folder: Path, count: int) -> list[Path]:
    """Create `count` files, ten to a directory."""
    rng, library = random.Random(1), Path(sysconfig.get_path("stdlib"))
    text = b"".join(path.read_bytes() for pattern in ("*.py", "*/*.py") for path in sorted(library.glob(pattern)))
    paths = [folder / f"package{number // 100}/module{number // 10}/file{number}.py" for number in range(count)]
    for path in paths:
        path.parent.mkdir(parents=True, exist_ok=True)
        size = int(rng.expovariate(1 / MEAN_FILE_BYTES))
        start = rng.randrange(len(text) - size)
        path.write_bytes(text[start : start + size])
    return paths


def write_archive(folder: Path, count: int) -> Path:
    write_source_files(folder / "deps", count)
    subprocess.run(["tar", "--posix", "--zstd", "-cf", "cache.tzst", "--remove-files", "deps"], cwd=folder, check=True)
    return folder / "cache.tzst"


def time_bare_extraction(archive: Path) -> float:
    with tempfile.TemporaryDirectory(dir=archive.parent) as folder:
        start = time.perf_counter()
        subprocess.run(["sh", "-c", 'zstd -d <"$0" | tar -x', archive], cwd=folder, check=True)
        return time.perf_counter() - start


async def time_restore(archive: Path, count: int) -> float:
    harness = RunnerHarness(Path(tempfile.mkdtemp(dir=archive.parent)))
    blob, version = harness.blobs.put_file(archive), compute_cache_version(["deps"], "zstd")
    harness.store.add_cache(Cache("k", version, "/me/it@refs/heads/main", blob, harness.blobs.get_size(blob)))
    await harness.run(harness.make_task(make_single_job_workflow(_STEPS)), seconds=120)
    start, end, files = next(line for line in harness.log.lines if line.startswith("restored ")).split()[1:]
    assert int(files) == count, harness.log.text
    return float(end) - float(start)


def measure(effort: Effort) -> Iterator[Figure]:
    count = FILES[effort]
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
        archive = write_archive(Path(folder), count)
        rounds = [
            (trio.run(time_restore, archive, count), time_bare_extraction(archive)) for _ in range(ROUNDS[effort])
        ]
    restore_s, bare_s = map(statistics.median, zip(*rounds, strict=True))
    yield Figure(
        what=f"restore a cache of {count:,} files, {count * MEAN_FILE_BYTES / 1e6:.0f} MB",
        value=restore_s * 1e3,
        unit="ms",
        goal=GOAL_RATIO * bare_s * 1e3,
        floor=bare_s * 1e3,
        floor_is="zstd -d | tar -x",
    )


if __name__ == "__main__":
    main(measure)
