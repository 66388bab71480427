"""Tests that the README demo tells the story of a failover on one screen, and cleans up after itself."""

import os
import re
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from testnet import demo

pytestmark = pytest.mark.daemons


@pytest.mark.smoke
def test_demo(tmp_path: Path) -> None:
    environ = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "TMPDIR": str(tmp_path)}
    # The daemons probe Podman if it is installed, and its files are not the demo's.
    environ |= {name: os.environ[name] for name in ("XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_RUNTIME_DIR")}
    ended = subprocess.run([sys.executable, demo.__file__], env=environ, capture_output=True, text=True, check=False)
    output = ended.stdout + ended.stderr
    assert ended.returncode == 0, output

    assert "peer-1, peer-2 and peer-3 found each other" in output
    assert re.search(r"prepare +peer-\d, .*nearest", output), output
    [victim] = re.findall(r"(peer-\d) was killed", output)
    survivors = sorted({"peer-1", "peer-2", "peer-3"} - {victim})
    assert re.search(rf"simulate +({'|'.join(survivors)}) took over", output), output
    [first_round] = re.findall(r"continued from its saved state, at round (\d+)", output)
    assert int(first_round) > 3
    assert "All 6 jobs succeeded, and the result is final" in output
    assert f"clocks of {' and '.join(survivors)} agree" in output

    rows = output.splitlines()
    assert len(rows) <= 30, output
    assert max(map(len, rows)) <= 100, output
    assert output.count("Weaker sandbox") <= 1
    assert rows[-1].endswith("coterie testnet up")

    assert list(tmp_path.iterdir()) == []
    commands = [str(process.info["cmdline"]) for process in psutil.process_iter(["cmdline"])]
    assert [command for command in commands if str(tmp_path) in command] == []


def test_a_failure_shows_the_logs_of_the_job_and_the_daemons(tmp_path: Path, capsys: pytest.CaptureFixture) -> None:
    workflow = tmp_path / "broken.yml"
    workflow.write_text("on: push\njobs: {simulate: {runs-on: linux, steps: [{run: 'echo cause $((6 * 7)); false'}]}}")
    assert demo.main(workflow) == 1
    output = capsys.readouterr().out
    assert "cause 42" in output
    assert "The end of the log of peer-3" in output
    assert "The demo failed: the run ended with the status failure" in output
    assert "Next" not in output
