"""What the jobs of a repository get of its earlier runs, with the fake GitHub, the real `gh` and two daemons."""

import json
import re
from dataclasses import dataclass
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from support.fake_forge.apps import create_app
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.git_repository import WorkTree
from support.real_daemon import DaemonProcess, kill_on_exit, until
from testnet.test_gitea import SETTINGS, WAIT_S_MAX, WORKFLOWS, list_runs, push, run, wait_for_run

pytestmark = [pytest.mark.daemons, pytest.mark.needs_tool("gh")]

GUIDE = (Path(__file__).parents[2] / "docs" / "guides" / "earlier-runs.md").read_text()
[TALLY] = re.findall(r"```yaml\n(.*?)```", GUIDE, re.DOTALL)
SCRIPT = """
name: %s
on: {workflow_dispatch: {inputs: {script: {}}}}
permissions: {actions: %s}
env: {GH_TOKEN: "${{ github.token }}", GH_REPO: "${{ github.repository }}"}
jobs:
  it:
    runs-on: worker
    steps:
      - run: touch file
      - {uses: actions/cache/save@v4, with: {path: file, key: "own-${{ github.run_id }}"}}
      - run: |
          expect() { [[ $(cat) = *"$1"* ]]; }
          set -x; ${{ inputs.script }}
"""
DOWNLOADER = """
on: {workflow_dispatch: {inputs: {id: {}}}}
jobs:
  allowed:
    runs-on: worker
    permissions: {actions: read}
    steps: &steps
      - uses: actions/download-artifact@v4
        with: {run-id: "${{ inputs.id }}", github-token: "${{ github.token }}"}
        continue-on-error: true
      - run: echo id=$GITHUB_RUN_ID
  denied: {runs-on: worker, permissions: {}, steps: *steps}
"""
RELAY_RACE = """
name: Race
on: {workflow_dispatch: {inputs: {id: {}}}}
permissions: {actions: write}
env: {GH_TOKEN: "${{ github.token }}", GH_REPO: "${{ github.repository }}"}
jobs:
  first:
    if: inputs.id == 'none'
    runs-on: worker
    steps:
      - run: echo handed over >baton
      - {uses: actions/upload-artifact@v4, with: {name: part, path: baton}}
      - {uses: actions/upload-artifact/merge@v4, with: {name: baton, delete-merged: true}}
      - run: |
          gh api repos/$GH_REPO/actions/workflows/race.yml/dispatches -H 'X-GitHub-Api-Version: 2026-03-10' \\
            -f ref=main -f "inputs[id]=$GITHUB_RUN_ID" | grep workflow_run_id
          until gh run list --status completed --json name | grep -q Race; do sleep 1; done
  second:
    if: inputs.id != 'none'
    runs-on: server
    steps:
      - uses: actions/download-artifact@v4
        with: {name: baton, path: by-action, run-id: "${{ inputs.id }}", github-token: "${{ github.token }}"}
      - run: gh run download --name baton --dir by-gh && grep -r . by-*
      - run: test "$(gh api repos/$GH_REPO/actions/artifacts --jq '.artifacts[].name')" = baton
"""
COUNTER = """
name: %s
on: [push, pull_request]
permissions: {contents: read%s}
jobs:
  count:
    runs-on: ubuntu-latest
    steps:
      - {uses: coterie/state@v1, with: {path: data, name: visits}}
      - run: echo >>data/lines; echo "visit $(wc -l <data/lines)"
      - run: |
          curl -sS -H "Authorization: token ${{ github.token }}" -d '{"ref": "main"}' \\
            "$GITHUB_API_URL/repos/$GITHUB_REPOSITORY/actions/workflows/it.yml/dispatches"
  volume:
    runs-on: volume-disk
    steps: [{run: 'echo "$GITHUB_WORKFLOW $GITHUB_REF" >>"$COTERIE_VOLUME_DISK/users"'}]
"""


