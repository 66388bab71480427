"""Lossy conversion of Python values to JSON, for consumers other than Python functions.

As in pydantic, dates become strings, sets become lists, and dataclasses and models become objects. Worker processes
import this module too, and their interpreter may not have pydantic.
"""

import dataclasses
import datetime
import decimal
import enum
import json
import pathlib
import uuid
from collections.abc import Callable
from functools import partial
from typing import Any

from coterie.engine.error_classes import ConfigurationFailure
from coterie.engine.functions.file import File, file_to_json

Json = Any


def to_readable_json(value: Any, convert_other: Callable[[Any], Json] = lambda _: None) -> Json:
    """Convert a value to JSON. Raise ConfigurationFailure, naming its type, if that is not possible.

    `convert_other` gets the parts that have no JSON form, and returns None unless it gives them one.
    """
    convert = partial(_convert_non_json, convert_other)
    try:
        from pydantic_core import PydanticSerializationError, to_jsonable_python
    except ImportError:
        return _convert_without_pydantic(value, convert)
    try:
        return to_jsonable_python(value, bytes_mode="base64", inf_nan_mode="constants", fallback=convert)
    except (PydanticSerializationError, UnicodeError, ValueError, TypeError, RecursionError) as error:
        raise _build_conversion_error(value, error) from None


def _convert_without_pydantic(value: Any, convert: Callable[[Any], Any]) -> Json:
    """Convert the most common of the types that pydantic supports."""
    try:
        return json.loads(json.dumps(value, default=convert))
    except (TypeError, ValueError, RecursionError) as error:
        raise _build_conversion_error(value, error) from None


def _convert_non_json(convert_other: Callable[[Any], Json], value: Any) -> Any:
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    match value:
        case File():
            return file_to_json(value)
        case set() | frozenset():
            return list(value)
        case datetime.date() | datetime.time():
            return value.isoformat()
        case enum.Enum():
            return value.value
        case decimal.Decimal() | pathlib.PurePath() | uuid.UUID():
            return str(value)
        case _ if (converted := convert_other(value)) is not None:
            return converted
        case _:
            raise TypeError(f"{type(value).__qualname__} is not JSON serializable")


def _build_conversion_error(value: Any, error: Exception) -> ConfigurationFailure:
    return ConfigurationFailure(
        f"cannot convert a {type(value).__qualname__} to JSON ({error}): only Python functions can use it", detail=""
    )
