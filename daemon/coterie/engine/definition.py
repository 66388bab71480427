"""The explicit Python API for defining workflows: `Task` and `Workflow`. See decorators.py for the decorator API."""

import os
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, TypedDict

from coterie.engine.error_classes import ConfigurationFailure
from coterie.engine.functions.binding import PART_OF_ITEM
from coterie.engine.functions.location import get_module_name
from coterie.engine.functions.objects import LocalObjects, pickle_value
from coterie.engine.functions.values import Leaf, encode_value, make_portable
from coterie.engine.model import PRIORITY_NORMAL, InputSpec, Json, Merge, StepSpec, WorkflowSpec
from coterie.engine.retry import NO_RETRY, RetryConfig
from coterie_protocols.errors import UserError
from coterie_protocols.names import STATE_NAME_PATTERN, STATE_NAME_RULE

Requirements = Sequence[str] | str | os.PathLike[str]


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskOptions:
    """The options of a task. Timeouts are in seconds, and None means no limit.

    `timeout` limits one attempt and `total_timeout` all attempts together. `queue_timeout` limits the wait for a free
    slot or resources. `heartbeat_timeout` limits the time between heartbeats (see `heartbeat()` and
    `StepCall.progress`).

    `max_retries` is the number of attempts after the first; pass `retry` instead for full control. Steps with a lower
    `priority` start first. `resources` are held while the step runs, and steps that share a `key` run one at a time.

    `merge` decides, from the outcomes of its dependencies, whether the step runs. `continue_on_error` makes a failure
    count as completed. `compensate` is a function that undoes the step if the execution fails later.

    `rate`, such as "10/s" or "100/15m", limits how often the task starts, including retries. `host_rate` does so for
    each host, which is that of the first URL in a map's item. In a distributed run, `runs_on` has the labels that its
    machine needs, and `batch_size` is the most items of a map that a worker takes at a time.

    `state` names a directory that passes to the next run. The task finds it in `current_context().state_dir`.

    A distributed map fails if the task reads a global that differs on a machine, unless `machine_globals` names it. It
    also fails if an item leaves a file behind, unless that matches one of the `.gitignore` patterns in `discard`.
    """

    timeout: float | None = None
    total_timeout: float | None = None
    queue_timeout: float | None = None
    heartbeat_timeout: float | None = None
    max_retries: int | None = None
    retry: RetryConfig | None = None
    priority: float = PRIORITY_NORMAL
    resources: Mapping[str, float] = field(default_factory=dict[str, float])
    key: str = ""
    merge: Merge = "none-failed"
    continue_on_error: bool = False
    compensate: "str | Callable[..., Any] | None" = None
    rate: str | None = None
    batch_size: int | None = None
    runs_on: str | Sequence[str] = ()
    state: str | None = None
    host_rate: str | None = None
    machine_globals: str | Sequence[str] = ()
    discard: str | Sequence[str] = ()

    def retry_config(self) -> RetryConfig:
        """Return the retry policy from `retry` or `max_retries`. Raise UserError if both are set or one is invalid."""
        if self.retry is not None and self.max_retries is not None:
            raise UserError(
                "max_retries and retry cannot both be set", "use only retry, for example RetryConfig(max_attempts=4)"
            )
        if not isinstance(self.retry, RetryConfig | None):
            raise UserError(f"retry must be a RetryConfig, got {self.retry!r}", "for a simple count, use max_retries=3")
        if not isinstance(self.max_retries, int | None):
            raise UserError(f"max_retries must be an integer, got {self.max_retries!r}")
        if self.max_retries is not None:
            return RetryConfig(max_attempts=self.max_retries + 1)
        return (self.retry or NO_RETRY).normalize()


def parse_strings(option: str, value: Any) -> list[str]:
    """Accept one string or path, or several. Raise UserError."""
    entries = value if isinstance(value, list | tuple | set | frozenset) else [value]
    if not all(isinstance(entry, str | os.PathLike) and entry for entry in entries):
        raise UserError(f"{option} must be a list of strings that are not empty")
    return list(map(str, entries))


def parse_distribution_options(options: TaskOptions) -> dict[str, Any]:
    """Return the fields of a StepSpec from `rate` on. Raise UserError if one is invalid."""
    parsed: dict[str, Any] = {}
    for name, text in (("rate", options.rate), ("host_rate", options.host_rate)):
        if text is not None:
            from coterie.formats.quantities import parse_rate  # slow to import

            try:
                parsed[name] = parse_rate(text)
            except ValueError as error:
                raise UserError(f"{name} {error}") from None
    if options.batch_size is not None:
        if type(options.batch_size) is not int or options.batch_size < 1:
            raise UserError(f"batch_size must be a positive integer, got {options.batch_size!r}")
        parsed["batch_size"] = options.batch_size
    if options.runs_on:
        labels = options.runs_on if isinstance(options.runs_on, list | tuple) else [options.runs_on]
        if not all(isinstance(label, str) and label for label in labels):
            raise UserError(f"runs_on must be a list of labels, got {options.runs_on!r}", 'write runs_on=["gpu"]')
        parsed["runs_on"] = tuple(labels)
    if options.state is not None:
        if not isinstance(options.state, str) or not re.fullmatch(STATE_NAME_PATTERN, options.state):
            raise UserError(f"{options.state!r} is not a valid name for a state", STATE_NAME_RULE)
        parsed["state"] = options.state
    return parsed