@dataclass
class Team:
    directory: Path
    github: FakeForge
    server: DaemonProcess
    worker: DaemonProcess

    def create(self, name: str, **workflows: str) -> str:
        """Create a repository, and return its URL. `gh` needs these variables for any host but github.com."""
        env = f'GH_HOST: "{self.github.url.removeprefix("http://")}", GH_ENTERPRISE_TOKEN:'
        files = {f"{WORKFLOWS}/{file}.yml": text.replace("GH_TOKEN:", env) for file, text in workflows.items()}
        with self.github.changed:
            self.github.state.push(f"acme/{name}", {"README": "", **files}, private=True)
        return f"{self.github.url}/acme/{name}"

    def clone(self, name: str) -> WorkTree:
        url = self.github.url.replace("://", "://ada:token@")
        WorkTree(self.directory).git("clone", "--quiet", f"{url}/acme/{name}.git")
        return WorkTree(self.directory / name)

    def notice(self, name: str) -> None:
        with self.github.changed:
            self.github.state.repos[f"acme/{name}"].pushed_at += 100

    def read_log(self, document: dict) -> str:
        status = self.server.wait_until_finished(document["run"], WAIT_S_MAX)["status"]
        log = run(self.server, "logs", document["run"])
        assert status == "success", log
        return log

    def dispatch(self, workflow: str, value: str, *options: str) -> str:
        output = run(self.server, "trigger", "workflow_dispatch", "-w", workflow, "--input", value, "--json", *options)
        return self.read_log(json.loads(output)["outcomes"][0])

    def wait_for_count(self, workflow: str, number: int) -> str:
        """Return the log of the job `count`. The other job may wait forever."""
        runs = until(lambda: list_runs(self.server, workflow), lambda found: len(found) >= number, WAIT_S_MAX)
        id_ = runs[number - 1]["run"]
        self.server.wait_for_run(id_, lambda it: it["jobs"][0]["status"] == "success", WAIT_S_MAX)
        return run(self.server, "logs", id_, "count")


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    top = tmp_path_factory.mktemp("earlier")
    (top / "disk").mkdir()
    with serve_forge(FakeForge()) as github:
        github.state.git_root = top / "git"
        settings = {**SETTINGS, "container_engine": "none", "action_url": "", "isolation": "host"}
        settings |= {"untrusted_isolation": "standard"}
        volumes = {"disk": {"path": str(top / "disk"), "write": "*/*"}}
        server = DaemonProcess(top / "server", settings=settings | {"labels": ["server"]}, env=github.get_environment())
        worker = DaemonProcess(top / "worker", settings=settings | {"labels": ["worker"], "volumes": volumes})
        init_coterie(server.data_dir, "team")
        with kill_on_exit(server, worker):
            server.start().wait_until_ready()
            join(worker.data_dir, run(server, "invite").strip(), "worker", (), 2)
            worker.start().wait_until_ready()
            until(server.client.status, lambda status: status["connected"] == 1, WAIT_S_MAX)
            yield Team(top, github, server, worker)


def test_a_moved_workflow_continues_on_another_machine_and_dispatches_its_successor(team: Team) -> None:
    alternating = TALLY.replace("ubuntu-latest", "${{ inputs.rounds == 3 && 'server' || 'worker' }}")
    url = team.create("app", tally=f"name: Tally\n{alternating}")
    run(team.server, "repository", "migrate", url, "--move", "--yes")
    team.dispatch("tally", "rounds=3")
    for count in (2, 3):
        document = until(lambda: list_runs(team.server, "Tally"), lambda runs, n=count: len(runs) >= n, WAIT_S_MAX)
        log = team.read_log(document[count - 1])
        assert f"{count} tally" in log
        assert f"{count} seen" in log
    assert re.search("requested by .*worker", log)


def test_a_dispatched_run_gets_the_artifact_of_a_job_that_is_still_running(team: Team) -> None:
    run(team.server, "repository", "add", team.create("race", race=RELAY_RACE))
    team.dispatch("race", "id=none")
    log = team.read_log(wait_for_run(team.server, "Race", 2))
    assert "by-action/baton:handed over" in log
    assert "by-gh/baton:handed over" in log


