"""Tests that the list of features agrees with their directories and their imports."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from coterie import features

DIRECTORY = Path(features.__file__).parent


def test_every_directory_is_a_listed_feature():
    packages = {f"coterie.features.{path.parent.name}" for path in DIRECTORY.glob("*/__init__.py")}
    assert packages == set(features.FEATURES)


def test_a_feature_imports_only_the_features_that_it_needs():
    for package, feature in features.iter_features():
        source = "".join(path.read_text() for path in (DIRECTORY / package.rpartition(".")[2]).rglob("*.py"))
        source = re.sub(r"if TYPE_CHECKING:\n(?:    .*\n|\n)*", "", source)
        imported = set(re.findall(r"(?:from|import) (coterie\.features\.\w+)", source))
        assert imported - {package, "coterie.features.host"} <= set(feature.needs), package


def test_a_missing_need_is_reported(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(features, "FEATURES", ("coterie.features.oidc",))
    with pytest.raises(ValueError, match=r"oidc needs coterie\.features\.relay"):
        list(features.iter_features())


def test_a_command_imports_only_the_declarations_of_features():
    program = "import sys, coterie.cli.main; print(*(name for name in sys.modules if 'coterie.features.' in name))"
    assert set(subprocess.check_output([sys.executable, "-c", program], text=True).split()) == set(features.FEATURES)