@dataclass(frozen=True, slots=True)
class Task(TaskOptions):
    """One step of a workflow.

    `function` is a callable or its registered name. For other kinds of step, set `type` and `config` instead.

    The results of `dependencies` are passed to the function: by name if a parameter matches the dependency's ID,
    otherwise in order. If `args` or `kwargs` is set, those are passed instead, and `Result("fetch")` inside them is
    replaced by that step's result.

    `name` is a display name. `condition` is an expression; the step is skipped if it is false. See `TaskOptions` for
    retries, timeouts and resources.
    """

    id: str
    function: str | Callable[..., Any] | None = None
    dependencies: Sequence[str] = field(default=(), kw_only=True)
    args: Sequence[Any] | None = field(default=None, kw_only=True)
    kwargs: Mapping[str, Any] | None = field(default=None, kw_only=True)
    type: str = field(default="process", kw_only=True)
    config: Mapping[str, Json] = field(default_factory=dict[str, Json], kw_only=True)
    name: str = field(default="", kw_only=True)
    condition: str = field(default="", kw_only=True)

    def to_spec(self, name_of: Callable[[Callable[..., Any]], str], leaf: Leaf = pickle_value) -> StepSpec:
        """Convert the task to a StepSpec.

        `name_of` registers a function and returns its name. `leaf` encodes argument values that are not JSON.
        """
        return StepSpec(
            id=self.id,
            type=self.type,
            needs=tuple(self.dependencies),
            name=self.name,
            config={**self.config, **self._build_call_config(name_of, leaf)},
            merge=self.merge,
            if_=self.condition,
            retry=self.retry_config(),
            timeout_s=self.timeout,
            total_timeout_s=self.total_timeout,
            queue_timeout_s=self.queue_timeout,
            heartbeat_timeout_s=self.heartbeat_timeout,
            priority=self.priority,
            resources=dict(self.resources),
            key=self.key,
            tolerated=self.continue_on_error,
            compensate=self._build_compensation(name_of),
            **parse_distribution_options(self),
        )

    def _build_call_config(self, name_of: Callable[[Callable[..., Any]], str], leaf: Leaf) -> dict[str, Json]:
        if self.function is None:
            return {}
        name = self.function if isinstance(self.function, str) else name_of(self.function)
        call: dict[str, Json] = {"function": name}
        if self.machine_globals:
            call["machine_globals"] = parse_strings("machine_globals", self.machine_globals)
        if self.args is not None:
            call["args"] = [encode_argument(value, leaf) for value in self.args]
        if self.kwargs is not None:
            call["kwargs"] = {key: encode_argument(value, leaf) for key, value in self.kwargs.items()}
        return call

    def _build_compensation(self, name_of: Callable[[Callable[..., Any]], str]) -> StepSpec | None:
        if self.compensate is None:
            return None
        name = self.compensate if isinstance(self.compensate, str) else name_of(self.compensate)
        return StepSpec(id=f"{self.id}-undo", type="process", needs=(self.id,), config={"function": name})


@dataclass(frozen=True, slots=True)
class Item:
    """A placeholder for the current item in the arguments of a mapped task.

    If `part` is set, the placeholder stands for the item's element at that index.
    """

    part: int | None = None


@dataclass(frozen=True, slots=True)
class Result:
    """A placeholder in a task's arguments for the result of the step with ID `step`."""

    step: str


def encode_argument(value: Any, leaf: Leaf = pickle_value) -> Json:
    """Encode an argument recursively as JSON. `coterie.engine.functions.binding` does the reverse.

    `leaf` encodes values that are neither containers nor JSON. Raise ConfigurationFailure if one cannot be encoded.
    """

    def encode_leaf(leaf_value: Any) -> Json:
        match leaf_value:
            case Result():
                return {"$result": leaf_value.step}
            case Item(None):
                return {"$item": True}
            case Item(part):
                return {PART_OF_ITEM: part}
            case _:
                return leaf(leaf_value)

    return encode_value(value, encode_leaf, reserved="$")


