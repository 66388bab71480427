"""A function with `@workflow`: records its steps, and executes, plans, submits or registers what they make."""

import os
from collections.abc import Callable, Mapping
from copy import copy
from functools import partial, update_wrapper
from inspect import signature
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, TypeVar, Unpack, cast, overload

from coterie.engine.definition import Workflow
from coterie.engine.recording import RECORDING, WorkflowBuilder, resolved
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie import Execution
    from coterie.client.schedule import ScheduleOptions
    from coterie.engine.engine import Key, WorkflowEngine
    from coterie.engine.outcome import WorkflowResult
    from coterie.engine.planning.plan import ExecutionPlan

P = ParamSpec("P")
R = TypeVar("R")
Rest = ParamSpec("Rest")


class WorkflowFunction(Generic[P, R]):
    """A workflow as a function: calling it executes it here and returns what it returned."""

    def __init__(
        self, fn: Callable[P, R], id_: str, name: str, words: Mapping[str, Any], owner: tuple[object, ...] = ()
    ) -> None:
        update_wrapper(cast("Callable[..., Any]", self), fn)
        self.fn = fn
        self.id = id_
        self._name = name
        self._words = words
        self._owner = owner
        self._store: str | os.PathLike[str] | None = None
        self._key: Key | None = None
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
        """The workflow of a method's object, which is its first argument."""
        if owner is None:
            return self
        bound = copy(self)
        bound._owner = (owner,)
        return bound

    def options(
        self, *, store: "str | os.PathLike[str] | None" = None, key: "Key | None" = None, retry: bool = False
    ) -> "WorkflowFunction[P, R]":
        """Returns the workflow, kept in the file `store`: `etl.options(store="etl.db", key=day)(day)`.

        The same `key` again goes on where it was interrupted, or gives its result; with `retry` what had failed runs
        again. See `WorkflowEngine.execute_workflow`.
        """
        kept = copy(self)
        kept._store, kept._key, kept._retry = store, key, retry
        return kept

    def build(self, *args: P.args, **kwargs: P.kwargs) -> Workflow:
        """The workflow that these arguments make; nothing runs."""
        return self._built(args, kwargs)[0]

    def plan(self, *args: P.args, **kwargs: P.kwargs) -> "ExecutionPlan":
        """Plans an execution without starting it. Raises InvalidWorkflow."""
        from coterie.engine.engine import WorkflowEngine

        engine = WorkflowEngine()
        try:
            return engine.plan(engine.add_workflow(self.build(*args, **kwargs)).id)
        finally:
            engine.close()

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Executes it in this process, and returns what the function returned, with results for handles.

        In another workflow function it adds its steps to that one. Raises WorkflowFailed. Not for use inside of an
        event loop, as notebooks and web frameworks have it: `await etl.execute(...)` there.
        """
        if RECORDING.get() is not None:
            return self._steps(args, kwargs)
        import anyio

        from coterie.engine.functions.threads import leave_threads_behind
        from coterie.engine.outcome import WorkflowFailed
        from coterie.engine.performing.loop_watch import steps_hear_ctrl_c

        if _in_event_loop():
            raise RuntimeError(
                "an event loop runs here already, as in notebooks and web frameworks: "
                f"await {self.fn.__name__}.execute(...) in place of {self.fn.__name__}(...)"
            )
        built, returned = self._built(args, kwargs)

        async def execute() -> R:
            leave_threads_behind()
            with steps_hear_ctrl_c():
                return await self._executed(built, returned)

        try:
            return anyio.run(execute)
        except (WorkflowFailed, UserError, KeyboardInterrupt) as ended:
            raise ended.with_traceback(None) from None  # a dozen frames of the loop would stand before what it says

    async def execute(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Runs the workflow inside of an event loop. Raises WorkflowFailed."""
        return await self._executed(*self._built(args, kwargs))

    async def execute_on(self, engine: "WorkflowEngine", *args: P.args, **kwargs: P.kwargs) -> R:
        """Executes it on an engine that you made: with a store, limits, observers. Raises WorkflowFailed."""
        return await self._executed_on(engine, *self._built(args, kwargs))

    async def _executed(self, built: Workflow, returned: Any) -> R:
        from coterie.engine.engine import WorkflowEngine

        if self._key is not None and self._store is None:
            raise UserError("a key needs a store: nothing else is kept", 'write options(store="etl.db", key=...)')
        engine = WorkflowEngine(store=self._store)
        try:
            return await self._executed_on(engine, built, returned)
        finally:
            engine.close()

    async def _executed_on(self, engine: "WorkflowEngine", built: Workflow, returned: Any) -> R:
        result = await engine.execute_built(built, key=self._key, retry=self._retry)
        result.raise_for_status()
        return cast("R", _resolved(returned, result))

    def submit(self, *args: P.args, **kwargs: P.kwargs) -> "Execution":
        """Hands it to the daemon of this machine; `etl.submit(...).result()` waits for what it returns, as JSON.

        See `coterie.Client` for more ways. Raises DaemonNotRunning.
        """
        from coterie import Client, Execution

        built, returned = self._built(args, kwargs)
        client = Client()
        return Execution(client.calls, client.submit(built).document, partial(_resolved, returned))

    def register(self, name: str, **schedule: "Unpack[ScheduleOptions]") -> dict[str, Any]:
        """Has the daemon of this machine run it by a schedule: `etl.register("nightly", cron="0 3 * * *")`.

        `timezone`, `runs_on`, `python`, `env`, `missed` and `overlap` are as for `coterie.Client.register`, which is
        also for workflows with arguments. Raises DaemonNotRunning, UserError.
        """
        from coterie import Client

        try:
            signature(self.fn).bind()
        except TypeError as error:
            hint = f"Client().register({name!r}, {self.fn.__name__}.build(...), cron=...)"
            raise UserError(
                f"{self.fn.__name__} cannot start by itself: {error}", f"give it arguments: {hint}"
            ) from None
        build: Callable[..., Workflow] = self.build
        return Client().register(name, build(), **schedule)

    def _built(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[Workflow, Any]:
        has_templates = bool(self._words.get("inputs") or self._words.get("variables"))
        builder = WorkflowBuilder(Workflow(self.id, self._name, **self._words), has_templates=has_templates)
        token = RECORDING.set(builder)
        try:
            return builder.workflow, builder.finish(self._recorded(args, kwargs))
        finally:
            RECORDING.reset(token)

    def _steps(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> R:
        """Adds its steps to the workflow that is being recorded."""
        own = [*self._words, *(["store"] if self._store else [])]
        if own:
            raise UserError(
                f"{self.id} has options of its own ({', '.join(own)}), which do not hold within another workflow",
                "call it in a task, or leave them out",
            )
        return self._recorded(args, kwargs)

    def _recorded(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> R:
        plain: Callable[..., R] = self.fn
        return plain(*self._owner, *args, **kwargs)

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            known = ", ".join(each for each in vars(WorkflowFunction) if not each.startswith("_"))
            raise AttributeError(f"a workflow has no {name!r}: it has {known}", name=name, obj=self)


def _resolved(value: Any, result: "WorkflowResult") -> Any:
    """`value` with what its handles stand for."""
    return resolved(value, lambda handle: result.results.get(handle.step))


def _in_event_loop() -> bool:
    from anyio import NoEventLoopError, current_time

    try:
        current_time()
    except NoEventLoopError:
        return False
    return True
