"""Helpers for testing the engine's processes: a spawner, a step executor harness and process waits."""

import os
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from inspect import isawaitable
from pathlib import Path
from typing import Any, cast

import anyio
import psutil
import pytest

from coterie.engine.context import CONTEXT, ExecutionContext
from coterie.engine.model import Json, StepSpec, StepState
from coterie.engine.settings import EngineSettings
from coterie.engine.steps.executor import Resources, Services, StepCall, StepExecutor
from coterie.sandbox.spawner import SpawnedCommand, Spawner

PATH = os.environ["PATH"]
WAIT_S_MAX = 60.0
SETTINGS = EngineSettings(grace_s=0.3, env={"PATH": PATH})

backends = pytest.mark.parametrize("backend", ["trio", "asyncio"])


def run_on_backend(backend: str, main: Callable[[], Awaitable[None]], seconds: float = 30.0) -> None:
    """Run a test on an anyio backend with a timeout."""

    async def run_with_timeout() -> None:
        with anyio.fail_after(seconds):
            await main()

    anyio.run(run_with_timeout, backend=backend)


@asynccontextmanager
async def open_spawner(settings: EngineSettings = SETTINGS) -> AsyncGenerator[Spawner]:
    """Yield a spawner. All processes that it started are terminated on exit."""
    async with anyio.create_task_group() as tasks:
        spawner = Spawner(settings)
        await tasks.start(spawner.run)
        yield spawner
        tasks.cancel_scope.cancel()


def make_shell_command(script: str, directory: Path, **env: str) -> SpawnedCommand:
    return SpawnedCommand(("/bin/sh", "-c", script), {"PATH": PATH, **env}, directory)


class CapturedOutput:
    """Collects the stdout and stderr of a command."""

    def __init__(self) -> None:
        self.data = {1: b"", 2: b""}
        self._waiting: dict[bytes, anyio.Event] = {}

    def append(self, stream: int, data: bytes) -> None:
        self.data[stream] += data
        for expected, event in self._waiting.items():
            if expected in self.data[1]:
                event.set()

    @property
    def lines(self) -> list[str]:
        return self.data[1].decode().splitlines()

    async def wait_for(self, expected: str) -> None:
        """Wait until stdout contains `expected`."""
        if expected.encode() not in self.data[1]:
            event = self._waiting.setdefault(expected.encode(), anyio.Event())
            with anyio.fail_after(WAIT_S_MAX):
                await event.wait()


def is_alive(pid: int) -> bool:
    """Return whether the process exists and is not a zombie."""
    try:
        return psutil.Process(pid).status() not in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)
    except psutil.NoSuchProcess:
        return False


def wait_for_exit(pid: int) -> None:
    """Poll until the process has exited. It is not a child of this process, so `wait` cannot be used."""
    deadline = time.monotonic() + WAIT_S_MAX
    while is_alive(pid):
        assert time.monotonic() < deadline, f"process {pid} is still running"
        time.sleep(0.01)


def wait_for_number(path: Path) -> int:
    """Wait until a process has written a number to the file, and return the number."""
    deadline = time.monotonic() + WAIT_S_MAX
    while not path.exists() or not path.read_text().endswith("\n"):
        assert time.monotonic() < deadline, f"nothing was written to {path}"
        time.sleep(0.01)
    return int(path.read_text())


@dataclass
class FakeRunReader:
    """A `RunReader` with fixed step results."""

    results: dict[str, Json] = field(default_factory=dict[str, Json])

    def needs(self, step: str) -> tuple[str, ...]:
        return tuple(self.results)

    def state(self, step: str) -> StepState:
        return "completed" if step in self.results else "running"

    def result(self, step: str) -> Json:
        return self.results[step]

    def parallel_results(self, step: str) -> list[Json]:
        return list(self.results[step])

    def errors(self, step: str | None) -> list[Mapping[str, Json]]:
        return [{"step": step or "any", "attempt": 1}]

    def plan(self) -> Mapping[str, Json]:
        return {"steps": [*self.results]}


def make_execution_context(results: Mapping[str, Json] | None = None, **overrides: Any) -> ExecutionContext:
    """Return the context for the first attempt of step `one`."""
    default = ExecutionContext(
        workflow_id="flow",
        execution_id="run-1",
        submitter="me",
        step_id="one",
        attempt=1,
        retry_count=0,
        idempotency_key="run-1/one",
        inputs={"name": "Ada"},
        variables={"level": 3},
        run=FakeRunReader(dict(results or {})),
    )
    return replace(default, **overrides)


class LocalServices:
    """The subset of `Services` that steps need to start processes and call functions."""

    def __init__(self, resources: Resources, functions: Mapping[str, Callable[..., Any]]) -> None:
        self._resources = resources
        self._functions = functions

    @property
    def resources(self) -> Resources:
        return self._resources

    def function(self, name: str) -> Callable[..., Any] | None:
        return self._functions.get(name)

    async def run_function(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        value = function(*args, **kwargs)
        return await value if isawaitable(value) else value


class ExecutorHarness:
    """Calls a step executor and records its log lines and progress reports."""

    def __init__(self, executor: StepExecutor[Any]) -> None:
        self.executor = executor
        self.lines: list[str] = []
        self.heartbeats: list[str] = []

    async def execute(
        self,
        config: Mapping[str, Json],
        results: Mapping[str, Json] | None = None,
        step: StepSpec | None = None,
        **overrides: Any,
    ) -> Any:
        """Execute a step with this configuration and return its result."""
        execution_context = make_execution_context(results, **overrides)
        CONTEXT.set(execution_context)
        call = StepCall(
            step=step or StepSpec("one", "any"),
            config=self.executor.config_model.model_validate(config),
            results=dict(results or {}),
            context=execution_context,
            attempt=execution_context.attempt,
            idempotency_key=execution_context.idempotency_key,
            log=self.lines.append,
            progress=self.heartbeats.append,
        )
        return await self.executor.execute(call)


@asynccontextmanager
async def open_executor_harness(
    executor: type[StepExecutor[Any]],
    settings: EngineSettings = SETTINGS,
    functions: Mapping[str, Callable[..., Any]] | None = None,
) -> AsyncGenerator[ExecutorHarness]:
    """Yield a harness for the executor. Its shared resources are closed on exit."""
    async with anyio.create_task_group() as tasks:
        services = LocalServices(Resources(tasks, settings), functions or {})
        yield ExecutorHarness(executor(cast("Services", services)))
        tasks.cancel_scope.cancel()
