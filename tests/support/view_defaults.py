"""Completes the documents that tests write by hand."""

import dataclasses
from typing import Any

from pydantic_core import to_jsonable_python


def with_defaults(view: type, document: dict[str, Any]) -> dict[str, Any]:
    """Add the fields that have a default in `view`, because a daemon always sends them."""
    defaults = {}
    for field in dataclasses.fields(view):
        if field.default is not dataclasses.MISSING:
            defaults[field.name] = field.default
        elif field.default_factory is not dataclasses.MISSING:
            defaults[field.name] = field.default_factory()
    return to_jsonable_python(defaults) | document
