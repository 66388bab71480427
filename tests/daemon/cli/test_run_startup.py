"""Tests that `coterie workflow run` imports few modules and starts few processes, which keeps its startup fast."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

CI = """
on: push
jobs:
  greet: {runs-on: ubuntu-latest, steps: [{run: echo hello}]}
"""
UNNEEDED_MODULES = (
    "coterie.app.app",
    "coterie.node.ports.blobs",
    "coterie.node.ports.relay",
    "coterie.actions.runner.actions.action_step",
    "coterie.actions.runner.containers.factory",
    "coterie.actions.runner.files.file_patterns",
    "coterie.actions.runner.reports.junit",
    "coterie.actions.runner.service",
    "coterie.settings.settings",
    "coterie.source.tree",
    "coterie_protocols.clock.ops",
    "coterie_protocols.clock.submission",
    "coterie_protocols.effects",
    "coterie_protocols.identity",
    "coterie_protocols.scheduling.state",
    "coterie_protocols.workflow.authority.environments",
    *("decimal", "fractions"),
    *("asyncio", "httpx", "jsonschema", "libipld", "libp2p", "nacl", "pydantic", "rich", "sqlite3", "structlog"),
)
"""A local run needs no clock or membership, and a script-only job needs no actions or containers."""
SETTINGS_MODULES = {
    "coterie.app",
    "coterie.app.runner_settings",
    "coterie.actions.runner.job_helpers.runner_program",
    "coterie.settings.job_settings",
}
PROGRAM = """
import atexit, sys
atexit.register(lambda: print(*sys.modules, file=open("modules", "w")))
from coterie.cli.main import main
main(["workflow", "run"])
"""
GIT_CALLS_MAX = 5


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    tree = tmp_path / "tree"
    (tree / ".github" / "workflows").mkdir(parents=True)
    (tree / ".github" / "workflows" / "ci.yml").write_text(CI)
    subprocess.run(["git", "init", "-q"], cwd=tree, check=True)
    return tree


def run(tree: Path, path: str = os.environ["PATH"]) -> None:
    inherited = {name: value for name, value in os.environ.items() if name != "COTERIE_CONTAINER_ENGINE"}
    directories = {"XDG_STATE_HOME": str(tree.parent / "state"), "XDG_CONFIG_HOME": str(tree.parent / "config")}
    environment = {**inherited, **directories, "PATH": path}
    subprocess.run([sys.executable, "-c", PROGRAM], cwd=tree, env=environment, check=True, stdout=subprocess.DEVNULL)


def test_script_job_imports_no_unneeded_modules(tree: Path) -> None:
    run(tree)
    loaded = set((tree / "modules").read_text().split())
    assert "coterie.actions.runner.steps.script_step" in loaded
    assert loaded.isdisjoint(UNNEEDED_MODULES), loaded.intersection(UNNEEDED_MODULES)


def test_unchanged_settings_add_few_imports_and_still_apply(tree: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FORWARDED", "yes")
    run(tree)
    without_settings = set((tree / "modules").read_text().split())

    settings_file = tree.parent / "config" / "coterie" / "coterie.yaml"
    settings_file.parent.mkdir(parents=True)
    settings_file.write_text("job_env: [FORWARDED]\n")
    (tree / ".github" / "workflows" / "ci.yml").write_text(CI.replace("echo hello", "printenv FORWARDED"))
    run(tree)
    run(tree)
    assert set((tree / "modules").read_text().split()) - without_settings <= SETTINGS_MODULES

    settings_file.write_text("job_env: [FORWARDED]\nlease_s: never\n")
    with pytest.raises(subprocess.CalledProcessError) as caught:
        run(tree)
    assert caught.value.returncode == 2


def test_git_is_called_few_times(tree: Path) -> None:
    wrapper = tree.parent / "bin" / "git"
    wrapper.parent.mkdir()
    wrapper.write_text('#!/bin/sh\necho "$@" >>"${0%/*}/asked"\nPATH=${PATH#*:} exec git "$@"\n')
    wrapper.chmod(0o755)
    run(tree, f"{wrapper.parent}:{os.environ['PATH']}")
    calls = (wrapper.parent / "asked").read_text().splitlines()
    assert len(calls) <= GIT_CALLS_MAX, calls
