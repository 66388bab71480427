"""Validates data against a JSON Schema (draft 2020-12). Remote references are never fetched."""

import json
from collections.abc import Iterator
from functools import lru_cache
from itertools import islice
from typing import Any, Final, cast

from jsonschema import Draft202012Validator
from jsonschema.exceptions import SchemaError
from jsonschema.exceptions import ValidationError as SchemaViolation
from referencing import Registry
from referencing.exceptions import Unresolvable

from coterie.engine.failures import ConfigurationFailure
from coterie.engine.model import Json, canonical_json
from coterie.engine.steps.config_problems import format_path
from coterie.engine.text_cuts import CUTS

ERRORS_MAX: Final = 100
SCHEMAS_MAX: Final = 64
MESSAGE_CHARS_MAX: Final = 300


def check_schema(schema: Json) -> str | None:
    """Return a message that explains why `schema` is not a valid JSON Schema, or None if it is valid."""
    try:
        Draft202012Validator.check_schema(schema)
    except SchemaError as error:
        location = format_path(tuple(error.absolute_path))
        return f"{f'{location}: ' if location else ''}{CUTS.truncate(error.message, MESSAGE_CHARS_MAX, '…')}"
    return None


def find_schema_errors(schema: Json, data: Json) -> list[dict[str, str]]:
    """Return up to ERRORS_MAX errors with their paths. Raise ConfigurationFailure if the schema is unusable."""
    validator = _get_validator(canonical_json(schema))
    try:
        violations: Iterator[SchemaViolation] = cast(Any, validator).iter_errors(data)
        return [_describe_error(error) for error in islice(violations, ERRORS_MAX)]
    except Unresolvable as error:
        message = f"the schema has an unresolvable reference: {error.ref!r}"
        raise ConfigurationFailure(message, detail="") from None


def summarize_errors(errors: list[dict[str, str]], limit: int = 5) -> str:
    """Format errors on one line: `rows[3].price: -1 is less than the minimum of 0; …`."""
    summary = "; ".join(f"{error['path'] or '(root)'}: {error['message']}" for error in errors[:limit])
    omitted = len(errors) - limit
    return f"{summary}; and {omitted} more" if omitted > 0 else summary


@lru_cache(maxsize=SCHEMAS_MAX)
def _get_validator(text: bytes) -> Draft202012Validator:
    schema: Any = json.loads(text)
    problem = check_schema(schema)
    if problem is not None:
        raise ConfigurationFailure(f"invalid JSON Schema: {problem}", detail="")
    registry: Registry[Any] = Registry()  # stops jsonschema from fetching $ref targets over the network
    return Draft202012Validator(schema, registry=registry, format_checker=Draft202012Validator.FORMAT_CHECKER)


def _describe_error(error: SchemaViolation) -> dict[str, str]:
    return {
        "path": format_path(tuple(error.absolute_path)),
        "message": CUTS.truncate(error.message, MESSAGE_CHARS_MAX, "…"),
    }
