"""Tests for how steps and programs terminate when they hang, exit or are cancelled."""

import asyncio  # noqa: TID251 - user steps run on asyncio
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
RETRY_ONCE = RetryConfig(max_attempts=2, base_delay=0.0)

Execute = Callable[[Task], WorkflowResult]


@pytest.fixture(params=["asyncio", "trio"])
def execute(request: pytest.FixtureRequest) -> Execute:
    """Return a function that executes a one-step workflow with a timeout, on each event loop backend."""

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
    return "sent"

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


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_program_exits_although_step_functions_hang(backend: str, tmp_path: Path) -> None:
    process = subprocess.run(
        [sys.executable, "-c", HANGS, backend], capture_output=True, text=True, timeout=LIMIT_S, cwd=tmp_path
    )
    assert (process.returncode, process.stdout) == (0, "5\n{'report': 'sent'}\n"), process.stderr


def test_timeout_is_reported_without_a_traceback(execute: Execute) -> None:
    result = execute(Task("hangs", anyio.sleep_forever, timeout=0.01))
    assert (dict(result.errors), dict(result.tracebacks)) == ({"hangs": "timed out after 0.01 s"}, {})


def test_exit_in_a_step_reports_its_location(execute: Execute) -> None:
    def leaves() -> None:
        sys.exit(3)

    trace = execute(Task("leaves", leaves)).tracebacks["leaves"]
    assert trace.count("File ") == 1
    assert trace.endswith("SystemExit: 3")


def test_warns_when_async_step_blocks_past_its_timeout(
    execute: Execute, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loop_watchdog.LoopWatchdog, "poll", lambda _: None)  # otherwise a busy machine interrupts it

    async def blocks() -> str:
        time.sleep(0.05)  # noqa: ASYNC251 - blocks on purpose
        return "late"

    assert execute(Task("blocks", blocks, timeout=0.01)).results["blocks"] == "late"
    assert "blocks timed out after 0.01 s: an async function that blocks stalls all other steps" in caplog.text


@pytest.mark.slow
def test_async_step_that_blocks_forever_is_interrupted(execute: Execute) -> None:
    attempts: list[str] = []

    async def blocks() -> None:
        while True:
            try:
                attempts.append("one more")
                threading.Event().wait()
            except Exception:  # noqa: BLE001, S112 - imitates a retry loop
                continue

    result = execute(Task("blocks", blocks, timeout=0.01))
    assert attempts == ["one more"]
    assert result.errors["blocks"].startswith("timed out after 0.01 s and blocked all other steps in test_ends.py:")


