"""Benchmark of warm starts: a checkout and a cache restore through a daemon that has prepared spare copies.

Each figure is the time between the steps before and after the action.
"""

import json
import os
import random
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_cache import MEAN_FILE_BYTES, time_bare_extraction, write_archive, write_source_files
from bench.bench_source import EDITED_FILES, commit_and_pack
from bench.figures import Effort, Figure, main
from bench.testnets import make_client, testnet, wait_until, wait_until_finished
from coterie.actions.runner.job_helpers.spares.spare_files import MANIFEST
from coterie.app.testnet.state import PeerState

CHECKOUT_FILES: Final = {Effort.QUICK: 1_000, Effort.NORMAL: 10_000, Effort.LONG: 10_000}
CACHE_FILES: Final = {Effort.QUICK: 1_500, Effort.NORMAL: 15_000, Effort.LONG: 15_000}
ROUNDS: Final = {Effort.QUICK: 1, Effort.NORMAL: 1, Effort.LONG: 3}
LARGE_FACTOR: Final = 10
CHECKOUT_GOAL_RATIO, CACHE_GOAL_RATIO, LARGE_GOAL_RATIO = 0.5, 0.25, 2.0
TIMEOUT_S: Final = 600.0
SETTINGS: Final = {"isolation": "walled", "container_engine": "none"}


def run_job(peer: PeerState, steps: list[dict[str, object]], tree: Path | None = None) -> str:
    """Run a job, and return its log."""
    client, job = make_client(peer), {"runs-on": "linux", "steps": steps}
    request = {"file": "bench.yml", "text": json.dumps({"on": "workflow_dispatch", "jobs": {"job": job}})}
    run = client.submit({**request, **({"source": client.upload(tree)} if tree else {})})["run"]
    status = wait_until_finished(client, run, TIMEOUT_S, 0.5)["status"]
    log = "".join(path.read_text() for path in Path(peer.dir, "logs", run).iterdir())
    assert status == "success", log
    return log


def wait_for_spares(data_dir: Path) -> None:
    """Wait until a daemon has prepared all of its spare copies."""
    spares = data_dir / "work" / "spares"

    def is_ready() -> bool:
        return bool(directories := list(spares.glob("*"))) and all((path / MANIFEST).exists() for path in directories)

    wait_until(is_ready, "a spare copy", TIMEOUT_S, 0.5)


def time_action(peer: PeerState, action: dict[str, object], tree: Path | None = None) -> float:
    """Wait until the daemon has prepared a spare copy, and return the seconds that the action then takes."""
    wait_for_spares(Path(peer.dir))
    os.sync()
    before, after = {"run": "date +%s.%N >~/start"}, {"run": 'echo "times $(cat ~/start) $(date +%s.%N)"'}
    log = run_job(peer, [before, action, after], tree)
    assert "Using a spare copy" in log, log
    [(start, end)] = re.findall(r"times ([\d.]+) ([\d.]+)", log)
    return float(end) - float(start)


def time_clone(repository: Path) -> float:
    os.sync()
    with tempfile.TemporaryDirectory(dir=repository.parent) as folder:
        start = time.perf_counter()
        subprocess.run(["git", "clone", "--quiet", repository, folder], check=True)
        return time.perf_counter() - start


def measure_checkout(effort: Effort, folder: Path) -> Figure:
    repository, action, rng = folder / "repository", {"uses": "actions/checkout@v5"}, random.Random(1)
    files, rounds = write_source_files(repository, CHECKOUT_FILES[effort]), list[tuple[float, float]]()
    for command in ("init --quiet", "config gc.auto 0", "remote add origin https://example.invalid/bench/bench"):
        subprocess.run(["git", *command.split()], cwd=repository, check=True)
    with testnet(1, **SETTINGS) as state:
        run_job(state.peers[0], [action], commit_and_pack(repository, folder / "first.tar"))
        for number in range(ROUNDS[effort]):
            for path in rng.sample(files, EDITED_FILES):
                path.write_bytes(b"# edited\n" + path.read_bytes())
            tree = commit_and_pack(repository, folder / f"{number}.tar")
            rounds.append((time_action(state.peers[0], action, tree), time_clone(repository)))
    warm_ms, clone_ms = (1e3 * statistics.median(times) for times in zip(*rounds, strict=True))
    what, goal = f"check out {len(files):,} files, {EDITED_FILES} of them changed", CHECKOUT_GOAL_RATIO * clone_ms
    return Figure(what=what, value=warm_ms, unit="ms", goal=goal, floor=clone_ms, floor_is="a local git clone")


def time_restore(effort: Effort, archive: Path, copies: int) -> float:
    """Return the milliseconds to restore a cache that has `copies` of an archive's files."""
    inputs = {"path": "deps", "key": "k"}
    fill = {"run": f"for n in $(seq {copies}); do mkdir -p deps/$n; tar -xf {archive} -C deps/$n; done"}
    with testnet(1, **SETTINGS, isolation_shows=[str(archive.parent)], keep="all") as state:
        run_job(state.peers[0], [fill, {"uses": "actions/cache/save@v4", "with": inputs}])
        action = {"uses": "actions/cache/restore@v4", "with": inputs}
        return 1e3 * statistics.median(time_action(state.peers[0], action) for _ in range(ROUNDS[effort]))


def measure_caches(effort: Effort, folder: Path) -> Iterator[Figure]:
    count = CACHE_FILES[effort]
    archive = write_archive(folder, count)
    small_ms = time_restore(effort, archive, 1)
    os.sync()
    bare_ms = 1e3 * statistics.median(time_bare_extraction(archive) for _ in range(ROUNDS[effort]))
    what, goal = (
        f"restore a cache of {count:,} files, {count * MEAN_FILE_BYTES / 1e6:.0f} MB",
        CACHE_GOAL_RATIO * bare_ms,
    )
    yield Figure(what=what, value=small_ms, unit="ms", goal=goal, floor=bare_ms, floor_is="zstd -d | tar -x")
    yield Figure(
        what=f"restore {LARGE_FACTOR} times as much",
        value=time_restore(effort, archive, LARGE_FACTOR),
        unit="ms",
        goal=LARGE_GOAL_RATIO * small_ms,
        floor=small_ms,
        floor_is="the small cache",
    )


def measure(effort: Effort) -> Iterator[Figure]:
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
        yield measure_checkout(effort, Path(folder))
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
        yield from measure_caches(effort, Path(folder))


if __name__ == "__main__":
    main(measure)
