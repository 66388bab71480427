"""The interface of step executors, each of which runs one type of step, and the resources that they share.

Third parties implement this interface, so keep it small.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Generic, Protocol, TypeVar

import anyio
from anyio.abc import TaskGroup, TaskStatus
from pydantic import BaseModel

from coterie.engine.context import ExecutionContext
from coterie.engine.model import Json, StepSpec
from coterie.engine.settings import EngineSettings

Config = TypeVar("Config", bound=BaseModel)
OnLoaded = Callable[[], Awaitable[None]]


class Resource(Protocol):
    """A long-lived object that executors share, such as a supervisor process, a worker pool or an HTTP client."""

    def __init__(self, settings: EngineSettings) -> None: ...

    async def run(self, *, task_status: TaskStatus[None]) -> None:
        """Open the resource, call `task_status.started()`, run until cancelled, and then clean up."""
        ...


R = TypeVar("R", bound=Resource)


class Resources:
    """The shared resources of an engine, scoped to `async with engine` or to a standalone `execute_workflow` call."""

    def __init__(self, tasks: TaskGroup, settings: EngineSettings) -> None:
        self._tasks = tasks
        self._lock = anyio.Lock()
        self._open: dict[type[Any], Any] = {}
        self.settings = settings

    def create(self, kind: type[R]) -> R:
        return kind(self.settings)

    async def get(self, kind: type[R]) -> R:
        """Return the shared instance of `kind`, starting it on first use."""
        async with self._lock:
            if kind not in self._open:
                resource = self.create(kind)
                await self._tasks.start(resource.run, name=kind.__name__)
                self._open[kind] = resource
            opened: R = self._open[kind]
            return opened


@dataclass(frozen=True, slots=True)
class StepCall(Generic[Config]):
    """One attempt of a step, as passed to `StepExecutor.execute`.

    Attributes:
        step: The step's definition.
        config: The validated configuration, an instance of `config_model` with its templates evaluated.
        results: The results of the step's dependencies by ID, in the order of `needs`. Dependencies that were
            skipped or failed (see `Merge`) are omitted.
        context: The execution context, with the workflow's inputs, variables and directories.
        attempt: The attempt number, starting at 1.
        idempotency_key: A key that is the same for every attempt of this step in this execution.
        log: Writes one line to the step's log.
        progress: Sends a heartbeat with a progress message, which may be empty.
        on_loaded: Only for `process` steps: awaited between the import of the function and its call.
    """

    step: StepSpec
    config: Config
    results: Mapping[str, Json]
    context: ExecutionContext
    attempt: int
    idempotency_key: str
    log: Callable[[str], None]
    progress: Callable[[str], None]
    on_loaded: OnLoaded | None = None


@dataclass(frozen=True, slots=True)
class Chosen:
    """The result of a conditional step: the chosen branch (`arm`), and a value for dependent steps."""

    arm: str
    value: Json = None


@dataclass(frozen=True, slots=True)
class Expand:
    """Returned by a map step to run one child for each of `items`. The step's result is the list of their results."""

    items: list[Json]


class StepExecutor(ABC, Generic[Config]):
    """The base class for executors, each of which runs one type of step.

    To add a step type, subclass this, set `config_model`, implement `execute`, and call `StepExecutorFactory.register`.
    An engine creates one instance per type and calls `execute` concurrently for many steps.

    Attributes:
        config_model: The pydantic model that validates the `config` of steps of this type.
        raw_fields: Fields of `config` whose templates are not evaluated in advance, such as nested steps or
            expressions that the executor evaluates itself.
        waits: Whether steps of this type only wait. Such steps do not occupy one of the engine's slots.
        services: The engine's services, such as shared resources, durable waits and child workflows.
    """

    config_model: ClassVar[type[BaseModel]]
    raw_fields: ClassVar[frozenset[str]] = frozenset()
    waits: ClassVar[bool] = False

    def __init__(self, services: "Services") -> None:
        self.services = services

    @abstractmethod
    async def execute(self, call: StepCall[Config]) -> Json | Chosen | Expand:
        """Run one attempt of a step and return its result as a JSON value.

        Exceptions are classified by the engine's `Classifier`, and the step's retry policy decides whether to retry. If
        cancelled, stop everything that the attempt started before propagating the cancellation.
        """

    @classmethod
    def problems(cls, step: StepSpec, config: BaseModel) -> list[str]:
        """Return a message for each problem that `config_model` cannot detect, such as a reference to an unknown step.

        This is called during planning, after `config` has been validated. The default returns no problems.
        """
        return []


class Services(Protocol):
    """The services that the engine provides to executors."""

    def function(self, name: str) -> Callable[..., Any] | None:
        """Return the function registered under `name`, or None."""
        ...

    async def run_function(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call a function with the execution context set.

        Async functions run in this event loop. Other functions run in a bounded thread pool.
        """
        ...

    @property
    def resources(self) -> Resources:
        """The resources shared by all executors. The engine closes them when it stops."""
        ...

    async def ask(self, call: StepCall[Any], form: Mapping[str, Json], deadline_s: float | None) -> Json:
        """Record an input request and wait for an answer that matches `form`, a JSON Schema.

        Raise TimeoutError at the deadline, which is measured from the step's first request.
        """
        ...

    async def wait_signal(self, call: StepCall[Any], name: str) -> Json:
        """Return the data of the next signal named `name` that no other step has received.

        The signal may have been sent before this call.
        """
        ...

    async def wait_until(self, call: StepCall[Any], seconds: float) -> None:
        """Wait until `seconds` after the step's first start, even across restarts."""
        ...

    async def wait_execution(self, id_: str) -> Mapping[str, Json]:
        """Wait for another execution to finish and return its ID, state and outputs.

        Raise UserError if the execution does not exist.
        """
        ...

    async def run_workflow(self, call: StepCall[Any], workflow: Json, inputs: Mapping[str, Json]) -> Mapping[str, Json]:
        """Run a workflow, given by ID or as a document, as a child execution. Return its ID, state and outputs.

        Later attempts of the step reuse the same child. Cancelling the parent cancels the child.
        """
        ...
