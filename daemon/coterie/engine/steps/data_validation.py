"""`type: data_validation` steps, which validate data against a schema or model."""

from importlib import import_module
from itertools import islice
from typing import Any, ClassVar, Final, Literal, cast

from pydantic import BaseModel, ConfigDict, Field, TypeAdapter, field_validator, model_validator
from pydantic import ValidationError as ModelViolation

from coterie.engine.failures import ConfigurationFailure, ValidationFailure
from coterie.engine.model import Json
from coterie.engine.steps.config_problems import format_path
from coterie.engine.steps.executor import StepCall, StepExecutor

INLINE_VALUES_MAX: Final = 1000
"""Data with more values than this is validated in a thread, to avoid blocking the engine."""


class DataValidationConfig(BaseModel):
    """The configuration of a `data_validation` step."""

    model_config = ConfigDict(extra="forbid")

    data: Any = Field(description="The data to validate, usually a template.")
    schema_: dict[str, Any] | bool | None = Field(None, alias="schema", description="A JSON Schema (draft 2020-12).")
    model: str | None = Field(
        None, pattern=r"^[\w.]+:[\w.]+$", description="A pydantic model or other type, as module:Name."
    )
    on_failure: Literal["fail", "report"] = Field(
        "fail", description="What to do if the data is invalid: fail the step, or report the errors in its result."
    )

    @field_validator("schema_")
    @classmethod
    def _validate_schema(cls, schema: Json) -> Json:
        from coterie.engine.steps.schema_errors import check_schema

        problem = None if schema is None else check_schema(schema)
        if problem is not None:
            raise ValueError(f"is not a valid JSON Schema: {problem}")
        return schema

    @model_validator(mode="after")
    def _validate_source(self) -> "DataValidationConfig":
        if (self.schema_ is None) == (self.model is None):
            raise ValueError("exactly one of 'schema' and 'model' must be given")
        return self


class DataValidationExecutor(StepExecutor[DataValidationConfig]):
    """Validates data and returns it. With a `model`, the result has the model's defaults and type conversions."""

    config_model: ClassVar[type[BaseModel]] = DataValidationConfig

    async def execute(self, call: StepCall[DataValidationConfig]) -> Json:
        """Return the data, or raise ValidationFailure listing all errors.

        With `on_failure: report`, return `valid`, `errors` and `data` instead.
        """
        config = call.config
        data, errors = await self._validate(config)
        if config.on_failure == "report":
            return {"valid": not errors, "errors": errors, "data": data}
        if errors:
            from coterie.engine.steps.schema_errors import summarize_errors

            detail = "\n".join(f"{error['path'] or '(root)'}: {error['message']}" for error in errors)
            raise ValidationFailure(f"the data is invalid: {summarize_errors(errors)}", detail)
        return data

    async def _validate(self, config: DataValidationConfig) -> tuple[Json, list[dict[str, str]]]:
        if config.model is not None:
            if self.services.resources.settings.isolate_functions:
                raise ConfigurationFailure(
                    "'model' is not supported because this engine runs Python code only in separate processes: "
                    "use 'schema', or validate the data in a process step",
                    detail="",
                )
            checked: tuple[Json, list[dict[str, str]]] = await self.services.run_function(
                validate_with_model, config.model, config.data
            )
            return checked
        from coterie.engine.steps.schema_errors import find_schema_errors

        if _is_small(config.data):
            return config.data, find_schema_errors(config.schema_, config.data)
        return config.data, await self.services.run_function(find_schema_errors, config.schema_, config.data)


def validate_with_model(name: str, data: Json) -> tuple[Json, list[dict[str, str]]]:
    """Return the data as converted by the model, and the validation errors.

    Raise ConfigurationFailure if the model cannot be loaded.
    """
    from coterie.engine.steps.schema_errors import ERRORS_MAX

    module, _, attribute = name.partition(":")
    try:
        model: Any = import_module(module)
        for part in attribute.split("."):
            model = getattr(model, part)
        adapter: TypeAdapter[Any] = TypeAdapter(model)
    except Exception as error:  # importing a user's module may raise anything
        raise ConfigurationFailure(f"cannot load model '{name}': {error}") from error
    try:
        return adapter.dump_python(adapter.validate_python(data), mode="json", by_alias=True), []
    except ModelViolation as violation:
        details = islice(violation.errors(include_url=False), ERRORS_MAX)
        return data, [{"path": format_path(detail["loc"]), "message": detail["msg"]} for detail in details]


def _is_small(data: Json) -> bool:
    budget = INLINE_VALUES_MAX
    pending: list[Any] = [data]
    while pending and budget > 0:
        value = pending.pop()
        budget -= 1
        if isinstance(value, dict):
            pending.extend(cast(dict[str, Json], value).values())
        elif isinstance(value, list):
            pending += value
        elif isinstance(value, str):
            budget -= len(value) // 1000
    return budget > 0
