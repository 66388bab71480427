"""Benchmark of the engine's per-task cost, compared with a bare trio program that does the same fsyncs.

The floors do only the unavoidable work: one task per node, and SQLite commits with WAL and FULL. Rounds alternate
between engine and floor, and the median is reported.
"""

import gc
import json
import random
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import anyio
import psutil
import trio

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main, percentile
from coterie.engine.definition import Task, Workflow
from coterie.engine.engine import WorkflowEngine
from coterie.engine.model import StepSpec, WorkflowSpec
from coterie.engine.planning.plan import make_plan
from coterie.engine.planning.spec_document import spec_from_json, spec_to_json
from coterie.engine.retry import RetryConfig

ROUNDS = {Effort.QUICK: 3, Effort.NORMAL: 9, Effort.LONG: 25}
CHAIN = 100
FAN = 1000
CONCURRENT = 10
MICRO = 1e6
TIMES_FLOOR_MAX = {"chain": 2.0, "fan": 4.5, "retry": 4.0, "shell": 3.6, "plan": 10.0}


async def run_trivial_task(*values: object) -> object:
    """The body of every task."""
    return values[0] if values else 1


def build_chain(length: int) -> Workflow:
    """Build a workflow in which each task depends on the previous one."""
    workflow = Workflow("chain")
    for number in range(length):
        workflow.add_task(Task(f"t{number}", run_trivial_task, dependencies=[f"t{number - 1}"] if number else []))
    return workflow


def build_fan_out(width: int) -> Workflow:
    """Build a workflow in which all tasks depend on one root task."""
    workflow = Workflow("fan")
    workflow.add_task(Task("root", run_trivial_task))
    for number in range(width):
        workflow.add_task(Task(f"t{number}", run_trivial_task, dependencies=["root"]))
    return workflow


def time_engine(workflow: Workflow, store: Path | None, durability: str = "strict", backend: str = "trio") -> float:
    """Seconds from submission to result."""

    async def execute() -> float:
        engine = WorkflowEngine(CONCURRENT, store, durability=durability)
        async with engine:
            engine.add_workflow(workflow)
            engine.plan(workflow.id)
            start = time.perf_counter()
            result = await engine.execute_workflow(workflow.id)
            took_s = time.perf_counter() - start
            result.raise_for_status()
        return took_s

    return anyio.run(execute, backend=backend)


def time_baseline(tasks: int, store: Path, together: int) -> float:
    """Time `tasks` bare trio tasks, with `together` tasks per fsynced commit."""
    connection = sqlite3.connect(store, isolation_level=None)
    connection.execute("PRAGMA journal_mode = WAL")
    connection.execute("PRAGMA synchronous = FULL")
    connection.execute("CREATE TABLE steps (id INTEGER PRIMARY KEY, state TEXT, result BLOB)")

    async def run() -> float:
        start = time.perf_counter()
        for first in range(0, tasks, together):
            rows: list[tuple[int, str, bytes]] = []

            async def one(number: int, rows: list[tuple[int, str, bytes]] = rows) -> None:
                await run_trivial_task()
                rows.append((number, "completed", b"1"))

            async with trio.open_nursery() as nursery:
                for number in range(first, min(tasks, first + together)):
                    nursery.start_soon(one, number)
            connection.execute("BEGIN IMMEDIATE")
            connection.executemany("INSERT INTO steps VALUES (?, ?, ?)", rows)
            connection.execute("COMMIT")
        return time.perf_counter() - start

    try:
        return trio.run(run)
    finally:
        connection.close()


