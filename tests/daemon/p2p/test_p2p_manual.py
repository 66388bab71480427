"""The examples in docs/p2p.md run as they stand there."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from coterie import p2p
from support.real_daemon import make_isolated_env

ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs/p2p.md").read_text()
PYTHON = dict(re.findall(r"```python\n# (\S+\.py)\n(.*?)```", PAGE, re.DOTALL))
SHELL = re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)
PRINTED = {"scrape.py": "completed\n", "worker.py": "doing Page 1\n"}


def ran(command: list[str], folder: Path) -> str:
    """Runs a command as on a machine without a daemon, and returns its output."""
    seen = make_isolated_env(folder)
    path = f"{Path(sys.executable).parent}{os.pathsep}{seen['PATH']}"
    seen |= {"COTERIE_SOCKET": str(folder / "none"), "P2P_DATA_DIR": str(folder / "kept"), "PATH": path}
    done = subprocess.run(command, cwd=folder, env=seen, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("name", PYTHON)
def test_an_example_in_python_does_what_it_says(name: str, tmp_path: Path) -> None:
    (tmp_path / name).write_text(PYTHON[name])
    (tmp_path / "scrape.yml").write_text("on: push\njobs: {a: {runs-on: x, steps: [{run: a}]}}\n")
    assert ran([sys.executable, "-W", "error", name], tmp_path) == PRINTED[name]


def test_the_example_in_a_shell_does_what_it_says(tmp_path: Path) -> None:
    (example,) = SHELL
    assert ran(["sh", "-euc", example + "coterie p2p-workflow status --json"], tmp_path).startswith("page-1\n{")


def test_the_page_lists_every_name() -> None:
    told = set(re.findall(r"`(\w+)`", PAGE))
    missing = {name for name in p2p.__all__ if name not in told and not name.startswith("p2p_")}
    assert missing <= {"calculate_hamming_distance"}
