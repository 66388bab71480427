"""A function with `@task`: plain outside of workflow functions, a step in them."""

from collections.abc import Callable, Coroutine, Iterable, Mapping
from dataclasses import fields
from functools import update_wrapper
from typing import TYPE_CHECKING, Any, Concatenate, Final, Generic, ParamSpec, TypeVar, Unpack, cast, overload

from coterie.engine.definition import Item, TaskOptions
from coterie.engine.functions.binding import check_call
from coterie.engine.functions.mapping import names_of, together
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


class TaskFunction(Generic[P, R]):
    """A function that can be a step. Outside of a workflow it is called as it is; `fn` is the plain function always."""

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
        """The task of a method's object, which is its first argument."""
        return self if owner is None else TaskFunction(self.fn, self.task_name, self._options, (owner,))

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        """Calls the function; in a workflow function records a step, and returns a Handle in place of the result."""
        builder = RECORDING.get()
        if builder is None:
            plain: Callable[..., R] = self.fn
            return plain(*self._owner, *args, **kwargs)
        step = builder.name(self.task_name)
        check_call(self.task_name, self.fn, (*self._owner, *args), kwargs)
        needs: dict[str, None] = {}
        given = [*self._owner, *builder.with_results(list(args), needs)]
        named = builder.with_results(kwargs, needs)
        task = builder.task_class(step, self.fn, dependencies=tuple(needs), args=given, kwargs=named, **self._options)
        builder.workflow.add_task(task)
        return cast("R", Handle(builder, step))

    def options(self, **changed: "Unpack[TaskOptionTypes]") -> "TaskFunction[P, R]":
        """Returns the task with other options, for one call: `fetch.options(timeout=5)(url)`."""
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
        """One call for each of `items` (a list, or the Handle of one), all at once or `max_parallel` at a time.

        With `more` lists, each call gets an item of each: `add.map([1, 2], [10, 20])` gives [11, 22]. Returns the list
        of results, in the order of the items. `kwargs` go to each call. Raises ValueError for lists of unequal lengths.
        """
        lists = (items, *more)
        check_call(self.task_name, self.fn, (*self._owner, *[None] * len(lists)), kwargs)
        names = names_of(self.fn, len(lists), len(self._owner))
        builder = RECORDING.get()
        if builder is None:
            plain: Callable[..., R] = self.fn
            return [plain(*self._owner, *each, **kwargs) for each in together(names, *lists)]
        if more:
            items = self._together(builder, names, lists)
        step = builder.name(self.task_name)
        needs: dict[str, None] = {}
        given = builder.with_templates(items if isinstance(items, Handle) else list(items), needs, is_argument=True)
        named = builder.with_results(kwargs, needs)
        parts = [Item(part) for part in range(len(lists))] if more else [Item()]
        call = builder.task_class("child", self.fn, args=[*self._owner, *parts], kwargs=named, **self._options)
        inner = builder.workflow.step_of(call)
        config: dict[str, Json] = {"items": given, "step": inner, "max_parallel": max_parallel}
        builder.workflow.add_step(StepSpec(id=step, type="map", needs=tuple(needs), config=config))
        return Handle(builder, step)

    def _together(self, builder: WorkflowBuilder, names: list[str], lists: tuple[Any, ...]) -> Any:
        """The items of each call; a step puts them together if a list is not known yet."""
        if not any(isinstance(each, Handle) for each in lists):
            return together(names, *lists)
        given = [each if isinstance(each, Handle) else list(each) for each in lists]
        return builder.add_call(f"{self.task_name}-items", together, names, *given)

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            own = vars(self).get("__name__", "it")
            way_out = f"call it, {own}(...), or for each value of a list, {own}.map([...])"
            raise AttributeError(f"a task has no {name!r}: {way_out}", name=name, obj=self)


def check_options(options: Mapping[str, Any]) -> None:
    """Raises UserError for options that a task does not have, and for values that cannot be meant."""
    unknown = sorted(set(options) - _OPTIONS)
    if unknown:
        raise UserError(f"a task has no option {unknown[0]!r}", f"options: {', '.join(sorted(_OPTIONS))}")
    TaskOptions(**cast("Any", options)).retry_config()
    undo = options.get("compensate")
    if undo is not None and not callable(undo) and not isinstance(undo, str):
        raise UserError(f"compensate is {undo!r}; it must be a function that undoes the task")
