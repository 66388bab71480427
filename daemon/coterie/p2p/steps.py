"""`BaseStepExecutor` and `StepExecutorFactory`, and the adapters between them and the engine's step types."""

import inspect
from abc import ABC, abstractmethod
from collections.abc import Mapping
from contextlib import closing, suppress
from typing import Any, ClassVar

from pydantic import BaseModel, ConfigDict

from coterie.engine.definition import Task, Workflow
from coterie.engine.engine import WorkflowEngine
from coterie.engine.failures import ConfigurationFailure, StepFailed
from coterie.engine.functions.values import as_json
from coterie.engine.model import Json, StepSpec
from coterie.engine.outcome import WorkflowFailed
from coterie.engine.planning.spec_values import ID
from coterie.engine.steps import factory
from coterie.engine.steps.executor import StepCall, StepExecutor
from coterie.engine.steps.input import InputConfig
from coterie.p2p.step_model import ExecutionContext, ExecutionError, ExecutionPlan, StepExecutionResult


class BaseStepExecutor(ABC):
    """Base class for step executors. Subclass it and register the subclass with `StepExecutorFactory`."""

    def __init__(self, config: Mapping[str, Any] | None = None) -> None:
        self.config = dict(config or {})

    @abstractmethod
    async def execute(self, context: Any) -> Any:
        """Execute the step with an `ExecutionContext`. Return a `StepExecutionResult`, or just the step's output."""

    def validate_config(self) -> bool:
        """Return whether `config` is valid. The default accepts any configuration."""
        return True

    async def pre_execute(self, context: Any) -> None:  # noqa: B027 - optional hook
        """Run before each attempt."""

    async def post_execute(self, result: Any = None, context: Any = None) -> None:  # noqa: B027 - optional hook
        """Run after each attempt that returned. Override it with the parameters `(result)` or `(context, result)`."""


async def run_attempt(executor: BaseStepExecutor, context: Any) -> Any:
    """Run a step once, with its hooks, and return what `execute` returned."""
    await executor.pre_execute(context)
    result = await executor.execute(context)
    parameters = list(inspect.signature(executor.post_execute).parameters.values())
    positional = [each.name for each in parameters if each.kind <= each.POSITIONAL_OR_KEYWORD]
    if len(positional) < 2:
        await executor.post_execute(result)
    else:
        await executor.post_execute(*((result, context) if positional[0] == "result" else (context, result)))
    return result


def get_exception(result: StepExecutionResult) -> Exception:
    """Return the exception that represents an unsuccessful result."""
    error: object = result.exception or result.error
    return error if isinstance(error, Exception) else StepFailed(str(error or "the step failed"), detail="")


class UnknownStepType(factory.UnknownStepType, ValueError):
    """No executor is registered for a step type."""


class StepExecutorFactory:
    """Registry of executor classes by step type. The step types of `coterie: 1` files are built in."""

    _classes: ClassVar[dict[str, type[BaseStepExecutor]]] = {}

    @classmethod
    def register(
        cls,
        step_type: str,
        executor_class: type[BaseStepExecutor] | None = None,
        *,
        executor: type[BaseStepExecutor] | None = None,
    ) -> None:
        """Register the executor class (alias: `executor`) for a step type, replacing any previous one.

        Workflows that run in this process can then use the type, as in `Task(..., type=step_type, config={...})`. They
        keep the engine's own executor if the name is that of a built-in type.
        """
        registered = executor_class or executor
        if not callable(registered):
            raise TypeError(f"the executor for {step_type!r} must be a BaseStepExecutor subclass, not {registered!r}")
        cls._classes[step_type] = registered
        if step_type not in factory.StepExecutorFactory.known():
            factory.StepExecutorFactory.register(step_type, _CustomStepAdapter)

    @classmethod
    def create(cls, step_type: str, config: Mapping[str, Any] | None = None) -> BaseStepExecutor:
        """Create an executor. Raise ValueError if the type is unknown or the executor rejects `config`."""
        if step_type in cls._classes:
            executor = cls._classes[step_type](config)
            if executor.validate_config() is False:
                raise ValueError(f"invalid config for step type {step_type!r}")
            return executor
        try:
            factory.StepExecutorFactory.executor_class(step_type)
        except factory.UnknownStepType as error:
            raise UnknownStepType(error.message) from None
        built_in = _BuiltInStep(step_type, config)
        if problems := built_in.list_problems():
            raise ValueError(f"invalid config for step type {step_type!r}: {'; '.join(problems)}")
        return built_in


