"""Looks up the executor for a step type, and validates and evaluates step configurations."""

from collections.abc import Callable, Collection, Mapping
from functools import lru_cache
from importlib import import_module
from typing import Any, ClassVar, Final, cast

from pydantic import BaseModel, ValidationError

from coterie.engine.failures import ConfigurationFailure, ValidationFailure
from coterie.engine.model import Json, StepSpec
from coterie.engine.steps.config_problems import (
    ConfigProblem,
    convert_validation_error,
    format_path,
    list_field_names,
    suggest_name,
)
from coterie.engine.steps.executor import StepExecutor
from coterie.engine.templates import evaluate_deep, find_template_problems, has_template
from coterie_protocols.errors import InvalidWorkflow, UserError
from coterie_protocols.workflow.expressions import ExpressionError

ENTRY_POINTS: Final = "coterie.step_executors"
"""The entry point group through which packages provide step types: `sql = "their_package:SqlExecutor"`."""

VALID_CONFIGS_MAX: Final = 4096
"""Maximum number of cached valid configurations."""

BUILT_IN: Final[Mapping[str, str]] = {
    "ai": "coterie.engine.steps.ai:AiExecutor",
    "conditional": "coterie.engine.steps.conditional:ConditionalExecutor",
    "data_validation": "coterie.engine.steps.data_validation:DataValidationExecutor",
    "http": "coterie.engine.steps.http:HttpExecutor",
    "input": "coterie.engine.steps.input:InputExecutor",
    "map": "coterie.engine.steps.map:MapExecutor",
    "output": "coterie.engine.steps.output:OutputExecutor",
    "process": "coterie.engine.steps.process:ProcessExecutor",
    "shell": "coterie.engine.steps.shell:ShellExecutor",
    "wait": "coterie.engine.steps.wait:WaitExecutor",
    "workflow": "coterie.engine.steps.workflow:WorkflowExecutor",
}
"""The built-in step types. Each is imported on first use."""

_OPAQUE_FIELDS: Final[Mapping[str, frozenset[str]]] = {
    "data_validation": frozenset({"data"}),
    "http": frozenset({"json", "body"}),
    "output": frozenset({"values"}),
    "process": frozenset({"function", "args", "kwargs"}),
    "workflow": frozenset({"inputs"}),
}
"""Fields of built-in step types whose validity depends only on the value's type and whether it is empty."""

_BUILT_IN_PACKAGE: Final = "coterie.engine.steps."
_SCALARS: Final[frozenset[type]] = frozenset({type(None), bool, int, float, str})
_NO_FIELDS: Final[frozenset[str]] = frozenset()

Executor = StepExecutor[Any]
ConfigKey = tuple[str, tuple[tuple[Any, ...], ...]]
Contexts = Mapping[str, Json] | Callable[[], Mapping[str, Json]]


class UnknownStepType(UserError):
    """No executor is registered for a step's type."""

    code = "unknown-step-type"
    exit_code = InvalidWorkflow.exit_code


class StepExecutorFactory:
    """The process-wide registry of step types and their executors.

    It contains the built-in types, types added with `register`, and types that installed packages provide through the
    `coterie.step_executors` entry point group.
    """

    _classes: ClassVar[dict[str, type[Executor]]] = {}
    _valid_configs: ClassVar[set[ConfigKey | None]] = set()

    @classmethod
    def register(cls, type_: str, executor: type[Executor], *, replace: bool = False) -> None:
        """Register `executor` for steps of type `type_`.

        Registering the same class again has no effect. Raise UserError if `executor` is not a `StepExecutor` subclass
        with a `config_model`, or if the type has a different executor and `replace` is false.
        """
        _check_class(type_, executor)
        taken = type_ in cls._classes or type_ in BUILT_IN or type_ in find_installed_types()
        if taken and not replace and cls.executor_class(type_) is not executor:
            current_name = cls.executor_class(type_).__qualname__
            raise UserError(
                f"step type '{type_}' is already registered to {current_name}", "pass replace=True to override it"
            )
        cls._classes[type_] = executor
        cls._valid_configs.clear()

    @classmethod
    def known(cls) -> list[str]:
        """Return the sorted names of all available step types."""
        return sorted({*cls._classes, *BUILT_IN, *find_installed_types()})

    @classmethod
    def executor_class(cls, type_: str) -> type[Executor]:
        """Return the executor class for a step type, importing it if necessary.

        Raise UnknownStepType if there is no such type, or UserError if an installed executor cannot be loaded.
        """
        executor = cls._classes.get(type_)
        if executor is None:
            executor = cls._classes[type_] = cls._load(type_)
        return executor

    @classmethod
    def problems(cls, step: StepSpec, more_fields: Collection[str] = ()) -> list[ConfigProblem]:
        """Return the problems in a step's configuration that can be detected before it runs.

        Each problem has a `path` and a `message`. Values with templates are validated later, after evaluation.
        `more_fields` are additional field names to consider in spelling suggestions.
        """
        try:
            executor = cls.executor_class(step.type)
        except UserError as error:
            return [ConfigProblem(("type",), error.message)]
        return [*_check_templates(step, executor), *_validate_config(step, executor, more_fields)]

    @classmethod
    def check_step(cls, step: StepSpec) -> list[str]:
        """Return the messages of `problems(step)`, or an empty list if the step is valid.

        Valid configurations are cached, so checking an equivalent step again takes about a microsecond.
        """
        key = _build_cache_key(step)
        if key in cls._valid_configs:
            return []
        messages = [problem.message for problem in cls.problems(step)]
        if key is not None and not messages and _checks_only_config(cls.executor_class(step.type)):
            if len(cls._valid_configs) >= VALID_CONFIGS_MAX:
                cls._valid_configs.clear()
            cls._valid_configs.add(key)
        return messages

    @classmethod
    def prepare(cls, step: StepSpec, contexts: Contexts) -> BaseModel:
        """Evaluate the templates in a step's configuration and return it as an instance of `config_model`.

        `contexts` holds the values that expressions can refer to. It may be a function that returns them, which is
        called only if there is a template. Raise ConfigurationFailure if a template cannot be evaluated, or
        ValidationFailure if the result is invalid. Both name the field.
        """
        executor = cls.executor_class(step.type)
        config = _evaluate_templates(step, executor, contexts)
        try:
            return executor.config_model.model_validate(config)
        except ValidationError as error:
            problems = convert_validation_error(error, config, skip_templates=False)
            raise ValidationFailure("; ".join(problem.message for problem in problems), detail="") from None

    @classmethod
    def _load(cls, type_: str) -> type[Executor]:
        if type_ in BUILT_IN:
            module, _, name = BUILT_IN[type_].partition(":")
            executor: type[Executor] = _import_attribute(module, name)
            return executor
        if type_ not in find_installed_types():
            available = ", ".join(cls.known())
            raise UnknownStepType(
                f"unknown step type '{type_}'; available types: {available}{suggest_name(type_, cls.known())}"
            )
        return _load_installed(type_)


