"""Values that are typed on a command line or in answer to a question, as the JSON that is wanted."""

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
"""A JSON Schema of an object, as `asks` has it."""

TRIES_MAX = 100


class WrongType(UserError):
    """A text that is not of the type that is wanted."""

    code = "bad-value"
    exit_code = 65


def typed(name: str, text: str, type_: str, options: Sequence[Any] = ()) -> Any:
    """`text` as a value of a JSON Schema type, or as one of `options`. Raises WrongType, which names it by `name`."""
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


def pairs(texts: Iterable[str], option: str) -> dict[str, str]:
    """K=V texts by name. Raises UserError where one has no `=`, or where a name is there twice."""
    found: dict[str, str] = {}
    for text in texts:
        name, equals, value = text.partition("=")
        if not name or not equals:
            raise UserError(f"{option}{text!r} is not of the form NAME=VALUE", f"for example: {option}target=prod")
        if name in found:
            raise UserError(f"{name} is given twice", "give it once")
        found[name] = value
    return found


def property_value(name: str, text: str, schema: Mapping[str, Any]) -> Any:
    """`text` as a value of a property of a JSON Schema. Raises WrongType."""
    return typed(name, text, str(schema.get("type", "string")), schema.get("enum", ()))


def typed_inputs(spec: "WorkflowSpec", texts: Sequence[str]) -> dict[str, Any]:
    """K=V texts as the workflow declares its inputs; what it does not declare is text. Raises UserError, BadInputs."""
    from coterie.engine.model import checked_inputs

    declared = {each.name: each for each in spec.inputs}
    given: dict[str, Any] = {}
    for name, text in pairs(texts, "--input ").items():
        known = declared.get(name)
        given[name] = text if known is None else typed(f"input {name}", text, known.type, known.options)
    checked_inputs(spec, given)  # raises; the defaults are filled in where it is executed
    return given


def _boolean(name: str, text: str) -> bool:
    value = BOOLEANS.get(text.strip().lower())
    if value is None:
        raise WrongType(f"{name} must be true or false, not {text!r}")
    return value


def _number(name: str, text: str, kind: type[int] | type[float]) -> float:
    word = "a whole number" if kind is int else "a number"
    for read in (int, kind):  # 3 stays 3 where any number will do
        try:
            value = read(text)
        except ValueError:
            continue
        if math.isfinite(value):
            return value
    raise WrongType(f"{name} must be {word}, not {text!r}")


def _json(name: str, text: str, type_: str) -> Any:
    try:
        value: object = json.loads(text)
    except ValueError:
        value = None
    if not isinstance(value, dict if type_ == "object" else list):
        raise WrongType(f"{name} must be a JSON {type_}, not {text!r}")
    return value  # whatever JSON it is


def _shown(option: Any) -> str:
    return option if isinstance(option, str) else json.dumps(option, ensure_ascii=False)


def fields_of(form: Form) -> dict[str, Mapping[str, Any]]:
    """The schema of each field, by name."""
    return dict(form.get("properties", {}))


def filled(form: Form, texts: Mapping[str, str]) -> dict[str, Any]:
    """Reads the texts as answers to a form. Raises UserError for an unknown field, WrongType for a wrong type."""
    fields = fields_of(form)
    unknown = [name for name in texts if name not in fields]
    if unknown:
        raise UserError(f"the form has no field {unknown[0]!r}", described(form))
    missing = [name for name in form.get("required", ()) if name not in texts]
    if missing:
        raise UserError(f"{', '.join(missing)} must be given", described(form))
    return {name: property_value(name, text, fields[name]) for name, text in texts.items()}


def described(form: Form) -> str:
    """The fields in one line, with what each may be."""
    return "fields: " + ", ".join(f"{name} ({_kind(schema)})" for name, schema in fields_of(form).items())


def ask_person(form: Form, step: str) -> dict[str, Any]:
    """Asks at the terminal, field by field; what is left empty has its default, or is left out."""
    say(paint(str(form.get("title") or step), "bold"))
    required = set(form.get("required", ()))
    answer: dict[str, Any] = {}
    for name, schema in fields_of(form).items():
        value = _field(name, schema, name in required)
        if value is not None:
            answer[name] = value
    return answer


def _field(name: str, schema: Mapping[str, Any], required: bool) -> Any:
    """Asks for a field until the answer fits; None where it was left empty."""
    if "default" in schema and schema["default"] is not None:
        shown: str | None = _text(schema["default"])
    else:
        shown = None if required else ""
    label = one_line(f"  {schema.get('title') or name} ({_kind(schema)})" + (f" [{shown}]" if shown else ""))
    for _ in range(TRIES_MAX):
        text: str = click.prompt(label, default=shown, show_default=False, err=True, type=str)
        if not text and not required:
            return None
        try:
            return _checked(name, text, schema)
        except WrongType as misfit:
            say(f"  {misfit.message}")
    raise UserError(f"{name} has no answer that fits after {TRIES_MAX} tries", "give it as NAME=VALUE")


def _checked(name: str, text: str, schema: Mapping[str, Any]) -> Any:
    value = property_value(name, text, schema)
    size: float | None = None
    if isinstance(value, str):
        size, low, high, what = len(value), schema.get("minLength"), schema.get("maxLength"), "characters"
    else:
        low, high, what = schema.get("minimum"), schema.get("maximum"), ""
        size = value if isinstance(value, int | float) and not isinstance(value, bool) else None
    if size is not None and low is not None and size < low:
        raise WrongType(f"{name} must be at least {low:g} {what}".rstrip())
    if size is not None and high is not None and size > high:
        raise WrongType(f"{name} must be at most {high:g} {what}".rstrip())
    return value


def _kind(schema: Mapping[str, Any]) -> str:
    if "enum" in schema:
        return " | ".join(map(_text, schema["enum"]))
    kind = str(schema.get("type", "string"))
    return {"boolean": "yes | no", "string": "text"}.get(kind, kind)


def _text(value: object) -> str:
    import json

    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
