"""Guards against bugs in the oldest supported Python versions, which tests on a newer one would miss."""

import ast
import importlib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
BROKEN_OPCODES = ("POSSESSIVE_REPEAT", "ATOMIC_GROUP")
"""Constructs that `re` matches incorrectly before Python 3.11.5. Debian 12 ships 3.11.2."""


def iter_patterns() -> Iterator[tuple[str, str | bytes]]:
    """Yield the location and text of each regular expression in the source that is a literal or a constant."""
    for path in sorted(ROOT.glob("*/coterie*/**/*.py")):
        text = path.read_text()
        for node in ast.walk(ast.parse(text)) if "re." in text else ():
            match node:
                case ast.Call(func=ast.Attribute(value=ast.Name("re")), args=[ast.Constant(pattern), *_]):
                    yield f"{path.relative_to(ROOT)}:{node.lineno}", pattern
                case ast.Call(func=ast.Attribute(value=ast.Name("re"), attr="compile")):
                    yield from iter_compiled(".".join(path.relative_to(ROOT).with_suffix("").parts[1:]))
                case _:
                    pass


def iter_compiled(module: str) -> Iterator[tuple[str, str | bytes]]:
    for name, value in vars(importlib.import_module(module)).items():
        for item in value.values() if isinstance(value, dict) else [value]:
            if isinstance(item, re.Pattern):
                yield f"{module}.{name}", item.pattern


@pytest.mark.slow
def test_no_pattern_needs_a_newer_python(capsys: pytest.CaptureFixture[str]) -> None:
    located = dict.fromkeys(iter_patterns())
    assert len(located) > 50
    broken: list[str] = []
    for location, pattern in [*located, ("here", "a*+")]:
        re.compile(pattern, re.DEBUG)
        if any(opcode in capsys.readouterr().out for opcode in BROKEN_OPCODES):
            broken.append(location)
    assert broken == ["here"]
