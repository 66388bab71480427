"""A real daemon records the durations of test files, divides them, and keeps that division for reruns."""

import json
import re
from pathlib import Path

import pytest

from coterie import Client
from support.browser import Browser
from support.dashboard_harness import find_accessibility_violations, run_daemon_with_dashboard
from support.git_repository import WorkTree
from support.real_daemon import DaemonProcess

pytestmark = pytest.mark.daemons

RUN_S_MAX = 180.0
FILE = ".github/workflows/ci.yml"
CALLER = "on: push\njobs: {call: {uses: ./.github/workflows/tests.yml}}"
CI = """
on: [push, workflow_call]
jobs:
  test:
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        shard: ${{ fromJSON(vars.SHARDS || '[1]') }}
    steps:
      - uses: actions/checkout@v5
      - run: sh runner.sh "$COTERIE_PYTEST_SKIP"
"""
RUNNER = """
echo '<testsuite>' > junit.xml
for file in *.py; do
  if grep -qsxF -e "--ignore=$(pwd -P)/$file" "$1"; then continue; fi
  read seconds passing_attempt < $file
  failure=; if [ $GITHUB_RUN_ATTEMPT -lt $passing_attempt ]; then failure='<failure message="no"/>'; fi
  if grep -q skip $file; then failure='<skipped/>'; fi
  echo "<testcase classname='${file%.py}' name='it' time='$seconds'>$failure</testcase>" >> junit.xml
  echo "ran $file"
done
echo '</testsuite>' >> junit.xml
! grep -q failure junit.xml
"""
FILES = {"runner.sh": RUNNER, "a.py": "9 1\n", "b.py": "5 1\n", "c.py": "3 1\n"}


def submit(daemon: DaemonProcess, tree: WorkTree, shards: str) -> str:
    result = daemon.run_command("workflow", "submit", tree.directory / FILE, "--json", "--var", f"SHARDS={shards}")
    assert result.code == 0, result.stderr
    return json.loads(result.stdout)["run"]


def list_files(daemon: DaemonProcess, run: str, status: str = "success") -> list[str]:
    """Return the initials of the files that each shard ran."""
    document = daemon.wait_until_finished(run, RUN_S_MAX)
    assert document["status"] == status, document
    shards = sorted(job["id"] for job in document["jobs"] if re.search(r"test \(\d\)$", job["id"]))
    logs = [daemon.run_command("logs", run, shard).stdout for shard in shards]
    return ["".join(re.findall(r"ran (\w)\.py", log)) for log in logs]


@pytest.mark.parametrize("workflow", [CI, pytest.param(CALLER, marks=pytest.mark.nightly)], ids=["own", "called"])
def test_a_rerun_keeps_its_division(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, workflow: str) -> None:
    tree = WorkTree.create(tmp_path / "shop")
    tree.commit({FILE: workflow, ".github/workflows/tests.yml": CI, **FILES}, "First")
    with run_daemon_with_dashboard(tmp_path) as daemon:
        monkeypatch.setenv("COTERIE_SOCKET", str(daemon.socket))
        assert list_files(daemon, submit(daemon, tree, "[1, 2]")) == ["abc", "abc"]
        tree.commit({"c.py": "3 2\n", "d.py": "1 1\n"}, "Second")
        failed = submit(daemon, tree, "[1, 2]")
        assert list_files(daemon, failed, "failure") == ["ad", "bcd"]
        tree.commit({"c.py": "99 1\n"}, "Third")
        assert list_files(daemon, submit(daemon, tree, "[1, 2, 3, 4]")) == ["ad", "bd", "cd", "cd"]
        assert list_files(daemon, Client().rerun(failed, failed=True).id) == ["ad", "bcd"]


@pytest.mark.parametrize("workflow", [CI, CALLER], ids=["own", "called"])
def test_a_new_skip_is_verified_once_by_a_visible_attempt(tmp_path: Path, workflow: str) -> None:
    tree = WorkTree.create(tmp_path / "shop")
    tree.commit({FILE: workflow, ".github/workflows/tests.yml": CI, **FILES}, "First")
    with run_daemon_with_dashboard(tmp_path) as daemon:
        assert list_files(daemon, submit(daemon, tree, "[1, 2]")) == ["abc", "abc"]
        tree.commit({"c.py": "3 1\nskip\n"}, "Second")
        run = submit(daemon, tree, "[1, 2]")
        assert list_files(daemon, run) == ["a", "abc"]
        assert "the shard skipped tests" in daemon.run_command("status", run).stdout
        assert list_files(daemon, submit(daemon, tree, "[1, 2]")) == ["a", "bc"]


@pytest.mark.nightly
def test_the_run_page_shows_the_shards_and_one_list(chromium: Browser, tmp_path: Path) -> None:
    tree = WorkTree.create(tmp_path / "shop")
    tree.commit({FILE: CI, **FILES, "a.py": "9 2\n"}, "First")
    with run_daemon_with_dashboard(tmp_path) as daemon:
        run = submit(daemon, tree, "[1, 2]")
        assert list_files(daemon, run, "failure") == ["abc", "abc"]
        url = str(daemon.client.post("/v1/dashboard")["url"])
        text = chromium.visit(url, "return page.locator('.tests article').innerText()", path=f"/runs/{run}")
        assert re.search(r"test: 2 shards\s+test \(1\) \d.* for 3 tests\s+test \(2\) \d.* for 3 tests", text), text
        assert text.count("it a") == 1, text
        assert find_accessibility_violations(chromium, daemon, [f"/runs/{run}"], ".shard") == []
