"""Tests which jobs `workflow run --resume` reuses and which it runs again."""

from pathlib import Path

import pytest

from support.cli_runner import CliResult, run_command

pytestmark = pytest.mark.slow

CI = """
on: push
jobs:
  lint:
    runs-on: ubuntu-latest
    steps:
      - {run: "echo lint >>$LOG; echo fine >found.txt"}
      - {uses: actions/upload-artifact@v4, with: {name: lint, path: found.txt}}
  test: {runs-on: ubuntu-latest, steps: [{run: "echo test >>$LOG; [ -e $LOG.go ]"}]}
  report:
    {needs: test, if: always(), runs-on: ubuntu-latest, steps: [{run: "echo report ${{ needs.test.result }} >>$LOG"}]}
  notice: {needs: report, if: always(), runs-on: ubuntu-latest, steps: [{run: "echo notice >>$LOG"}]}
  pages: {needs: lint, runs-on: ubuntu-latest, steps: [{run: "echo pages >>$LOG"}]}
"""


@pytest.fixture
def log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "ci.yml").write_text(CI)
    return tmp_path / "log"


def run(capsys: pytest.CaptureFixture[str], *arguments: str) -> CliResult:
    return run_command(capsys, "workflow", "run", *arguments)


def take_log_lines(log: Path) -> list[str]:
    """Return the lines that steps wrote since the last call."""
    lines = sorted(log.read_text().splitlines())
    log.unlink()
    return lines


def test_resume_reruns_dependents_of_a_rerun_job(log: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = str(log.parent / "ci.yml")
    assert run(capsys, file, "--isolation", "host", "--env", f"LOG={log}").code == 1
    assert take_log_lines(log) == ["lint", "notice", "pages", "report failure", "test"]
    planned = run(capsys, "--resume", "last", "--dry-run", "--json").json()["jobs"]
    assert {job["id"] for job in planned if job["runs"]} == {"test", "report", "notice"}
    Path(f"{log}.go").touch()
    assert run(capsys, "--resume", "last").code == 0
    assert take_log_lines(log) == ["notice", "report success", "test"]


def test_resume_extracts_artifacts_of_a_successful_run(
    log: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    Path(f"{log}.go").touch()
    assert run(capsys, str(log.parent / "ci.yml"), "--isolation", "host", "--env", f"LOG={log}").code == 0
    resumed = run(capsys, "--resume", "last", "--artifacts", str(tmp_path / "out"), "--json")
    assert (resumed.code, resumed.json()["status"]) == (0, "success")
    assert (tmp_path / "out" / "lint" / "found.txt").read_text() == "fine\n"


def test_rerun_job_replaces_its_artifact(log: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "twice.yml").write_text("""
on: push
jobs:
  build:
    runs-on: ubuntu-latest
    steps:
      - run: "[ -e $LOG.go ] && echo second >found.txt || echo first >found.txt"
      - {uses: actions/upload-artifact@v4, with: {name: found, path: found.txt}}
      - run: "[ -e $LOG.go ]"
""")
    assert run(capsys, str(tmp_path / "twice.yml"), "--isolation", "host", "--env", f"LOG={log}").code == 1
    Path(f"{log}.go").touch()
    assert run(capsys, "--resume", "last", "--artifacts", str(tmp_path / "out")).code == 0
    assert (tmp_path / "out" / "found" / "found.txt").read_text() == "second\n"
