"""Tests that `coterie workflow run` loads and starts little around a short job: people wait for that."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

CI = """
on: push
jobs:
  greet: {runs-on: ubuntu-latest, steps: [{run: echo hello}]}
"""
NOT_FOR_SCRIPTS = (
    "coterie.app.app",
    "coterie.runner.actions.action_step",
    "coterie.runner.containers.factory",
    "coterie.runner.service",
    "coterie.settings.settings",
    "coterie.source.tree",
    "coterie_protocols.clock.ops",
    "coterie_protocols.effects",
    "coterie_protocols.identity",
    "coterie_protocols.scheduling.state",
    "coterie_protocols.workflow.environments",
    *("asyncio", "httpx", "jsonschema", "libipld", "libp2p", "nacl", "pydantic", "rich", "sqlite3", "structlog"),
)
"""A run on this machine has no clock and no members, and a job of scripts has neither actions nor containers."""
PROGRAM = """
import atexit, sys
atexit.register(lambda: print(*sys.modules, file=open("modules", "w")))
from coterie.cli.main import main
main(["workflow", "run"])
"""
GITS_MAX = 5


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    tree = tmp_path / "tree"
    (tree / ".github" / "workflows").mkdir(parents=True)
    (tree / ".github" / "workflows" / "ci.yml").write_text(CI)
    subprocess.run(["git", "init", "-q"], cwd=tree, check=True)
    return tree


def run(tree: Path, path: str = os.environ["PATH"]) -> None:
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("COTERIE_")}
    environment = {**inherited, "PATH": path, "XDG_STATE_HOME": str(tree.parent / "state")}
    subprocess.run([sys.executable, "-c", PROGRAM], cwd=tree, env=environment, check=True, stdout=subprocess.DEVNULL)


def test_a_job_of_scripts_loads_nothing_that_it_has_no_use_for(tree: Path) -> None:
    run(tree)
    loaded = set((tree / "modules").read_text().split())
    assert "coterie.runner.steps.script_step" in loaded
    assert loaded.isdisjoint(NOT_FOR_SCRIPTS), loaded.intersection(NOT_FOR_SCRIPTS)


def test_git_is_asked_few_questions(tree: Path) -> None:
    counting = tree.parent / "bin" / "git"
    counting.parent.mkdir()
    counting.write_text('#!/bin/sh\necho "$@" >>"${0%/*}/asked"\nPATH=${PATH#*:} exec git "$@"\n')
    counting.chmod(0o755)
    run(tree, f"{counting.parent}:{os.environ['PATH']}")
    asked = (counting.parent / "asked").read_text().splitlines()
    assert len(asked) <= GITS_MAX, asked
