"""Benchmark of splitting NetworkX's tests by their recorded durations, beside pytest-split's division by count.

Two real daemons, each pinned to one core, poll a fake GitHub. The first timed push has one shard, so it uses one
machine, and records the durations. The simulator then runs those durations on eight machines. `--quick` runs one
package's tests.
"""

import json
import os
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from itertools import cycle
from pathlib import Path
from statistics import fmean
from typing import Final, NamedTuple
from unittest.mock import patch
from xml.etree import ElementTree

import trio

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from bench.testnets import make_client, testnet, wait_until, wait_until_finished
from coterie.app.testnet import lifecycle
from coterie.app.testnet.processes import start_daemon
from coterie.cli.render.formatting import seconds_between
from coterie.client.calls.client import GIT_TIMEOUT_S
from coterie_protocols.clock.ops import TaskSpec
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.planning.splits import assign_files
from simulation.faults import Delay
from simulation.runner import FakeRunner
from simulation.swarm import Member, Swarm, SwarmSettings
from simulation.workloads import independent_submit
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge

PROJECT: Final = "networkx==3.4.2"
SHA256: Final = "307c3669428c5362aab27c8a1260aa8f47c4e91d3891f48be0141738d8d053e1"
BASELINE: Final = "pytest-split==0.10.0"
BY_DURATION: Final = '${COTERIE_PYTEST_SKIP:+"@$COTERIE_PYTEST_SKIP"}'
BY_COUNT: Final = "-p pytest_split.plugin --splits 2 --group ${{ matrix.shard }}"
RUN_S_MAX: Final = 900.0
MEMBERS: Final = 8
SLOWDOWN: Final = 3
START_S: Final = 20.0
SPEEDUP_MIN: Final = 1.7
TIMES_BEST_MAX: Final = 1.15


class Timing(NamedTuple):
    """The time from a push to its green run, and that of each shard's pytest process."""

    total_s: float
    pytest_s: list[float]

    def format(self, *shards: Mapping[tuple[str, str], tuple[str, float]]) -> str:
        tests = " and ".join(f"{sum(seconds for _, seconds in shard.values()):.1f}" for shard in shards)
        return f"{self.total_s:.1f} s; pytest {' and '.join(f'{s:.1f}' for s in self.pytest_s)}; its tests {tests}"


def run_pip(*arguments: str) -> None:
    subprocess.run([sys.executable, "-m", "pip", *arguments, "--quiet", "--no-deps"], check=True, stdout=sys.stderr)


def download_project(folder: Path) -> dict[str, bytes]:
    (folder / "project.txt").write_text(f"{PROJECT} --hash=sha256:{SHA256}")
    run_pip("download", "--no-binary=networkx", f"--requirement={folder}/project.txt", f"--dest={folder}")
    with tarfile.open(next(folder.glob("*.tar.gz"))) as archive:
        return {item.name.partition("/")[2]: archive.extractfile(item).read() for item in archive if item.isfile()}


@contextmanager
def serve_project(folder: Path, files: Mapping[str, bytes], tests: str) -> Generator[Callable[[int, str], Timing]]:
    """Yield a function that pushes a workflow with some shards and arguments, and waits until it is green."""
    allowed, forge = os.sched_getaffinity(0), FakeForge()
    cores = cycle(sorted(allowed))

    def start_pinned(*arguments):
        os.sched_setaffinity(0, {next(cores)})
        try:
            return start_daemon(*arguments)
        finally:
            os.sched_setaffinity(0, allowed)

    with (
        serve_forge(forge),
        patch.dict(os.environ, forge.get_environment()),
        patch.object(lifecycle, "start_daemon", start_pinned),
        testnet(2, slots=1, github={"interval_s": 1}) as state,
    ):
        forge.state.git_root, client = folder / "git", make_client(state.peers[0])
        forge.state.push("acme/app", files)
        client.post("/v1/repositories/add", {"location": f"{forge.url}/acme/app"}, timeout_s=GIT_TIMEOUT_S)

        def time_push(shards: int, arguments: str) -> Timing:
            env = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(folder / "plugins")}
            test = {"run": f"{sys.executable} -m pytest -q --junitxml=junit.xml {tests} {arguments}", "env": env}
            steps = [
                {"uses": "actions/checkout@v5"},
                {"name": "pytest", **test},
                {"run": f"cp junit.xml {folder}/${{{{ matrix.shard }}}}.xml"},
            ]
            job = {"runs-on": "linux", "strategy": {"matrix": {"shard": [*range(1, shards + 1)]}}, "steps": steps}
            count = len(client.runs(10)["runs"])
            forge.state.push("acme/app", {".github/workflows/ci.yml": json.dumps({"on": "push", "jobs": {"t": job}})})
            start_s = time.monotonic()
            wait_until(lambda: len(client.runs(10)["runs"]) > count, "the push's run", RUN_S_MAX, look_s=0.25)
            run = wait_until_finished(client, client.runs(1)["runs"][0]["run"], RUN_S_MAX, look_s=0.25)
            if run["status"] != "success" or len({job["peer"] for job in run["jobs"]}) != shards:
                raise RuntimeError(f"the run failed, or did not use {shards} machines: {run}")
            total_s, jobs = time.monotonic() - start_s, client.run_steps(run["run"])["jobs"]
            ran = [step for job in jobs for step in job["steps"] if step["name"] == "pytest"]
            return Timing(total_s, [seconds_between(step["started_at"], step["ended_at"]) for step in ran])

        yield time_push


