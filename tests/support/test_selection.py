"""Tests the rule that selects the tests of `make quick`."""

from pathlib import Path

import pytest

from support import selection


@pytest.mark.parametrize(
    ("name", "text", "is_quick"),
    [
        ("daemon/test_new.py", "import json\nfrom support.pure import it", True),
        ("daemon/test_new.py", "import subprocess", False),
        ("daemon/test_new.py", "from support.outer import it", False),
        ("testnet/test_new.py", "", False),
    ],
)
def test_new_file_is_classified_by_its_directory_and_imports(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, text: str, is_quick: bool
) -> None:
    files = {
        "support/pure.py": "import support.pure",
        "support/outer.py": "from support.inner import it",
        "support/inner.py": "from subprocess import run",
        name: text,
    }
    for path, content in files.items():
        (tmp_path / path).parent.mkdir(exist_ok=True)
        (tmp_path / path).write_text(content)
    monkeypatch.setattr(selection, "TESTS", tmp_path)
    assert selection.is_quick_path(tmp_path / name) == is_quick
