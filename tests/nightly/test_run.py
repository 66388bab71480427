"""Tests how `make nightly` divides its budget and judges its parts."""

import subprocess
import sys
from pathlib import Path

import pytest

from nightly import run
from nightly.run import Command, Part, Result, run_part, run_parts

TESTS = """
import pytest
def test_good(): pass
def test_second(): assert {passes}
def test_slow(): raise KeyboardInterrupt
def test_last(): pass
"""


def make_part(name: str, share: int, obstacle: str = "") -> Part:
    return Part(name, share, lambda _: Command(()), obstacle=obstacle)


def test_unused_time_goes_to_later_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    now, granted = [0.0], {}

    def use_half(part: Part, work_s: float) -> Result:
        granted[part.name] = work_s + run.STOP_S_MAX
        now[0] += granted[part.name] / 2
        return Result(part.name, "finished", "")

    monkeypatch.setattr(run, "run_part", use_half)
    monkeypatch.setattr(run.time, "monotonic", lambda: now[0])
    parts = [make_part("tiny", 1), make_part("a", 50), make_part("absent", 99, "No Python."), make_part("b", 50)]
    statuses = [result.status for result in run_parts(parts, 1000)]
    assert statuses == ["not run", "finished", "not run", "finished"]
    assert granted == {"a": 500, "b": 750}


@pytest.mark.parametrize(("code", "status"), [(0, "finished"), (3, "FAILED")])
def test_exit_code_decides_for_a_part_that_ends_by_itself(code: int, status: str) -> None:
    assert run_part(Part("part", 1, lambda _: Command(("sh", "-c", f"exit {code}"))), 60).status == status


def test_part_is_interrupted_at_its_deadline() -> None:
    assert run_part(Part("part", 1, lambda _: Command(("sleep", "600"))), 0).status == "out of time"


@pytest.mark.slow
@pytest.mark.parametrize(("passes", "status"), [(True, "out of time"), (False, "FAILED")])
def test_interruption_hides_no_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, passes: bool, status: str
) -> None:
    (tmp_path / "test_it.py").write_text(TESTS.format(passes=passes))
    program = "import pytest, nightly.plugin as it; pytest.main(['-q', %r], [it.ProgressPlugin()])"
    env = {"PYTHONPATH": str(run.ROOT / "tests"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""}
    command = Command((sys.executable, "-c", program % str(tmp_path)), env)

    def reach_deadline_in_third_test(process: "subprocess.Popen[bytes]", _: float) -> None:
        process.wait()

    monkeypatch.setattr(run, "_wait", reach_deadline_in_third_test)
    monkeypatch.setattr(run, "_interrupt", lambda process: process.returncode)
    result = run_part(Part("part", 1, lambda _: command), 120)
    assert result.status == status
    assert f"{1 + passes} passed, {1 - passes} failed, 0 skipped, 1 interrupted, 1 not reached" in result.detail
