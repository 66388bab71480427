"""The program that the pilots of a map start: `python -m coterie.engine.queue.executor`.

It has one engine, whose workers last as long as the pilot. Runs contain this module's name, so it must not change.
"""

import gc
import json
import os
import signal
import sys
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

import anyio

from coterie.engine.distributed import packages
from coterie.engine.distributed.job import JobAssignment, StepPrinter, read_assignment
from coterie.engine.distributed.job_engine import run_step
from coterie.engine.distributed.payload import iter_with_nested
from coterie.engine.executor.host import ExecutionHost
from coterie.engine.failures import StepFailed
from coterie.engine.queue.item_calls import ItemCalls
from coterie.engine.queue.lane import Lane
from coterie.engine.queue.left import LeftFiles
from coterie.engine.queue.memory_limit import MemoryLimit
from coterie.engine.queue.workspaces import Workspaces
from coterie.engine.retry import NO_RETRY
from coterie.engine.steps.executor import Services, StepCall
from coterie.engine.steps.map import MapConfig, MapExecutor
from coterie.formats.result_guard import ResultGuard
from coterie.generated.runner_commands import print_line
from coterie.generated.runner_socket import FIRST_RUN_VARIABLE, ask_runner
from coterie.lists.executor.connection import Connection, PilotGone
from coterie.lists.executor.results import Results
from coterie.lists.executor.thread_limits import limit_threads
from coterie.lists.executor_frames import SETTINGS_VARIABLE, SOCKET_VARIABLE, FromExecutor, Separation
from coterie.system.exception_groups import flatten_exceptions
from coterie.tries.left_files import Rules
from coterie.tries.set_up import SetUp
from coterie.tries.trees import Needs, Trees
from coterie_protocols.errors import UserError

_TYPES_WITHOUT_PROCESSES: Final = ("map", "http", "ai")


class _LaneServer(MapExecutor):
    """Takes the place of the map's expansion, and returns only once the pilot has gone."""

    def __init__(
        self,
        work: JobAssignment,
        address: Path,
        settings: dict[str, Any],
        trees: Trees,
        left: LeftFiles,
        services: Services,
    ) -> None:
        super().__init__(services)
        self._trees = trees
        self._left = left
        self._work = work
        self._address = address
        self._settings = settings
        self._memory = MemoryLimit(settings["memory"])
        self._guard = ResultGuard.create(os.environ)
        self._warnings: list[str] = []

    async def execute(self, call: StepCall[MapConfig]) -> Any:
        host = cast("ExecutionHost", self.services)
        printer = cast("StepPrinter", host.core.output)
        printer.add_mask = lambda text: ask_runner("add-mask", text=text)
        self._warnings = printer.warnings
        work = self._work
        is_shared = all(step.type in _TYPES_WITHOUT_PROCESSES for step in iter_with_nested(work.own_step))
        workspaces = Workspaces(host, self._trees, self._left, work.temporary, is_shared=is_shared)
        calls = ItemCalls(host, host.submissions.live[call.context.execution_id], work, workspaces)
        printer.label_line = calls.label_line
        control = Connection(self._address)
        try:
            async with anyio.create_task_group() as tasks:
                await self._set_up(calls, control)
                tasks.start_soon(self._memory.enforce)
                while True:
                    await anyio.to_thread.run_sync(control.receive, abandon_on_cancel=True)
                    tasks.start_soon(self._serve, calls, Connection(self._address))
        except* PilotGone:
            print_line("The map needs this machine no longer.")

    async def _set_up(self, calls: ItemCalls, control: Connection) -> None:
        """A machine that cannot import the function takes no items."""

        async def load() -> None:
            async with calls.workspaces.use():
                await calls.ensure_worker()

        problem = ""
        try:
            async with anyio.create_task_group() as tasks:
                for _ in range(1 if self._trees.is_serial else self._settings["items_at_once"]):
                    tasks.start_soon(load)
            self._left.finish_set_up()
        except* (StepFailed, OSError) as errors:
            problem = self._describe(errors)
        if problem:
            control.send(FromExecutor.UNABLE, reason=problem)
        else:
            control.send(FromExecutor.READY, is_serial=self._trees.is_serial)

    async def _serve(self, calls: ItemCalls, connection: Connection) -> None:
        results = Results(connection, self._settings, self._work.temporary, print_line, self._guard)
        for warning in self._warnings:
            connection.send(FromExecutor.NOTICE, topic=warning, text=warning)
        try:
            await Lane(calls, connection, results, self._memory).serve()
        except* (StepFailed, UserError, OSError) as errors:
            connection.send(FromExecutor.UNABLE, reason=self._describe(errors))

    def _describe(self, errors: BaseExceptionGroup[BaseException]) -> str:
        failure = cast("ExecutionHost", self.services).core.classify(next(iter(flatten_exceptions(errors))))
        print_line(failure.detail)
        hint = "; list the missing package in `requirements`" if "No module named" in failure.message else ""
        return failure.summary + hint


