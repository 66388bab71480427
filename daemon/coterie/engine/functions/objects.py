"""Encoding of arbitrary objects: pickled for storage and other processes, or passed by reference in this process.

Worker processes import this module, so it may depend only on the standard library.
"""

import base64
import json
import os
import pickle
from collections.abc import Callable, Mapping
from contextlib import suppress
from io import BytesIO
from itertools import count
from pathlib import Path
from typing import Any, Final, TypeVar
from weakref import WeakValueDictionary

from coterie.engine.error_classes import ConfigurationFailure
from coterie.engine.functions.location import find_script_name, import_step_module
from coterie.engine.functions.readable import to_readable_json

Json = Any
PICKLE: Final = "$python:pickle"
OBJECT: Final = "$python:object"
STORED: Final = "$python:stored"
T = TypeVar("T")


def pickle_value(value: Any) -> Json:
    """Pickle a value into a JSON document. Raise ConfigurationFailure, naming its type, if that fails."""
    return build_pickle_document(dump_or_explain(_dump_and_load, value))


def _dump_and_load(value: Any) -> bytes:
    data = pickle.dumps(value, protocol=5)
    pickle.loads(data)  # otherwise the step would complete with an unreadable result
    return data


def dump_or_explain(dump: Callable[[Any], T], value: Any) -> T:
    try:
        return dump(value)
    except ConfigurationFailure:
        raise
    except Exception as error:  # noqa: BLE001 - a user-defined __reduce__ may raise anything
        raise ConfigurationFailure(
            f"a {type(value).__qualname__} cannot be stored or sent to another process ({error}): pass plain data "
            "or a file path instead",
            detail="",
        ) from None


def build_pickle_document(data: bytes, stored_at: list[str] | None = None) -> Json:
    """`stored_at` is the artifact and the member that have the pickle, if the document does not."""
    document: dict[str, Json] = {PICKLE: stored_at or base64.b64encode(data).decode()}
    if b"__main__" in data and (script := find_script_name()):
        document["main"] = script
    return document


def add_json_view(document: Json, value: Any, convert_other: Callable[[Any], Json] = lambda _: None) -> Json:
    """If possible, add a view to the document of a value, for readers that cannot or must not load that."""
    with suppress(ConfigurationFailure, UnicodeError):  # Python functions can still use the document
        view = to_readable_json(value, convert_other)
        json.dumps(view, ensure_ascii=False).encode()  # a file name can have a lone surrogate
        document["json"] = view
    return document


def read_stored(artifact: str, member: str) -> bytes:
    """Return what a `ValueStore` has kept. This works only in a job, and raises UserError."""
    from coterie.engine.functions.archives import open_job_archives

    return open_job_archives(Path(os.environ["RUNNER_TEMP"])).read(artifact, member)


class _Unpickler(pickle.Unpickler):
    """An unpickler that finds a script's classes whether it runs as `__main__` or is imported."""

    def __init__(self, data: bytes, script: str | None) -> None:
        super().__init__(BytesIO(data))
        self._script = script

    def find_class(self, module_name: str, global_name: str, /) -> Any:
        name = self._script if module_name == "__main__" and self._script else module_name
        return super().find_class(import_step_module(name).__name__, global_name)


def unpickle_value(document: Mapping[str, Json]) -> Any:
    """Restore an object encoded by `pickle_value`. Raise ConfigurationFailure if that fails."""
    content = document[PICKLE]
    data = read_stored(*content) if isinstance(content, list) else None
    try:
        return _Unpickler(data or base64.b64decode(content), document.get("main")).load()
    except ModuleNotFoundError as error:
        raise ConfigurationFailure(f"cannot load a stored value or function: {error}") from error
    except Exception as error:
        raise ConfigurationFailure(
            f"cannot load a stored value ({type(error).__name__}: {error}): its class may have been moved or changed"
        ) from error


class _ObjectHolder:
    """A weakly referenceable wrapper for an object that is passed by reference."""

    def __init__(self, value: Any) -> None:
        self.value = value


_OBJECTS_BY_NUMBER: Final[WeakValueDictionary[int, _ObjectHolder]] = WeakValueDictionary()
_NUMBERS: Final = count(1)


class LocalObjects:
    """A registry of objects referenced by in-process JSON. References stay valid for the registry's lifetime."""

    def __init__(self) -> None:
        self._held: list[_ObjectHolder] = []

    def hold(self, value: Any) -> Json:
        """Retain an object and return a JSON reference to it."""
        held, number = _ObjectHolder(value), next(_NUMBERS)
        _OBJECTS_BY_NUMBER[number] = held
        self._held.append(held)
        return {OBJECT: number}

    def __bool__(self) -> bool:
        return bool(self._held)


def get_local_object(number: int) -> Any:
    """Return the object with this reference number. Raise ConfigurationFailure if it has been released."""
    held = _OBJECTS_BY_NUMBER.get(number)
    if held is None:
        raise ConfigurationFailure(
            "object is no longer available: an engine without a store retains objects only for recent executions",
            detail="",
        )
    return held.value
