"""Tests environment protection rules on real daemons: branch restrictions and approvals."""

from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie.client.calls.client import Document
from support.git_repository import WorkTree
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons

RUN_S_MAX = 120.0
OFFLINE_SETTINGS = {"public_network": False, "local_discovery": False, "port_mapping": False}
CI = """
on: push
jobs:
  test: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}
  deploy:
    needs: test
    runs-on: ubuntu-latest
    environment: production
    steps: [{run: 'echo "the key has ${#KEY} characters"', env: {KEY: "${{ secrets.KEY }}"}}]
  report: {needs: deploy, if: always(), runs-on: ubuntu-latest, steps: [{run: 'echo "${{ needs.deploy.result }}"'}]}
"""


def wait_for_push_run(daemon: DaemonProcess, commit: str) -> str:
    """Wait for the run that a commit triggered and return its ID."""

    def find_runs() -> list[str]:
        runs: list[Document] = daemon.client.runs(100)["runs"]
        return [run["run"] for run in runs if str(run["occasion"]).endswith(commit)]

    (run,) = until(find_runs, bool, RUN_S_MAX)
    return str(run)


def get_job_results(run: Document) -> dict[str, tuple[str, str]]:
    return {job["job"]: (job["status"], job["reason"]) for job in run["jobs"]}


def needs_approval(run: Document) -> bool:
    return any(job["approvers"] for job in run["jobs"])


def test_production_requires_main_and_an_approval(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "app")
    work.commit({".github/workflows/ci.yml": CI}, "first")
    (tmp_path / "key").write_text("hunter2")
    init_coterie(tmp_path / "shop", "shop")
    shop, anna = (DaemonProcess(tmp_path / name, settings=OFFLINE_SETTINGS) for name in ("shop", "anna"))
    with kill_on_exit(shop, anna):
        shop.start().wait_until_ready()
        token = shop.client.invite({"roles": ["work"], "uses": 1, "valid_s": 600.0})["token"]
        join(tmp_path / "anna", token, "anna", (), 2)
        anna.start().wait_until_ready()
        until(shop.client.status, lambda it: it["connected"] == 1, RUN_S_MAX)
        for command in (
            ("secret", "set", "KEY", "--environment", "production", "--file", tmp_path / "key"),
            ("environment", "set", "production", "--branch", "main", "--approver", "anna"),
            ("repository", "watch", work.directory),
        ):
            result = shop.run_command(*command)
            assert result.code == 0, result.stderr

        work.git("checkout", "--quiet", "-b", "side")
        side = shop.wait_until_finished(wait_for_push_run(shop, work.commit({"a": "1"}, "on the side")), RUN_S_MAX)
        status, reason = get_job_results(side)["deploy"]
        assert (status, "restricted to the branch main" in reason) == ("failure", True), reason
        assert shop.run_command("workflow", "logs", side["run"], "report").stdout.rstrip().endswith("failure")
        assert "the key has" not in shop.run_command("workflow", "logs", side["run"], "deploy").stdout

        work.git("checkout", "--quiet", "main")
        run = wait_for_push_run(shop, work.commit({"a": "2"}, "on main"))
        shop.wait_for_run(run, needs_approval, RUN_S_MAX)
        shop.run_command("workflow", "approve", run).assert_error(4, "only anna")
        anna.wait_for_run(run, needs_approval, RUN_S_MAX)
        assert f"coterie approve {run[:12]}" in anna.run_command("status").stdout
        assert anna.run_command("workflow", "approve", run, "--comment", "fine").code == 0
        approved = shop.wait_until_finished(run, RUN_S_MAX)
        assert (approved["status"], approved["jobs"][1]["approval"]) == ("success", "anna approved: fine")
        assert "the key has 7 characters" in shop.run_command("workflow", "logs", run, "deploy").stdout

        run = wait_for_push_run(shop, work.commit({"a": "3"}, "on main again"))
        anna.wait_for_run(run, needs_approval, RUN_S_MAX)
        assert anna.run_command("workflow", "approve", run, "--reject", "--comment", "not today").code == 0
        rejected = shop.wait_until_finished(run, RUN_S_MAX)
        assert get_job_results(rejected)["deploy"] == ("failure", "rejected: not today")
        assert get_job_results(rejected)["report"][0] == "success"
        logs = shop.run_command("workflow", "logs", run, "deploy")
        assert (logs.code, "never ran: rejected: not today" in logs.stderr) == (5, True), logs.stderr
        shop.assert_store_valid()