def measure_task_cost(effort: Effort) -> Iterator[Figure]:
    """Measure the per-task cost of a chain and a fan-out."""
    for name, workflow, tasks, together in (
        ("chain of 100, strict", build_chain(CHAIN), CHAIN, 1),
        ("fan-out of 1,000, strict", build_fan_out(FAN), FAN + 1, CONCURRENT),
    ):
        ours: dict[str, list[float]] = {"strict": [], "relaxed": [], "nothing stored": [], "asyncio": []}
        floors: list[float] = []
        for _ in range(ROUNDS[effort]):
            with tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
                directory = Path(folder)
                floors.append(time_baseline(tasks, directory / "floor.db", together))
                ours["strict"].append(time_engine(workflow, directory / "strict.db"))
                ours["relaxed"].append(time_engine(workflow, directory / "relaxed.db", "relaxed"))
                ours["nothing stored"].append(time_engine(workflow, None))
                ours["asyncio"].append(time_engine(workflow, directory / "asyncio.db", backend="asyncio"))
        floor = statistics.median(floors) / tasks * MICRO
        floor_label = f"bare trio, {together} to a commit"
        strict = statistics.median(ours["strict"]) / tasks * MICRO
        goal = TIMES_FLOOR_MAX[workflow.id] * floor
        yield Figure(what=name, value=strict, unit="us/task", goal=goal, floor=floor, floor_is=floor_label)
        for variant in ("relaxed", "nothing stored", "asyncio"):
            value = statistics.median(ours[variant]) / tasks * MICRO
            yield Figure(what=f"{name.removesuffix(', strict')}, {variant}", value=value, unit="us/task")


def measure_retries(effort: Effort) -> Iterator[Figure]:
    """Measure the cost of a failed attempt, excluding the backoff."""
    attempts = 50

    async def fail() -> None:
        raise ConnectionError("refused")

    workflow = Workflow("flaky")
    retry = RetryConfig(max_attempts=attempts, base_delay=0.0)
    workflow.add_task(Task("flaky", fail, retry=retry))

    async def execute(store: Path) -> float:
        async with WorkflowEngine(CONCURRENT, store) as engine:
            engine.add_workflow(workflow)
            start = time.perf_counter()
            await engine.execute_workflow("flaky")
            return time.perf_counter() - start

    times: list[float] = []
    floors: list[float] = []
    for _ in range(ROUNDS[effort]):
        with tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
            floors.append(time_baseline(attempts, Path(folder) / "floor.db", 1))
            times.append(anyio.run(execute, Path(folder) / "engine.db", backend="trio"))
    value, floor = (statistics.median(samples) / attempts * MICRO for samples in (times, floors))
    what, goal = "retry attempt, excluding backoff", TIMES_FLOOR_MAX["retry"] * floor
    yield Figure(what=what, value=value, unit="us", goal=goal, floor=floor, floor_is="bare trio, 1 to a commit")


def measure_parallelism(_: Effort) -> Iterator[Figure]:
    """Measure independent one-second branches, async and in threads."""

    async def second() -> None:
        await anyio.sleep(1.0)

    def second_in_a_thread() -> None:
        time.sleep(1.0)

    for function, mode in ((second, "async"), (second_in_a_thread, "threads")):
        for branches in (2, 4):
            workflow = Workflow("branches")
            for number in range(branches):
                workflow.add_task(Task(f"branch{number}", function))
            took_s = time_engine(workflow, None)
            yield Figure(what=f"{branches} branches of 1 s, {mode}", value=took_s, unit="s", goal=1.1)


def measure_planning(effort: Effort) -> Iterator[Figure]:
    """Measure planning from document text, with about 1.5 dependencies per step."""
    for count in (100, 10_000, 100_000):
        text = json.dumps(spec_to_json(build_layered_workflow(count)))
        times = [(_timed(partial(_plan, text)), _timed(partial(_order, text))) for _ in range(ROUNDS[effort])]
        plan_ms, floor_ms = map(statistics.median, zip(*times, strict=True))
        what = f"read, validate and plan {count:,} steps"
        goal = TIMES_FLOOR_MAX["plan"] * floor_ms
        yield Figure(what=what, value=plan_ms, unit="ms", goal=goal, floor=floor_ms, floor_is="json and plain Kahn")


def _plan(text: str) -> None:
    make_plan(spec_from_json(json.loads(text)))


def _order(text: str) -> None:
    sort_topologically(json.loads(text)["steps"])


def build_layered_workflow(count: int) -> WorkflowSpec:
    """Build a workflow whose steps each depend on one or two recent steps."""
    rng = random.Random(1)
    steps = [StepSpec("s0", "process", config={"function": "work"})]
    for number in range(1, count):
        needs = {f"s{rng.randrange(max(0, number - 50), number)}" for _ in range(1 + number % 2)}
        steps.append(StepSpec(f"s{number}", "process", needs=tuple(sorted(needs)), config={"function": "work"}))
    return WorkflowSpec("layered", steps=tuple(steps))


