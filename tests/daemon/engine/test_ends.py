"""Tests the ends of steps and programs: of those that hang, that exit, and whose own tasks are cancelled."""

import asyncio  # noqa: TID251 - what steps of users run on
import logging  # noqa: TID251
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import FrameType
from typing import Any

import anyio
import anyio.from_thread
import pytest

from coterie.engine.definition import Task
from coterie.engine.engine import WorkflowEngine
from coterie.engine.executor import loop_watchdog
from coterie.engine.functions import threads
from coterie.engine.outcome import WorkflowResult
from coterie.engine.retry import RetryConfig

LIMIT_S = 20.0
ONCE_MORE = RetryConfig(max_attempts=2, base_delay=0.0)

Execute = Callable[[Task], WorkflowResult]


@pytest.fixture(params=["asyncio", "trio"])
def execute(request: pytest.FixtureRequest) -> Execute:
    """Executes a workflow of one step under either loop, with a limit."""

    async def limited(task: Task) -> WorkflowResult:
        engine = WorkflowEngine()
        engine.create_workflow("w").add_task(task)
        with anyio.fail_after(LIMIT_S):
            return await engine.execute_workflow("w")

    return lambda task: anyio.run(limited, task, backend=request.param)


HANGS = """
import pathlib, sys, threading, anyio
from coterie import Task, WorkflowEngine

def hang():
    threading.Event().wait()

def report():
    return "told"

pathlib.Path("hangs_when_imported.py").write_text("import threading; threading.Event().wait()")

async def main():
    engine = WorkflowEngine(max_threads=2)
    hanging = engine.create_workflow("hanging")
    for number in range(4):
        hanging.add_task(Task(f"hangs-{number}", function=hang, timeout=0.05))
    hanging.add_task(Task("imports", function="hangs_when_imported:work", timeout=0.05))
    engine.create_workflow("report").add_task(Task("report", function=report))
    print((await engine.execute_workflow("hanging")).counts["failed"])
    print(dict((await engine.execute_workflow("report")).results), flush=True)

anyio.run(main, backend=sys.argv[1])
"""


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_a_program_ends_though_functions_of_its_steps_hang(backend: str, tmp_path: Path) -> None:
    ended = subprocess.run(
        [sys.executable, "-c", HANGS, backend], capture_output=True, text=True, timeout=LIMIT_S, cwd=tmp_path
    )
    assert (ended.returncode, ended.stdout) == (0, "5\n{'report': 'told'}\n"), ended.stderr


def test_a_step_out_of_time_is_told_of_in_a_sentence_alone(execute: Execute) -> None:
    result = execute(Task("hangs", anyio.sleep_forever, timeout=0.01))
    assert (dict(result.errors), dict(result.tracebacks)) == ({"hangs": "took more than its 0.01 s"}, {})


def test_a_step_that_exits_shows_where(execute: Execute) -> None:
    def leaves() -> None:
        sys.exit(3)

    where = execute(Task("leaves", leaves)).tracebacks["leaves"]
    assert where.count("File ") == 1
    assert where.endswith("SystemExit: 3")


def test_an_async_step_that_blocks_past_its_timeout_is_told_of(
    execute: Execute, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loop_watchdog.LoopWatchdog, "poll", lambda _: None)  # a busy machine would have it ended before

    async def blocks() -> str:
        time.sleep(0.05)  # noqa: ASYNC251 - the fault that is meant
        return "late"

    assert execute(Task("blocks", blocks, timeout=0.01)).results["blocks"] == "late"
    assert "blocks took more than its 0.01 s: an async function that blocks holds up all steps" in caplog.text


def test_an_async_step_that_blocks_for_ever_is_ended(execute: Execute) -> None:
    tries: list[str] = []

    async def blocks() -> None:
        while True:
            try:
                tries.append("one more")
                threading.Event().wait()
            except Exception:  # noqa: BLE001, S112 - as functions do that try again
                continue

    result = execute(Task("blocks", blocks, timeout=0.01))
    assert tries == ["one more"]
    assert result.errors["blocks"].startswith("took more than its 0.01 s, and blocked all other steps in test_ends.py:")


class Warned(logging.Handler):
    """Notes that the engine has warned."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.text = ""
        self.event = threading.Event()

    def emit(self, record: logging.LogRecord) -> None:
        self.text = record.getMessage()
        self.event.set()


def test_a_step_that_blocks_for_long_is_told_of_though_it_may(
    execute: Execute, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loop_watchdog, "WARNING_POLLS", 1)
    warned, log = Warned(), logging.getLogger("coterie.engine")

    async def blocks() -> None:
        assert warned.event.wait(LIMIT_S)

    log.addHandler(warned)
    try:
        assert execute(Task("blocks", blocks, timeout=LIMIT_S)).ok
    finally:
        log.removeHandler(warned)
    assert "blocks blocks all other steps in test_ends.py:" in warned.text


def test_a_loop_is_never_interrupted_in_its_own_code() -> None:
    frames: list[FrameType | None] = []

    assert loop_watchdog.is_interruptible(sys._getframe())
    exec("def of_a_loop(call): call()", names := {"__name__": "trio._core"})
    names["of_a_loop"](lambda: frames.append(sys._getframe()))
    assert not loop_watchdog.is_interruptible(frames[0])


HANGS_IN_TO_THREAD = """
import asyncio, threading
from coterie import task, workflow
from coterie.engine.outcome import WorkflowFailed

@task
async def works(x):
    return await asyncio.to_thread(lambda: x + 1)

@task(timeout=0.2)
async def hangs(x):
    await asyncio.to_thread(threading.Event().wait)

