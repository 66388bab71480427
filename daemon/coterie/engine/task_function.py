"""The wrapper that `@task` returns."""

from collections.abc import Callable, Collection, Coroutine, Iterable, Mapping
from dataclasses import fields
from functools import update_wrapper
from typing import TYPE_CHECKING, Any, Concatenate, Final, Generic, ParamSpec, TypeVar, Unpack, cast, overload

from coterie.engine.definition import Item, TaskOptions, parse_distribution_options, parse_strings
from coterie.engine.functions.binding import check_call, get_parameters
from coterie.engine.functions.mapping import get_parameter_names, together
from coterie.engine.handle import Handle
from coterie.engine.model import Json, StepSpec
from coterie.engine.recording import RECORDING, WorkflowBuilder
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.engine.definition import TaskOptionTypes

P = ParamSpec("P")
R = TypeVar("R")
Rest = ParamSpec("Rest")
Awaited = TypeVar("Awaited")

_OPTIONS: Final = frozenset(field.name for field in fields(TaskOptions))
MAP_OPTIONS: Final = ("machine_globals", "discard")
"""The options of a task that its `map` takes too."""


class TaskFunction(Generic[P, R]):
    """A function decorated with `@task`.

    Calling it inside a workflow function records a step; elsewhere it calls the function directly. `fn` is the
    undecorated function.
    """

    def __init__(
        self, fn: Callable[P, R], name: str, options: "TaskOptionTypes", owner: tuple[object, ...] = ()
    ) -> None:
        update_wrapper(cast("Callable[..., Any]", self), fn)
        self.fn = fn
        self.task_name = name
        self._options = options
        self._owner = owner

    def __repr__(self) -> str:
        return f"<task {self.task_name}>"

    @overload
    def __get__(self, owner: None, kind: type) -> "TaskFunction[P, R]": ...
    @overload
    def __get__(
        self: "TaskFunction[Concatenate[Any, Rest], R]", owner: object, kind: type | None = None
    ) -> "TaskFunction[Rest, R]": ...
    def __get__(self, owner: object | None, kind: type | None = None) -> "TaskFunction[..., R]":
        """Bind the task to an instance when it is used as a method."""
        return self if owner is None else TaskFunction(self.fn, self.task_name, self._options, (owner,))

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call the function or, inside a workflow function, record a step and return a Handle for its result."""
        builder = RECORDING.get()
        if builder is None:
            function: Callable[..., R] = self.fn
            return function(*self._owner, *args, **kwargs)
        step = builder.allocate_id(self.task_name)
        check_call(self.task_name, self.fn, (*self._owner, *args), kwargs)
        needs: dict[str, None] = {}
        arguments = [*self._owner, *builder.replace_with_results(list(args), needs)]
        keyword_arguments = builder.replace_with_results(kwargs, needs)
        task = builder.task_class(
            step, self.fn, dependencies=tuple(needs), args=arguments, kwargs=keyword_arguments, **self._options
        )
        builder.workflow.add_task(task)
        return cast("R", Handle(builder, step))

    def options(self, **changed: "Unpack[TaskOptionTypes]") -> "TaskFunction[P, R]":
        """Return a copy of the task with some options overridden: `fetch.options(timeout=5)(url)`."""
        check_options(changed)
        return TaskFunction(self.fn, self.task_name, {**self._options, **changed}, self._owner)

    @overload
    def map(
        self: "TaskFunction[..., Coroutine[Any, Any, Awaited]]",
        items: Iterable[Any],
        *more: Iterable[Any],
        max_parallel: int = 0,
        **kwargs: Any,
    ) -> list[Awaited]: ...
    @overload
    def map(self, items: Iterable[Any], *more: Iterable[Any], max_parallel: int = 0, **kwargs: Any) -> list[R]: ...
    def map(self, items: Any, *more: Any, max_parallel: int = 0, **kwargs: Any) -> Any:
        """Call the task for each of `items` (a list or a Handle of one) and return the results in item order.

        At most `max_parallel` calls run at a time; 0 means no limit. With `more` lists, each call gets one item from
        each: `add.map([1, 2], [10, 20])` returns [11, 22]. `kwargs` are passed to every call, except the task's options
        `machine_globals` and `discard`. Raise ValueError if the lists differ in length.
        """
        if options := take_options(self.fn, kwargs, MAP_OPTIONS):
            return self.options(**options).map(items, *more, max_parallel=max_parallel, **kwargs)
        lists = (items, *more)
        check_call(self.task_name, self.fn, (*self._owner, *[None] * len(lists)), kwargs)
        names = get_parameter_names(self.fn, len(lists), len(self._owner))
        builder = RECORDING.get()
        if builder is None:
            function: Callable[..., R] = self.fn
            return [function(*self._owner, *entry, **kwargs) for entry in together(names, *lists)]
        if more:
            items = self._zip_lists(builder, names, lists)
        step = builder.allocate_id(self.task_name)
        needs: dict[str, None] = {}
        arguments = builder.replace_with_templates(
            items if isinstance(items, Handle) else list(items), needs, is_argument=True
        )
        keyword_arguments = builder.replace_with_results(kwargs, needs)
        parts = [Item(part) for part in range(len(lists))] if more else [Item()]
        call = builder.task_class(
            "child", self.fn, args=[*self._owner, *parts], kwargs=keyword_arguments, **self._options
        )
        inner = builder.workflow.step_of(call)
        config: dict[str, Json] = {"items": arguments, "step": inner, "max_parallel": max_parallel}
        if call.discard:
            config["discard"] = parse_strings("discard", call.discard)
        builder.workflow.add_step(StepSpec(id=step, type="map", needs=tuple(needs), config=config))
        return Handle(builder, step)

    def _zip_lists(self, builder: WorkflowBuilder, names: list[str], lists: tuple[Any, ...]) -> Any:
        """Return the argument tuples of the calls. If a list is a future result, record a step that zips them."""
        if not any(isinstance(entry, Handle) for entry in lists):
            return together(names, *lists)
        arguments = [entry if isinstance(entry, Handle) else list(entry) for entry in lists]
        return builder.add_call(f"{self.task_name}-items", together, names, *arguments)

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            function_name = vars(self).get("__name__", "it")
            hint = f"call it as {function_name}(...), or map it over a list with {function_name}.map([...])"
            raise AttributeError(f"a task has no attribute {name!r}: {hint}", name=name, obj=self)


def take_options(function: Callable[..., Any], keywords: dict[str, Any], names: Collection[str]) -> dict[str, Any]:
    """Remove and return the keywords with these `names`. One that names a parameter is an argument, and stays.

    Raise UserError if a keyword could be either.
    """
    parameters = get_parameters(function)
    taken = [name for name in names if name in keywords and (parameters is None or name not in parameters.names)]
    if taken and parameters is not None and parameters.has_var_keyword:
        raise UserError(
            f"`{taken[0]}` is an option of maps, but the function takes any keyword",
            f"map functools.partial(function, {taken[0]}=...) to pass it, or a lambda that calls it to set the option",
        )
    return {name: keywords.pop(name) for name in taken}


def check_options(options: Mapping[str, Any]) -> None:
    """Raise UserError for unknown task options or invalid values."""
    unknown = sorted(set(options) - _OPTIONS)
    if unknown:
        raise UserError(f"unknown task option {unknown[0]!r}", f"options: {', '.join(sorted(_OPTIONS))}")
    parsed = TaskOptions(**cast("Any", options))
    parsed.retry_config()
    parse_distribution_options(parsed)
    for name in MAP_OPTIONS:
        parse_strings(name, options.get(name, ()))
    undo = options.get("compensate")
    if undo is not None and not callable(undo) and not isinstance(undo, str):
        raise UserError(f"compensate must be a function that undoes the task, got {undo!r}")
