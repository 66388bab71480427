"""Moves a repository from the Actions of a real Gitea, and of the fake GitHub, to a daemon and back."""

import json
import re
from collections.abc import Generator
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from daemon.features.migration.test_plan import read_recipes
from support.fake_forge.forge import FakeForge
from support.fake_forge.rules import ACTIONS_APP_ID
from support.fake_forge.server import serve_forge
from support.git_repository import WorkTree
from support.gitea import GiteaServer, serve_gitea
from support.real_daemon import DaemonProcess, kill_on_exit, until
from testnet.test_gitea import SETTINGS, WAIT_S_MAX, WORKFLOWS, list_runs, push, run, wait_for_value

pytestmark = pytest.mark.daemons

API = "/repos/acme/app"
STEPS = "runs-on: ubuntu-latest, steps: [{run: 'true'}]"
FILES = {
    "ci.yml": f"""
name: CI
on: pull_request
jobs:
  test: {{name: Unit tests,
    strategy: {{matrix: {{python: [old], os: [{{a: 1}}], include: [{{python: old, x: y}}]}}}}, {STEPS}}}
  fun: {{name: Build, {STEPS}}}
""",
    "call.yml": "name: Call\non: push\njobs: {outer: {name: Outer, uses: ./.github/workflows/called.yml}}",
    "called.yml": f"on: workflow_call\njobs: {{inner: {{name: Inner, {STEPS}}}}}",
    "release.yml": """
name: Release
on: {push: {branches: [main]}, schedule: [{cron: '0 0 29 2 *'}]}
jobs:
  publish:
    runs-on: ubuntu-latest
    steps:
      - run: test "$KEY" = "${{ vars.REGION }}" && echo "deployed $GITHUB_SHA"
        env: {KEY: "${{ secrets.KEY }}"}
""",
    "windows.yml": "name: Windows\non: push\njobs: {build: {runs-on: windows-latest, steps: [{run: 'exit 1'}]}}",
}


class GiteaSite:
    """The repository on Gitea. It has no runner, so its own runs stay queued."""

    required = tuple(
        f"{name} (pull_request)" for name in ("CI / Unit tests (map[a:1], old, y)", "CI / \U0001f680 Build", "/ a")
    )
    after_merge = ("Release / publish (push)", "Call / Outer (push)", "Call / Outer / Inner (push)")
    own_result = "queued"

    def __init__(self, server: GiteaServer, directory: Path) -> None:
        self.server, self.work = server, server.create_repository("app", directory)
        check = 'test -n "${{ secrets.GITEA_TOKEN }}" && $GITEA_ACTIONS && test $GITHUB_ACTOR_ID = 1'
        files = FILES | {
            "ci.yml": FILES["ci.yml"].replace("Build", "\U0001f680 Build"),
            "unnamed.yml": f"on: pull_request\njobs: {{a: {{{STEPS.replace('true', check)}}}}}",
        }
        self.first = push(self.work, {f"{WORKFLOWS}/{name}": text for name, text in files.items()})
        server.request("POST", f"{API}/actions/variables/REGION", {"value": "eu"})
        rule = {
            "rule_name": "main",
            "enable_push": True,
            "enable_status_check": True,
            "status_check_contexts": [name.replace("[a:1]", "*") for name in self.required],
        }
        server.request("POST", f"{API}/branch_protections", rule)

    def open_pull_request(self) -> str:
        head = self.update_pull_request("1")
        self.number = self.server.open_pull_request("acme/app", "fix")
        until(lambda: self.get_statuses(head), lambda found: set(self.required) <= set(found), WAIT_S_MAX)
        return head

    def update_pull_request(self, text: str) -> str:
        return push(self.work, {"a": text}, "fix")

    def merge(self) -> None:
        until(lambda: self.server.request("GET", f"{API}/pulls/{self.number}")["mergeable"], bool, WAIT_S_MAX)
        self.server.request("POST", f"{API}/pulls/{self.number}/merge", {"Do": "fast-forward-only"})

    def get_statuses(self, commit: str) -> dict[str, str]:
        return self.server.get_statuses("acme/app", commit)

    def list_runs(self, file: str) -> list[str]:
        runs = self.server.request("GET", f"{API}/actions/runs")["workflow_runs"]
        return sorted(item["head_sha"] for item in runs if item["path"].startswith(file))