def _prepare_work(items_at_once: int) -> JobAssignment:
    work = read_assignment({**os.environ, "GITHUB_OUTPUT": os.devnull}, Path.cwd())
    env = {**work.env, **(work.queue.env if work.queue else {})}
    limit_threads(items_at_once, env)
    step = work.own_step
    server = replace(
        step, config={"items": [], "step": step.config["step"], "discard": step.config.get("discard", [])}, if_=""
    )
    server = replace(server, timeout_s=None, total_timeout_s=None, heartbeat_timeout_s=None, retry=NO_RETRY)
    steps = tuple(server if other is step else other for other in work.spec.steps)
    # Idempotency keys begin with the execution's ID, which must therefore be the same in reruns.
    return replace(work, spec=replace(work.spec, steps=steps), env=env, run=work.env[FIRST_RUN_VARIABLE], attempt=1)


def _create_trees(work: JobAssignment, settings: dict[str, Any]) -> tuple[Trees, LeftFiles]:
    """Workers never share a tree, because the first that returned a File would make all repeat their items."""
    home = Path(os.environ["HOME"])
    set_up = SetUp(work.checkout)
    needs = Needs(has_own_files=True, needs_checkout_path=packages.has_editable(home), is_serial=settings["is_serial"])
    trees = Trees(set_up, needs, work.temporary / ".coterie-trees", Separation(settings["separation"]))
    config = work.own_step.config["step"].get("config", {})
    is_strict = work.queue is not None and work.queue.is_strict
    rules = Rules(config.get("working_dir", "."), discard=work.own_step.config["discard"], is_strict=is_strict)
    return trees, LeftFiles(
        set_up, home, rules, json.dumps([config.get("args"), config.get("kwargs")], ensure_ascii=False)
    )


async def _run(work: JobAssignment, server: Callable[[Services], _LaneServer]) -> None:
    async def stop_on_signal() -> None:
        with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async for _ in signals:
                tasks.cancel_scope.cancel()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(stop_on_signal)
        report = await run_step(work, server)
        if report.error:
            raise UserError(report.error)
        tasks.cancel_scope.cancel()


def main() -> None:
    cast("Any", sys.stdout).reconfigure(encoding="utf-8", errors="backslashreplace", line_buffering=True)
    address = Path(os.environ.pop(SOCKET_VARIABLE))
    settings = json.loads(os.environ.pop(SETTINGS_VARIABLE))
    try:
        work = _prepare_work(settings["items_at_once"])
        trees, left = _create_trees(work, settings)  # before any thread
        anyio.run(_run, work, partial(_LaneServer, work, address, settings, trees, left))
    except* (UserError, OSError) as errors:
        Connection(address).send(FromExecutor.UNABLE, reason=str(next(iter(flatten_exceptions(errors)))))
    os._exit(0)  # the threads of the lanes still wait for leases


if __name__ == "__main__":
    gc.freeze()
    main()
