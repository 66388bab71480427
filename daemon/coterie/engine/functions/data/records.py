"""Instances of dataclasses, named tuples, enums and pydantic models.

Only a caller rebuilds them, and only with a class that it already has. No module is imported, and no constructor runs.
"""

import sys
from collections.abc import Callable
from dataclasses import fields, is_dataclass
from enum import Enum, Flag
from typing import Any

from coterie.engine.functions.data import Builders, Description

FindClass = Callable[[str, str], Any]
"""Takes the name of a module and a qualified name, and raises LookupError."""


def describe(value: Any) -> Description | None:
    kind = type(value)
    name = [kind.__module__, kind.__qualname__]
    if isinstance(value, Flag):
        return "flag", [*name, value.value]
    if isinstance(value, Enum):
        return "enum", [*name, value.name]
    if _is_named_tuple(kind):
        return "namedtuple", [*name, list(value)]
    if _is_dataclass(kind):
        declared = {field.name: getattr(value, field.name) for field in fields(value) if hasattr(value, field.name)}
        return "dataclass", [*name, {**getattr(value, "__dict__", {}), **declared}]
    if _is_model(kind):
        return "model", [*name, value.__getstate__()]
    return None


def _is_named_tuple(kind: type) -> bool:
    return issubclass(kind, tuple) and hasattr(kind, "_make")


def _is_dataclass(kind: type) -> bool:
    """One that also inherits from `list`, for example, has more content than its fields."""
    return is_dataclass(kind) and getattr(kind, "__new__", None) is object.__new__


def _is_model(kind: type) -> bool:
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and issubclass(kind, pydantic.BaseModel) and hasattr(kind, "model_fields")


def create_builders(find_class: FindClass) -> Builders:
    def find(module: str, name: str, is_expected: Callable[[type], bool]) -> Any:
        kind = find_class(module, name)
        if not isinstance(kind, type) or not is_expected(kind):
            raise LookupError(f"{module}.{name} is another kind of class here")
        return kind

    def build_dataclass(module: str, name: str, attributes: dict[str, Any]) -> Any:
        instance = object.__new__(find(module, name, _is_dataclass))
        for attribute, value in attributes.items():
            object.__setattr__(instance, attribute, value)
        return instance

    def build_model(module: str, name: str, state: dict[str, Any]) -> Any:
        instance = object.__new__(find(module, name, _is_model))
        sys.modules["pydantic"].BaseModel.__setstate__(instance, state)
        return instance

    return {
        "enum": lambda module, name, member: find(module, name, lambda kind: issubclass(kind, Enum))[member],
        "flag": lambda module, name, bits: find(module, name, lambda kind: issubclass(kind, Flag))(int(bits)),
        "namedtuple": lambda module, name, entries: tuple.__new__(find(module, name, _is_named_tuple), entries),
        "dataclass": build_dataclass,
        "model": build_model,
    }