class GitHubSite:
    """The repository on the fake GitHub, whose own runs succeed at once."""

    required = ("Unit tests (old, 1)", "Build", "a")
    after_merge = ("publish", "Outer / Inner")
    own_result = "success"

    def __init__(self, server: FakeForge, directory: Path) -> None:
        files = FILES | {"unnamed.yml": f"on: pull_request\njobs: {{a: {{{STEPS}}}}}"}
        self.server = server
        self.repo = server.state.push("acme/app", {f"{WORKFLOWS}/{name}": text for name, text in files.items()})
        self.first, self.repo.variables = self.repo.commit, {"": {"REGION": "eu"}}
        self.repo.protection = [{"context": name, "app_id": ACTIONS_APP_ID} for name in self.required]
        self.repo.start_actions("push", self.first, "call.yml", "release.yml", "windows.yml")
        remote = server.url.replace("://", "://ada:token@") + "/acme/app.git"
        WorkTree(directory.parent).git("clone", "--quiet", remote, directory.name)
        self.work = WorkTree(directory)

    def open_pull_request(self) -> str:
        return self.update_pull_request("1")

    def update_pull_request(self, text: str) -> str:
        head = self.work.commit({"a": text})
        self.work.git("push", "--quiet", "origin", "HEAD:refs/heads/fix", "HEAD:refs/pull/1/head")
        sides = {"head": {"ref": "fix", "sha": head}, "base": {"ref": "main", "sha": self.first}}
        with self.server.changed:
            self.repo.pulls = [{"number": 1, "state": "open", **sides}]
            self.repo.pushed_at += 1
            self.repo.start_actions("pull_request", head, "ci.yml", "unnamed.yml")
        return head

    def merge(self) -> None:
        """Merge unless the branch rule forbids it. The coterie's statuses come from no App."""
        statuses = self.get_statuses(self.repo.pulls[0]["head"]["sha"])
        assert {(check["app_id"], statuses[check["context"]]) for check in self.repo.protection} == {(None, "success")}
        self.repo.pulls[0]["state"] = "closed"
        self.work.git("push", "--quiet", "origin", "HEAD:refs/heads/main")

    def get_statuses(self, commit: str) -> dict[str, str]:
        return {item["context"]: item["state"] for item in self.repo.statuses if item["sha"] == commit}

    def list_runs(self, file: str) -> list[str]:
        return sorted(item["head_sha"] for item in self.repo.runs if item["path"].endswith(file))


@pytest.fixture(
    params=[
        pytest.param("gitea", marks=pytest.mark.needs_tool("gitea")),
        pytest.param("github", marks=pytest.mark.nightly),
    ]
)
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Generator[GiteaSite | GitHubSite]:
    if request.param == "gitea":
        with serve_gitea(has_actions=True) as gitea:
            yield GiteaSite(gitea, tmp_path / "app")
    else:
        with serve_forge(FakeForge()) as github:
            github.state.git_root = tmp_path / "git"
            yield GitHubSite(github, tmp_path / "app")


def list_deployments(daemon: DaemonProcess) -> list[str]:
    """Return the commit of each deployment that a job has executed, once all runs have ended."""
    runs = [daemon.wait_until_finished(item["run"], WAIT_S_MAX) for item in list_runs(daemon, "Release")]
    logs = (run(daemon, "workflow", "logs", item["run"]) for item in runs if item["conclusion"] != "skipped")
    return [commit for log in logs for commit in re.findall("deployed ([0-9a-f]{40})", log)]


