"""Benchmark of jobs that follow each other too closely for spare copies, beside release 0.3.0, which has none.

Each job checks out a repository and restores a cache. The batches alternate between the two versions.
"""

import json
import os
import statistics
import sys
import tempfile
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_cache import write_source_files
from bench.bench_warm import TIMEOUT_S
from bench.figures import Effort, Figure, main
from bench.installations import RELEASE, Installation, install_versions
from bench.testnets import wait_until_finished
from support.git_repository import WorkTree

FILES: Final = {Effort.QUICK: 300, Effort.NORMAL: 3_000, Effort.LONG: 10_000}
ROUNDS: Final = {Effort.QUICK: 1, Effort.NORMAL: 3, Effort.LONG: 5}
JOBS: Final = 7
STEPS: Final = [
    {"uses": "actions/checkout@v4"},
    {"uses": "actions/cache@v4", "with": {"path": "deps", "key": "deps-${{ hashFiles('**/lock') }}"}},
    {"run": "test -d deps || cp -r src deps"},
]


def time_batch(version: Installation, tree: Path) -> float:
    """Return the mean seconds from the start of a job to that of the next. The first one only saves the cache."""
    os.sync()
    with version.run_daemon({"isolation": "walled", "slots": 1}) as (client, _):
        version.run("--socket", version.home / "socket", "workflow", "submit", "ci.yml", cwd=tree)
        run = wait_until_finished(client, client.runs(1)["runs"][0]["run"], TIMEOUT_S, 1.0)
        logs = [path.read_text() for path in (version.home / "data/logs" / run["run"]).iterdir()]
    assert run["status"] == "success", logs
    assert sum("Cache restored" in log and "spare copy" not in log for log in logs) == JOBS - 1, logs
    _, first, *_, last = sorted(datetime.fromisoformat(log.split()[0]) for log in logs)
    return (last - first).total_seconds() / (JOBS - 2)


def measure(effort: Effort) -> Iterator[Figure]:
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
        tree = WorkTree.create(Path(folder, "tree"))
        write_source_files(tree.directory / "src", FILES[effort])
        job = {"runs-on": "linux", "strategy": {"matrix": {"number": [*range(JOBS)]}}, "steps": STEPS}
        tree.write({"ci.yml": json.dumps({"on": "push", "jobs": {"job": job}}), "lock": ""})
        tree.git("add", ".")
        tree.git("commit", "--quiet", "--message", "Start")
        rounds = [
            [time_batch(version, tree.directory) for version in install_versions(Path(tempfile.mkdtemp(dir=folder)))]
            for _ in range(ROUNDS[effort])
        ]
    value, floor = map(statistics.median, zip(*rounds, strict=True))
    what = f"a job with a checkout and a cache of {FILES[effort]:,} files each"
    yield Figure(what=what, value=value, unit="s", goal=floor, floor=floor, floor_is=RELEASE)


if __name__ == "__main__":
    main(measure)
