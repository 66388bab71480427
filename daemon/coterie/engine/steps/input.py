"""`type: input` steps, which wait for a person to fill in a form."""

from collections.abc import Mapping
from typing import Any, ClassVar, Final, Literal, assert_never

from pydantic import BaseModel, ConfigDict, Field, model_validator

from coterie.engine.failures import ValidationFailure
from coterie.engine.model import Json
from coterie.engine.steps.executor import StepCall, StepExecutor
from coterie.formats.quantities import PositiveDuration

FIELDS_MAX: Final = 100

FieldType = Literal["string", "text", "number", "integer", "boolean", "choice"]


class InputField(BaseModel):
    """A field of the form."""

    model_config = ConfigDict(extra="forbid")

    name: str = Field(pattern=r"^[A-Za-z_][A-Za-z0-9_-]*$", description="The field's key in the step's result.")
    type: FieldType = Field("string", description="The type of the value. `text` is a multiline string.")
    label: str = Field("", description="The label shown to the user. Defaults to the name.")
    required: bool = Field(False, description="Whether the field must be filled in.")
    default: Any = Field(None, description="The value to use if none is provided.")
    options: list[Any] | None = Field(None, description="The allowed values of a `choice` field.", min_length=1)
    min: float | None = Field(None, description="The minimum value of a number, or the minimum length of a string.")
    max: float | None = Field(None, description="The maximum value of a number, or the maximum length of a string.")

    @model_validator(mode="after")
    def _validate_field(self) -> "InputField":
        if (self.type == "choice") != (self.options is not None):
            raise ValueError(
                "a choice field requires 'options'"
                if self.type == "choice"
                else "only a choice field can have 'options'"
            )
        if self.min is not None and self.max is not None and self.min > self.max:
            raise ValueError("'min' is greater than 'max'")
        if self.default is not None:
            self._check_default()
        return self

    def _check_default(self) -> None:
        from coterie.engine.steps.schema_errors import find_schema_errors

        if errors := find_schema_errors(self.to_schema(), self.default):
            raise ValueError(f"'default' is invalid: {errors[0]['message']}")

    def to_schema(self) -> dict[str, Json]:
        """Return the field's JSON Schema. `format: multiline` marks a multiline string."""
        schema: dict[str, Json] = {"title": self.label or self.name}
        if self.default is not None:
            schema["default"] = self.default
        bounds: dict[str, Json]
        match self.type:
            case "string":
                bounds = {"type": "string", "minLength": self.min, "maxLength": self.max}
            case "text":
                bounds = {"type": "string", "format": "multiline", "minLength": self.min, "maxLength": self.max}
            case "number" | "integer":
                bounds = {"type": self.type, "minimum": self.min, "maximum": self.max}
            case "boolean":
                bounds = {"type": "boolean"}
            case "choice":
                bounds = {"enum": self.options}
            case _:
                assert_never(self.type)
        return {**schema, **{name: value for name, value in bounds.items() if value is not None}}


class InputConfig(BaseModel):
    """The configuration of an `input` step."""

    model_config = ConfigDict(extra="forbid")

    prompt: str = Field("", description="The question shown to the user.")
    fields: list[InputField] = Field(min_length=1, max_length=FIELDS_MAX, description="The fields of the form.")
    deadline: PositiveDuration | None = Field(None, description="How long to wait for an answer.")
    on_deadline: Literal["default", "fail"] = Field(
        "fail", description="What to do at the deadline: use the default values, or fail the step."
    )

    @model_validator(mode="after")
    def _validate_form(self) -> "InputConfig":
        names = [field.name for field in self.fields]
        if duplicates := sorted({name for name in names if names.count(name) > 1}):
            raise ValueError(f"duplicate field name '{duplicates[0]}'")
        if self.on_deadline == "default":
            if self.deadline is None:
                raise ValueError("'on_deadline' requires 'deadline'")
            for field in self.fields:
                if field.required and field.default is None:
                    raise ValueError(f"required field '{field.name}' needs a default for 'on_deadline: default'")
        return self

    def to_schema(self) -> dict[str, Json]:
        """Return the form's JSON Schema."""
        return {
            "title": self.prompt,
            "type": "object",
            "properties": {field.name: field.to_schema() for field in self.fields},
            "required": [field.name for field in self.fields if field.required and field.default is None],
            "additionalProperties": False,
        }

    def apply_defaults(self, answer: Mapping[str, Json]) -> dict[str, Json]:
        """Return a value for every field: the submitted value, the field's default, or None."""
        return {field.name: answer.get(field.name, field.default) for field in self.fields}


class InputExecutor(StepExecutor[InputConfig]):
    """Requests input and waits for it, even across restarts. The result maps field names to values."""

    config_model: ClassVar[type[BaseModel]] = InputConfig
    waits: ClassVar[bool] = True

    async def execute(self, call: StepCall[InputConfig]) -> Json:
        """Return the answer. Raise ValidationFailure at the deadline unless `on_deadline` is `default`."""
        config = call.config
        answer: Json
        try:
            answer = await self.services.ask(call, config.to_schema(), config.deadline)
        except TimeoutError:
            if config.on_deadline == "fail":
                message = f"no answer was received within {config.deadline:g} s"
                raise ValidationFailure(message, detail="") from None  # not retryable: the deadline has passed
            answer = {}
        return config.apply_defaults(answer)