def test_plan_shadow_move_and_undo(
    site: GiteaSite | GitHubSite, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    daemon, url = DaemonProcess(tmp_path / "one", settings=SETTINGS), f"{site.server.url}/acme/app"
    init_coterie(daemon.data_dir, "team")
    for name, value in site.server.get_environment().items():
        monkeypatch.setenv(name, value)

    def migrate(*options: str) -> dict:
        return json.loads(run(daemon, "repository", "migrate", url, "--json", *options))

    def wait_until_green(commit: str, names: tuple[str, ...]) -> None:
        wait_for_value(lambda: set(map(site.get_statuses(commit).get, names)), {"success"})

    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        head = site.open_pull_request()
        plan = run(daemon, "repository", "migrate", url)
        assert "stays: no machine has the label windows-latest" in plan
        assert "coterie secret set KEY" in plan
        assert "GITEA_TOKEN" not in plan
        assert migrate("--shadow")["chosen"] == ["call.yml", "ci.yml", "release.yml", "unnamed.yml"]
        shadows = [daemon.wait_until_finished(item["run"], WAIT_S_MAX) for item in list_runs(daemon, "")]
        assert sorted(item["conclusion"] for item in shadows) == ["skipped", *["success"] * 3]
        skipped = next(item for item in shadows if item["conclusion"] == "skipped")
        assert "a shadow run skips jobs that need a secret" in skipped["jobs"][0]["reason"]
        assert set(site.get_statuses(head).values()) <= {"pending"}

        (tmp_path / "key").write_text("eu")
        run(daemon, "secret", "set", "KEY", "--file", str(tmp_path / "key"), "-r", url)
        daemon.run_command("repository", "migrate", url, "--move").assert_error(2, "--yes")
        moved = migrate("--move", "--yes")
        assert {item["forge_result"] for item in moved["comparisons"]} == {site.own_result}
        assert "keeps the forge's results" in " ".join(moved["notes"])
        head = site.update_pull_request("3")
        wait_until_green(head, site.required)
        site.merge()
        wait_until_green(head, site.after_merge)

        undone = migrate("--undo", "--yes")
        last = push(site.work, {"a": "2"})
        wait_for_value(lambda: site.list_runs("release.yml"), sorted((site.first, last)))
        wait_for_value(lambda: {site.first, head, last} - set(site.list_runs("windows.yml")), set())
        migrate()  # it polls
        assert [item["is_shadow"] for item in list_runs(daemon, "Release")] == [True, False]
        assert (list_deployments(daemon), list_runs(daemon, "Windows")) == ([head], [])

        if isinstance(site, GitHubSite):
            assert (site.repo.disabled, {check["app_id"] for check in site.repo.protection}) == (
                set(),
                {ACTIONS_APP_ID},
            )
            return
        assert "reset the forge's schedules" in undone["changes"][0]
        site.server.request("PATCH", API, {"has_pull_requests": False, "has_releases": False})
        moved = migrate("--move", "--yes", "-w", "release.yml")
        assert [item["file"] for item in moved["workflows"] if item["mode"] == "moved"] == ["release.yml"]
        assert [note.partition(",")[0] for note in moved["notes"]] == ["the forge has unfinished runs of release.yml"]


@pytest.mark.nightly
@pytest.mark.needs_tool("gitea")
def test_linux_jobs_move_from_gitea_once_the_others_have_their_own_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Gitea has no runner, so the checks that it reports itself stay pending."""
    daemon, (whole, (original, copy), _) = DaemonProcess(tmp_path / "one", settings=SETTINGS), read_recipes()
    linux, *others = (f"CI / test ({name}-latest) (push)" for name in ("ubuntu", "windows", "macos"))
    init_coterie(daemon.data_dir, "team")
    with serve_gitea(has_actions=True) as gitea, kill_on_exit(daemon):
        work, url = gitea.create_repository("app", tmp_path / "app"), f"{gitea.url}/acme/app"
        first = push(work, {f"{WORKFLOWS}/ci.yml": whole})
        wait_for_value(lambda: gitea.get_statuses("acme/app", first), dict.fromkeys((linux, *others), "pending"))
        rule = {"rule_name": "main", "enable_push": True, "enable_status_check": True}
        gitea.request("POST", f"{API}/branch_protections", {**rule, "status_check_contexts": [linux, *others]})
        monkeypatch.setenv("GITEA_TOKEN", gitea.get_environment()["GITEA_TOKEN"])
        daemon.start().wait_until_ready()
        assert "other-platforms.md" in run(daemon, "repository", "migrate", url)

        files = {"ci.yml": original.replace("make test", "test -e a"), "platforms.yml": copy}
        push(work, {f"{WORKFLOWS}/{name}": text for name, text in files.items()})
        moved = json.loads(run(daemon, "repository", "migrate", url, "--move", "--yes", "--json"))
        assert moved["chosen"] == ["ci.yml"], moved["workflows"]
        head, expected = push(work, {"a": "1"}), {linux: "success", **dict.fromkeys(others, "pending")}
        wait_for_value(lambda: {name: gitea.get_statuses("acme/app", head).get(name) for name in expected}, expected)
