"""Finds the plain globals that have other values where a function's module is imported again.

Only checksums travel. They are so short that many values match each, because a value may be a key.
Worker processes import this module, so it may depend only on the standard library.
"""

import dis
import hashlib
import os
import sys
import tempfile
from collections import deque
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from pathlib import Path, PurePath
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from coterie.engine.functions.location import (
    PACKAGE_DIR_NAMES,
    get_importable_name,
    import_step_module,
    is_interactive,
)

CHECKSUM_BYTES: Final = 2
DEPTH_MAX: Final = 8
"""Deeper parts of a value do not count."""
_MISSING: Final = object()
_PRINTABLE: Final = frozenset(
    {"NoneType", "bool", "int", "float", "complex", "bytes", "bytearray", "range", "Decimal", "Fraction", "Pattern"}
    | {"UUID", "date", "datetime", "time", "timedelta"}
)
"""The names of the types whose `repr` is the same in every process."""
_OPTION_TYPES: Final = frozenset({"Namespace", "SimpleNamespace", "Values"})


Checksums = Mapping[str, int | list[int]]
"""By `module:name`. A value with a path has two, because that can be fixed, or depend on the machine's directories."""


def measure_globals(function: Any, tree: Path, exempt: Collection[str] = ()) -> Checksums:
    """Return those of what a function and the project's functions that it uses read, except the `exempt` names."""
    search = _Search(_Project(tree))
    search.add(function)
    module = getattr(function, "__module__", None)
    name = getattr(function, "__qualname__", "")
    is_imported = search.project.has_module(module) and not (module == "__main__" and is_interactive())
    if is_imported and name.isidentifier() and name in vars(sys.modules[str(module)]):
        search.read[f"{get_importable_name(str(module))}:{name}"] = vars(sys.modules[str(module)])[name]
    while search.pending:
        search.visit(search.pending.pop())
    compared = (path for path in search.read if not search.assigns(path) and not _is_named(path, exempt))
    checksums = {path: _compute_checksums(search.read[path], tree) for path in compared}
    return {path: sorted(found) for path, found in checksums.items() if found}


def _is_named(path: str, names: Collection[str]) -> bool:
    """A name can begin with its module, and the name of an object covers its attributes."""
    module, _, name = path.partition(":")
    return any(f"{name}.".startswith(other.removeprefix(f"{module}.") + ".") for other in names)


def _compute_checksums(value: Any, tree: Path) -> set[int]:
    """Return none for code. Of an object that is not plain, such as a session, only its presence counts."""
    if value is _MISSING:
        return set()
    project = _Project(tree)
    texts = [project.print(value, DEPTH_MAX)]
    if project.has_replaced_path:
        texts.append(_Project(tree, keeps_paths=True).print(value, DEPTH_MAX))
    if texts[0] is None:
        if callable(value) or isinstance(value, ModuleType):
            return set()
        texts = ["object"]
    return {int.from_bytes(hashlib.sha256(ascii(text).encode()).digest()[:CHECKSUM_BYTES]) for text in texts}


def find_changed_globals(checksums: Checksums, tree: Path) -> Iterator[str]:
    """Yield the keys of those that are different or missing in this process."""
    for path, expected in checksums.items():
        module, _, name = path.partition(":")
        value: Any = import_step_module(module)
        for attribute in name.split("."):
            value = _get_attribute(value, attribute)
        if _compute_checksums(value, tree).isdisjoint([expected] if isinstance(expected, int) else expected):
            yield path


def _get_attribute(owner: Any, name: str) -> Any:
    """Properties do not count, because they could do anything."""
    for holder in (owner, *getattr(owner, "__mro__", type(owner).__mro__)):
        attributes = getattr(holder, "__dict__", {})
        if name in attributes:
            return attributes[name]
    return _MISSING


def _list_bound_values(value: Any) -> list[Any]:
    """Return what a callable has got when its module ran: default arguments, and those of closures and partials."""
    if not callable(value):
        return []
    if isinstance(value, partial):
        return [value.func, *value.args, *value.keywords.values()]
    wrapped = _get_attribute(value, "__wrapped__")
    bound = [] if wrapped is _MISSING else [wrapped]
    if isinstance(value, FunctionType):
        bound += (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values())
        for cell in value.__closure__ or ():
            with suppress(ValueError):  # the variable has no value yet
                bound.append(cell.cell_contents)
    return bound


