"""Generates docs/reference/python.md from the signatures and docstrings of the public Python names.

Run it after changing them: `make generate`.
"""

import ast
import dataclasses
import importlib
import inspect
import itertools
import textwrap
from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from typing import Any

import coterie
import coterie.p2p

TARGET = Path(__file__).parents[2] / "docs/reference/python.md"
HEADER = """# Python API reference

For an introduction, see [Python workflows](../guides/python.md), [workers](../guides/workers.md) and the [compatibility
layer](../guides/p2p.md). `tests/support/generate_reference.py` generates this page from the docstrings."""
LINE_CHARS_MAX = 110


def generate() -> str:
    blocks = [HEADER]
    for package in (coterie, coterie.p2p):
        blocks.append(f"## `{package.__name__}`")
        for name in sorted(package.__all__, key=str.lower):
            blocks += [f"### `{package.__name__}.{name}`", *describe(name, getattr(package, name))]
    return "\n\n".join(filter(None, blocks)) + "\n"


def describe(name: str, value: Any) -> Iterator[str]:
    """Yield the Markdown blocks for a public name."""
    if inspect.isclass(value):
        yield from describe_class(name, value)
    elif callable(value):
        yield f"```python\n{format_function(name, value)}\n```"
        yield format_docstring(value)
    else:
        yield read_constant_docstring(name)


def describe_class(name: str, cls: type) -> Iterator[str]:
    if issubclass(cls, Enum):
        yield format_docstring(cls)
        yield "Members: " + ", ".join(f"`{member.name}`" for member in cls) + "."
        return
    yield f"```python\n{format_constructor(name, cls)}\n```"
    yield format_docstring(cls)
    members = {key: member for base in list_bases(cls) for key, member in vars(base).items() if key[0] != "_"}
    for key, member in members.items():
        function = member.fget if isinstance(member, property) else getattr(member, "__func__", member)
        if inspect.isfunction(function):
            title = f"{name}.{key}" if isinstance(member, property) else format_function(f"{name}.{key}", function)
            yield f"```python\n{title}\n```"
            yield format_docstring(function)


def list_bases(cls: type) -> list[type]:
    """Return the class and those of its base classes that belong to Coterie, most general first."""
    return [base for base in reversed(cls.__mro__) if base.__module__.startswith("coterie")]


def format_constructor(name: str, cls: type) -> str:
    if not dataclasses.is_dataclass(cls):
        init = next((vars(base)["__init__"] for base in reversed(list_bases(cls)) if "__init__" in vars(base)), None)
        return f"class {name}" if init is None else format_function(f"class {name}", init).removesuffix(" -> None")
    declarations = {
        node.target.id: ast.unparse(node.annotation)
        for base in list_bases(cls)
        for node in parse(base).body
        if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name)
    }
    parameters: list[str] = []
    for parameter in inspect.signature(cls).parameters.values():
        if parameter.kind is parameter.KEYWORD_ONLY and "*" not in parameters:
            parameters.append("*")
        is_literal = type(parameter.default) in (type(None), bool, int, float, str, tuple)
        default = (
            "" if parameter.default is parameter.empty else f" = {repr(parameter.default) if is_literal else '...'}"
        )
        parameters.append(f"{parameter.name}: {declarations[parameter.name]}{default}")
    return wrap_call(f"class {name}", parameters, "")


def format_function(name: str, function: Any) -> str:
    """Format the signature as it is written in the source, so that it does not depend on the Python version."""
    node = parse(inspect.unwrap(function))
    parameters = [part for part in split_parameters(ast.unparse(node.args)) if part not in ("self", "cls")]
    prefix = "async " if isinstance(node, ast.AsyncFunctionDef) else ""
    return wrap_call(prefix + name, parameters, f" -> {ast.unparse(node.returns)}" if node.returns else "")


def split_parameters(text: str) -> Iterator[str]:
    """Split at the commas that are outside brackets."""
    current = ""
    for part in filter(None, text.split(", ")):
        current = f"{current}, {part}" if current else part
        if sum(map(current.count, "([{")) == sum(map(current.count, ")]}")):
            yield current
            current = ""


def wrap_call(name: str, parameters: list[str], suffix: str) -> str:
    line = f"{name}({', '.join(parameters)}){suffix}"
    if len(line) <= LINE_CHARS_MAX:
        return line
    return f"{name}(\n" + "".join(f"    {parameter},\n" for parameter in parameters) + f"){suffix}"


def format_docstring(value: Any) -> str:
    """Return the docstring, with indented sections such as `Attributes:` as preformatted text."""
    paragraphs = inspect.cleandoc(value.__doc__ or "").split("\n\n")
    return "\n\n".join(f"```text\n{text}\n```" if "\n    " in f"\n{text}" else text for text in paragraphs)


def read_constant_docstring(name: str) -> str:
    """Return the string that follows the assignment of a constant of `coterie.p2p`."""
    body = ast.parse(inspect.getsource(importlib.import_module(coterie.p2p._MODULE_BY_NAME[name]))).body
    return next(
        following.value.value
        for node, following in itertools.pairwise(body)
        if isinstance(node, ast.AnnAssign) and ast.unparse(node.target) == name
    )


def parse(definition: Any) -> Any:
    return ast.parse(textwrap.dedent(inspect.getsource(definition))).body[0]


if __name__ == "__main__":
    TARGET.write_text(generate())
