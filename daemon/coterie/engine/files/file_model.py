"""Pydantic models of a workflow file, and the JSON Schema for editors.

Type-specific step fields appear at the same level as the common ones. `python -m coterie.engine.files.file_model`
regenerates schema.json in this directory.
"""

import json
import math
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Annotated, Any, Final, Literal, cast

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, StrictBool, StrictFloat, StrictInt, model_validator

from coterie.engine.model import PRIORITY_NORMAL, Json, Merge
from coterie.engine.planning.spec_steps import PRIORITY_MAX
from coterie.engine.steps.factory import BUILT_IN, StepExecutorFactory
from coterie.formats.quantities import Duration, PositiveDuration, Rate, Size

Number = Annotated[StrictInt | StrictFloat, Field(allow_inf_nan=False)]
Priority = Annotated[Number, Field(ge=0, le=PRIORITY_MAX)]
SCHEMA_FILE: Final = Path(__file__).with_name("schema.json")
SCHEMA_ID: Final = "https://json-schema.org/draft/2020-12/schema"
_TEMPLATE: Final[Mapping[str, Json]] = {
    "type": "string",
    "pattern": r"\$\{\{",
    "description": "An expression that is evaluated before the step runs.",
}


def _stringify_bool(value: object) -> object:
    """Convert a boolean to a string, because YAML parses `if: true` as a boolean."""
    return str(value).lower() if isinstance(value, bool) else value


class RetryFile(BaseModel):
    """The retry policy for failed attempts."""

    model_config = ConfigDict(extra="forbid")

    max_attempts: StrictInt = Field(default=3, ge=1, description="Maximum number of attempts, including the first.")
    base_delay: Duration = Field(default=1.0, description="Upper bound of the delay before the first retry.")
    max_delay: Duration = Field(default=60.0, description="Upper bound of every retry delay.")
    exponential_base: Number = Field(default=2.0, ge=1, description="Factor by which the delay grows per failure.")
    jitter: StrictBool = Field(default=True, description="Pick each delay at random between 0 and its bound.")
    retryable_errors: list[str] | None = Field(
        default=None, description="Error classes and exception names that are retried."
    )


class ResourcesFile(BaseModel):
    """The engine resources that the step holds while it runs."""

    model_config = ConfigDict(extra="allow")

    cpu: Number | None = Field(default=None, ge=0, description="CPU cores.")
    memory: Size | None = Field(default=None, description="Memory: 512MB, 2GiB, or bytes.")
    disk: Size | None = Field(default=None, description="Disk space: 512MB, 2GiB, or bytes.")

    @model_validator(mode="after")
    def _validate_amounts(self) -> "ResourcesFile":
        for name, amount in (self.model_extra or {}).items():
            if isinstance(amount, bool) or not isinstance(amount, int | float) or not 0 <= amount < math.inf:
                raise ValueError(f"'{name}' must be a non-negative number, not {amount!r}")
        return self


class WorkFile(BaseModel):
    """The fields shared by steps, map children and compensations."""

    model_config = ConfigDict(extra="allow")

    type: str = Field(description="Step type.")
    name: str = Field(default="", description="Display name.")
    timeout: PositiveDuration | None = Field(default=None, description="Time limit for one attempt.")
    total_timeout: PositiveDuration | None = Field(default=None, description="Time limit for all attempts together.")
    retry: StrictInt | RetryFile | None = Field(default=None, description="Number of attempts, or a retry policy.")


class ChildFile(WorkFile):
    """The step that a map runs for each item."""

    queue_timeout: PositiveDuration | None = Field(default=None, description="Time limit for waiting in the queue.")
    heartbeat_timeout: PositiveDuration | None = Field(default=None, description="Maximum time between heartbeats.")
    priority: Priority = Field(default=PRIORITY_NORMAL, description="Lower values run first.")
    resources: ResourcesFile | None = Field(default=None, description="Resources held while the step runs.")
    key: str = Field(default="", description="Steps with the same key run one at a time.")
    continue_on_error: StrictBool = Field(default=False, description="Treat a failure of this step as completed.")
    rate: Rate | None = Field(default=None, description="Maximum rate of starts, including retries: 10/s, 30/m.")
    host_rate: Rate | None = Field(default=None, description="Maximum rate of starts for the host of a map's item.")
    batch_size: StrictInt = Field(default=0, ge=0, description="Most items that a worker takes at a time, or 0.")
    runs_on: str | list[str] = Field(default_factory=list[str], description="Machine labels, in a distributed run.")


class StepFile(ChildFile):
    """A workflow step."""

    needs: str | list[str] = Field(default_factory=list[str], description="Steps that must finish before this one.")
    if_: Annotated[str, BeforeValidator(_stringify_bool)] = Field(
        default="", alias="if", description="An expression. The step is skipped if it is false."
    )
    merge: Merge = Field(default="none-failed", description="Which outcomes of `needs` allow the step to run.")
    compensate: WorkFile | None = Field(default=None, description="Action that undoes the step if the run fails later.")


class InputFile(BaseModel):
    """An input provided by the submitter."""

    model_config = ConfigDict(extra="forbid")

    type: Literal["string", "number", "integer", "boolean", "object", "array"] = Field(
        default="string", description="Type of the value."
    )
    required: StrictBool = Field(default=False, description="Whether the input must be provided.")
    default: Any = Field(default=None, description="Value used if the input is omitted.")
    description: str = Field(default="", description="Help text for the input.")
    options: list[Any] = Field(default_factory=list[Any], description="Allowed values.")