def test_a_job_is_limited_to_its_permission_its_repository_and_its_ref(team: Team) -> None:
    levels = {level: SCRIPT % (level, level) for level in ("none", "read", "write")}
    run(team.server, "repository", "add", team.create("bot", **levels))
    run(team.server, "repository", "add", team.create("other", foreign=SCRIPT % ("foreign", "write")))
    work = team.clone("bot")
    push(work, {"a": ""}, "topic")
    (work.directory / "own.yml").write_text("on: push\njobs: {a: {runs-on: worker, steps: [{run: 'true'}]}}")
    run(team.server, "submit", "--watch", work.directory / "own.yml")
    log = team.dispatch("foreign", "script=echo id=$GITHUB_RUN_ID")
    foreign = re.findall(r"id=(\d+)", log)[0]
    team.dispatch("none", "script=gh run list |& expect 'actions: read'")
    checks = (
        "test $(gh run list --json workflowName --jq 'map(.workflowName) | add') = readnone",
        "test $(gh run list --created '<2020-01-01' --json name) = []",
        "test $(gh api --paginate 'repos/acme/bot/actions/runs?per_page=1' --jq .total_count | wc -l) = 2",
        "test $(gh cache list | wc -l) = 2",
        "gh run list --json createdAt --jq '.[].createdAt | fromdate'",
        f"gh api repos/acme/bot/actions/runs/{foreign} |& expect 404",
        "gh api repos/acme/bot/actions/runs/$GITHUB_RUN_ID/jobs |& expect 'cannot list the jobs'",
        "gh cache delete --all |& expect 'actions: write'",
        "gh workflow run write -r main |& expect 'actions: write'",
    )
    team.dispatch("read", f"script={'; '.join(checks)}")
    checks = (
        "gh cache delete own-$GITHUB_RUN_ID",
        "gh cache delete --all |& expect 'its own ref'",
        "gh workflow run read -r missing |& expect 422",
        "gh workflow run read -r main -f unknown=1 |& expect 422",
    )
    team.dispatch("write", f"script={'; '.join(checks)}", "--ref", "topic")
    team.dispatch("write", "script=gh cache delete --all; test $(gh cache list --json id) = []")


def test_the_newer_cache_of_another_ref_does_not_keep_a_job_from_deleting_its_own(team: Team) -> None:
    run(team.server, "repository", "add", team.create("tidy", tidy=SCRIPT % ("tidy", "write")))
    push(team.clone("tidy"), {"a": ""}, "topic")
    team.dispatch("tidy", "script=true")
    team.dispatch("tidy", "script=true", "--ref", "topic")
    count_own = "test $(gh cache list --ref $GITHUB_REF | wc -l) ="
    team.dispatch("tidy", f"script=gh cache delete --all |& expect 'its own ref'; {count_own} 0")
    team.dispatch("tidy", f"script=gh cache delete --all --ref $GITHUB_REF; {count_own} 0", "--ref", "topic")


def test_gh_sees_the_same_runs_with_the_token_of_an_app(tmp_path: Path) -> None:
    with serve_forge(FakeForge()) as github:
        github.state.git_root = tmp_path / "git"
        url = Team(tmp_path, github, None, None).create("app", tally=f"name: Tally\n{TALLY}")
        app = create_app(github)
        key = tmp_path / "app.pem"
        key.write_text(app.export_key())
        key.chmod(0o600)
        settings = {**SETTINGS, "container_engine": "none", "action_url": ""}
        settings["github"] = {"app_id": app.id, "app_key": str(key), "app_host": github.url}
        server = DaemonProcess(tmp_path / "server", settings=settings, env=github.get_environment())
        init_coterie(server.data_dir, "team")
        with kill_on_exit(server):
            server.start().wait_until_ready()
            run(server, "repository", "add", url)
            team = Team(tmp_path, github, server, server)
            team.dispatch("tally", "rounds=2")
            assert "2 tally" in team.read_log(wait_for_run(server, "Tally", 2))


def test_whoever_started_the_dispatching_run_cannot_approve_the_next(team: Team) -> None:
    job = "{runs-on: worker, environment: live, steps: [{run: 'true'}]}"
    deploy = f"name: Release\non: workflow_dispatch\njobs: {{it: {job}}}"
    url = team.create("gate", starter=SCRIPT % ("starter", "write"), release=deploy)
    run(team.server, "repository", "add", url)
    run(team.server, "environment", "set", "live", "--repository", url, "--approver", "server", "--prevent-self-review")
    team.dispatch("starter", "script=gh workflow run release.yml -r main")
    [document] = list_runs(team.server, "Release")
    team.server.wait_for_run(document["run"], lambda it: it["jobs"][0]["approvers"], WAIT_S_MAX)
    refusal = team.server.run_command("approve", document["run"])
    assert "a deployment that they started" in refusal.stderr


