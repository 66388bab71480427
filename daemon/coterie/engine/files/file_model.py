"""The shape of a workflow file, and a JSON Schema of it for editors.

The fields of a step's type stand beside those that all steps have. `python -m coterie.engine.files.file_model` writes
the schema beside this file.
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
from coterie.formats.quantities import Duration, PositiveDuration, Size

Number = Annotated[StrictInt | StrictFloat, Field(allow_inf_nan=False)]
Priority = Annotated[Number, Field(ge=0, le=PRIORITY_MAX)]
SCHEMA_FILE: Final = Path(__file__).with_name("schema.json")
SCHEMA_ID: Final = "https://json-schema.org/draft/2020-12/schema"
_TEMPLATE: Final[Mapping[str, Json]] = {
    "type": "string",
    "pattern": r"\$\{\{",
    "description": "An expression that is evaluated before the step runs.",
}


def _text_of(value: object) -> object:
    """YAML reads `if: true` as a boolean."""
    return str(value).lower() if isinstance(value, bool) else value


class RetryFile(BaseModel):
    """The rules by which a failed attempt is tried again."""

    model_config = ConfigDict(extra="forbid")

    max_attempts: StrictInt = Field(default=3, ge=1, description="How many tries there are, the first included.")
    base_delay: Duration = Field(default=1.0, description="The bound of the first wait.")
    max_delay: Duration = Field(default=60.0, description="The bound of all waits.")
    exponential_base: Number = Field(default=2.0, ge=1, description="By what the bound grows with every failure.")
    jitter: StrictBool = Field(default=True, description="Whether a wait is drawn from 0 to its bound.")
    retryable_errors: list[str] | None = Field(
        default=None, description="The classes of errors, and names of exceptions, that are tried again."
    )


class ResourcesFile(BaseModel):
    """The amounts of the engine's resources that the step takes while it runs."""

    model_config = ConfigDict(extra="allow")

    cpu: Number | None = Field(default=None, ge=0, description="Cores.")
    memory: Size | None = Field(default=None, description="Memory: 512MB, 2GiB, or bytes.")
    disk: Size | None = Field(default=None, description="Disk: 512MB, 2GiB, or bytes.")

    @model_validator(mode="after")
    def _amounts(self) -> "ResourcesFile":
        for name, amount in (self.model_extra or {}).items():
            if isinstance(amount, bool) or not isinstance(amount, int | float) or not 0 <= amount < math.inf:
                raise ValueError(f"'{name}' should be an amount of 0 or more, not {amount!r}")
        return self


class WorkFile(BaseModel):
    """The keys that all pieces of work share: a step, the step of a map, a compensation."""

    model_config = ConfigDict(extra="allow")

    type: str = Field(description="What carries it out.")
    name: str = Field(default="", description="What people are shown.")
    timeout: PositiveDuration | None = Field(default=None, description="How long one try may take.")
    total_timeout: PositiveDuration | None = Field(default=None, description="How long all tries together may take.")
    retry: StrictInt | RetryFile | None = Field(default=None, description="Tries, or how they follow each other.")


class ChildFile(WorkFile):
    """The step that a map runs for each item."""

    queue_timeout: PositiveDuration | None = Field(default=None, description="How long it may wait for room.")
    heartbeat_timeout: PositiveDuration | None = Field(default=None, description="How long it may be silent.")
    priority: Priority = Field(default=PRIORITY_NORMAL, description="Lower is sooner.")
    resources: ResourcesFile | None = Field(default=None, description="What it takes while it runs.")
    key: str = Field(default="", description="Steps with the same key run one at a time.")
    continue_on_error: StrictBool = Field(default=False, description="Whether its failure counts as completed.")


class StepFile(ChildFile):
    """One step."""

    needs: str | list[str] = Field(default_factory=list[str], description="The steps that must have ended before.")
    if_: Annotated[str, BeforeValidator(_text_of)] = Field(
        default="", alias="if", description="An expression; where it is false the step is skipped."
    )
    merge: Merge = Field(default="none-failed", description="When a step with several needs runs.")
    compensate: WorkFile | None = Field(default=None, description="Undoes the step when the run fails later.")


class InputFile(BaseModel):
    """A value that the submitter gives."""

    model_config = ConfigDict(extra="forbid")

    type: Literal["string", "number", "integer", "boolean", "object", "array"] = Field(
        default="string", description="What it is."
    )
    required: StrictBool = Field(default=False, description="Whether it must be given.")
    default: Any = Field(default=None, description="Its value where it is not given.")
    description: str = Field(default="", description="What people are told of it.")
    options: list[Any] = Field(default_factory=list[Any], description="All that it may be.")