class Workflow:
    """A workflow under construction. Add steps with `add_task`, then run it with a `WorkflowEngine`.

    `name` is a display name and defaults to `id`. `inputs` declares the values that the submitter passes. `variables`
    are available to templates as `vars`, and `outputs` maps output names to templates.

    `max_parallel` limits concurrent steps; with 0 only the engine's limit applies. With `fail_fast`, the first failure
    cancels the running steps. `timeout` limits the whole execution, in seconds. A lower `priority` runs first.

    `requirements` are the packages that distributed and scheduled runs install: a list for pip, or the path of a
    requirements file, a `pyproject.toml`, a script with inline metadata or a virtual environment.
    """

    def __init__(
        self,
        id: str,
        name: str = "",
        *,
        inputs: Sequence[InputSpec] = (),
        variables: Mapping[str, Json] | None = None,
        outputs: Mapping[str, str] | None = None,
        max_parallel: int = 0,
        fail_fast: bool = False,
        timeout: float | None = None,
        priority: float = PRIORITY_NORMAL,
        requirements: Requirements = (),
    ) -> None:
        self.requirements = requirements
        self.returned: Any = None
        """What the workflow's function returned, with a `Handle` in place of each result."""
        self.id = id
        self.name = name or id
        self.functions: dict[str, Callable[..., Any]] = {}
        self._tasks: list[Task] = []
        self._specs: list[StepSpec] = []
        self.objects = LocalObjects()
        self._head = WorkflowSpec(
            id=id,
            name=name,
            inputs=tuple(inputs),
            variables=dict(variables or {}),
            outputs=dict(outputs or {}),
            max_parallel=max_parallel,
            fail_fast=fail_fast,
            timeout_s=timeout,
            priority=priority,
        )

    @property
    def tasks(self) -> tuple[Task, ...]:
        """The tasks, in the order in which they were added."""
        return tuple(self._tasks)

    def add_task(self, task: Task) -> Task:
        """Add a task and return it. Its dependencies may be added later, because they are validated during planning."""
        self._tasks.append(task)
        self._specs.append(task.to_spec(self._register_function, self.objects.hold))
        return task

    def add_step(self, step: StepSpec) -> StepSpec:
        """Add a step given as a StepSpec and return it."""
        self._specs.append(step)
        return step

    def step_of(self, task: Task) -> dict[str, Json]:
        """Return a task as a JSON step for embedding in another step, such as a map, and register its function."""
        from coterie.engine.planning.spec_document import spec_to_json

        document = spec_to_json(WorkflowSpec("map", steps=(task.to_spec(self._register_function, self.objects.hold),)))[
            "steps"
        ][0]
        return {key: value for key, value in document.items() if key != "id"}

    def add_needs(self, more: Mapping[str, Sequence[str]]) -> None:
        """Add dependencies to existing steps. `more` maps a step ID to the IDs of its additional dependencies."""
        self._specs = [
            replace(step, needs=tuple(dict.fromkeys((*step.needs, *more[step.id])))) if step.id in more else step
            for step in self._specs
        ]

    def spec(self, *, stays_here: bool = False, leaf: Leaf = pickle_value) -> WorkflowSpec:
        """Return the workflow as a WorkflowSpec.

        With `stays_here`, the spec is valid only in this process and argument objects are passed by reference.
        Otherwise `leaf` pickles the objects. Raise UserError if pickling fails.
        """
        if stays_here or not self.objects:
            return replace(self._head, steps=tuple(self._specs))
        return replace(self._head, steps=tuple(_make_step_portable(step, leaf) for step in self._specs))

    def _register_function(self, function: Callable[..., Any]) -> str:
        """Register a function under its import path, numbered if the path is taken (as with lambdas and closures)."""
        path = f"{get_module_name(function)}:{getattr(function, '__qualname__', type(function).__qualname__)}"
        name, count = path, 1
        while self.functions.setdefault(name, function) != function:
            count += 1
            name = f"{path}#{count}"
        if (
            getattr(function, "__module__", None) == "__main__"
        ):  # the name used by earlier releases, so that their executions can resume
            self.functions.setdefault(f"__main__{name[name.index(':') :]}", function)
        return name


def _make_step_portable(step: StepSpec, leaf: Leaf) -> StepSpec:
    try:
        return replace(step, config=make_portable(dict(step.config), leaf))
    except ConfigurationFailure as error:
        raise UserError(
            f"invalid argument for step '{step.id}': {error}", "create the object inside the task that uses it"
        ) from None


class TaskOptionTypes(TypedDict, total=False):
    """The types of the keyword arguments of `@task` and `TaskFunction.options`. See `TaskOptions` for their meaning."""

    timeout: float | None
    total_timeout: float | None
    queue_timeout: float | None
    heartbeat_timeout: float | None
    max_retries: int | None
    retry: RetryConfig | None
    priority: float
    resources: Mapping[str, float]
    key: str
    merge: Merge
    continue_on_error: bool
    compensate: str | Callable[..., Any] | None
    rate: str | None
    batch_size: int | None
    runs_on: str | Sequence[str]
    state: str | None
    host_rate: str | None
    machine_globals: str | Sequence[str]
    discard: str | Sequence[str]