def test_the_download_action_follows_the_same_rules(team: Team) -> None:
    run(team.server, "repository", "add", team.create("files", downloader=DOWNLOADER))
    log = team.dispatch("downloader", "id=123")
    assert re.search("allowed .*has no run 123", log)
    earlier = re.findall(r"id=(\d+)", log)[0]
    log = team.dispatch("downloader", f"id={earlier}")
    assert re.search("allowed .*Total of 0", log)
    assert re.search("denied .*add `actions: read`", log)
    file = team.clone("files").directory / WORKFLOWS / "downloader.yml"
    submitted = json.loads(run(team.server, "submit", "--json", file))["run"]
    assert "is a submitted, debug or shadow run" in team.dispatch("downloader", f"id={submitted}")


def test_untrusted_runs_get_no_state_no_volume_and_no_dispatch(team: Team) -> None:
    url = team.create("shop", lister=SCRIPT % ("lister", "read"))
    run(team.server, "repository", "add", url)
    team.create("shop", it=COUNTER % ("Shop", ", actions: write"))
    assert "visit 1" in team.read_log(wait_for_run(team.server, "Shop", 1))
    work = team.clone("shop")
    push(work, {"a": "1"}, "dependabot/pip/a")
    team.notice("shop")
    log = team.wait_for_count("Shop", 2)
    assert "visit 1" in log
    assert "cannot dispatch workflows" in log

    head = work.commit({"a": "2"})
    work.git("push", "--quiet", "origin", "HEAD:refs/pull/1/head")
    with team.github.changed:
        repo = team.github.state.repos["acme/shop"]
        team.github.state.push("bob/shop", {"a": ""})
        fork = {"ref": "main", "sha": head, "repo": "bob/shop"}
        repo.pulls = [{"number": 1, "state": "open", "head": fork, "base": {"ref": "main", "sha": repo.commit}}]
    [request] = until(lambda: list_runs(team.server, "Approve"), bool, WAIT_S_MAX)
    run(team.server, "workflow", "approve", request["run"])
    log = team.wait_for_count("Shop", 3)
    assert "visit 1" in log
    assert "lacks the permission `actions: write`" in log
    heads = "gh api 'repos/acme/shop/actions/runs?event=pull_request' --jq '.workflow_runs[].head_repository.full_name'"
    team.dispatch("lister", f"script=test $({heads}) = bob/shop")

    for document in list_runs(team.server, "Shop")[1:]:
        team.server.wait_for_run(document["run"], lambda it: "no volume" in it["jobs"][1]["reason"], WAIT_S_MAX)
    assert (team.directory / "disk" / "users").read_text() == "Shop refs/heads/main\n"


def test_a_shadow_run_saves_no_state(team: Team) -> None:
    run(team.server, "repository", "migrate", team.create("site", it=COUNTER % ("Site", "")), "--shadow", "--yes")
    assert "shadow" in team.wait_for_count("Site", 1).partition("coterie/state")[2]
    team.create("site")
    assert "visit 1" in team.wait_for_count("Site", 2)
    assert "acme/site" not in run(team.server, "state", "list")


def test_a_tainted_run_saves_no_state_and_is_not_listed(team: Team) -> None:
    run(team.server, "repository", "add", team.create("lib", taints=SCRIPT % ("taints", "read")), "--reuse-results")
    build = "  build: {runs-on: worker, outputs: {a: b}, steps: [{run: 'true'}]}\n"
    text = (COUNTER % ("Lib", "")).partition("      - run: |")[0] + f"    needs: build\n{build}"
    work = team.clone("lib")
    push(work, {f"{WORKFLOWS}/it.yml": text}, "topic")
    team.notice("lib")
    team.server.wait_for_run(wait_for_run(team.server, "Lib", 1)["run"], lambda it: it["finality"] == "final")
    work.git("push", "--quiet", "origin", "HEAD:main")
    team.notice("lib")
    assert "has reused the results of another ref" in team.read_log(wait_for_run(team.server, "Lib", 2))
    [row] = [row for row in run(team.server, "state", "list").splitlines() if "acme/lib" in row]
    assert "topic" in row
    team.dispatch("taints", "script=test $(gh run list -w it.yml --json headBranch --jq '.[].headBranch') = topic")
