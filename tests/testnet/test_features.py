"""Tests that a feature is added, or left out, by changing only the list of features."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from coterie.features import FEATURES
from support.real_daemon import COMMAND_S_MAX, DaemonProcess, kill_on_exit, make_isolated_env

pytestmark = pytest.mark.daemons
WORKFLOW = "on: push\njobs: {test: {runs-on: ubuntu-latest, steps: [{run: echo it ran}]}}\n"
STARTUP = """
import sys, coterie.features
coterie.features.FEATURES = {features!r}
sys.modules.update(dict.fromkeys({missing!r}))  # importing these fails
"""


class Installation:
    """A daemon and its commands, with another list of features. The code of the others cannot be imported."""

    def __init__(self, directory: Path, features: tuple[str, ...], **settings: object) -> None:
        missing = [package for package in FEATURES if package not in features]
        (directory / "sitecustomize.py").write_text(STARTUP.format(features=features, missing=missing))
        variables = {"PYTHONPATH": f"{directory}:{Path(__file__).parent}"}
        self._env = make_isolated_env(directory) | variables
        init_coterie(directory / "data", "team")
        self.daemon = DaemonProcess(directory / "data", settings=settings, env=variables, python=Path(sys.executable))

    def run(self, *arguments: str | Path) -> str:
        command = [sys.executable, "-m", "coterie.cli", "--socket", self.daemon.socket, *arguments]
        result = subprocess.run(
            command, env=self._env, capture_output=True, text=True, timeout=COMMAND_S_MAX, check=False
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout


def list_features_without(left_out: str) -> tuple[str, ...]:
    """Leave out a feature, and those that need it."""
    remaining: list[str] = []
    for package in FEATURES:
        if package != left_out and set(import_module(package).FEATURE.needs) <= set(remaining):
            remaining.append(package)
    return tuple(remaining)


@pytest.mark.parametrize("left_out", FEATURES, ids=lambda package: package.rpartition(".")[2])
def test_the_daemon_runs_a_workflow_without_a_feature(left_out: str, tmp_path: Path):
    installation = Installation(tmp_path, list_features_without(left_out))
    (tmp_path / "ci.yml").write_text(WORKFLOW)
    with kill_on_exit(installation.daemon):
        installation.daemon.start().wait_until_ready()
        installation.run("submit", tmp_path / "ci.yml", "--no-source", "--watch")
        assert "it ran" in installation.daemon.run_command("logs", "last").stdout
        assert installation.daemon.client.get("/v1/checks")["checks"]


def test_a_feature_adds_a_route_a_command_and_a_setting(tmp_path: Path):
    installation = Installation(tmp_path, (*FEATURES, "greeter"), greeting="Welcome")
    assert "Greet someone." in installation.run("help", "--all")
    assert "# The word with which `coterie greet` starts.\ngreeting: Hello\n" in installation.run("config")
    with kill_on_exit(installation.daemon):
        installation.daemon.start().wait_until_ready()
        assert installation.run("greet", "Ada") == "Welcome, Ada, from team\n"
        assert "/v1/greeting" in installation.daemon.client.get("/v1/openapi.json")["paths"]
        installation.run("config", "set", "greeting", "Howdy", "--config", tmp_path / "data.yaml")
        assert installation.daemon.client.get("/v1/settings/status")["restart_needed"] == []
        assert installation.run("greet", "Ada") == "Howdy, Ada, from team\n"
