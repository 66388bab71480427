"""Convert the inputs of a run to the types that the workflow declares."""

import math
from collections.abc import Mapping
from typing import Final, assert_never

from coterie_protocols.errors import InvalidWorkflow, UserError, show_or_measure
from coterie_protocols.workflow.expressions.functions import to_json
from coterie_protocols.workflow.expressions.template import OPEN, evaluate_template
from coterie_protocols.workflow.expressions.values import (
    fold_case,
    is_primitive,
    normalize_number,
    parse_number,
    to_text,
)
from coterie_protocols.workflow.model import InputSpec, Json
from coterie_protocols.workflow.planning.pending_values import PENDING, hide_pending

DISPATCH: Final = "workflow_dispatch"
"""The event for runs that a user starts manually, optionally with inputs."""


def resolve_inputs(
    specs: Mapping[str, InputSpec], supplied: Mapping[str, str], *, require: bool = True
) -> dict[str, Json]:
    """Build the `inputs` context, with a typed value for each declared input, from `supplied` and the defaults.

    Names are case-insensitive. If `require` is false, a missing required input gets the empty value of its type. Raise
    UserError if an input is unknown, missing or invalid.
    """
    declared = {fold_case(name): name for name in specs}
    unknown = [name for name in supplied if fold_case(name) not in declared]
    if unknown:
        available = "its inputs are " + ", ".join(specs) if specs else "it declares no inputs"
        raise UserError(f"the workflow has no input '{unknown[0]}'; {available}", "pass inputs as --input NAME=VALUE")
    values = {declared[fold_case(name)]: value for name, value in supplied.items()}
    return {name: _resolve_input(name, spec, values.get(name), require) for name, spec in specs.items()}


def stringify_inputs(inputs: Mapping[str, Json]) -> dict[str, Json]:
    """Convert the inputs to strings, as in `github.event.inputs`."""
    return {name: to_text(value) for name, value in inputs.items()}


def _resolve_input(name: str, spec: InputSpec, supplied: str | None, require: bool) -> Json:
    text = spec.default if supplied is None else supplied
    if text is None:
        if spec.required and require and spec.type not in ("boolean", "choice"):
            raise UserError(f"the input '{name}' is required", f"add --input {name}=VALUE")
        return _get_empty_value(spec)
    return _parse_input(name, spec, text)


def _parse_input(name: str, spec: InputSpec, text: str) -> Json:
    problem = validate_input(name, spec, text)
    if problem:
        raise UserError(problem, f"correct the value of --input {name}=VALUE")
    match spec.type:
        case "boolean":
            return text.lower() == "true"
        case "number":
            return normalize_number(parse_number(text))
        case "string" | "choice" | "environment":
            return text
        case _:
            assert_never(spec.type)


def resolve_call_inputs(
    specs: Mapping[str, InputSpec], supplied: Mapping[str, Json], contexts: Mapping[str, Json], *, typed: bool = True
) -> dict[str, Json]:
    """Build the `inputs` context of a called workflow from the caller's arguments and the defaults.

    Names are case-insensitive, and defaults can contain expressions that use `contexts`. Strings are converted to
    booleans and numbers only if `typed` is false, as for command-line arguments. Raise InvalidWorkflow if an input is
    undeclared, missing or of the wrong type.
    """
    declared = {fold_case(name): name for name in specs}
    values: dict[str, Json] = {}
    for name, value in supplied.items():
        if fold_case(name) not in declared:
            raise InvalidWorkflow(f"Invalid input, {name} is not defined in the referenced workflow.")
        key = declared[fold_case(name)]
        values[key] = _parse_input(key, specs[key], value) if isinstance(value, str) and not typed else value
    return {name: _resolve_call_input(name, spec, values, contexts) for name, spec in specs.items()}


def _resolve_call_input(name: str, spec: InputSpec, values: Mapping[str, Json], contexts: Mapping[str, Json]) -> Json:
    if name in values:
        value = values[name]
    elif spec.required:
        raise InvalidWorkflow(f"Input {name} is required, but not provided while calling.")
    elif spec.default is None:
        return _get_empty_value(spec)
    elif OPEN not in spec.default:
        return _parse_input(name, spec, spec.default)
    else:
        value = evaluate_template(hide_pending(spec.default, contexts), contexts)
    if value is PENDING:
        return value
    if spec.type == "string" and is_primitive(value):
        return to_text(value)
    is_number = isinstance(value, int | float) and not isinstance(value, bool)
    if (spec.type == "boolean" and isinstance(value, bool)) or (spec.type == "number" and is_number):
        return value
    formatted = to_text(value) if is_primitive(value) else to_json(value)
    shown = show_or_measure(f"'{formatted}'")
    raise InvalidWorkflow(f"the input '{name}' of the called workflow must be a {spec.type}, not {shown}")


def _get_empty_value(spec: InputSpec) -> Json:
    match spec.type:
        case "boolean":
            return False
        case "number":
            return 0
        case "choice":
            return spec.options[0] if spec.options else ""
        case "string" | "environment":
            return ""
        case _:
            assert_never(spec.type)


def validate_input(name: str, spec: InputSpec, text: str) -> str | None:
    """Return an error message if `text` is not a valid value for the input, or None if it is valid."""
    if spec.type == "choice" and text not in spec.options:
        return f"the input '{name}' must be one of {', '.join(spec.options)}, not '{text}'"
    if spec.type == "boolean" and text.lower() not in ("true", "false"):
        return f"the input '{name}' must be true or false, not '{text}'"
    if spec.type == "number" and (not text.strip() or not math.isfinite(parse_number(text))):
        return f"the input '{name}' must be a number, not '{text}'"
    return None
