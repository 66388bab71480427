"""The short form: functions with `@task`, hung together by calling them in a function with `@workflow`.

    @task(max_retries=3)
    def fetch(url: str) -> str: ...

    @workflow
    def etl(url: str):
        return summarise(fetch(url))

    etl("https://example.org")        # executes it, returns what summarise returned

Inside a workflow function a call of a task records a step and returns a `Handle` for its result; nothing runs. So the
whole plan is known before the first step starts, and `etl.plan(...)` shows it.
"""

from collections.abc import Callable, Mapping
from inspect import iscoroutinefunction, signature
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar, Unpack, overload

from coterie.engine.definition import Task, Workflow
from coterie.engine.functions.values import as_json
from coterie.engine.handle import Handle
from coterie.engine.recording import RECORDING, id_of
from coterie.engine.task_function import TaskFunction, check_options
from coterie.engine.workflow_function import WorkflowFunction
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.engine.definition import TaskOptionTypes

P = ParamSpec("P")
R = TypeVar("R")

_STEP_OPTIONS: Final = frozenset(signature(Task).parameters) - {"id", "type", "config", "dependencies"}
_WORKFLOW_OPTIONS: Final = frozenset(signature(Workflow).parameters) - {"id", "name"}


@overload
def task(fn: Callable[P, R], /) -> TaskFunction[P, R]: ...
@overload
def task(*, name: str = "", **options: "Unpack[TaskOptionTypes]") -> Callable[[Callable[P, R]], TaskFunction[P, R]]: ...
def task(fn: Callable[P, R] | None = None, /, *, name: str = "", **options: "Unpack[TaskOptionTypes]") -> Any:
    """Makes a function a task. The options are those of `TaskOptions`: retries, timeouts, resources, priority."""
    check_options(options)

    def decorate(function: Any) -> Any:
        if isinstance(function, staticmethod | classmethod):
            return type(function)(decorate(function.__func__))
        return TaskFunction(function, _id("task", function, name) or "task", options)

    return decorate if fn is None else decorate(fn)


@overload
def workflow(fn: Callable[P, R], /) -> WorkflowFunction[P, R]: ...
@overload
def workflow(
    *, id: str = "", name: str = "", max_parallel: int = 0, fail_fast: bool = False, timeout: float | None = None
) -> Callable[[Callable[P, R]], WorkflowFunction[P, R]]: ...
def workflow(fn: Callable[P, R] | None = None, /, *, id: str = "", name: str = "", **words: Any) -> Any:
    """Makes a function a workflow: what it calls with `@task` becomes its steps. `words` as for `Workflow`."""

    unknown = sorted(set(words) - _WORKFLOW_OPTIONS)
    if unknown:
        raise UserError(f"a workflow has no option {unknown[0]!r}", f"options: {', '.join(sorted(_WORKFLOW_OPTIONS))}")

    def decorate(function: Callable[P, R]) -> WorkflowFunction[P, R]:
        id_ = id or _id("workflow", function, "")
        if not id_:
            raise UserError(f"{function.__name__!r} has no letters that an id can have", 'write @workflow(id="etl")')
        if iscoroutinefunction(function):
            raise UserError(
                f"the workflow function {function.__name__} is async, and only says what there is to do",
                "write it with def alone; its tasks may be async",
            )
        return WorkflowFunction(function, id_, name or id_, words)

    return decorate if fn is None else decorate(fn)


def step(type: str, id: str = "", *, after: Any = (), config: Mapping[str, Any] | None = None, **options: Any) -> Any:
    """Records a step of another type in a workflow function: `step("shell", config={"run": "make"}, after=[built])`.

    Handles in `config` stand for results; `after` is one, or a list of them. Returns its Handle.
    """
    unknown = sorted(options.keys() - _STEP_OPTIONS)
    if unknown or not isinstance(config, Mapping | None):
        raise UserError(
            f"step({type!r}) has no option {unknown[0]!r}" if unknown else f"config is {config!r}, and no dict",
            "what its type asks for stands in config={...}: `coterie workflow schema` tells it",
        )
    builder = RECORDING.get()
    if builder is None:
        raise UserError("step() is for workflow functions", "call it in a function with @workflow")
    needs: dict[str, None] = {}
    builder.with_results(after, needs)
    filled = as_json(builder.with_templates(dict(config or {}), needs))
    id_ = builder.name(id or type.replace("_", "-"))
    builder.workflow.add_task(Task(id_, type=type, dependencies=tuple(needs), config=filled, **options))
    return Handle(builder, id_)


def _id(decorator: str, function: Any, name: str) -> str:
    """The id of what is decorated, from its name. Raises UserError for what is no function."""
    if not callable(function):
        raise UserError(f"@{decorator} takes a function, not {function!r}", f"write @{decorator}(name=...)")
    inner = getattr(function, "func", function)  # of a functools.partial
    return id_of(name or getattr(inner, "__name__", type(inner).__name__).replace("_", "-"))
