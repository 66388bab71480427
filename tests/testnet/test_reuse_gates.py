"""No deployment rests on a reused result, with a real daemon and a bare repository."""

import json
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from support.git_repository import WorkTree
from support.real_daemon import DaemonProcess, kill_on_exit
from testnet.test_gitea import SETTINGS, WORKFLOWS, push, run, wait_for_run

pytestmark = pytest.mark.daemons

JOB = "runs-on: ubuntu-latest, steps: [{run: 'true'}]"
FILES = {
    f"{WORKFLOWS}/ci.yml": f"""
name: CI
on: push
jobs:
  lint: {{{JOB}}}
  plan: {{{JOB}, outputs: {{matrix: '[1]'}}}}
  test: {{{JOB}, needs: plan, strategy: {{matrix: {{n: "${{{{ fromJSON(needs.plan.outputs.matrix) }}}}"}}}}}}
  check: {{uses: ./{WORKFLOWS}/check.yml}}
  deploy: {{uses: ./{WORKFLOWS}/deploy.yml, needs: [test, check], if: always()}}
""",
    f"{WORKFLOWS}/check.yml": f"on: workflow_call\njobs: {{it: {{{JOB}}}}}",
    f"{WORKFLOWS}/deploy.yml": f"on: workflow_call\njobs: {{it: {{{JOB}, environment: production}}}}",
}


def build_follower(name: str, followed: str, job: str = "") -> dict[str, str]:
    trigger = f"{{workflow_run: {{workflows: [{followed}], types: [completed], branches: [main]}}}}"
    return {f"{WORKFLOWS}/{name}.yml": f"name: {name}\non: {trigger}\njobs: {{it: {{{JOB}, {job}}}}}"}


def test_gates_always_run(tmp_path: Path) -> None:
    daemon, work = DaemonProcess(tmp_path / "one", settings=SETTINGS), WorkTree.create(tmp_path / "work")
    work.git("init", "--quiet", "--bare", "--initial-branch=main", remote := str(tmp_path / "app.git"))
    work.git("remote", "add", "origin", remote)
    push(work, {"code": "0"})

    def merge(number: int, files: dict[str, str]) -> dict:
        work.git("checkout", "--quiet", "-B", branch := f"topic{number}")
        push(work, files, branch)
        daemon.wait_for_run(wait_for_run(daemon, "CI", number)["run"], lambda it: it["finality"] == "final")
        work.git("checkout", "--quiet", "main")
        work.git("merge", "--quiet", "--no-ff", "--no-edit", branch)
        work.git("push", "--quiet", "origin", "main")
        return wait_for_run(daemon, "CI", number + 1)

    def get_notes(document: dict) -> dict[str, str]:
        return {job["id"]: job["reuse_note"] for job in document["jobs"]}

    with kill_on_exit(daemon):
        init_coterie(daemon.data_dir, "team")
        daemon.start()
        daemon.wait_until_ready()
        run(daemon, "repository", "add", remote, "--reuse-results")
        first = merge(1, FILES | build_follower("report", "CI"))
        gates = [job for job, note in get_notes(first).items() if note.endswith("it gates the privileged job deploy")]
        assert sorted(gates) == ["check / it", "plan", "test (1)"], get_notes(first)
        assert (first["status"], [job["id"] for job in first["jobs"] if job["reused_from"]]) == ("success", ["lint"])
        wait_for_run(daemon, "report", 1)

        second = merge(3, build_follower("release", "report", "environment: production"))
        assert get_notes(second)["lint"].endswith(f"job it of {WORKFLOWS}/release.yml, through workflow_run")
        assert wait_for_run(daemon, "release", 1)["status"] == "success"

        # This keeps the result of `lint`, which has become a gate since it was reused.
        rerun = json.loads(run(daemon, "rerun", first["run"], "--job", "plan", "--json"))["run"]
        [refused] = wait_for_run(daemon, "release", 2)["jobs"]
        assert (refused["status"], "the job lint of run" in refused["reason"]) == ("failure", True)
        assert get_notes(json.loads(run(daemon, "status", rerun, "--json")))["lint"] == get_notes(first)["lint"]