class WorkflowHead(BaseModel):
    """The top-level fields of a workflow, excluding its steps."""

    model_config = ConfigDict(extra="forbid")

    coterie: Literal[1] = Field(description="Version of the file format.")
    id: str | None = Field(default=None, description="Workflow ID. Defaults to the file name.")
    name: str = Field(default="", description="Display name.")
    inputs: dict[str, InputFile | None] = Field(
        default_factory=dict[str, InputFile | None], description="Input definitions, by name."
    )
    variables: dict[str, Any] = Field(
        default_factory=dict[str, Any], description="Values available to templates as `vars`."
    )
    max_parallel: StrictInt = Field(default=0, ge=0, description="Maximum concurrent steps. 0 uses the engine's limit.")
    fail_fast: StrictBool = Field(default=False, description="Cancel running steps on the first failure.")
    timeout: PositiveDuration | None = Field(default=None, description="Time limit for the whole run.")
    priority: Priority = Field(default=PRIORITY_NORMAL, description="Lower values run first.")
    outputs: dict[str, str] = Field(default_factory=dict[str, str], description="Output templates, by name.")


class WorkflowFile(WorkflowHead):
    """A Coterie engine workflow."""

    steps: dict[str, StepFile] = Field(min_length=1, description="The steps, by ID.")


_KINDS: Final[Mapping[str, type[WorkFile]]] = {"Step": StepFile, "Child": ChildFile, "Compensation": WorkFile}

Schema = dict[str, Any]


def build_file_schema(types: Iterable[str] = tuple(BUILT_IN)) -> Schema:
    """Build the JSON Schema of a workflow file with the given step types, by default the built-in ones."""
    return _SchemaBuilder(sorted(types)).build()


def render_schema() -> str:
    """Return the contents of schema.json, which covers the built-in step types."""
    return json.dumps(build_file_schema(), indent=1, ensure_ascii=False) + "\n"


class _SchemaBuilder:
    def __init__(self, types: list[str]) -> None:
        self._types = types
        self._definitions: Schema = {"Template": dict(_TEMPLATE)}

    def build(self) -> Schema:
        head = self._build_model_schema(WorkflowFile)
        for kind, model in _KINDS.items():
            self._definitions[kind] = {"oneOf": [self._build_step_schema(model, type_) for type_ in self._types]}
        return {
            "$schema": SCHEMA_ID,
            "title": "Coterie engine workflow",
            **{key: value for key, value in head.items() if key != "title"},
            "$defs": dict(sorted(self._definitions.items())),
        }

    def _build_model_schema(self, model: type[Any]) -> Schema:
        """Return a model's schema, moving the definitions that it references to the shared `$defs`."""
        schema = cast(Schema, _strip_titles(model.model_json_schema(by_alias=True)))
        for name, definition in schema.pop("$defs", {}).items():
            if name in {kind.__name__ for kind in _KINDS.values()}:
                continue
            existing = self._definitions.setdefault(name, definition)
            if existing != definition:
                raise ValueError(f"two models are named {name}")
        return cast(Schema, _rewrite_refs(schema))

    def _build_step_schema(self, model: type[WorkFile], type_: str) -> Schema:
        common = self._build_model_schema(model)["properties"]
        type_schema = self._build_model_schema(StepExecutorFactory.executor_class(type_).config_model)
        raw = StepExecutorFactory.executor_class(type_).raw_fields
        properties: Schema = {
            **{name: self._share_field("step", name, value) for name, value in common.items()},
            **{
                name: self._share_field(type_, name, value if name in raw else _allow_template(value))
                for name, value in type_schema["properties"].items()
            },
            "type": {"const": type_},
        }
        if type_ == "map":
            properties["step"] = {"$ref": "#/$defs/Child"}
        if type_ == "workflow":
            del properties["document"]
        return {
            "title": type_,
            "type": "object",
            "properties": properties,
            "required": ["type", *type_schema.get("required", [])],
            "additionalProperties": False,
        }

    def _share_field(self, owner: str, name: str, value: Schema) -> Schema:
        """Define a field once for all kinds of step and return a reference to it."""
        key = f"{owner}.{name}"
        self._definitions.setdefault(key, value)
        return {"$ref": f"#/$defs/{key}"}


def _allow_template(schema: Schema) -> Schema:
    """Extend a schema to accept a template in place of its value."""
    description = {"description": schema["description"]} if "description" in schema else {}
    constraints = {key: value for key, value in schema.items() if key != "description"}
    accepts_anything = not constraints.keys() - {"default"}
    plain_text = constraints.get("type") == "string" and not constraints.keys() & {"enum", "pattern", "format", "const"}
    return (
        schema
        if accepts_anything or plain_text
        else {**description, "anyOf": [constraints, {"$ref": "#/$defs/Template"}]}
    )


def _to_list(value: Json) -> list[Any]:
    return list(value)


def _rewrite_refs(value: Json) -> Json:
    """Redirect references to step models to the per-type definitions."""
    if isinstance(value, dict):
        return {
            key: _REF_REWRITES.get(item, item) if key == "$ref" else _rewrite_refs(item)
            for key, item in cast(Schema, value).items()
        }
    return [_rewrite_refs(item) for item in _to_list(value)] if isinstance(value, list) else value


_REF_REWRITES: Final = {f"#/$defs/{model.__name__}": f"#/$defs/{kind}" for kind, model in _KINDS.items()}


def _strip_titles(value: Json, in_properties: bool = False) -> Json:
    """Remove the titles that pydantic adds to every field, but keep properties named `title`."""
    if isinstance(value, dict):
        return {
            key: _strip_titles(item, key in ("properties", "$defs"))
            for key, item in cast(Schema, value).items()
            if in_properties or key != "title" or not isinstance(item, str)
        }
    return [_strip_titles(item) for item in _to_list(value)] if isinstance(value, list) else value


if __name__ == "__main__":
    SCHEMA_FILE.write_text(render_schema(), encoding="utf-8")
