"""Tests that the commands that show predictions also work without the feature."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

PACKAGE = "coterie.features.prediction"
WORKFLOW = "on: [push, issues]\njobs: {greet: {runs-on: ubuntu-latest, steps: [run: echo hello-$((1 + 1))]}}"
PREDICTION = "issues events are never delivered"
PROGRAM = """
import atexit, sys
import coterie.features as features
features.FEATURES = tuple(package for package in features.FEATURES if package != sys.argv[1])
atexit.register(lambda: print(*sys.modules, file=open("../modules", "w")))
from coterie.cli.main import main
main(sys.argv[2:])
"""


def run(directory: Path, command: str, *, without: str) -> tuple[str, list[str]]:
    """Return the output of a command, and the modules of the feature that it imported."""
    file = directory / "tree/.github/workflows/ci.yml"
    file.parent.mkdir(parents=True)
    file.write_text(WORKFLOW)
    env = {name: value for name, value in os.environ.items() if name != "COTERIE_CONTAINER_ENGINE"}
    places = ("XDG_STATE_HOME", "XDG_CONFIG_HOME", "COTERIE_DATA_DIR", "COTERIE_SOCKET")
    env |= {name: str(directory / name) for name in places} | {"COTERIE_CONTAINER_ENGINE": "none"}
    arguments = [sys.executable, "-c", PROGRAM, without, *command.split()]
    output = subprocess.check_output(arguments, cwd=directory / "tree", env=env, stderr=subprocess.STDOUT, text=True)
    return output, [name for name in (directory / "modules").read_text().split() if name.startswith(PACKAGE)]


@pytest.mark.parametrize(
    ("command", "expected"),
    [("run", "hello-2"), ("run --dry-run", "✓ runs"), ("act -n", "greet"), ("doctor", "toolchains")],
)
def test_command_works_without_the_feature(tmp_path: Path, command: str, expected: str) -> None:
    output, modules = run(tmp_path, command, without=PACKAGE)
    assert expected in output
    assert PREDICTION not in output
    assert not modules


def test_the_feature_adds_its_checks_to_doctor(tmp_path: Path) -> None:
    output, modules = run(tmp_path, "doctor --json", without="")
    checks = json.loads(output)["checks"]
    names = [check["name"] for check in checks]
    assert names[names.index("isolation") + 1] == "containers"
    assert PREDICTION in checks[-1]["value"]
    assert modules
