"""Tests that no module bypasses the layer contracts by importing names from the top-level `coterie` package."""

import re
from pathlib import Path

import pytest

import coterie

ROOT_IMPORT = re.compile(r"^\s*from coterie import (?!load_name$)", re.MULTILINE)


@pytest.mark.slow
def test_modules_import_names_from_the_modules_that_define_them() -> None:
    root = Path(coterie.__file__).parent
    assert [str(file.relative_to(root)) for file in root.rglob("*.py") if ROOT_IMPORT.search(file.read_text())] == []
