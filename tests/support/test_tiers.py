"""Tests that every required test runs in exactly one tier, and that the fast tier needs nothing of the machine."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from support.node_packages import install_node_packages, install_python_program
from support.real_daemon import DaemonProcess
from support.tools import require_sandbox, require_tool, run_privileged

ROOT = Path(__file__).parents[2]
SAMPLES = """
import pytest, trio

def test_unmarked_skip():
    pytest.skip("no such device")

@pytest.mark.system
def test_marked_skip():
    pytest.skip("no such device")

async def wait_for_nothing():
    await trio.sleep_forever()

@pytest.mark.timeout(2)
def test_hang():
    trio.run(wait_for_nothing)
"""


def run_pytest(*arguments: str, cwd: Path = ROOT) -> subprocess.CompletedProcess[str]:
    env = {**os.environ, "PYTEST_ADDOPTS": "", "PYTHONPATH": str(ROOT / "tests")}
    command = [sys.executable, "-m", "pytest", "-q", *arguments]
    return subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, check=False)


def collect(*options: str) -> list[str]:
    result = run_pytest("--collect-only", *options)
    assert result.returncode == 0, result.stdout + result.stderr
    return [line for line in result.stdout.splitlines() if "::" in line]


def list_tiers(target: str) -> list[str]:
    """Return the `--tier` of each test run that a target of the Makefile starts."""
    recipe = subprocess.check_output(["make", "--dry-run", target], cwd=ROOT, text=True)
    return re.findall(r"--dist .*--tier (\w+)", recipe)


@pytest.mark.slow
def test_make_test_full_runs_every_required_test_once() -> None:
    selected = [test for tier in list_tiers("test-full") for test in collect("--tier", tier)]
    assert len(selected) > 10_000
    assert sorted(selected) == sorted(collect())


def test_ci_runs_the_tiers_of_make_test_full() -> None:
    targets = re.findall(r"^(?:\.ci/as-user|make) .* (test\S*)$", (ROOT / ".ci/run").read_text(), re.MULTILINE)
    assert [tier for target in targets for tier in list_tiers(target)] == ["fast", "slow"]


@pytest.mark.parametrize(
    ("use", "marker"),
    [
        (lambda _: require_tool("sh"), "system"),
        (lambda _: install_node_packages("absent@1.0.0"), "system"),
        (lambda _: install_python_program("absent==1", "absent"), "system"),
        (lambda _: run_privileged("true"), "system"),
        (lambda _: require_sandbox(), "needs_sandbox"),
        (lambda directory: DaemonProcess(directory / "one").start(), "daemons"),
    ],
)
def test_helpers_refuse_an_unmarked_test(use, marker: str, tmp_path: Path) -> None:
    with pytest.raises(pytest.fail.Exception, match=f"mark it with @pytest.mark.{marker}"):
        use(tmp_path)


@pytest.mark.slow
def test_an_unmarked_skip_fails_and_a_hang_shows_its_tasks(tmp_path: Path) -> None:
    (tmp_path / "test_samples.py").write_text(SAMPLES)
    output = run_pytest("-p", "support.tiers", "-p", "support.timeouts", cwd=tmp_path).stdout
    assert "2 failed, 1 skipped" in output
    assert "FAILED test_samples.py::test_unmarked_skip" in output
    assert re.search(r"Stack of the task \S*wait_for_nothing:\n.*\n +await trio.sleep_forever", output), output
