"""Tests for the names that `coterie.p2p` exports, and that they are imported lazily."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

from coterie import p2p


@pytest.mark.parametrize("name", p2p.__all__)
def test_every_exported_name_is_documented(name: str) -> None:
    assert name in dir(p2p)
    assert getattr(p2p, name).__doc__


def test_type_checkers_see_the_runtime_names() -> None:
    tree = ast.parse(Path(str(p2p.__file__)).read_text())
    block = next(node for node in tree.body if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING")
    seen = {alias.name: node.module for node in block.body if isinstance(node, ast.ImportFrom) for alias in node.names}
    assert seen == p2p._MODULE_BY_NAME
    assert sorted(seen) == sorted(p2p.__all__)


def test_unknown_name_raises() -> None:
    with pytest.raises(AttributeError, match="no attribute 'Coordinator'"):
        p2p.Coordinator  # noqa: B018


def test_importing_the_package_loads_none_of_its_modules() -> None:
    program = "import sys, coterie.p2p; print([name for name in sys.modules if name.startswith('coterie')])"
    process = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert ast.literal_eval(process.stdout) == ["coterie", "coterie.p2p"]