def sort_topologically(steps: list[dict[str, Any]]) -> int:
    """Sort the steps topologically with Kahn's algorithm."""
    index = {step["id"]: place for place, step in enumerate(steps)}
    missing = [0] * len(steps)
    dependents: list[list[int]] = [[] for _ in steps]
    for place, step in enumerate(steps):
        for need in step.get("needs", ()):
            dependents[index[need]].append(place)
            missing[place] += 1
    ready = [place for place, count in enumerate(missing) if not count]
    for place in ready:
        for dependent in dependents[place]:
            missing[dependent] -= 1
            if not missing[dependent]:
                ready.append(dependent)
    return len(ready)


def _timed(measured: Callable[[], object]) -> float:
    gc.collect()  # otherwise a full collection, which takes as long as planning, skews one side
    start = time.perf_counter()
    measured()
    return (time.perf_counter() - start) * 1e3


def measure_shell_steps(effort: Effort) -> Iterator[Figure]:
    """Measure `sh -c true` with captured output and a durable result, two at a time, compared with make."""
    count = {Effort.QUICK: 100, Effort.NORMAL: 500, Effort.LONG: 1000}[effort]
    workflow = Workflow("shells", max_parallel=2)
    for number in range(count):
        workflow.add_task(Task(f"s{number}", type="shell", config={"run": "true"}))
    ours: list[float] = []
    makes: list[float] = []
    for _ in range(ROUNDS[effort]):
        with tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
            makefile = Path(folder) / "Makefile"
            rules = "\n".join(f"t{number}:\n\t@true;" for number in range(count))
            makefile.write_text(f"all: {' '.join(f't{number}' for number in range(count))}\n{rules}\n")
            makes.append(_timed(lambda: subprocess.run(["make", "-s", "-j2", "-C", folder], check=True)))
            ours.append(time_engine(workflow, Path(folder) / "engine.db") * 1e3)
    value, floor = (statistics.median(times) * 1e3 / count for times in (ours, makes))
    goal = TIMES_FLOOR_MAX["shell"] * floor
    yield Figure(
        what="shell step, captured, durable", value=value, unit="us", goal=goal, floor=floor, floor_is="make -j2"
    )


def measure_large_run(_: Effort) -> Iterator[Figure]:
    """Measure memory growth and status latency during a run of 100,000 steps."""
    count = 100_000
    workflow = Workflow("large")
    for number in range(count):
        workflow.add_task(Task(f"s{number}", run_trivial_task, dependencies=[f"s{number // 10}"] if number else []))
    process = psutil.Process()

    async def execute(store: Path) -> tuple[list[float], list[float]]:
        calls: list[float] = []
        memory: list[float] = []
        async with WorkflowEngine(CONCURRENT, store) as engine, anyio.create_task_group() as tasks:
            engine.add_workflow(workflow)
            engine.plan("large")

            async def look() -> None:
                while True:
                    await anyio.sleep(0.05)
                    if engine.submissions.live:
                        calls.append(_timed(lambda: engine.get_workflow_status("large")))
                        memory.append(process.memory_info().rss / 1e6)

            tasks.start_soon(look)
            (await engine.execute_workflow("large")).raise_for_status()
            tasks.cancel_scope.cancel()
        return calls, memory

    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
        start = time.perf_counter()
        calls, memory = anyio.run(execute, Path(folder) / "engine.db", backend="trio")
        took_s = time.perf_counter() - start
    yield Figure(what="100,000 steps, strict", value=took_s / count * MICRO, unit="us/task")
    yield Figure(what="status call meanwhile, p99", value=percentile(calls, 99), unit="ms", goal=20.0)
    grown = percentile(memory[-10:], 50) - percentile(memory[:10], 50)
    yield Figure(what="memory growth during the run", value=grown, unit="MB", goal=20.0)


def measure(effort: Effort) -> Iterator[Figure]:
    yield from measure_task_cost(effort)
    yield from measure_retries(effort)
    yield from measure_parallelism(effort)
    yield from measure_planning(effort)
    yield from measure_shell_steps(effort)
    if effort is not Effort.QUICK:
        yield from measure_large_run(effort)


if __name__ == "__main__":
    main(measure)
