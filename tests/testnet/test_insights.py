"""A real daemon answers the daily questions in its commands, its pages, the Python client and the MCP tools."""

import json
from pathlib import Path

import pytest

from coterie import Client
from coterie.features.agents import tools
from support.browser import Browser
from support.dashboard_harness import find_accessibility_violations, run_daemon_with_dashboard
from support.git_repository import WorkTree
from support.real_daemon import DaemonProcess

pytestmark = [pytest.mark.daemons, pytest.mark.nightly]

RUN_S_MAX = 60.0
FILE = ".github/workflows/ci.yml"
CI = """
on: push
jobs:
  test:
    runs-on: ubuntu-latest
    steps:
      - run: |
          if [ ${{ github.run_attempt }} = 1 ]; then failure='<failure message="1 &lt;b&gt; 2">trace</failure>'; fi
          echo "<testsuite><testcase classname='cart' name='sum'>$failure</testcase></testsuite>" > junit.xml
          test -z "$failure"
  ship:
    needs: test
    runs-on: ubuntu-latest
    environment: {name: live, url: 'https://shop.test/'}
    steps: [{run: 'true'}]
"""
DEPLOY_AGAIN = """
    await page.getByRole("button", { name: "Deploy again", exact: true }).click();
    await page.getByRole("button", { name: "Yes, deploy again" }).click();
    await page.waitForURL(/runs/);
    await page.goto(page.url().split("/jobs/")[0]);
    await page.locator("section", { hasText: "Since the last deployment" }).getByText("is at").waitFor();
    return page.url().split("/runs/")[1].split("/")[0];
"""


def run_command(daemon: DaemonProcess, *arguments: str) -> str:
    result = daemon.run_command(*arguments)
    assert result.code == 0, result
    return result.stdout


def decide(daemon: DaemonProcess, run: str, *, reject: bool = False) -> None:
    daemon.wait_for_run(run, lambda run: any(job["approvers"] for job in run["jobs"]), RUN_S_MAX)
    daemon.client.post(f"/v1/workflows/{run}/approval", {"reject": reject})
    daemon.wait_until_finished(run, RUN_S_MAX)


def test_a_flaky_test_is_rerun_deployed_and_rolled_back(
    chromium: Browser, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tree = WorkTree.create(tmp_path / "shop")
    first = tree.commit({FILE: CI}, "First")
    with run_daemon_with_dashboard(tmp_path) as daemon:
        monkeypatch.setenv("COTERIE_SOCKET", str(daemon.socket))
        client = Client()
        daemon.client.put("/v1/environments/live", {"approvers": [daemon.client.status()["peer"]]})
        failed = daemon.submit(tree.directory / FILE)
        daemon.wait_until_finished(failed, RUN_S_MAX)
        status = run_command(daemon, "status", failed)
        assert 0 < status.index("cart > sum\n      1 <b> 2") < status.index("ship")
        rerun = client.rerun(failed, failed=True)
        decide(daemon, rerun.id)
        assert [test["name"] for test in rerun.flaky_tests()] == ["sum"]
        assert "|   ✗ cart > sum (flaky: failed 1 of 2 recent runs)" in tools.get_run(failed)
        second = tree.commit({FILE: CI.replace("= 1 ]", "= 0 ]")}, "Second")
        decide(daemon, daemon.submit(tree.directory / FILE), reject=True)
        decide(daemon, daemon.submit(tree.directory / FILE))
        document = json.loads(run_command(daemon, "list", "--deployments", "--json"))
        assert [item["commit"]["sha"] for item in document["environments"][0]["history"]] == [second, first]
        assert "https://shop.test/" in tools.get_repository()
        assert "  ship " in run_command(daemon, "list", "--timings", "--repo", "shop")

        query = f"?repository={document['repository']}"
        url = str(daemon.client.post("/v1/dashboard")["url"])
        assert (
            chromium.visit(url, "return page.locator('.item:has(.flaky) .message').innerText()", path=f"/runs/{failed}")
            == "1 <b> 2"
        )
        paths = [f"/runs/{rerun.id}", f"/deployments{query}", f"/timings{query}"]
        assert find_accessibility_violations(chromium, daemon, paths, ".flaky, .repository, .timings") == []
        url = str(daemon.client.post("/v1/dashboard")["url"])
        rollback = chromium.visit(url, DEPLOY_AGAIN, path=paths[1], width=390)
        assert f"live is at {second[:7]}" in run_command(daemon, "status", rollback)
        decide(daemon, rollback)
        current = client.deployments(document["repository"])["environments"][0]["current"]
        assert (current["run"], current["commit"]["sha"]) == (rollback, first)
