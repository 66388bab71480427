"""A job's lists of workflows and runs, when a real Gitea still runs one of the repository's workflows."""

import pytest

from coterie.app.init_and_join import init_coterie
from support.gitea import serve_gitea
from support.real_daemon import DaemonProcess, kill_on_exit, until
from testnet.test_gitea import SETTINGS, WAIT_S_MAX, WORKFLOWS, push, run, wait_for_run

pytestmark = [pytest.mark.daemons, *map(pytest.mark.needs_tool, ("gitea", "curl", "jq"))]

STAYING = "on: [push, issues]\njobs: {it: {runs-on: windows-latest, steps: [{run: dir}]}}"
LISTER = """
name: Lister
on: workflow_dispatch
permissions: {actions: read}
jobs:
  it:
    runs-on: ubuntu-latest
    steps:
      - run: |
          get() { curl -fsSH "Authorization: token ${{ github.token }}" "$GITHUB_API_URL/repos/acme/app/actions/$1"; }
          echo "IDs: $(get workflows | jq -c '[.workflows[].id | type]')"
          echo "all: $(get runs | jq .total_count)"
          echo "old: $(get 'runs?created=%3C2020-01-01' | jq .total_count)"
          echo "own: $(get "runs?actor=$GITHUB_ACTOR" | jq .total_count)"
"""


def test_the_lists_have_the_types_and_the_filters_of_github(tmp_path) -> None:
    with serve_gitea(has_actions=True) as gitea:
        work = gitea.create_repository("app", tmp_path / "work")
        push(work, {f"{WORKFLOWS}/staying.yml": STAYING, f"{WORKFLOWS}/lister.yml": LISTER})
        until(lambda: gitea.request("GET", "/repos/acme/app/actions/runs")["total_count"], bool, WAIT_S_MAX)
        daemon = DaemonProcess(tmp_path / "one", settings=SETTINGS, env=gitea.get_environment())
        init_coterie(daemon.data_dir, "team")
        with kill_on_exit(daemon):
            daemon.start().wait_until_ready()
            run(daemon, "repository", "migrate", f"{gitea.url}/acme/app", "--move", "--yes")
            run(daemon, "trigger", "workflow_dispatch", "-w", "lister")
            log = run(daemon, "logs", wait_for_run(daemon, "Lister", 1)["run"])
    assert 'IDs: ["number","number"]' in log
    assert "all: 2" in log
    assert "old: 0" in log
    assert "own: 1" in log
