"""Convert strings from the command line or from prompts to typed JSON values."""

import json
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

from coterie.cli.render.output import colorize, print_message
from coterie.cli.render.terminal_text import flatten_line
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.engine.model import WorkflowSpec

BOOLEANS = {
    **dict.fromkeys(("true", "yes", "y", "1", "on"), True),
    **dict.fromkeys(("false", "no", "n", "0", "off"), False),
}
Form = Mapping[str, Any]
"""The JSON Schema of an object, as found in an execution's `asks`."""

PROMPT_ATTEMPTS_MAX = 100


class WrongType(UserError):
    """A string cannot be converted to the expected type."""

    code = "bad-value"
    exit_code = 65


def parse_typed_value(name: str, text: str, type_: str, options: Sequence[Any] = ()) -> Any:
    """Convert `text` to a JSON Schema type, or to one of `options`. Raise WrongType, mentioning `name`."""
    for option in options:
        if text == option or text == _format_option(option):
            return option
    if options:
        raise WrongType(f"{name} must be one of {', '.join(map(_format_option, options))}, not {text!r}")
    match type_:
        case "boolean":
            return _parse_boolean(name, text)
        case "integer" | "number":
            return _parse_number(name, text, int if type_ == "integer" else float)
        case "object" | "array":
            return _parse_json(name, text, type_)
        case _:
            return text


def parse_pairs(assignments: Iterable[str], option: str) -> dict[str, str]:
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


def parse_property(name: str, text: str, schema: Mapping[str, Any]) -> Any:
    """Convert `text` according to a JSON Schema property. Raise WrongType if it does not match."""
    return parse_typed_value(name, text, str(schema.get("type", "string")), schema.get("enum", ()))


def parse_inputs(spec: "WorkflowSpec", assignments: Sequence[str]) -> dict[str, Any]:
    """Parse K=V strings by the workflow's input types; undeclared inputs stay strings. Raise UserError or BadInputs."""
    from coterie.engine.model import validate_inputs

    declared = {input_spec.name: input_spec for input_spec in spec.inputs}
    inputs: dict[str, Any] = {}
    for name, text in parse_pairs(assignments, "--input ").items():
        declaration = declared.get(name)
        inputs[name] = (
            text
            if declaration is None
            else parse_typed_value(f"input {name}", text, declaration.type, declaration.options)
        )
    validate_inputs(spec, inputs)  # validates only; defaults are applied at execution
    return inputs


def _parse_boolean(name: str, text: str) -> bool:
    value = BOOLEANS.get(text.strip().lower())
    if value is None:
        raise WrongType(f"{name} must be true or false, not {text!r}")
    return value


def _parse_number(name: str, text: str, kind: type[int] | type[float]) -> float:
    expected = "an integer" if kind is int else "a number"
    for convert in (int, kind):  # keeps 3 an int even where floats are allowed
        try:
            value = convert(text)
        except ValueError:
            continue
        if math.isfinite(value):
            return value
    raise WrongType(f"{name} must be {expected}, not {text!r}")


def _parse_json(name: str, text: str, type_: str) -> Any:
    try:
        value: object = json.loads(text)
    except ValueError:
        value = None
    if not isinstance(value, dict if type_ == "object" else list):
        raise WrongType(f"{name} must be a JSON {type_}, not {text!r}")
    return value  # any JSON object or array


def _format_option(option: Any) -> str:
    return option if isinstance(option, str) else json.dumps(option, ensure_ascii=False)


def get_form_fields(form: Form) -> dict[str, Mapping[str, Any]]:
    """Return the schema of each field by name."""
    return dict(form.get("properties", {}))


def parse_form_answers(form: Form, answers: Mapping[str, str]) -> dict[str, Any]:
    """Parse the answers to a form. Raise UserError for an unknown or missing field, and WrongType for a bad value."""
    fields = get_form_fields(form)
    unknown = [name for name in answers if name not in fields]
    if unknown:
        raise UserError(f"the form has no field {unknown[0]!r}", describe_form(form))
    missing = [name for name in form.get("required", ()) if name not in answers]
    if missing:
        raise UserError(f"missing required fields: {', '.join(missing)}", describe_form(form))
    return {name: parse_property(name, text, fields[name]) for name, text in answers.items()}


def describe_form(form: Form) -> str:
    """Describe the form's fields and their types in one line."""
    return "fields: " + ", ".join(
        f"{name} ({_describe_type(schema)})" for name, schema in get_form_fields(form).items()
    )


def prompt_form(form: Form, step: str) -> dict[str, Any]:
    """Prompt for each field in the terminal. An empty answer selects the default or omits the field."""
    print_message(colorize(str(form.get("title") or step), "bold"))
    required = set(form.get("required", ()))
    answer: dict[str, Any] = {}
    for name, schema in get_form_fields(form).items():
        value = _prompt_field(name, schema, name in required)
        if value is not None:
            answer[name] = value
    return answer


def _prompt_field(name: str, schema: Mapping[str, Any], required: bool) -> Any:
    """Prompt until the answer is valid. Return None if an optional field is left empty."""
    if "default" in schema and schema["default"] is not None:
        default_text: str | None = _format_value(schema["default"])
    else:
        default_text = None if required else ""
    label = flatten_line(
        f"  {schema.get('title') or name} ({_describe_type(schema)})" + (f" [{default_text}]" if default_text else "")
    )
    for _ in range(PROMPT_ATTEMPTS_MAX):
        text: str = click.prompt(label, default=default_text, show_default=False, err=True, type=str)
        if not text and not required:
            return None
        try:
            return _parse_and_validate(name, text, schema)
        except WrongType as error:
            print_message(f"  {error.message}")
    raise UserError(f"no valid value for {name} after {PROMPT_ATTEMPTS_MAX} attempts", "pass it as NAME=VALUE")


def _parse_and_validate(name: str, text: str, schema: Mapping[str, Any]) -> Any:
    value = parse_property(name, text, schema)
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


def _describe_type(schema: Mapping[str, Any]) -> str:
    if "enum" in schema:
        return " | ".join(map(_format_value, schema["enum"]))
    kind = str(schema.get("type", "string"))
    return {"boolean": "yes | no", "string": "text"}.get(kind, kind)


def _format_value(value: object) -> str:
    import json

    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
