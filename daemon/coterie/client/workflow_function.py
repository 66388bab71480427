"""`@workflow` and the wrapper that it returns, which records a workflow and runs, plans, submits or registers it."""

import os
from collections.abc import Callable, Mapping
from copy import copy
from functools import partial, update_wrapper
from inspect import iscoroutinefunction, signature
from typing import TYPE_CHECKING, Any, Concatenate, Final, Generic, ParamSpec, TypeVar, Unpack, cast, overload

from coterie.engine.decorators import derive_id
from coterie.engine.definition import Requirements, Workflow
from coterie.engine.recording import RECORDING, WorkflowBuilder, resolve_handles
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.client.execution import Execution
    from coterie.client.schedule import ScheduleOptions
    from coterie.engine.engine import ExecutionKey, WorkflowEngine
    from coterie.engine.outcome import WorkflowResult
    from coterie.engine.planning.plan import ExecutionPlan

P = ParamSpec("P")
R = TypeVar("R")
Rest = ParamSpec("Rest")

_WORKFLOW_OPTIONS: Final = frozenset(signature(Workflow).parameters) - {"id", "name"}


class WorkflowFunction(Generic[P, R]):
    """A function decorated with `@workflow`. Calling it runs the workflow in this process and returns its result."""

    def __init__(
        self,
        fn: Callable[P, R],
        id_: str,
        name: str,
        workflow_options: Mapping[str, Any],
        owner: tuple[object, ...] = (),
    ) -> None:
        update_wrapper(cast("Callable[..., Any]", self), fn)
        self.fn = fn
        self.id = id_
        self._name = name
        self._workflow_options = workflow_options
        self._owner = owner
        self._store: str | os.PathLike[str] | None = None
        self._key: ExecutionKey | None = None
        self._retry = False

    def __repr__(self) -> str:
        return f"<workflow {self.id}>"

    @overload
    def __get__(self, owner: None, kind: type) -> "WorkflowFunction[P, R]": ...
    @overload
    def __get__(
        self: "WorkflowFunction[Concatenate[Any, Rest], R]", owner: object, kind: type | None = None
    ) -> "WorkflowFunction[Rest, R]": ...
    def __get__(self, owner: object | None, kind: type | None = None) -> "WorkflowFunction[..., R]":
        """Bind the workflow to an instance when it is used as a method."""
        if owner is None:
            return self
        bound = copy(self)
        bound._owner = (owner,)
        return bound

    def options(
        self, *, store: "str | os.PathLike[str] | None" = None, key: "ExecutionKey | None" = None, retry: bool = False
    ) -> "WorkflowFunction[P, R]":
        """Return a copy that persists its executions in the file `store`: `etl.options(store="etl.db", key=day)(day)`.

        Calling it again with the same `key` resumes an interrupted execution or returns the stored result. With
        `retry`, failed steps run again. See `WorkflowEngine.execute_workflow`.
        """
        configured = copy(self)
        configured._store, configured._key, configured._retry = store, key, retry
        return configured

    def build(self, *args: P.args, **kwargs: P.kwargs) -> Workflow:
        """Build the Workflow for these arguments without running it."""
        return self._record(args, kwargs)[0]

    def plan(self, *args: P.args, **kwargs: P.kwargs) -> "ExecutionPlan":
        """Return the execution plan for these arguments without running it.

        Raise InvalidWorkflow if the workflow is invalid.
        """
        from coterie.engine.engine import WorkflowEngine

        engine = WorkflowEngine()
        try:
            return engine.plan(engine.add_workflow(self.build(*args, **kwargs)).id)
        finally:
            engine.close()

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run the workflow in this process and return the function's return value, with handles replaced by results.

        Inside another workflow function, add the steps to that workflow instead. Raise WorkflowFailed if the workflow
        fails. In a running event loop, as in notebooks and web frameworks, use `await etl.execute(...)`.
        """
        if RECORDING.get() is not None:
            return self._inline(args, kwargs)
        import anyio

        from coterie.engine.executor.loop_watchdog import cancel_steps_on_sigint
        from coterie.engine.functions.threads import install_daemon_executor
        from coterie.engine.outcome import WorkflowFailed

        if _is_in_event_loop():
            raise RuntimeError(
                "an event loop is already running, as in notebooks and web frameworks: use await "
                f"{self.fn.__name__}.execute(...) instead of {self.fn.__name__}(...)"
            )
        built, returned = self._record(args, kwargs)

        async def execute() -> R:
            install_daemon_executor()
            with cancel_steps_on_sigint():
                return await self._run(built, returned)

        try:
            return anyio.run(execute)
        except (WorkflowFailed, UserError, KeyboardInterrupt) as error:
            raise error.with_traceback(None) from None  # hide a dozen irrelevant event loop frames

    async def execute(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run the workflow in the current event loop and return its result. Raise WorkflowFailed if it fails."""
        return await self._run(*self._record(args, kwargs))

    async def execute_on(self, engine: "WorkflowEngine", *args: P.args, **kwargs: P.kwargs) -> R:
        """Run the workflow on `engine`, with its store, limits and observers. Raise WorkflowFailed if it fails."""
        return await self._run_on(engine, *self._record(args, kwargs))

    async def _run(self, built: Workflow, returned: Any) -> R:
        from coterie.engine.engine import WorkflowEngine

        if self._key is not None and self._store is None:
            raise UserError(
                "a key requires a store, because nothing is persisted without one",
                'write options(store="etl.db", key=...)',
            )
        engine = WorkflowEngine(store=self._store)
        try:
            return await self._run_on(engine, built, returned)
        finally:
            engine.close()

    async def _run_on(self, engine: "WorkflowEngine", built: Workflow, returned: Any) -> R:
        result = await engine.execute_built(built, key=self._key, retry=self._retry)
        result.raise_for_status()
        return cast("R", _resolve_from_result(returned, result))

    def submit(self, *args: P.args, **kwargs: P.kwargs) -> "Execution":
        """Submit the workflow to the local daemon. `etl.submit(...).result()` waits for its return value, as JSON.

        See `coterie.Client` for more options. Raise DaemonNotRunning if there is no daemon.
        """
        from coterie.client.client import Client
        from coterie.client.execution import Execution

        built, returned = self._record(args, kwargs)
        client = Client()
        return Execution(client.calls, client.submit(built).document, partial(_resolve_from_result, returned))

    def register(self, name: str, **schedule: "Unpack[ScheduleOptions]") -> dict[str, Any]:
        """Schedule the workflow on the local daemon: `etl.register("nightly", cron="0 3 * * *")`.

        For `timezone`, `runs_on`, `python`, `env`, `missed` and `overlap`, see `coterie.Client.register`. Use that
        method for workflows that take arguments. Raise DaemonNotRunning or UserError.
        """
        from coterie.client.client import Client

        try:
            signature(self.fn).bind()
        except TypeError as error:
            hint = f"Client().register({name!r}, {self.fn.__name__}.build(...), cron=...)"
            raise UserError(
                f"cannot schedule {self.fn.__name__} without arguments: {error}", f"provide them with {hint}"
            ) from None
        build: Callable[..., Workflow] = self.build
        return Client().register(name, build(), **schedule)

    def _record(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Workflow, Any]:
        has_templates = bool(self._workflow_options.get("inputs") or self._workflow_options.get("variables"))
        builder = WorkflowBuilder(Workflow(self.id, self._name, **self._workflow_options), has_templates=has_templates)
        token = RECORDING.set(builder)
        try:
            return builder.workflow, builder.finish(self._call_function(args, kwargs))
        finally:
            RECORDING.reset(token)

    def _inline(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> R:
        """Add this workflow's steps to the workflow that is being recorded."""
        option_names = [*self._workflow_options, *(["store"] if self._store else [])]
        if option_names:
            raise UserError(
                f"{self.id} has options ({', '.join(option_names)}) that do not apply inside another workflow",
                "call it from a task, or remove the options",
            )
        return self._call_function(args, kwargs)

    def _call_function(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> R:
        function: Callable[..., R] = self.fn
        return function(*self._owner, *args, **kwargs)

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            attributes = ", ".join(attribute for attribute in vars(WorkflowFunction) if not attribute.startswith("_"))
            raise AttributeError(f"a workflow has no attribute {name!r}; available: {attributes}", name=name, obj=self)


@overload
def workflow(fn: Callable[P, R], /) -> WorkflowFunction[P, R]: ...
@overload
def workflow(
    *,
    id: str = "",
    name: str = "",
    max_parallel: int = 0,
    fail_fast: bool = False,
    timeout: float | None = None,
    requirements: Requirements = (),
) -> Callable[[Callable[P, R]], WorkflowFunction[P, R]]: ...
def workflow(fn: Callable[P, R] | None = None, /, *, id: str = "", name: str = "", **words: Any) -> Any:
    """Turn a function into a workflow whose steps are the tasks that it calls.

    `id` defaults to the function's name and `name` to the ID. Other keyword arguments are passed to `Workflow`. Raise
    UserError for an unknown option or an async function.

    A task call returns a placeholder, which other tasks accept by itself or in a list, dict, set or tuple. Lists, dicts
    and sets are copied at the call; other objects are seen as they are when the function returns. The return value may
    hold placeholders in any object. A string argument with `${{` is a template only if the workflow declares `inputs`
    or `variables`. Calling another workflow adds its steps to this one.

    Run a workflow `etl` with `etl(...)`, or with `await etl.execute(...)` in an event loop. Concurrent requests share a
    store through one `WorkflowEngine` and `await etl.execute_on(engine, ...)`. Threads wrap that in `asyncio.run`, and
    take turns. `etl.plan(...)` returns the plan, and `etl.submit(...)` runs the workflow in the daemon.
    """

    unknown = sorted(set(words) - _WORKFLOW_OPTIONS)
    if unknown:
        raise UserError(f"unknown workflow option {unknown[0]!r}", f"options: {', '.join(sorted(_WORKFLOW_OPTIONS))}")

    def decorate(function: Callable[P, R]) -> WorkflowFunction[P, R]:
        id_ = id or derive_id("workflow", function, "")
        if not id_:
            raise UserError(
                f"cannot derive a workflow ID from the name {function.__name__!r}", 'write @workflow(id="etl")'
            )
        if iscoroutinefunction(function):
            raise UserError(
                f"workflow function {function.__name__} cannot be async, because it only records steps",
                "define it with plain `def`; its tasks may be async",
            )
        return WorkflowFunction(function, id_, name or id_, words)

    return decorate if fn is None else decorate(fn)


def _resolve_from_result(value: Any, result: "WorkflowResult") -> Any:
    """Return `value` with its handles replaced by the step results in `result`."""
    return resolve_handles(value, lambda handle: result.results.get(handle.step))


def _is_in_event_loop() -> bool:
    from anyio import NoEventLoopError, current_time

    try:
        current_time()
    except NoEventLoopError:
        return False
    return True
