"""Generates the types of the documents that clients read, from the views of the declared routes: `make generate`.

A type is written once the source names it. It goes to the `documents.py` of the feature that defines its view, or else
to `coterie/formats/documents.py`.
"""

import dataclasses
import json
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin

from coterie.cluster.views import JobView, RunView
from coterie.features import FEATURES
from support.assembly import get_all_routes

SOURCE = Path(__file__).parents[2] / "daemon"
SHARED_PACKAGE = "coterie.formats"
HEADER = '''"""The types of the JSON documents that clients read from the daemon.

Do not edit: `make generate` writes this file from the views that the routes return, which describe the fields.
{}"""

from typing import Any, Literal, NotRequired, TypedDict
'''
SHARED_NOTE = """\
At run time a document is the plain dict that the daemon sent, so keys from a newer daemon are preserved.
A `NotRequired` key is missing from local runs, or from the responses of the last release's daemon.
"""
SHARED_FOOTER = "RunOrExecutionDocument = RunDocument | ExecutionDocument\n"
RENAMED = {
    "coterie.executions.views.StepView": "ExecutionStep",
    "coterie.engine.service.views.StepsView": "ExecutionSteps",
}
"""Names for the views whose class name is ambiguous."""
BUILT_FOR_LOCAL_RUNS = (RunView, JobView)
"""The views whose documents a command also builds itself, without the fields that have a default."""
(RELEASED_SURFACE,) = (SOURCE.parent / "tests/compat").glob("surface-*.txt")
_DOCUMENT_NAME = re.compile(r"\b[A-Z]\w*Document\b")


def get_document_name(view: type) -> str:
    return RENAMED.get(f"{view.__module__}.{view.__name__}", view.__name__.removesuffix("View")) + "Document"


def walk_fields(hint: Any, prefix: str) -> Iterator[tuple[type, str, str]]:
    """Yield each field within a type: its view, its name, and its line in the list of a release's interface."""
    if isinstance(hint, type) and dataclasses.is_dataclass(hint):
        for field in dataclasses.fields(hint):
            yield hint, field.name, prefix + field.name
            yield from walk_fields(field.type, f"{prefix}{field.name}.")
    else:
        is_array = get_origin(hint) in (Sequence, list, tuple)
        for argument in get_args(hint):
            yield from walk_fields(argument, prefix + "[]." * is_array)


@cache
def list_released_fields() -> dict[type, set[str]]:
    """Return the fields that the daemon of the last release sends, for each view that it has."""
    surface, released = set(RELEASED_SURFACE.read_text().splitlines()), {}
    for route in get_all_routes():
        path = re.sub("{.*?}", "{}", route.path)
        for view, name, line in walk_fields(route.view, f"route {route.method} {path} gives "):
            if line in surface:
                released.setdefault(view, set()).add(name)
    return released


def may_be_missing(view: type, field: dataclasses.Field) -> bool:
    released = list_released_fields()
    if view in released and field.name not in released[view]:
        return True
    has_default = (field.default, field.default_factory) != (dataclasses.MISSING, dataclasses.MISSING)
    return view in BUILT_FOR_LOCAL_RUNS and has_default and field.name != "schema"


class DocumentWriter:
    """Translates dataclasses into the source of TypedDicts, each after the ones that it refers to."""

    def __init__(self) -> None:
        self.sources: dict[type, str] = {}

    def translate(self, hint: Any) -> str:
        """Return the type that a value of type `hint` has after a round trip through JSON."""
        origin, arguments = get_origin(hint), get_args(hint)
        if isinstance(hint, type) and dataclasses.is_dataclass(hint):
            return self._define(hint)
        if hint is NoneType:
            return "None"
        if hint in (str, int, float, bool):
            return hint.__name__
        if origin is Literal:
            return f"Literal{json.dumps(arguments)}"
        if origin in (Union, UnionType):
            if all(get_origin(argument) is Literal for argument in arguments):
                return f"Literal{json.dumps([value for argument in arguments for value in get_args(argument)])}"
            members = list(dict.fromkeys(map(self.translate, arguments)))
            return "Any" if any("Any" in member for member in members) else " | ".join(members)
        if origin in (Mapping, dict):
            return f"dict[str, {self.translate(arguments[1])}]"
        if origin in (Sequence, list) or (origin is tuple and arguments[-1] is ...):
            return f"list[{self.translate(arguments[0])}]"
        return "list[Any]" if origin is tuple else "Any"

    def _define(self, view: type) -> str:
        name = get_document_name(view)
        if view not in self.sources:
            lines = [f"class {name}(TypedDict):"]
            for field in dataclasses.fields(view):
                hint = self.translate(field.type)
                if may_be_missing(view, field):
                    hint = f"NotRequired[{hint}]"
                lines.append(f"    {field.name}: {hint}")
            self.sources[view] = "\n".join(lines) + "\n"
        return name


def translate_used(views: Iterable[type], names: set[str]) -> dict[type, str]:
    """Return the source of each document in `names`, among `views` and the views in them, and of those it contains."""
    available, used = DocumentWriter(), DocumentWriter()
    for view in views:
        available.translate(view)
    for view in available.sources:
        if get_document_name(view) in names:
            used.translate(view)
    named: dict[str, type] = {}
    for view in used.sources:
        name = get_document_name(view)
        if named.setdefault(name, view) is not view:
            raise ValueError(f"{view} and {named[name]} are both named {name}: add one to RENAMED")
    return used.sources


def generate() -> dict[Path, str]:
    """Return the text of each package's documents module, which is empty if the package needs none."""
    paths = {package: SOURCE / package.replace(".", "/") / "documents.py" for package in (SHARED_PACKAGE, *FEATURES)}
    handwritten = "".join(path.read_text() for path in SOURCE.rglob("*.py") if path not in paths.values())
    views = [route.view for route in get_all_routes() if route.view is not None]
    sources = translate_used(views, set(_DOCUMENT_NAME.findall(handwritten)))
    return {path: _write_module(package, sources, path) for package, path in paths.items()}


def _find_package(view: type) -> str:
    return next((package for package in FEATURES if f"{view.__module__}.".startswith(f"{package}.")), SHARED_PACKAGE)


def _write_module(package: str, sources: Mapping[type, str], path: Path) -> str:
    own = [source for view, source in sources.items() if _find_package(view) == package]
    if not own:
        return ""
    if package == SHARED_PACKAGE:
        return _fix_imports("\n\n".join([HEADER.format(SHARED_NOTE), *own, SHARED_FOOTER]), path)
    imports = "".join(
        f"from {_find_package(view)}.documents import {get_document_name(view)}\n"
        for view in sources
        if _find_package(view) != package
    )
    return _fix_imports("\n\n".join([HEADER.format("") + imports, *own]), path)


def _fix_imports(text: str, path: Path) -> str:
    """Remove the unused imports, and sort the others."""
    command = [sys.executable, "-m", "ruff", "check", "--quiet", "--fix", "--select=F401,I", f"--stdin-filename={path}"]
    return subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, check=True, cwd=SOURCE).stdout


if __name__ == "__main__":
    for target, module in generate().items():
        if module:
            target.write_text(module)
        else:
            target.unlink(missing_ok=True)
