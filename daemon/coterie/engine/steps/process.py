"""`type: process` steps, which call a Python function or evaluate an expression."""

import re
import sys
from collections.abc import Callable
from functools import cached_property
from typing import Any, ClassVar, Final

from pydantic import BaseModel, ConfigDict, Field, model_validator
from pydantic.json_schema import SkipJsonSchema

from coterie.engine.context import ExecutionContext
from coterie.engine.failures import ConfigurationFailure
from coterie.engine.functions.binding import (
    NO_ITEM,
    Arguments,
    bind_arguments,
    find_references,
    get_parameters,
    resolve_arguments,
)
from coterie.engine.functions.location import Function, get_import_path, load_function, unwrap_task
from coterie.engine.functions.worker_pool import FunctionWorkerPool, WorkerCall
from coterie.engine.model import Json, StepSpec
from coterie.engine.steps.executor import StepCall, StepExecutor
from coterie.engine.templates import build_contexts, evaluate, find_template_problems
from coterie.sandbox.spawner import Spawner
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.expressions import ExpressionError

_IMPORT_PATH: Final = re.compile(r"[^\W\d][\w.-]*:[^\W\d][\w.]*")


class ProcessConfig(BaseModel):
    """The configuration of a `process` step."""

    model_config = ConfigDict(extra="forbid")

    function: str | None = Field(
        default=None, min_length=1, description="The function to call: a registered name, or module:function."
    )
    args: list[Any] | None = Field(
        default=None,
        description=(
            "Positional arguments. If neither `args` nor `kwargs` is set, the function receives the results of "
            "the step's dependencies: by name if a parameter is named after a step, and otherwise in order."
        ),
    )
    kwargs: dict[str, Any] | None = Field(default=None, description="Keyword arguments.")
    expression: str | None = Field(
        default=None, min_length=1, description="An expression whose value is the step's result."
    )
    python: str | None = Field(
        default=None,
        min_length=1,
        description="The Python interpreter to use, if the engine runs functions in separate processes.",
    )
    code: SkipJsonSchema[dict[str, Any] | None] = Field(
        default=None, description="The client adds the pickle of a function that cannot be imported."
    )
    checksums: SkipJsonSchema[dict[str, int | list[int]]] = Field(
        default={}, description="The client adds those of the globals that the function reads."
    )
    machine_globals: SkipJsonSchema[list[str]] = Field(default=[], description="The globals that get no checksums.")
    requires_same_globals: SkipJsonSchema[bool] = Field(
        default=False, description="The client sets it for the items of a map. Other steps only warn of a difference."
    )
    import_dir: SkipJsonSchema[str] = Field(default=".", description="Where the source tree has the function's module.")
    working_dir: SkipJsonSchema[str] = Field(default=".", description="The caller's directory in the source tree.")

    @model_validator(mode="after")
    def _validate_target(self) -> "ProcessConfig":
        if (self.function is None) == (self.expression is None):
            raise ValueError("exactly one of 'function' and 'expression' must be given")
        for name in ("args", "kwargs", "python"):
            if self.expression is not None and getattr(self, name) is not None:
                raise ValueError(f"'{name}' can be used only with 'function', not with 'expression'")
        return self

    @cached_property
    def references(self) -> list[str]:
        """The steps whose results the arguments refer to."""
        return find_references([self.args, self.kwargs])


