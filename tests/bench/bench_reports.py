"""Benchmark of what JUnit reports add to a job: the search in a large workspace, and a large report."""

import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import trio

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from coterie.actions.runner.output.masks import Masker
from coterie.actions.runner.reports.search import ReportSearch
from coterie.sandbox.workspace import Workspace, make_workspace
from coterie_protocols.scheduling.tasks.step_records import JobSteps, encode_steps

COUNT: Final = 100_000
FILES_PER_DIRECTORY: Final = 20
_FAILURE: Final = f'<failure message="assert 1 == 2">{"a line of the traceback&#10;" * 20}</failure>'


def time_search(search: ReportSearch, rounds: int, tests: int) -> float:
    """Return the median seconds to find, read and encode the reports, which must have this many tests."""
    samples: list[float] = []
    for _ in range(rounds):
        start_time = time.perf_counter()
        results = trio.run(trio.to_thread.run_sync, search.collect, Masker(["a-secret-value"]))
        encode_steps([JobSteps("it", (), tests=results)])
        samples.append(time.perf_counter() - start_time)
        if (results.passed + results.failed if results else 0) != tests:
            raise RuntimeError(f"expected {tests} tests")
    return statistics.median(samples)


def measure(effort: Effort) -> Iterator[Figure]:
    """Measure an empty workspace, a large report, and a large workspace."""
    rounds = {Effort.QUICK: 3, Effort.NORMAL: 7, Effort.LONG: 30}[effort]
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
        workspace = Workspace(Path(folder, "1"))
        make_workspace(workspace)
        search, report = ReportSearch(workspace), workspace.source / "junit.xml"
        yield Figure(what="searching an empty workspace", value=time_search(search, 30, 0) * 1e3, unit="ms")
        cases = (
            f'<testcase classname="tests.test_{n // 50}" name="test_case[{n}]" time="0.001">'
            f"{'' if n % 100 else _FAILURE}</testcase>\n"
            for n in range(COUNT)
        )
        report.write_text(f"<testsuite>{''.join(cases)}</testsuite>")
        yield Figure(what=f"a report of {COUNT:,} tests", value=time_search(search, rounds, COUNT), unit="s", goal=2)
        report.unlink()
        for number in range(COUNT // FILES_PER_DIRECTORY):
            directory = workspace.source / f"package{number // 70}" / f"module{number}"
            directory.mkdir(parents=True)
            (first := directory / "pom.xml").write_text("<project/>")
            for index in range(1, FILES_PER_DIRECTORY):
                (directory / f"file{index}.py").hardlink_to(first)
        time.sleep(0.05)  # like checked-out files, they are older than the search
        seconds = time_search(ReportSearch(workspace), rounds, 0)
        start_time = time.perf_counter()
        subprocess.run(["find", workspace.source, "-name", "*.xml"], stdout=subprocess.DEVNULL, check=True)
        floor = (time.perf_counter() - start_time) * 1e3
        what = f"searching {COUNT:,} files"
        yield Figure(what=what, value=seconds * 1e3, unit="ms", goal=300, floor=floor, floor_is="find -name")


if __name__ == "__main__":
    main(measure)
