"""NixOS has almost no programs in /usr/bin, and its PATH leads through a symbolic link in /run."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

LIKE_NIXOS = """
mount --bind /dev/null /usr/bin/touch
mount -t tmpfs tmpfs /run
ln -s /usr /run/current-system
PATH=/run/current-system/bin exec "$@"
"""


@pytest.mark.skipif(os.geteuid() != 0, reason="mounting requires root")
def test_a_job_runs_in_the_full_sandbox(tmp_path: Path) -> None:
    (project := tmp_path / "project").mkdir()
    step = 'test "$(printenv HOME)" = /home/runner'
    (project / "ci.yml").write_text(f"on: push\njobs: {{a: {{runs-on: ubuntu-latest, steps: [run: {step}]}}}}")
    state = {"XDG_STATE_HOME": "state", "COTERIE_DATA_DIR": "data", "COTERIE_SOCKET": "socket"}
    env = {**os.environ, **{name: str(tmp_path / path) for name, path in state.items()}, "COTERIE_ISOLATION": "auto"}
    command = ["unshare", "--mount", "sh", "-ec", LIKE_NIXOS, "-", sys.executable, "-m", "coterie", "run", "ci.yml"]
    result = subprocess.run(command, cwd=project, env=env, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
