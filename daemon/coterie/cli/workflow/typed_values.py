"""Convert strings from the command line or from prompts to typed JSON values."""

import json
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from coterie.cli.render.output import paint, say
from coterie.cli.render.terminal_text import one_line
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.engine.model import WorkflowSpec

BOOLEANS = {
    **dict.fromkeys(("true", "yes", "y", "1", "on"), True),
    **dict.fromkeys(("false", "no", "n", "0", "off"), False),
}
Form = Mapping[str, Any]
"""The JSON Schema of an object, as found in an execution's `asks`."""

TRIES_MAX = 100


class WrongType(UserError):
    """A string cannot be converted to the expected type."""

    code = "bad-value"
    exit_code = 65


def typed(name: str, text: str, type_: str, options: Sequence[Any] = ()) -> Any:
    """Convert `text` to a JSON Schema type, or to one of `options`. Raise WrongType, mentioning `name`."""
    for option in options:
        if text == option or text == _shown(option):
            return option
    if options:
        raise WrongType(f"{name} must be one of {', '.join(map(_shown, options))}, not {text!r}")
    match type_:
        case "boolean":
            return _boolean(name, text)
        case "integer" | "number":
            return _number(name, text, int if type_ == "integer" else float)
        case "object" | "array":
            return _json(name, text, type_)
        case _:
            return text


def pairs(assignments: Iterable[str], option: str) -> dict[str, str]:
    """Parse K=V strings. Raise UserError for a missing `=` or a duplicate name."""
    values: dict[str, str] = {}
    for text in assignments:
        name, equals, value = text.partition("=")
        if not name or not equals:
            raise UserError(f"{option}{text!r} is not of the form NAME=VALUE", f"for example: {option}target=prod")
        if name in values:
            raise UserError(f"{name} is specified twice", "remove the duplicate")
        values[name] = value
    return values


def property_value(name: str, text: str, schema: Mapping[str, Any]) -> Any:
    """Convert `text` according to a JSON Schema property. Raise WrongType if it does not match."""
    return typed(name, text, str(schema.get("type", "string")), schema.get("enum", ()))


def typed_inputs(spec: "WorkflowSpec", assignments: Sequence[str]) -> dict[str, Any]:
    """Parse K=V strings by the workflow's input types; undeclared inputs stay strings. Raise UserError or BadInputs."""
    from coterie.engine.model import checked_inputs

    declared = {input_spec.name: input_spec for input_spec in spec.inputs}
    inputs: dict[str, Any] = {}
    for name, text in pairs(assignments, "--input ").items():
        declaration = declared.get(name)
        inputs[name] = (
            text if declaration is None else typed(f"input {name}", text, declaration.type, declaration.options)
        )
    checked_inputs(spec, inputs)  # validates only; defaults are applied at execution
    return inputs


def _boolean(name: str, text: str) -> bool:
    value = BOOLEANS.get(text.strip().lower())
    if value is None:
        raise WrongType(f"{name} must be true or false, not {text!r}")
    return value


def _number(name: str, text: str, kind: type[int] | type[float]) -> float:
    expected = "an integer" if kind is int else "a number"
    for convert in (int, kind):  # keeps 3 an int even where floats are allowed
        try:
            value = convert(text)
        except ValueError:
            continue
        if math.isfinite(value):
            return value
    raise WrongType(f"{name} must be {expected}, not {text!r}")


def _json(name: str, text: str, type_: str) -> Any:
    try:
        value: object = json.loads(text)
    except ValueError:
        value = None
    if not isinstance(value, dict if type_ == "object" else list):
        raise WrongType(f"{name} must be a JSON {type_}, not {text!r}")
    return value  # any JSON object or array


def _shown(option: Any) -> str:
    return option if isinstance(option, str) else json.dumps(option, ensure_ascii=False)


def fields_of(form: Form) -> dict[str, Mapping[str, Any]]:
    """Return the schema of each field by name."""
    return dict(form.get("properties", {}))


def filled(form: Form, answers: Mapping[str, str]) -> dict[str, Any]:
    """Parse the answers to a form. Raise UserError for an unknown or missing field, and WrongType for a bad value."""
    fields = fields_of(form)
    unknown = [name for name in answers if name not in fields]
    if unknown:
        raise UserError(f"the form has no field {unknown[0]!r}", described(form))
    missing = [name for name in form.get("required", ()) if name not in answers]
    if missing:
        raise UserError(f"missing required fields: {', '.join(missing)}", described(form))
    return {name: property_value(name, text, fields[name]) for name, text in answers.items()}


def described(form: Form) -> str:
    """Describe the form's fields and their types in one line."""
    return "fields: " + ", ".join(f"{name} ({_kind(schema)})" for name, schema in fields_of(form).items())


def ask_person(form: Form, step: str) -> dict[str, Any]:
    """Prompt for each field in the terminal. An empty answer selects the default or omits the field."""
    say(paint(str(form.get("title") or step), "bold"))
    required = set(form.get("required", ()))
    answer: dict[str, Any] = {}
    for name, schema in fields_of(form).items():
        value = _field(name, schema, name in required)
        if value is not None:
            answer[name] = value
    return answer


def _field(name: str, schema: Mapping[str, Any], required: bool) -> Any:
    """Prompt until the answer is valid. Return None if an optional field is left empty."""
    if "default" in schema and schema["default"] is not None:
        default_text: str | None = _text(schema["default"])
    else:
        default_text = None if required else ""
    label = one_line(
        f"  {schema.get('title') or name} ({_kind(schema)})" + (f" [{default_text}]" if default_text else "")
    )
    for _ in range(TRIES_MAX):
        text: str = click.prompt(label, default=default_text, show_default=False, err=True, type=str)
        if not text and not required:
            return None
        try:
            return _checked(name, text, schema)
        except WrongType as error:
            say(f"  {error.message}")
    raise UserError(f"no valid value for {name} after {TRIES_MAX} attempts", "pass it as NAME=VALUE")


def _checked(name: str, text: str, schema: Mapping[str, Any]) -> Any:
    value = property_value(name, text, schema)
    size: float | None = None
    if isinstance(value, str):
        size, low, high, unit = len(value), schema.get("minLength"), schema.get("maxLength"), "characters"
    else:
        low, high, unit = schema.get("minimum"), schema.get("maximum"), ""
        size = value if isinstance(value, int | float) and not isinstance(value, bool) else None
    if size is not None and low is not None and size < low:
        raise WrongType(f"{name} must be at least {low:g} {unit}".rstrip())
    if size is not None and high is not None and size > high:
        raise WrongType(f"{name} must be at most {high:g} {unit}".rstrip())
    return value


def _kind(schema: Mapping[str, Any]) -> str:
    if "enum" in schema:
        return " | ".join(map(_text, schema["enum"]))
    kind = str(schema.get("type", "string"))
    return {"boolean": "yes | no", "string": "text"}.get(kind, kind)


def _text(value: object) -> str:
    import json

    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