class WorkflowHead(BaseModel):
    """A workflow without its steps."""

    model_config = ConfigDict(extra="forbid")

    coterie: Literal[1] = Field(description="The version of the format.")
    id: str | None = Field(default=None, description="By which it is known; the name of the file where it is left out.")
    name: str = Field(default="", description="What people are shown.")
    inputs: dict[str, InputFile | None] = Field(default_factory=dict[str, InputFile | None], description="Its inputs.")
    variables: dict[str, Any] = Field(default_factory=dict[str, Any], description="Values that templates name as vars.")
    max_parallel: StrictInt = Field(default=0, ge=0, description="How many steps run at a time; 0: the engine's limit.")
    fail_fast: StrictBool = Field(default=False, description="Whether the first failure stops what runs.")
    timeout: PositiveDuration | None = Field(default=None, description="How long a whole run may take.")
    priority: Priority = Field(default=PRIORITY_NORMAL, description="Lower is sooner.")
    outputs: dict[str, str] = Field(default_factory=dict[str, str], description="Templates, by the names of outputs.")


class WorkflowFile(WorkflowHead):
    """A workflow of Coterie's engine."""

    steps: dict[str, StepFile] = Field(min_length=1, description="The steps, by their ids.")


_KINDS: Final[Mapping[str, type[WorkFile]]] = {"Step": StepFile, "Child": ChildFile, "Compensation": WorkFile}

Schema = dict[str, Any]


def file_schema(types: Iterable[str] = tuple(BUILT_IN)) -> Schema:
    """The schema of a file whose steps are of those types, by default of the engine's own."""
    return _SchemaBuilder(sorted(types)).build()


def schema_text() -> str:
    """The schema of the engine's own types as it is kept beside this file."""
    return json.dumps(file_schema(), indent=1, ensure_ascii=False) + "\n"


class _SchemaBuilder:
    def __init__(self, types: list[str]) -> None:
        self._types = types
        self._definitions: Schema = {"Template": dict(_TEMPLATE)}

    def build(self) -> Schema:
        head = self._schema_of(WorkflowFile)
        for kind, model in _KINDS.items():
            self._definitions[kind] = {"oneOf": [self._step(model, type_) for type_ in self._types]}
        return {
            "$schema": SCHEMA_ID,
            "title": "A workflow of Coterie's engine",
            **{key: value for key, value in head.items() if key != "title"},
            "$defs": dict(sorted(self._definitions.items())),
        }

    def _schema_of(self, model: type[Any]) -> Schema:
        """A model's own schema; what it refers to goes to the definitions."""
        schema = cast(Schema, _without_titles(model.model_json_schema(by_alias=True)))
        for name, definition in schema.pop("$defs", {}).items():
            if name in {kind.__name__ for kind in _KINDS.values()}:
                continue
            known = self._definitions.setdefault(name, definition)
            if known != definition:
                raise ValueError(f"two models are named {name}")
        return cast(Schema, _renamed(schema))

    def _step(self, model: type[WorkFile], type_: str) -> Schema:
        common = self._schema_of(model)["properties"]
        own = self._schema_of(StepExecutorFactory.executor_class(type_).config_model)
        raw = StepExecutorFactory.executor_class(type_).raw_fields
        properties: Schema = {
            **{name: self._shared("step", name, value) for name, value in common.items()},
            **{
                name: self._shared(type_, name, value if name in raw else _or_template(value))
                for name, value in own["properties"].items()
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
            "required": ["type", *own.get("required", [])],
            "additionalProperties": False,
        }

    def _shared(self, of: str, name: str, value: Schema) -> Schema:
        """A field is written once, whatever kinds of steps have it."""
        key = f"{of}.{name}"
        self._definitions.setdefault(key, value)
        return {"$ref": f"#/$defs/{key}"}


def _or_template(schema: Schema) -> Schema:
    """Allows a template in the place of a value that is not text."""
    description = {"description": schema["description"]} if "description" in schema else {}
    rest = {key: value for key, value in schema.items() if key != "description"}
    anything = not rest.keys() - {"default"}
    plain_text = rest.get("type") == "string" and not rest.keys() & {"enum", "pattern", "format", "const"}
    return schema if anything or plain_text else {**description, "anyOf": [rest, {"$ref": "#/$defs/Template"}]}


def _items(value: Json) -> list[Any]:
    return list(value)


def _renamed(value: Json) -> Json:
    """References to the models of steps lead to the definitions by type."""
    if isinstance(value, dict):
        return {
            key: _NAMES.get(item, item) if key == "$ref" else _renamed(item)
            for key, item in cast(Schema, value).items()
        }
    return [_renamed(item) for item in _items(value)] if isinstance(value, list) else value


_NAMES: Final = {f"#/$defs/{model.__name__}": f"#/$defs/{kind}" for kind, model in _KINDS.items()}


def _without_titles(value: Json, in_properties: bool = False) -> Json:
    """pydantic titles every field with its own name; a property that is called `title` stays."""
    if isinstance(value, dict):
        return {
            key: _without_titles(item, key in ("properties", "$defs"))
            for key, item in cast(Schema, value).items()
            if in_properties or key != "title" or not isinstance(item, str)
        }
    return [_without_titles(item) for item in _items(value)] if isinstance(value, list) else value


if __name__ == "__main__":
    SCHEMA_FILE.write_text(schema_text(), encoding="utf-8")
