"""Gives each worker of a map its own tree, which it keeps for all its items. See `coterie.tries`.

A lease has a workspace to itself. With mounts, only the workspace's thread sees its tree. That thread therefore reads
the files, and starts the supervisor from which the workers and commands inherit their mounts.
"""

from collections.abc import AsyncGenerator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import replace
from functools import partial
from math import inf
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, Final, TypeVar, cast

import anyio

from coterie.engine.executor.host import ExecutionHost
from coterie.engine.functions.worker_pool import FunctionWorkerPool
from coterie.engine.journal.port import ExecutionRecord
from coterie.engine.queue.left import LeftFiles, TreeWrites
from coterie.engine.settings import EngineSettings
from coterie.engine.steps.executor import R, Resources
from coterie.sandbox.processes.connection import SupervisorSocket, start_interpreter
from coterie.sandbox.spawner import Spawner
from coterie.tries.trees import Trees

T = TypeVar("T")


class _OwnResources(Resources):
    def __init__(self, host: ExecutionHost, settings: EngineSettings, thread: ThreadPoolExecutor) -> None:
        super().__init__(host.tasks, settings)
        self._thread = thread

    def create(self, kind: type[R]) -> R:
        if kind is not cast("Any", Spawner):
            return super().create(kind)
        return cast("R", Spawner(self.settings, self._start_interpreter))

    def _start_interpreter(self, module: str, name: str, niceness: int) -> tuple[int, SupervisorSocket]:
        return self._thread.submit(start_interpreter, module, name, niceness).result()


class Workspace:
    """The attributes exist once it is open."""

    host: ExecutionHost
    pool: FunctionWorkerPool
    writes: TreeWrites

    def __init__(self, work_dir: Path) -> None:
        self.work_dir = work_dir
        """It is outside the mounts, because the engine writes there too."""
        self._thread = ThreadPoolExecutor(1)
        self._waits = anyio.CapacityLimiter(inf)

    async def open(self, pilot: ExecutionHost, trees: Trees, left: LeftFiles) -> None:
        place = await self.run(trees.open_place)
        await self.run(place.empty_temporary)
        self.writes = await self.run(left.follow, place)
        settings = replace(pilot.core.settings, env={**pilot.core.settings.env, **place.variables})
        self.host = pilot.with_resources(_OwnResources(pilot, settings, self._thread))
        self.pool = await self.host.resources.get(FunctionWorkerPool)

    async def run(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call a function in the thread that sees the tree."""
        future = self._thread.submit(partial(function, *arguments))
        return await anyio.to_thread.run_sync(future.result, abandon_on_cancel=True, limiter=self._waits)


_CURRENT: Final = ContextVar[Workspace]("coterie_workspace")


class Workspaces:
    """Implements `DirectoryProvider`. If the items start no process, one workspace `is_shared` by all leases."""

    def __init__(
        self, pilot: ExecutionHost, trees: Trees, left: LeftFiles, temporary: Path, *, is_shared: bool
    ) -> None:
        self.trees = trees
        self.left = left
        self._pilot = pilot
        self._temporary = temporary
        self._is_shared = is_shared
        self._idle: list[Workspace] = []

    @property
    def current(self) -> Workspace:
        return _CURRENT.get()

    @asynccontextmanager
    async def use(self) -> AsyncGenerator[None]:
        """Steps that this task runs meanwhile get the one that was used last, or a new one. Raise OSError."""
        if self._idle:
            workspace = self._idle.pop()
        else:
            workspace = Workspace(Path(mkdtemp(dir=self._temporary, prefix=".coterie-work-")))
            await workspace.open(self._pilot, self.trees, self.left)
        if self._is_shared:
            self._idle.append(workspace)
        token = _CURRENT.set(workspace)
        try:
            yield
        finally:
            _CURRENT.reset(token)
            if not self._is_shared:
                self._idle.append(workspace)

    def source_dir(self, record: ExecutionRecord) -> Path:
        return self.current.writes.top

    def work_dir(self, record: ExecutionRecord) -> Path:
        return self.current.work_dir