@workflow
def both():
    return hangs(works(1))

try:
    both()
except WorkflowFailed as failed:
    print(failed.result.results["works"], failed.result.counts["failed"], flush=True)
"""


def test_a_program_ends_though_to_thread_hangs_in_an_async_step(tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(HANGS_IN_TO_THREAD)
    ended = subprocess.run(
        [sys.executable, "flow.py"], capture_output=True, text=True, timeout=LIMIT_S, cwd=tmp_path, check=False
    )
    assert (ended.returncode, ended.stdout) == (0, "2 1\n"), ended.stderr


INTERRUPTED = """
import os, signal, sys, time
from coterie import current_context, task, workflow

@task
async def blocks():
    if current_context().attempt == 1:
        try:
            os.kill(os.getpid(), signal.SIGINT)
            time.sleep(3600)
        except BaseException:
            if sys.argv[1] == "raises":
                raise
            return "half of it"
    return "second try"

print(workflow(id="w")(lambda: blocks()).options(store="w.db", key="k")())
"""


@pytest.mark.parametrize("then", ["raises", "returns"])
def test_one_ctrl_c_ends_a_script_whose_async_step_blocks(tmp_path: Path, then: str) -> None:
    def run() -> subprocess.CompletedProcess[str]:
        as_in_a_terminal = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)"
        command = [sys.executable, "-c", as_in_a_terminal + INTERRUPTED, then]
        return subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, cwd=tmp_path, check=False)

    ended = run()
    assert (ended.returncode, ended.stderr.splitlines()[-1]) == (-signal.SIGINT, "KeyboardInterrupt")
    assert ended.stderr.count("Traceback") == 1
    assert run().stdout == "second try\n"


@pytest.mark.parametrize("own_threads", [True, False])
def test_a_function_in_a_thread_may_call_back_into_the_loop(
    execute: Execute, monkeypatch: pytest.MonkeyPatch, own_threads: bool
) -> None:
    assert threads.CAN_USE_DAEMON_THREADS
    monkeypatch.setattr(threads, "CAN_USE_DAEMON_THREADS", own_threads)  # as with an anyio that has other names inside

    def ask() -> list[str]:
        anyio.from_thread.check_cancelled()
        name = anyio.from_thread.run_sync(lambda: threading.current_thread().name)
        anyio.from_thread.run(anyio.sleep, 0)
        return [name, anyio.run(finish)]  # a loop of its own, too

    async def finish() -> str:
        return "finished"

    assert execute(Task("ask", function=ask)).results["ask"] == [threading.current_thread().name, "finished"]


def test_a_stopped_function_learns_of_it_where_it_asks(execute: Execute) -> None:
    stopped = threading.Event()

    def works_on() -> None:
        try:
            while True:
                anyio.from_thread.check_cancelled()
        finally:
            stopped.set()

    result = execute(Task("works-on", function=works_on, timeout=0.05))
    assert result.errors == {"works-on": "took more than its 0.05 s"}
    assert stopped.wait(LIMIT_S)


def leave() -> None:
    sys.exit(0)


async def leave_from_the_loop() -> None:
    sys.exit("no input")


class Panic(BaseException):
    """An error as libraries in Rust raise it."""


def panic() -> None:
    raise Panic("index out of bounds")


@pytest.mark.parametrize(
    ("function", "told"),
    [
        (leave, "the function called sys.exit(0)"),
        (leave_from_the_loop, "the function called sys.exit('no input')"),
        (panic, "Panic: index out of bounds"),
    ],
)
def test_a_step_that_would_end_the_program_fails(
    execute: Execute, function: Callable[[], None] | Callable[[], Awaitable[None]], told: str
) -> None:
    result = execute(Task("tool", function=function))
    assert result.status == "failed"
    assert told in result.errors["tool"]


def test_a_cancellation_of_the_steps_own_is_a_failure_that_is_tried_again() -> None:
    tries = []

    async def follow_a_feed() -> str:
        tries.append(1)
        feed = asyncio.create_task(asyncio.sleep(LIMIT_S))
        if len(tries) == 1:
            feed.cancel()
            await feed
        feed.cancel()
        return "followed"

    async def main(retry: RetryConfig | None) -> WorkflowResult:
        engine = WorkflowEngine()
        engine.create_workflow("w").add_task(Task("feed", function=follow_a_feed, retry=retry))
        return await engine.execute_workflow("w")

    failed = asyncio.run(main(None))
    assert failed.status == "failed"
    assert "cancelled" in failed.errors["feed"]
    tries.clear()
    assert asyncio.run(main(ONCE_MORE)).results == {"feed": "followed"}


def test_a_loop_that_closes_fails_no_step(tmp_path: Path) -> None:
    store = tmp_path / "w.db"
    engines: list[WorkflowEngine] = []

    async def main(*, wait: bool) -> list[dict[str, Any]]:
        engine = WorkflowEngine(store=store)
        begun = asyncio.Event()

        async def work() -> str:
            begun.set()
            await asyncio.sleep(LIMIT_S if wait else 0)
            return "done"

        engine.create_workflow("w").add_task(Task("work", function=work))
        if not wait:
            results = [dict(result.results) for result in await engine.resume()]
            engine.close()
            return results
        running = asyncio.create_task(engine.execute_workflow("w"))  # which nobody waits for when the program ends
        await begun.wait()
        assert not running.done()
        engines.append(engine)
        return []

    asyncio.run(main(wait=True))
    engines.pop().close()
    assert asyncio.run(main(wait=False)) == [{"work": "done"}]