class _BuiltInStep(BaseStepExecutor):
    """Executor for one of the engine's step types, such as shell or http.

    Templates see the context's `global_variables` as `vars`, and its `step_data` as `steps.ID.result`. An `input` step
    takes its values from `global_variables`.
    """

    def __init__(self, step_type: str, config: Mapping[str, Any] | None) -> None:
        super().__init__(config)
        self.type = step_type

    def validate_config(self) -> bool:
        return not self.list_problems()

    def list_problems(self) -> list[str]:
        return factory.StepExecutorFactory.check_step(StepSpec("step", self.type, config=self.config))

    async def execute(self, context: Any) -> Any:
        """Return a `StepExecutionResult`. Without an `ExecutionContext`, return the output or raise WorkflowFailed."""
        has_context = isinstance(context, ExecutionContext)
        workflow = self._build_workflow(context if has_context else None)
        id = workflow.tasks[-1].id
        with closing(WorkflowEngine(1)) as engine:
            result = await engine.execute_built(workflow)
            if not has_context:
                return result.raise_for_status().results[id]
            if result.ok:
                return StepExecutionResult(True, result.results[id], execution_time=result.execution_time)
            notes = [note for _, note in engine.core.journal.notes(result.execution_id) if note.kind == "failed"]
        message = result.errors.get(id) or str(WorkflowFailed(result))
        failure = notes[-1].body if notes else {}
        error = StepFailed(message, failure.get("class", "failure"), failure.get("retry_after_s"), "")
        return StepExecutionResult(False, error=message, exception=error, execution_time=result.execution_time)

    def _build_workflow(self, context: ExecutionContext | None) -> Workflow:
        """Build a workflow in which the step follows one step for each entry of the context's `step_data`."""
        step_type, config = self.type, self.config
        variables = _select_json(context.global_variables) if context else {}
        if context and step_type == "input":  # nobody can answer a form here, so the variables are the answer
            form = InputConfig.model_validate(config)
            answer = form.apply_defaults(variables)
            variables = {name: value for name, value in answer.items() if value is not None}
            step_type, config = "data_validation", {"data": "${{ vars }}", "schema": form.to_schema()}
        context = context or ExecutionContext()
        outputs = {id: output for id, output in context.step_data.items() if ID.fullmatch(id) and id != context.step_id}
        needs = list(outputs)
        if context.execution_plan and context.step_id in context.execution_plan.dependencies:
            needs = [id for id in context.get_step_dependencies(context.step_id) if id in outputs]
        indirect = [id for id in outputs if id not in needs]
        workflow = Workflow(context.workflow_id if ID.fullmatch(context.workflow_id) else "step", variables=variables)
        for id, output in outputs.items():
            value = output.output if isinstance(output, StepExecutionResult) else output
            workflow.add_task(Task(id, _identity, args=[value], dependencies=indirect if id in needs else ()))
        id = context.step_id if ID.fullmatch(context.step_id) else "_step"
        workflow.add_task(Task(id, type=step_type, config=config, dependencies=needs))
        return workflow


async def _identity(value: Any) -> Any:
    return value


def _select_json(values: Mapping[str, Any]) -> dict[str, Json]:
    """Return the values that templates can use."""
    selected: dict[str, Json] = {}
    for name, value in values.items():
        with suppress(ConfigurationFailure):  # an object such as a connection is meant for custom executors
            selected[name] = as_json(value)
    return selected


class _AnyConfig(BaseModel):
    model_config = ConfigDict(extra="allow")


class _CustomStepAdapter(StepExecutor[_AnyConfig]):
    """Runs a registered `BaseStepExecutor` as a step of the engine."""

    config_model: ClassVar[type[BaseModel]] = _AnyConfig

    async def execute(self, call: StepCall[_AnyConfig]) -> Json:
        try:
            executor = StepExecutorFactory.create(call.step.type, call.config.model_extra)
        except ValueError as error:
            raise ConfigurationFailure(str(error), detail="") from None
        result = await run_attempt(executor, _convert_context(call))
        if not isinstance(result, StepExecutionResult):
            return result
        if not result.success:
            raise get_exception(result)
        return result.output


def _convert_context(call: StepCall[Any]) -> ExecutionContext:
    context, id = call.context, call.step.id
    errors = context.error_history(id) if context.retry_count else []
    return ExecutionContext(
        workflow_id=context.workflow_id,
        execution_id=context.execution_id,
        user_id=context.submitter,
        step_data={need: context.step_data(need) for need in call.results},
        global_variables={**context.variables, **context.inputs},
        execution_metadata={"idempotency_key": call.idempotency_key, "item": context.item, "index": context.index},
        retry_count=context.retry_count,
        execution_plan=ExecutionPlan([[id]], {id: list(call.results)}, False),
        error_history=[
            ExecutionError(id, error["type"], error["message"], error["attempt"], error["at_ms"] / 1000)
            for error in errors
        ],
        step_id=id,
    )
