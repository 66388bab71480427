"""Moves a repository from the Actions of a real Gitea to a daemon, and back."""

import json
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from support.gitea import serve_gitea
from support.real_daemon import DaemonProcess, kill_on_exit, until
from testnet.test_gitea import SETTINGS, WAIT_S_MAX, WORKFLOWS, list_runs, push, run, wait_for_value

pytestmark = [pytest.mark.daemons, pytest.mark.needs_tool("gitea")]

STEPS = "runs-on: ubuntu-latest, steps: [{run: 'true'}]"
FILES = {
    "ci.yml": f"""
name: CI
on: pull_request
jobs:
  test: {{name: Unit tests,
    strategy: {{matrix: {{python: [old], os: [{{a: 1}}], include: [{{python: old, x: y}}]}}}}, {STEPS}}}
  fun: {{name: \U0001f680 Build, {STEPS}}}
""",
    "unnamed.yml": "on: pull_request\njobs: {a: {runs-on: ubuntu-latest, "
    "steps: [{run: 'test -n \"${{ secrets.GITEA_TOKEN }}\" && $GITEA_ACTIONS && test $GITHUB_ACTOR_ID = 1'}]}}",
    "call.yml": "name: Call\non: push\njobs: {outer: {name: Outer, uses: ./.github/workflows/called.yml}}",
    "called.yml": f"on: workflow_call\njobs: {{inner: {{name: Inner, {STEPS}}}}}",
    "release.yml": """
name: Release
on: {push: {branches: [main]}, schedule: [{cron: '0 0 29 2 *'}]}
jobs:
  publish:
    runs-on: ubuntu-latest
    steps: [{run: 'test "$KEY" = "${{ vars.REGION }}"', env: {KEY: "${{ secrets.KEY }}"}}]
""",
    "windows.yml": "name: Windows\non: push\njobs: {build: {runs-on: windows-latest, steps: [{run: 'exit 1'}]}}",
}
REQUIRED = [f"{name} (pull_request)" for name in ("CI / Unit tests (map[a:1], old, y)", "CI / \U0001f680 Build", "/ a")]


def test_plan_shadow_move_and_undo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    daemon = DaemonProcess(tmp_path / "one", settings=SETTINGS)
    init_coterie(daemon.data_dir, "team")
    with serve_gitea(has_actions=True) as gitea, kill_on_exit(daemon):
        for name, value in gitea.get_environment().items():
            monkeypatch.setenv(name, value)
        daemon.start().wait_until_ready()
        url, api, work = f"{gitea.url}/acme/app", "/repos/acme/app", gitea.create_repository("app", tmp_path / "app")
        first = push(work, {f"{WORKFLOWS}/{name}": text for name, text in FILES.items()})
        gitea.request("POST", f"{api}/actions/variables/REGION", {"value": "eu"})
        rule = {
            "rule_name": "main",
            "enable_push": True,
            "enable_status_check": True,
            "status_check_contexts": [name.replace("[a:1]", "*") for name in REQUIRED],
        }
        gitea.request("POST", f"{api}/branch_protections", rule)
        head = push(work, {"a": "1"}, "fix")
        number = gitea.open_pull_request("acme/app", "fix")
        # Gitea has no runner, so its own statuses show its names, and stay pending.
        until(lambda: gitea.get_statuses("acme/app", head), lambda found: set(REQUIRED) <= set(found), WAIT_S_MAX)

        def migrate(*options: str) -> dict:
            return json.loads(run(daemon, "repository", "migrate", url, "--json", *options))

        def list_released_by_gitea() -> list[str]:
            runs = gitea.request("GET", f"{api}/actions/runs")["workflow_runs"]
            return sorted(item["head_sha"] for item in runs if item["path"].startswith("release.yml"))

        plan = run(daemon, "repository", "migrate", url)
        assert "stays: no machine has the label windows-latest" in plan
        assert "coterie secret set KEY" in plan
        assert "GITEA_TOKEN" not in plan
        assert migrate("--shadow")["chosen"] == ["call.yml", "ci.yml", "release.yml", "unnamed.yml"]
        shadows = [daemon.wait_until_finished(item["run"], WAIT_S_MAX) for item in list_runs(daemon, "")]
        assert sorted(item["conclusion"] for item in shadows) == ["skipped", *["success"] * 3]
        skipped = next(item for item in shadows if item["conclusion"] == "skipped")
        assert "a shadow run skips jobs that need a secret" in skipped["jobs"][0]["reason"]
        assert set(gitea.get_statuses("acme/app", head).values()) == {"pending"}

        (tmp_path / "key").write_text("eu")
        run(daemon, "secret", "set", "KEY", "--file", str(tmp_path / "key"), "-r", url)
        daemon.run_command("repository", "migrate", url, "--move").assert_error(2, "--yes")
        moved = migrate("--move", "--yes")
        assert {item["forge_result"] for item in moved["comparisons"]} == {"queued"}
        assert "keeps the forge's results" in " ".join(moved["notes"])
        head = push(work, {"a": "3"}, "fix")
        wait_for_value(lambda: list(map(gitea.get_statuses("acme/app", head).get, REQUIRED)), ["success"] * 3)
        gitea.request("POST", f"{api}/pulls/{number}/merge", {"Do": "fast-forward-only"})
        names = "Release / publish (push)", "Call / Outer (push)", "Call / Outer / Inner (push)"
        wait_for_value(lambda: list(map(gitea.get_statuses("acme/app", head).get, names)), ["success"] * 3)

        assert "reset the forge's schedules" in migrate("--undo", "--yes")["changes"][0]
        last = push(work, {"a": "2"})
        wait_for_value(list_released_by_gitea, sorted((first, last)))
        migrate()  # it polls
        assert [item["is_shadow"] for item in list_runs(daemon, "Release")] == [True, False]

        gitea.request("PATCH", api, {"has_pull_requests": False, "has_releases": False})
        moved = migrate("--move", "--yes", "-w", "release.yml")
        assert [item["file"] for item in moved["workflows"] if item["mode"] == "moved"] == ["release.yml"]
        assert [note.partition(",")[0] for note in moved["notes"]] == ["the forge has unfinished runs of release.yml"]
