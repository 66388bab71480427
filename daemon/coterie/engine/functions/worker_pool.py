"""A pool of reusable processes that run Python functions. This is the engine's side of `worker.py`."""

import json
import os
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, fields
from operator import is_
from pathlib import Path
from typing import Any, Final

import anyio
from anyio.abc import TaskStatus

import coterie
import coterie_protocols
from coterie.engine.context import ExecutionContext
from coterie.engine.failures import ConfigurationFailure, ErrorClass, StepFailed, TemporaryFailure
from coterie.engine.functions.messages import OVERHEAD_BYTES
from coterie.engine.functions.worker_handle import START_S_MAX, WorkerDied, WorkerProcess
from coterie.engine.model import Json
from coterie.engine.settings import EngineSettings
from coterie.sandbox.spawner import CannotStart, Exit, Spawner

_CONTEXT_FIELDS: Final = tuple(
    entry.name for entry in fields(ExecutionContext) if entry.name not in ("run", "progress")
)
_QUERY_METHODS: Final = frozenset({"needs", "state", "result", "parallel_results", "errors", "plan"})


@dataclass(frozen=True, slots=True)
class WorkerCall:
    """A function call to execute in a worker.

    `args` and `kwargs` may contain references (see binding.py). If both are None, dependency results are passed.
    `python` is the path of an interpreter, or None for the engine's.
    """

    function: str
    results: Mapping[str, Json]
    context: ExecutionContext
    args: list[Json] | None = None
    kwargs: Mapping[str, Json] | None = None
    python: str | None = None
    on_loaded: Callable[[], Awaitable[None]] | None = None
    """Awaited once the worker has imported the function."""
    code: Json = None
    """The function's pickle, if it cannot be imported."""
    checksums: Mapping[str, Json] = field(default_factory=dict[str, Json])
    """See `global_values.py`."""
    requires_same_globals: bool = False
    import_dir: str = "."
    working_dir: str = "."
    """Both are relative to the source tree."""
    shared_config: object = None
    """An object that is the same for the items of a map that have the same function and arguments."""
    is_load: bool = False
    """Whether the worker only prepares for such calls."""

    @property
    def identity(self) -> tuple[object, ...]:
        """The objects that make up the callee of a map's item. Other steps must get their own copies."""
        return () if self.shared_config is None else (self.shared_config, *self.results.values())

    def describe_callee(self) -> dict[str, Any]:
        source_dir = self.context.source_dir
        return {
            "function": self.function,
            "code": self.code,
            "checksums": self.checksums,
            "requires_same_globals": self.requires_same_globals,
            "import_dir": self.import_dir,
            "working_dir": self.working_dir,
            "args": self.args,
            "kwargs": self.kwargs,
            "results": dict(self.results),
            "source_dir": None if source_dir is None else str(source_dir),
        }

    def describe_context(self) -> dict[str, Any]:
        context: dict[str, Any] = {name: getattr(self.context, name) for name in _CONTEXT_FIELDS}
        context.update(inputs=dict(self.context.inputs), variables=dict(self.context.variables))
        for name in ("source_dir", "work_dir", "state_dir"):
            context[name] = None if context[name] is None else str(context[name])
        return context


_WorkerKey = tuple[str, str | None]


