"""Tests the names that `from coterie.p2p import ...` offers, and that it costs nothing until they are used."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

from coterie import p2p


@pytest.mark.parametrize("name", p2p.__all__)
def test_every_name_is_there(name: str) -> None:
    assert name in dir(p2p)
    assert getattr(p2p, name).__doc__


def test_checkers_see_the_same_names_as_programs() -> None:
    tree = ast.parse(Path(str(p2p.__file__)).read_text())
    block = next(node for node in tree.body if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING")
    seen = {alias.name: node.module for node in block.body if isinstance(node, ast.ImportFrom) for alias in node.names}
    assert seen == p2p._MODULE_BY_NAME
    assert sorted(seen) == sorted(p2p.__all__)


def test_an_unknown_name_is_told() -> None:
    with pytest.raises(AttributeError, match="no attribute 'Coordinator'"):
        p2p.Coordinator  # noqa: B018


def test_importing_the_package_loads_none_of_its_modules() -> None:
    program = "import sys, coterie.p2p; print([name for name in sys.modules if name.startswith('coterie')])"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert ast.literal_eval(done.stdout) == ["coterie", "coterie.p2p"]
