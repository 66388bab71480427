"""Reads the JSON objects in the formats of lists. Executors import this module, so it must load quickly."""

import json
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from coterie_protocols.errors import BadMessage

T = TypeVar("T")


def decode_fields_untrusted(value: object, create: Callable[..., T], types: Mapping[str, type]) -> T:
    """Call `create` with the fields that `types` names. Raise BadMessage.

    Other fields come from a newer release, and are ignored. A field that is missing or null gets its default.
    Version 1 has arrays instead of objects, whose values are in the order of `types`.
    """
    if isinstance(value, list):
        value = dict(zip(types, value, strict=False))
    if not isinstance(value, dict):
        raise BadMessage(f"a {create.__name__} is not an object")
    fields = {name: field for name, field in value.items() if name in types and field is not None}
    for name, field in fields.items():
        if type(field) is not types[name]:
            raise BadMessage(f"the {name} of a {create.__name__} has the wrong type")
    try:
        return create(**fields)
    except TypeError:
        raise BadMessage(f"a {create.__name__} lacks a field") from None


def parse_json_untrusted(text: bytes) -> Any:
    try:
        return json.loads(text)
    except (ValueError, RecursionError):
        raise BadMessage("a list's data is not valid JSON") from None