class FunctionWorkerPool:
    """An engine Resource that runs functions in worker processes, one call per process at a time.

    Each worker is tied to one interpreter and one source tree, so modules from different trees never mix.
    """

    def __init__(self, settings: EngineSettings) -> None:
        self._settings = settings
        self._limiter = anyio.CapacityLimiter(settings.max_concurrent_tasks)
        self._idle: deque[tuple[float, _WorkerKey, WorkerProcess]] = deque()
        self._became_idle = anyio.Event()

    async def run(self, *, task_status: TaskStatus[None] = anyio.TASK_STATUS_IGNORED) -> None:
        """Stop workers that stay idle too long, and stop all idle workers on cancellation."""
        task_status.started()
        try:
            while True:
                await self._became_idle.wait()
                self._became_idle = anyio.Event()
                while self._idle:
                    since, _, worker = self._idle[0]
                    await anyio.sleep_until(since + self._settings.worker_idle_s)
                    if self._idle and self._idle[0][2] is worker and self._idle[0][0] == since:
                        self._idle.popleft()
                        await worker.close()
        finally:
            with anyio.CancelScope(shield=True):
                while self._idle:
                    await self._idle.popleft()[2].close()

    @property
    def idle(self) -> int:
        """The number of idle workers."""
        return len(self._idle)

    async def call(self, spawner: Spawner, call: WorkerCall, log: Callable[[str], None]) -> Json:
        """Call a function in a worker and return its result as JSON. Each line of output goes to `log`.

        Raise FunctionFailed if the function raises, ConfigurationFailure if no worker can be started, and
        TemporaryFailure if the worker dies. On cancellation, the worker and its child processes are stopped.
        """
        try:
            self._limiter.acquire_nowait()  # avoid yielding to the event loop
        except anyio.WouldBlock:
            await self._limiter.acquire()
        try:
            response = await self._call(spawner, call, log)
        finally:
            self._limiter.release()
        if "failed" in response:
            raise build_function_error(response["failed"])
        return response["result"]

    async def _call(self, spawner: Spawner, call: WorkerCall, log: Callable[[str], None]) -> dict[str, Any]:
        worker = await self._acquire_worker(spawner, call)
        try:
            response = await self._exchange_messages(worker, call, log)
        except WorkerDied as error:
            await worker.close()
            raise _build_worker_died_error(error.exit, worker.last_lines) from None
        except BaseException:  # includes cancellation: a worker interrupted mid-call cannot be reused
            await worker.close()
            raise
        self._idle.append((anyio.current_time(), _get_worker_key(call), worker))
        self._became_idle.set()
        return response

    async def _exchange_messages(
        self, worker: WorkerProcess, call: WorkerCall, log: Callable[[str], None]
    ) -> dict[str, Any]:
        """Send a call and handle the worker's heartbeats and queries until its response arrives."""
        bytes_max = self._settings.result_bytes_max
        with worker.redirect_output(log):
            request = {"env": call.context.environment(), "bytes_max": bytes_max, "keeps_callee": True}
            identity = call.identity
            is_held = bool(identity) and len(identity) == len(worker.held) and all(map(is_, identity, worker.held))
            callee = {} if is_held else {"callee": call.describe_callee()}
            worker.held = ()
            if call.is_load or (call.on_loaded is not None and not is_held):
                await _send(worker, request | callee)
                response = await worker.receive(OVERHEAD_BYTES)
                if "failed" in response:
                    return response
                callee = {}
            worker.held = identity
            if call.is_load:
                return {"result": None}
            if call.on_loaded is not None:
                await call.on_loaded()
            await _send(worker, request | callee | {"context": call.describe_context(), "keeps_callee": bool(identity)})
            while True:
                message = await worker.receive(bytes_max + OVERHEAD_BYTES)
                if "beat" in message:
                    call.context.heartbeat(message["beat"])
                elif "ask" in message:
                    await worker.send(_handle_query(call.context, message["ask"], message["arguments"]))
                else:
                    return message

    async def _acquire_worker(self, spawner: Spawner, call: WorkerCall) -> WorkerProcess:
        key = _get_worker_key(call)
        for index in range(len(self._idle) - 1, -1, -1):
            if self._idle[index][1] == key:
                worker = self._idle[index][2]
                del self._idle[index]
                if worker.alive:
                    return worker
                await worker.close()
                return await self._acquire_worker(spawner, call)
        if self._limiter.borrowed_tokens + len(self._idle) > self._limiter.total_tokens and self._idle:
            await self._idle.popleft()[2].close()
        return await self._start(spawner, call)

    async def _start(self, spawner: Spawner, call: WorkerCall) -> WorkerProcess:
        python = str(call.python or self._settings.python or sys.executable)
        working_dir = call.context.source_dir or Path.cwd()
        worker = WorkerProcess(self._settings.grace_s)
        try:
            await worker.start(spawner, _build_argv(python), {**self._settings.env}, working_dir)
        except CannotStart as error:
            await worker.close()
            raise ConfigurationFailure(f"Python functions cannot be run with {python}: {error}", detail="") from None
        except WorkerDied as error:
            await worker.close()
            raise ConfigurationFailure(
                f"Python functions cannot be run with {python}: it exited with {error.exit}",
                detail="\n".join(worker.last_lines),
            ) from None
        except TimeoutError:
            await worker.close()
            raise TemporaryFailure(f"{python} did not start within {START_S_MAX:g} s", detail="") from None
        except BaseException:  # includes cancellation: nothing else would stop the process
            await worker.close()
            raise
        return worker


async def _send(worker: WorkerProcess, message: dict[str, Any]) -> None:
    try:
        await worker.send(message)
    except (TypeError, ValueError) as error:
        raise ConfigurationFailure(f"cannot pass an argument that is not JSON: {error}", detail="") from None


def _get_worker_key(call: WorkerCall) -> _WorkerKey:
    source = call.context.source_dir
    return call.python or sys.executable, None if source is None else os.fspath(source)


def _build_argv(python: str) -> tuple[str, ...]:
    """Build the worker's command line.

    Coterie's packages go last on `sys.path`, so that the interpreter's own packages take precedence. They are still
    imported before any user code.
    """
    package_roots = [str(Path(package.__path__[0]).parent) for package in (coterie, coterie_protocols)]
    paths = [*sys.path, *package_roots] if python == sys.executable else package_roots
    code = (
        # Remove the working directory first, or a json.py in it would shadow the standard library.
        "import sys; sys.path.remove('') if '' in sys.path else None;"
        "import json; paths = json.loads(sys.argv.pop());"
        "sys.path += [path for path in paths if path and path not in sys.path];"
        "from coterie.engine.functions.worker import main; main()"
    )
    return python, "-c", code, json.dumps(paths)


def _handle_query(context: ExecutionContext, method: str, arguments: list[Any]) -> dict[str, Any]:
    if method not in _QUERY_METHODS:
        raise ValueError(f"unknown query from a worker: {method!r}")
    try:
        response = getattr(context.run, method)(*arguments)
    except KeyError as error:
        return {"unknown": str(error.args[0])}
    return {"answer": response}


def _build_worker_died_error(exit_: Exit | None, last_lines: list[str]) -> TemporaryFailure:
    cause = "was killed along with its supervisor" if exit_ is None else f"died during the call: {exit_}"
    hint = "; it may have been killed because the system ran out of memory" if exit_ and exit_.signal == 9 else ""
    return TemporaryFailure(f"the function's worker process {cause}{hint}", detail="\n".join(last_lines))


class FunctionFailed(StepFailed):
    """A function raised an exception in a worker.

    A subclass is created with the original exception's name, because retry rules can match on names.
    """


def build_function_error(failure: dict[str, Any]) -> FunctionFailed:
    """Rebuild an exception from the `Failure.to_json()` that a worker sent."""
    kind: type[FunctionFailed] = type(str(failure["type"]), (FunctionFailed,), {"__module__": __name__})
    error_class: ErrorClass = failure["class"]
    return kind(str(failure["message"]), error_class, failure.get("retry_after_s"), str(failure["detail"]))
