"""Objects that neither JSON nor a container holds: pickled for files and other processes, else kept where they are.

Workers import this module too: the standard library is all it may need.
"""

import base64
import pickle
from collections.abc import Mapping
from contextlib import suppress
from io import BytesIO
from itertools import count
from typing import Any, Final
from weakref import WeakValueDictionary

from coterie.engine.error_classes import ConfigurationFailure
from coterie.engine.functions.location import imported_module, script_name
from coterie.engine.functions.readable import readable

Json = Any
PICKLE: Final = "$python:pickle"
OBJECT: Final = "$python:object"


def pickled(value: Any) -> Json:
    """The object for a file or another process. Raises ConfigurationFailure that names the type."""
    try:
        data = pickle.dumps(value, protocol=5)
        pickle.loads(data)  # or its step would count as completed, with a result that nobody can ever read
    except Exception as error:  # noqa: BLE001 - a stranger's __reduce__ may raise anything
        raise ConfigurationFailure(
            f"a {type(value).__qualname__} cannot be kept, or handed to another process ({error}): pass on what it is "
            "made of, or the name of a file",
            detail="",
        ) from None
    document: dict[str, Json] = {PICKLE: base64.b64encode(data).decode()}
    if b"__main__" in data and (script := script_name()):
        document["main"] = script
    return document


def pickled_and_readable(value: Any) -> Json:
    """Pickles a value and adds its JSON, where there is one, for those that must not run code of the value's."""
    document = pickled(value)
    with suppress(ConfigurationFailure):  # functions can use it nevertheless
        document["json"] = readable(value)
    return document


class _Unpickler(pickle.Unpickler):
    """Finds the classes of a script also where another program imports it, and the other way round."""

    def __init__(self, data: bytes, script: str | None) -> None:
        super().__init__(BytesIO(data))
        self._script = script

    def find_class(self, module_name: str, global_name: str, /) -> Any:
        """The class or function of that name."""
        name = self._script if module_name == "__main__" and self._script else module_name
        return super().find_class(imported_module(name).__name__, global_name)


def unpickled(document: Mapping[str, Json]) -> Any:
    """The object of which `pickled` made the document. Raises ConfigurationFailure."""
    try:
        return _Unpickler(base64.b64decode(document[PICKLE]), document.get("main")).load()
    except Exception as error:
        raise ConfigurationFailure(
            f"a value that was kept cannot be read again ({type(error).__name__}: {error}): was its class moved, or "
            "changed?"
        ) from error


class _Held:
    """An object to which JSON in this process refers."""

    def __init__(self, value: Any) -> None:
        self.value = value


_HELD: Final[WeakValueDictionary[int, _Held]] = WeakValueDictionary()
_NUMBERS: Final = count(1)


class ObjectsHere:
    """Keeps objects as they are, for JSON that never leaves this process: for as long as this one lives."""

    def __init__(self) -> None:
        self._held: list[_Held] = []

    def hold(self, value: Any) -> Json:
        """A reference to the object."""
        held, number = _Held(value), next(_NUMBERS)
        _HELD[number] = held
        self._held.append(held)
        return {OBJECT: number}

    def __bool__(self) -> bool:
        return bool(self._held)


def held_object(number: int) -> Any:
    """The object to which the reference leads. Raises ConfigurationFailure."""
    held = _HELD.get(number)
    if held is None:
        raise ConfigurationFailure(
            "an object is gone: an engine without a store keeps those of its last executions alone", detail=""
        )
    return held.value
