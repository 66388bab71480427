"""Pickles the functions and classes that another process cannot import, with their code.

What an interactive session has defined travels with the globals that it reads. Any other module, also a script, is
imported on the machine. Its lambdas and closures then read that machine's globals, which may hold a key or a model.
"""

import builtins
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from io import BytesIO
from types import CellType, CodeType, FunctionType
from typing import Any, Final

import cloudpickle  # type: ignore[import-untyped]

from coterie.engine.functions.location import (
    find_by_name,
    get_importable_name,
    import_step_module,
    is_interactive,
)
from coterie.engine.functions.objects import Json, build_pickle_document, dump_or_explain

_CACHED_FUNCTION: Final = type(lru_cache(print))
_ATTRIBUTES: Final = ("__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__", "__dict__")


class CodePickler:
    """`has_code` says whether any of its pickles needs this minor version of Python.

    `classes` has those that they define, by their modules and their unqualified names.
    """

    def __init__(self) -> None:
        self.has_code = False
        self.classes: dict[tuple[str, str], type] = {}

    def dump(self, value: Any) -> bytes:
        """Raise ConfigurationFailure."""
        file = BytesIO()
        dump_or_explain(_Pickler(file, self).dump, value)
        return file.getvalue()

    def pickle(self, value: Any) -> Json:
        return build_pickle_document(self.dump(value))


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    def __init__(self, file: BytesIO, owner: CodePickler) -> None:
        super().__init__(file, protocol=5)
        self._owner = owner

    def reducer_override(self, value: Any) -> Any:
        if not isinstance(value, type | FunctionType | _CACHED_FUNCTION):
            return NotImplemented
        if _is_importable(value):
            return NotImplemented
        if _is_notebook_open(value):
            return getattr, (builtins, "open")
        reduced = self._reduce_code(value)
        if reduced is not NotImplemented and value.__module__ != "builtins":
            self._owner.has_code = True
        return reduced

    def _reduce_code(self, value: Any) -> Any:
        if isinstance(value, _CACHED_FUNCTION):
            return _build_cached, (value.__wrapped__, value.cache_parameters())
        if isinstance(value, type):
            # A dataclass with slots refers to the class that it has replaced.
            self._owner.classes.setdefault((value.__module__, value.__name__), value)
        elif module := _find_importable_globals(value):
            state = {name: getattr(value, name) for name in _ATTRIBUTES}, _read_cells(value)
            return _build_function, (value.__code__, module), state, None, None, _fill_function
        return super().reducer_override(value)


def _is_importable(value: Any) -> bool:
    module = value.__module__
    if module == "__main__" and is_interactive():
        return False
    return find_by_name(sys.modules.get(module), value.__qualname__) is value


def _is_notebook_open(value: Any) -> bool:
    """IPython puts a wrapper of `open` among the globals of a notebook. A machine need not have IPython."""
    module = getattr(value, "__globals__", {}).get("__name__", "")
    return module.startswith("IPython.") and getattr(value, "__wrapped__", None) is open


def _find_importable_globals(function: FunctionType) -> str:
    """Return the name of the module whose globals the function reads, or "" if they have to travel."""
    name = function.__globals__.get("__name__", "")
    module = sys.modules.get(name)
    if module is None or vars(module) is not function.__globals__ or (name == "__main__" and is_interactive()):
        return ""
    return get_importable_name(name)


def _read_cells(function: FunctionType) -> dict[int, Any]:
    contents: dict[int, Any] = {}
    for number, cell in enumerate(function.__closure__ or ()):
        with suppress(ValueError):  # the variable has no value yet
            contents[number] = cell.cell_contents
    return contents


# Stored pickles name the following functions, so they must not move.


def _build_function(code: CodeType, module: str) -> FunctionType:
    """The cells are filled later, because they can refer to the function itself."""
    return FunctionType(code, vars(import_step_module(module)), closure=tuple(CellType() for _ in code.co_freevars))


def _fill_function(function: FunctionType, state: tuple[dict[str, Any], dict[int, Any]]) -> None:
    attributes, contents = state
    for name, value in attributes.items():
        setattr(function, name, value)
    for number, cell in enumerate(function.__closure__ or ()):
        if number in contents:
            cell.cell_contents = contents[number]


def _build_cached(function: Callable[..., Any], parameters: dict[str, Any]) -> Any:
    return lru_cache(**parameters)(function)