def read_tests(files: Mapping[str, bytes], *reports: Path) -> dict[tuple[str, str], tuple[str, float]]:
    """Return the file and the seconds of each test, in the order of collection."""
    tests = {}
    for case in (case for report in reports for case in ElementTree.parse(report).iter("testcase")):
        parts = case.attrib["classname"].split(".")
        paths = ("/".join(parts[:count]) + ".py" for count in range(len(parts), 0, -1))
        if path := next((path for path in paths if path in files), None):
            tests[case.attrib["classname"], case.attrib["name"]] = path, float(case.attrib["time"])
    return tests


def simulate(shards_s: Sequence[float], slow: int, slowdown: float) -> float:
    """Return the seconds until the last shard ends. Member `slow` takes `slowdown` times as long."""
    names = ["founder", *(f"m{number}" for number in range(1, MEMBERS))]
    swarm = Swarm(SwarmSettings(seed=1), [Member(name, slots=1) for name in names], [Delay(0.001, 0.02)])

    async def work(runner: FakeRunner, task, _rng, attempt) -> TaskResult:
        await trio.sleep(shards_s[int(task.task)] * (slowdown if attempt.machine == names[slow] else 1))
        attempt.finished = True
        return TaskResult("success")

    async def scenario(swarm: Swarm) -> None:
        await swarm.until(START_S)
        tasks = tuple(TaskSpec(str(number), "t", (), ()) for number in range(len(shards_s)))
        swarm.submit("founder", replace(independent_submit(swarm.blob("founder"), 1), tasks=tasks))
        while sum(attempt.finished for attempt in swarm.journal.attempts) < len(tasks):  # noqa: ASYNC110
            await trio.sleep(1)

    with patch.object(FakeRunner, "_work_on", work):
        swarm.run(scenario)
    return max(attempt.ended_s or 0 for attempt in swarm.journal.attempts) - START_S


def measure_simulated(tests: Sequence[tuple[str, float]]) -> Iterator[Figure]:
    """Average over each choice of the slow member. No division beats the average load or the slowest file."""
    files_s: dict[str, float] = {}
    for path, seconds in tests:
        files_s[path] = files_s.get(path, 0) + seconds
    recorded = {path: round(seconds * 1000) for path, seconds in files_s.items()}
    for shards, slowdown in ((MEMBERS, 1), (MEMBERS, SLOWDOWN), (3 * MEMBERS, SLOWDOWN)):
        assignment = assign_files([*map(str, range(shards))], recorded)
        by_duration = [sum(map(files_s.__getitem__, paths)) for paths in assignment.values()]
        size = -(-len(tests) // shards)
        by_count = [sum(seconds for _, seconds in tests[n * size : (n + 1) * size]) for n in range(shards)]
        slow_members = range(MEMBERS if slowdown > 1 else 1)
        own_s, count_s = (fmean(simulate(s, slow, slowdown) for slow in slow_members) for s in (by_duration, by_count))
        best_s = max(sum(files_s.values()) / (MEMBERS - 1 + 1 / slowdown), *files_s.values())
        yield Figure(
            what=f"{shards} shards on {MEMBERS} simulated members{', one slow' * (slowdown > 1)}",
            value=own_s,
            unit="s",
            goal=TIMES_BEST_MAX * best_s if slowdown == 1 else None,
            floor=best_s,
            floor_is="best division of the files",
            note=f"{own_s / best_s:.2f} times; by count {count_s:.1f} s",
        )


def measure(effort: Effort) -> Iterator[Figure]:
    """Time three pushes, check that the shards ran every test, and then simulate."""
    package = "networkx/readwrite" if effort is Effort.QUICK else "networkx"
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as name:
        folder = Path(name)
        files = download_project(folder)
        run_pip("install", f"--target={folder}/plugins", BASELINE)
        with serve_project(folder, files, package) as time_push:
            time_push(2, "--version && touch junit.xml")  # both machines get the files, and run no test
            alone = time_push(1, BY_DURATION)
            tests = read_tests(files, folder / "1.xml")
            note = f"{len(tests):,} tests in {alone.format(tests)}"
            yield Figure(what=f"{PROJECT} on one member", value=alone.total_s, unit="s", note=note)
            for what, arguments in (("by duration", BY_DURATION), ("by count", BY_COUNT)):
                timing = time_push(2, arguments)
                shards = [read_tests(files, folder / f"{shard}.xml") for shard in (1, 2)]
                if (shards[0] | shards[1]).keys() != tests.keys():
                    raise RuntimeError(f"splitting {what} lost tests")
                yield Figure(
                    what=f"speedup on two members, {what}",
                    value=alone.total_s / timing.total_s,
                    unit="times",
                    better="more",
                    goal=SPEEDUP_MIN if arguments == BY_DURATION and effort is not Effort.QUICK else None,
                    note=f"{alone.total_s / timing.total_s:.2f}; {timing.format(*shards)}",
                )
    yield from measure_simulated(list(tests.values()))


if __name__ == "__main__":
    main(measure)
