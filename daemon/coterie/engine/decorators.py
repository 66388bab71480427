"""The decorator API: define steps with `@task` and connect them by calling them in a `@workflow` function.

    @task(max_retries=3)
    def fetch(url: str) -> str: ...

    @workflow
    def etl(url: str):
        return summarize(fetch(url))

    etl("https://example.org")        # runs the workflow and returns the result of summarize

Inside a workflow function, calling a task only records a step and returns a `Handle` for its result. The whole plan
is therefore known before the first step starts, and `etl.plan(...)` shows it. `@workflow` is in
`coterie.client.workflow_function`, because a workflow function can also be submitted to a daemon.
"""

from collections.abc import Callable, Mapping
from inspect import signature
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar, Unpack, overload

from coterie.engine.definition import Task
from coterie.engine.functions.values import as_json
from coterie.engine.handle import Handle
from coterie.engine.recording import RECORDING, sanitize_id
from coterie.engine.task_function import TaskFunction, check_options
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.engine.definition import TaskOptionTypes

P = ParamSpec("P")
R = TypeVar("R")

_STEP_OPTIONS: Final = frozenset(signature(Task).parameters) - {"id", "type", "config", "dependencies"}


@overload
def task(fn: Callable[P, R], /) -> TaskFunction[P, R]: ...
@overload
def task(*, name: str = "", **options: "Unpack[TaskOptionTypes]") -> Callable[[Callable[P, R]], TaskFunction[P, R]]: ...
def task(fn: Callable[P, R] | None = None, /, *, name: str = "", **options: "Unpack[TaskOptionTypes]") -> Any:
    """Turn a function into a task.

    Inside a `@workflow` function, calling the task records a step; elsewhere it calls the function directly. `name`
    sets the step ID and defaults to the function's name. `options` are those of `TaskOptions`, such as retries,
    timeouts, resources and priority. Methods can be tasks too. `add.map(xs, ys, scale=2, max_parallel=4)` calls a task
    with one item of each list, and passes the other keyword arguments to every call.

    In this process and without a store, arguments and results are passed by reference. Otherwise they are pickled: a
    step fails on an object that cannot be, and modifies only its own copy, which the calls of one `map` may share.
    Generators, other iterators and files opened for reading always become lists. Templates, `Client` and steps that
    are not Python functions see results as JSON.

    A timeout cannot stop a synchronous function, or an async one that catches every cancellation. It interrupts a
    blocking call in an async function only in the main thread. Threads that a step starts can delay the program's
    exit. In your own event loop, press Ctrl-C twice if a step blocks the loop.
    """
    check_options(options)

    def decorate(function: Any) -> Any:
        if isinstance(function, staticmethod | classmethod):
            return type(function)(decorate(function.__func__))
        return TaskFunction(function, derive_id("task", function, name) or "task", options)

    return decorate if fn is None else decorate(fn)


def step(type: str, id: str = "", *, after: Any = (), config: Mapping[str, Any] | None = None, **options: Any) -> Any:
    """Record a step of any type in a workflow function and return its `Handle`.

    Example: `step("shell", config={"run": "make"}, after=[built])`.

    Handles in `config` are replaced by their results. `after` is a handle or a list of handles to depend on. Other
    options are those of `Task`. Raise UserError outside a workflow function.
    """
    unknown = sorted(options.keys() - _STEP_OPTIONS)
    if unknown or not isinstance(config, Mapping | None):
        raise UserError(
            f"step({type!r}) has no option {unknown[0]!r}" if unknown else f"config must be a dict, got {config!r}",
            "type-specific fields belong in config={...}; see `coterie workflow schema`",
        )
    builder = RECORDING.get()
    if builder is None:
        raise UserError(
            "step() was called outside a workflow function", "call it in a function decorated with @workflow"
        )
    needs: dict[str, None] = {}
    builder.replace_with_results(after, needs)
    json_config = as_json(builder.replace_with_templates(dict(config or {}), needs))
    id_ = builder.allocate_id(id or type.replace("_", "-"))
    builder.workflow.add_task(Task(id_, type=type, dependencies=tuple(needs), config=json_config, **options))
    return Handle(builder, id_)


def derive_id(decorator: str, function: Any, name: str) -> str:
    """Derive an ID from the name of the decorated function. Raise UserError if it is not callable."""
    if not callable(function):
        raise UserError(f"@{decorator} takes a function, not {function!r}", f"write @{decorator}(name=...)")
    inner = getattr(function, "func", function)  # unwrap a functools.partial
    return sanitize_id(name or getattr(inner, "__name__", type(inner).__name__).replace("_", "-"))