def _import_attribute(module: str, name: str) -> Any:
    return getattr(import_module(module), name)


def _check_class(type_: str, executor: object) -> None:
    if not (isinstance(executor, type) and issubclass(executor, StepExecutor)):
        raise UserError(f"{executor!r} is not a valid executor for '{type_}' steps", "subclass StepExecutor")
    model = getattr(cast(Any, executor), "config_model", None)
    if not (isinstance(model, type) and issubclass(model, BaseModel)):
        name = cast(Any, executor).__qualname__
        raise UserError(f"{name} has no valid config_model", "set config_model to a pydantic model")


@lru_cache(maxsize=1)
def find_installed_types() -> Mapping[str, Any]:
    """Return the entry points of the step types provided by installed packages, without loading them."""
    from importlib import metadata  # imported lazily: it takes as long to load as the rest of this module

    return {entry.name: entry for entry in metadata.entry_points(group=ENTRY_POINTS)}


def _load_installed(type_: str) -> type[Executor]:
    entry = find_installed_types()[type_]
    try:
        executor = entry.load()
    except Exception as error:  # third-party code may raise anything; report where it came from
        raise UserError(f"cannot load step type '{type_}' from {entry.value}: {error!r}") from error
    _check_class(type_, executor)
    return cast(type[Executor], executor)


def _validate_config(step: StepSpec, executor: type[Executor], more_fields: Collection[str]) -> list[ConfigProblem]:
    try:
        config = executor.config_model.model_validate(step.config)
    except ValidationError as error:
        field_suggestions = [*list_field_names(executor.config_model), *more_fields]
        return convert_validation_error(
            error, step.config, valid_names=field_suggestions, raw_fields=executor.raw_fields
        )
    return [ConfigProblem((), message) for message in executor.problems(step, config)]


def _check_templates(step: StepSpec, executor: type[Executor]) -> list[ConfigProblem]:
    if not has_template(step.config):
        return []
    evaluated = {name: value for name, value in step.config.items() if name not in executor.raw_fields}
    return [
        ConfigProblem(problem.path, f"'{format_path(problem.path)}': {problem.message}")
        for problem in find_template_problems(evaluated)
    ]


def _evaluate_templates(step: StepSpec, executor: type[Executor], contexts: Contexts) -> Mapping[str, Json]:
    raw = executor.raw_fields
    templated = [name for name, value in step.config.items() if name not in raw and has_template(value)]
    if not templated:
        return step.config
    values = contexts() if callable(contexts) else contexts
    config = dict(step.config)
    for name in templated:
        try:
            config[name] = evaluate_deep(config[name], values)
        except ExpressionError as error:
            raise ConfigurationFailure(f"'{name}': {error.message}", detail="") from None
    return config


def _build_cache_key(step: StepSpec) -> ConfigKey | None:
    """Return a cache key of the values that determine a configuration's validity, or None if it is not cacheable."""
    opaque = _OPAQUE_FIELDS.get(step.type, _NO_FIELDS)
    parts: list[tuple[Any, ...]] = []
    for name, value in step.config.items():
        kind: type[Any] = value.__class__
        if name in opaque:
            if has_template(value):
                return None
            parts.append((name, kind, not value))
        elif kind in _SCALARS:
            parts.append((name, kind, value))
        else:
            return None
    return step.type, tuple(parts)


def _checks_only_config(executor: type[Executor]) -> bool:
    """Return whether an executor's checks depend only on the config. Custom `problems` may inspect the whole step."""
    is_built_in = executor.__module__.startswith(_BUILT_IN_PACKAGE)
    return is_built_in or cast(Any, executor.problems).__func__ is cast(Any, StepExecutor.problems).__func__