class ProcessExecutor(StepExecutor[ProcessConfig]):
    """Calls a function in this process or, with `EngineSettings.isolate_functions`, in a worker process."""

    config_model: ClassVar[type[BaseModel]] = ProcessConfig
    raw_fields: ClassVar[frozenset[str]] = frozenset({"expression"})
    _worker_resources: tuple[Spawner, FunctionWorkerPool] | None = None

    async def execute(self, call: StepCall[ProcessConfig]) -> Json:
        """Call the function or evaluate the expression, and return the result.

        Exceptions from the function propagate. Raise ConfigurationFailure if the function cannot be found or called.
        """
        config = call.config
        if config.expression is not None:
            return _evaluate_expression(config.expression, call)
        assert config.function is not None
        if self.services.resources.settings.isolate_functions:
            return await self._call_in_worker(config.function, call)
        if config.python is not None:
            raise ConfigurationFailure(
                "'python' is set, but this engine does not run functions in separate processes", detail=""
            )
        function = self.services.function(config.function) or await self._import_function(config.function, call.context)
        args, kwargs = _build_arguments(unwrap_task(function), call)
        return await self.services.run_function(unwrap_task(function), *args, **kwargs)

    async def _import_function(self, name: str, context: ExecutionContext) -> Function:
        """Import a function by path. New modules are imported in a thread, so a hanging import blocks no other step."""
        if _validate_import_path(name).partition(":")[0] in sys.modules:
            return load_function(name)
        loaded: Function = await self.services.run_function(load_function, name, context.source_dir)
        return loaded

    async def load(self, call: StepCall[ProcessConfig]) -> None:
        """Let a worker import the function and decode the arguments ahead of its calls. Raise as `execute` does."""
        assert call.config.function is not None, "an expression needs no worker"
        await self._call_in_worker(call.config.function, call, is_load=True)

    async def _call_in_worker(self, name: str, call: StepCall[ProcessConfig], *, is_load: bool = False) -> Json:
        if self._worker_resources is None:
            resources = self.services.resources
            self._worker_resources = await resources.get(Spawner), await resources.get(FunctionWorkerPool)
        spawner, workers = self._worker_resources
        function = WorkerCall(
            function=name if call.config.code else self._resolve_import_path(name, call.context),
            results=_collect_results(call),
            context=call.context,
            args=call.config.args,
            kwargs=call.config.kwargs,
            python=call.config.python,
            on_loaded=call.on_loaded,
            code=call.config.code,
            checksums=call.config.checksums,
            requires_same_globals=call.config.requires_same_globals,
            import_dir=call.config.import_dir,
            working_dir=call.config.working_dir,
            shared_config=None if call.context.index is None else call.config,
            is_load=is_load,
        )
        return await workers.call(
            spawner, function, call.log if call.step.heartbeat_timeout_s is None else _log_with_heartbeat(call)
        )

    def _resolve_import_path(self, name: str, context: ExecutionContext) -> str:
        function = self.services.function(name)
        if function is None:
            return _validate_import_path(name)
        try:
            return get_import_path(function, context.source_dir)
        except UserError as error:
            raise ConfigurationFailure(f"{error.message}; {error.hint}", detail="") from None

    @classmethod
    def problems(cls, step: StepSpec, config: BaseModel) -> list[str]:
        """Return the syntax errors in the step's expression."""
        assert isinstance(config, ProcessConfig)
        source = config.expression
        return [] if source is None else [problem.message for problem in find_template_problems(_to_template(source))]


def _log_with_heartbeat(call: StepCall[ProcessConfig]) -> Callable[[str], None]:
    """Return a log function that also sends a heartbeat for each line."""

    def log_line(line: str) -> None:
        call.log(line)
        call.progress("")

    return log_line


def _to_template(expression: str) -> str:
    """Wrap an expression in `${{ }}` unless it already contains a template."""
    return expression if "${{" in expression else "${{ " + expression + " }}"


def _evaluate_expression(expression: str, call: StepCall[ProcessConfig]) -> Json:
    try:
        return evaluate(_to_template(expression), build_contexts(call.context, call.results))
    except ExpressionError as error:
        raise ConfigurationFailure(f"cannot evaluate the expression: {error.message}", detail="") from None


def _validate_import_path(name: str) -> str:
    if not _IMPORT_PATH.fullmatch(name):
        raise ConfigurationFailure(f"function {name!r} not found: register it, or use module:function", detail="")
    return name


def _build_arguments(function: Function, call: StepCall[ProcessConfig]) -> Arguments:
    config, context = call.config, call.context
    item = NO_ITEM if context.index is None else context.item
    if config.args is None and config.kwargs is None:
        return bind_arguments(get_parameters(function), call.results, item)
    return resolve_arguments(
        get_parameters(function), config.args, config.kwargs, lambda step: _get_result(call, step), item
    )


def _get_result(call: StepCall[ProcessConfig], step: str) -> Json:
    """Return the result of a referenced step, or None if it was skipped or its failure was tolerated."""
    if step in call.results:
        return call.results[step]
    try:
        return call.context.run.result(step)
    except KeyError:
        raise ConfigurationFailure(f"an argument refers to step '{step}', which does not exist", detail="") from None


def _collect_results(call: StepCall[ProcessConfig]) -> dict[str, Json]:
    """Return the step results to send to a worker.

    If the step has explicit arguments, only the results that they reference are sent. Otherwise the results of all
    dependencies are sent.
    """
    config = call.config
    if config.args is None and config.kwargs is None:
        return dict(call.results)
    return {step: _get_result(call, step) for step in config.references}