@dataclass(slots=True)
class _Project:
    tree: Path
    keeps_paths: bool = False
    has_replaced_path: bool = False

    def has_module(self, name: object) -> bool:
        file = getattr(sys.modules.get(str(name)), "__file__", None)
        if name == "__main__" or not file or name == "coterie" or str(name).startswith("coterie."):
            return name == "__main__"
        path = Path(file).resolve()
        return path.is_relative_to(self.tree.resolve()) and PACKAGE_DIR_NAMES.isdisjoint(path.parts)

    def has_options(self, value: Any) -> bool:
        """Return whether the value is an object whose attributes count one by one."""
        if isinstance(value, ModuleType):
            return self.has_module(value.__name__)
        kind = value if isinstance(value, type) else type(value)
        return not issubclass(kind, Enum) and (kind.__name__ in _OPTION_TYPES or self.has_module(kind.__module__))

    def _replace_paths(self, text: str) -> str:
        """The source tree, the home and the temporary directory have other paths on each machine."""
        if self.keeps_paths or "/" not in text:
            return text
        tree = os.path.realpath(self.tree)
        replaced = text
        if text.startswith("/") and "\0" not in text and f"{os.path.realpath(text)}/".startswith(f"{tree}/"):
            replaced = os.path.realpath(text)  # `__file__` has the path as it was typed
        replaced = replaced.replace(tree, ".")
        names = {os.path.expanduser("~"): "~", tempfile.gettempdir(): "$TMPDIR"}
        for directory, name in sorted(names.items(), reverse=True):  # either can be inside the other
            if f"{replaced}/".startswith(f"{directory}/"):
                replaced = name + replaced.removeprefix(directory)
        self.has_replaced_path |= replaced != text
        return replaced

    def print(self, value: Any, depth: int) -> str | None:
        """Return None for a value that is not plain."""
        kind = type(value)
        if isinstance(value, str | PurePath):
            return ascii(self._replace_paths(str(value)))
        if kind is int:
            return hex(value)  # `repr` refuses a long one
        if kind.__name__ in _PRINTABLE or isinstance(value, Enum):
            return repr(value)
        if kind.__module__ == "numpy" and hasattr(value, "tobytes") and not value.dtype.hasobject:
            return hashlib.sha256(value.tobytes()).hexdigest()
        if kind.__module__.partition(".")[0] == "pandas" and hasattr(value, "to_csv"):
            with suppress(TypeError):  # a cell is not hashable
                return self.print(sys.modules["pandas"].util.hash_pandas_object(value).to_numpy(), depth)
        if not depth or isinstance(value, type | ModuleType):
            return None
        if isinstance(value, FunctionType) and not self.has_module(value.__module__):
            return None  # a library can have another release there
        if bound := _list_bound_values(value):
            texts = [self.print(entry, depth - 1) for entry in bound]
            return str(texts) if any(texts) else None
        if isinstance(value, list | tuple | deque):
            return str([self.print(entry, depth - 1) for entry in value])
        if isinstance(value, set | frozenset | dict):
            entries = value.items() if isinstance(value, dict) else value
            return str(sorted(str(self.print(entry, depth - 1)) for entry in entries))
        return self.print(getattr(value, "__dict__", {}), depth - 1) if self.has_options(value) else None


@dataclass(slots=True)
class _Search:
    project: _Project
    pending: list[Any] = field(default_factory=list[Any])
    seen: dict[int, Any] = field(default_factory=dict[int, Any])
    read: dict[str, Any] = field(default_factory=dict[str, Any])
    assigned: set[str] = field(default_factory=set[str])
    """The globals that the functions set themselves, such as a model that is loaded on first use."""

    def add(self, value: Any) -> None:
        if id(value) not in self.seen:
            self.seen[id(value)] = value
            self.pending.append(value)

    def assigns(self, path: str) -> bool:
        module, _, name = path.partition(":")
        return f"{module}:{name.partition('.')[0]}" in self.assigned

    def visit(self, value: Any) -> None:
        for bound in _list_bound_values(value):
            self.add(bound)
        if isinstance(value, FunctionType):
            if self.project.has_module(value.__globals__.get("__name__")):
                self._visit_code(value.__code__, value.__globals__)
        elif isinstance(value, MethodType):
            self.add(value.__func__)
            self.add(value.__self__)
        elif isinstance(value, property):
            self.add(value.fget)
        elif isinstance(value, staticmethod | classmethod):
            self.add(value.__func__)
        elif isinstance(value, type) and self.project.has_module(value.__module__):
            for member in (*value.__bases__, *vars(value).values()):
                self.add(member)
        elif not isinstance(value, type | ModuleType):
            self.add(type(value))

    def _visit_code(self, code: CodeType, namespace: dict[str, Any]) -> None:
        module = namespace["__name__"]
        prefix = "" if module == "__main__" and is_interactive() else f"{get_importable_name(module)}:"
        instructions = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
        for number, instruction in enumerate(instructions):
            if instruction.opname == "STORE_GLOBAL":
                self.assigned.add(prefix + instruction.argval)
            elif instruction.opname == "LOAD_GLOBAL" and instruction.argval in namespace:
                self._follow(prefix, instruction.argval, namespace[instruction.argval], instructions[number + 1 :])
        for constant in code.co_consts:
            if isinstance(constant, CodeType):
                self._visit_code(constant, namespace)

    def _follow(self, prefix: str, name: str, value: Any, later: list[dis.Instruction]) -> None:
        """Record `options.scale` instead of all `options`. Without a `prefix`, the value travels with the function."""
        for instruction in later:
            self.add(value)
            if instruction.opname not in ("LOAD_ATTR", "LOAD_METHOD") or not self.project.has_options(value):
                break
            attribute = _get_attribute(value, instruction.argval)
            if isinstance(value, ModuleType):
                prefix = f"{get_importable_name(value.__name__)}:"
                name = instruction.argval
            elif attribute is _MISSING or hasattr(type(attribute), "__get__"):
                break  # a method can read all of the object
            else:
                name += f".{instruction.argval}"
            value = attribute
        if prefix and not name.startswith("__"):
            self.read[prefix + name] = value
