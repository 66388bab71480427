"""Tests that the examples in docs/guides/p2p.md run as written."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from coterie import p2p
from support.real_daemon import make_isolated_env

ROOT = Path(__file__).resolve().parents[3]
MANUAL = (ROOT / "docs/guides/p2p.md").read_text()
PYTHON = dict(re.findall(r"```python\n# (\S+\.py)\n(.*?)```", MANUAL, re.DOTALL))
SHELL = re.findall(r"```sh\n(.*?)```", MANUAL, re.DOTALL)
PRINTED = {"scrape.py": "completed\n", "worker.py": "doing Page 1\n", "steps.py": "42\n"}


def run_example(command: list[str], directory: Path) -> str:
    """Run a command with no daemon available, and return its output."""
    environment = make_isolated_env(directory)
    path = f"{Path(sys.executable).parent}{os.pathsep}{environment['PATH']}"
    environment |= {"COTERIE_SOCKET": str(directory / "none"), "P2P_DATA_DIR": str(directory / "kept"), "PATH": path}
    process = subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, timeout=60, check=False
    )
    assert process.returncode == 0, process.stderr
    return process.stdout


@pytest.mark.slow
@pytest.mark.parametrize("name", PYTHON)
def test_python_example_prints_the_expected_output(name: str, tmp_path: Path) -> None:
    (tmp_path / name).write_text(PYTHON[name])
    (tmp_path / "scrape.yml").write_text("on: push\njobs: {a: {runs-on: x, steps: [{run: a}]}}\n")
    assert run_example([sys.executable, "-W", "error", name], tmp_path) == PRINTED[name]


@pytest.mark.slow
def test_shell_example_prints_the_expected_output(tmp_path: Path) -> None:
    (example,) = SHELL
    assert run_example(["sh", "-euc", example + "coterie p2p-workflow status --json"], tmp_path).startswith("page-1\n{")


def test_manual_lists_every_name() -> None:
    documented = set(re.findall(r"`(\w+)`", MANUAL))
    missing = {name for name in p2p.__all__ if name not in documented and not name.startswith("p2p_")}
    assert missing <= {"calculate_hamming_distance"}