class WarningRecorder(logging.Handler):
    """A log handler that records the engine's latest warning."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.text = ""
        self.event = threading.Event()

    def emit(self, record: logging.LogRecord) -> None:
        self.text = record.getMessage()
        self.event.set()


@pytest.mark.slow
def test_warns_about_long_blocking_within_the_timeout(execute: Execute, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loop_watchdog, "WARNING_POLLS", 1)
    recorder, log = WarningRecorder(), logging.getLogger("coterie.engine")

    async def blocks() -> None:
        assert recorder.event.wait(LIMIT_S)

    log.addHandler(recorder)
    try:
        assert execute(Task("blocks", blocks, timeout=LIMIT_S)).ok
    finally:
        log.removeHandler(recorder)
    assert "blocks is blocking all other steps in test_ends.py:" in recorder.text


def test_event_loop_code_is_never_interrupted() -> None:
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


@pytest.mark.slow
def test_program_exits_although_to_thread_hangs_in_an_async_step(tmp_path: Path) -> None:
    (tmp_path / "flow.py").write_text(HANGS_IN_TO_THREAD)
    process = subprocess.run(
        [sys.executable, "flow.py"], capture_output=True, text=True, timeout=LIMIT_S, cwd=tmp_path, check=False
    )
    assert (process.returncode, process.stdout) == (0, "2 1\n"), process.stderr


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


@pytest.mark.slow
@pytest.mark.parametrize("then", ["raises", "returns"])
def test_one_ctrl_c_ends_a_script_whose_async_step_blocks(tmp_path: Path, then: str) -> None:
    def run() -> subprocess.CompletedProcess[str]:
        as_in_a_terminal = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)"
        command = [sys.executable, "-c", as_in_a_terminal + INTERRUPTED, then]
        return subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, cwd=tmp_path, check=False)

    process = run()
    assert (process.returncode, process.stderr.splitlines()[-1]) == (-signal.SIGINT, "KeyboardInterrupt")
    assert process.stderr.count("Traceback") == 1
    assert run().stdout == "second try\n"


@pytest.mark.parametrize("own_threads", [True, False])
def test_a_function_in_a_thread_may_call_back_into_the_loop(
    execute: Execute, monkeypatch: pytest.MonkeyPatch, own_threads: bool
) -> None:
    assert threads.CAN_USE_DAEMON_THREADS
    monkeypatch.setattr(threads, "CAN_USE_DAEMON_THREADS", own_threads)  # simulates an anyio with different internals

    def ask() -> list[str]:
        anyio.from_thread.check_cancelled()
        name = anyio.from_thread.run_sync(lambda: threading.current_thread().name)
        anyio.from_thread.run(anyio.sleep, 0)
        return [name, anyio.run(finish)]  # also runs a separate event loop

    async def finish() -> str:
        return "finished"

    assert execute(Task("ask", function=ask)).results["ask"] == [threading.current_thread().name, "finished"]


def test_thread_function_can_check_for_cancellation(execute: Execute) -> None:
    stopped = threading.Event()

    def works_on() -> None:
        try:
            while True:
                anyio.from_thread.check_cancelled()
        finally:
            stopped.set()

    result = execute(Task("works-on", function=works_on, timeout=0.05))
    assert result.errors == {"works-on": "timed out after 0.05 s"}
    assert stopped.wait(LIMIT_S)


def call_exit() -> None:
    sys.exit(0)


async def call_exit_async() -> None:
    sys.exit("no input")


class Panic(BaseException):
    """An error like those that Rust extension modules raise."""


def panic() -> None:
    raise Panic("index out of bounds")


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (call_exit, "the function called sys.exit(0)"),
        (call_exit_async, "the function called sys.exit('no input')"),
        (panic, "Panic: index out of bounds"),
    ],
)
def test_base_exception_fails_only_the_step(
    execute: Execute, function: Callable[[], None] | Callable[[], Awaitable[None]], message: str
) -> None:
    result = execute(Task("tool", function=function))
    assert result.status == "failed"
    assert message in result.errors["tool"]


def test_internal_cancellation_is_a_retryable_failure() -> None:
    attempts = []

    async def follow_a_feed() -> str:
        attempts.append(1)
        feed = asyncio.create_task(asyncio.sleep(LIMIT_S))
        if len(attempts) == 1:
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
    attempts.clear()
    assert asyncio.run(main(RETRY_ONCE)).results == {"feed": "followed"}


def test_closing_the_loop_does_not_fail_steps(tmp_path: Path) -> None:
    store = tmp_path / "w.db"
    engines: list[WorkflowEngine] = []

    async def main(*, wait: bool) -> list[dict[str, Any]]:
        engine = WorkflowEngine(store=store)
        started = asyncio.Event()

        async def work() -> str:
            started.set()
            await asyncio.sleep(LIMIT_S if wait else 0)
            return "done"

        engine.create_workflow("w").add_task(Task("work", function=work))
        if not wait:
            results = [dict(result.results) for result in await engine.resume()]
            engine.close()
            return results
        running = asyncio.create_task(engine.execute_workflow("w"))  # never awaited before the program exits
        await started.wait()
        assert not running.done()
        engines.append(engine)
        return []

    asyncio.run(main(wait=True))
    engines.pop().close()
    assert asyncio.run(main(wait=False)) == [{"work": "done"}]
