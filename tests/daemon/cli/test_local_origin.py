"""Tests that the sandboxed jobs of a local run can fetch from an origin that is a directory."""

import shutil
from pathlib import Path

import pytest

from support.checkout_harness import run_git
from support.cli_runner import run_command

pytestmark = pytest.mark.needs_tool("git-lfs")

WORKFLOW = """
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
        with: {lfs: true}
      - run: |
          test $(cat a.bin) = content
          git fetch origin other
"""


@pytest.mark.parametrize("origin", ["bare.git", "work", "linked"])
def test_a_job_gets_large_files_and_branches_from_the_origin(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, origin: str
) -> None:
    work = tmp_path / "work"
    run_git(tmp_path, "init", "-q", "-b", "main", "work")
    run_git(work, "lfs", "install", "--local")
    run_git(work, "lfs", "track", "*.bin")
    (work / "a.bin").write_text("content")
    (work / "ci.yml").write_text(WORKFLOW)
    run_git(work, "add", ".")
    run_git(work, "commit", "-qm", "large")
    run_git(work, "worktree", "add", "-q", "-b", "other", "../linked")
    run_git(tmp_path, "init", "-q", "--bare", "-b", "main", "bare.git")
    run_git(work, "push", "-q", "../bare.git", "main", "other", "--no-verify")
    shutil.copytree(work / ".git/lfs/objects", tmp_path / "bare.git/lfs/objects")
    monkeypatch.setenv("GIT_LFS_SKIP_SMUDGE", "1")
    run_git(tmp_path, "clone", "-q", origin, "clone")
    monkeypatch.chdir(tmp_path / "clone")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "none"))
    result = run_command(capsys, "run", "ci.yml")
    assert result.code == 0, result.out + result.err
