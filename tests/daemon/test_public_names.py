"""Tests the public names of `coterie`, and that they are imported lazily."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

import coterie

MODULES_MAX = 5
HEAVY_MODULES = (
    "trio",
    "anyio",
    "asyncio",
    "pydantic",
    "httpx",
    "sqlite3",
    "jsonschema",
    "click",
    "yaml",
    "ssl",
    "libp2p",
)


def find_imported_modules(code: str) -> set[str]:
    """Return the modules that `code` imports in a fresh interpreter."""
    program = f"import sys; before = set(sys.modules); {code}; print('\\n'.join(set(sys.modules) - before))"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    return set(result.stdout.split())


@pytest.mark.parametrize("name", coterie.__all__)
def test_every_public_name_exists(name: str) -> None:
    assert name in dir(coterie)
    value = getattr(coterie, name)
    assert value.__doc__
    assert getattr(coterie, name) is value


def test_unknown_name_raises_attribute_error() -> None:
    with pytest.raises(AttributeError, match="no attribute 'Worklow'"):
        coterie.Worklow  # noqa: B018


def test_type_checking_imports_match_the_runtime_names() -> None:
    tree = ast.parse(Path(str(coterie.__file__)).read_text())
    block = next(node for node in tree.body if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING")
    imported = {
        alias.name: node.module for node in block.body if isinstance(node, ast.ImportFrom) for alias in node.names
    }
    assert sorted(imported) == sorted(coterie.__all__)
    assert imported == coterie._MODULE_BY_NAME


def test_importing_the_package_imports_nothing_else() -> None:
    assert len(find_imported_modules("import coterie")) <= MODULES_MAX


@pytest.mark.parametrize("names", ["task, workflow, step", "Task, Workflow, Result, RetryConfig, InputSpec"])
def test_definitions_import_no_heavy_modules(names: str) -> None:
    imported = find_imported_modules(f"from coterie import {names}")
    assert {name for name in HEAVY_MODULES if name in imported} == set()
    assert len(imported) < 150


def test_client_needs_only_the_standard_library() -> None:
    imported = find_imported_modules("from coterie import Client; Client('/nowhere.sock')")
    assert {name for name in HEAVY_MODULES if name in imported and name != "ssl"} == set()
    assert not any(name.startswith("coterie.engine") for name in imported)
