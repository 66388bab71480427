"""Executes the commands in docs/guides/organization.md against the fake GitHub, and for 30 repositories on Gitea."""

import base64
import json
from collections.abc import Callable
from pathlib import Path

import pytest

from coterie.client.calls.client import Client
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.gitea import ADMIN, serve_gitea
from support.manual import COMMAND, DOCS, Reader, open_reader
from support.real_daemon import until

pytestmark = pytest.mark.daemons

PAGE, NEW_REPOSITORIES = "guides/organization.md", "## Add new repositories"
WAIT_S_MAX = 1200.0
CI = """
on: push
jobs:
  test:
    runs-on: ubuntu-latest
    steps: [{run: 'test "${{ secrets.NPM_TOKEN }}" = npm-value'}]
"""
FILES = {".github/workflows/ci.yml": CI}
STAYING = {".github/workflows/windows.yml": "on: push\njobs: {a: {runs-on: windows-latest, steps: [{run: make}]}}"}


def prepare(reader: Reader, url: str, token: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Direct the guide's commands to the forge at `url`."""
    host, run = url.removeprefix("http://"), reader.run

    def run_unattended(name: str, command: str, expected: str = "") -> str:
        command = command.replace("--move", "--move --yes").replace("https://git.example.org", url)
        return run(name, command.replace("git.example.org", host), expected.replace("git.example.org", host))

    monkeypatch.setattr(reader, "run", run_unattended)
    monkeypatch.setattr("support.manual.COMMAND_S_MAX", WAIT_S_MAX)
    reader.run("desk", f"printf {token} > token.txt && printf npm-value > npm-token.txt")


def test_the_guide_takes_at_most_five_commands_besides_secrets() -> None:
    text = (DOCS / PAGE).read_text().partition(NEW_REPOSITORIES)[0]
    commands = [command for _, command, _ in COMMAND.findall(text) if "secret set" not in command]
    assert len(commands) <= 5
    assert commands[-1].endswith("--move")


@pytest.mark.parametrize("is_whole", [False, pytest.param(True, marks=pytest.mark.nightly)])
def test_the_guide_works_on_github(
    is_whole: bool, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    root: Path = tmp_path_factory.mktemp("guide")
    with serve_forge(FakeForge()) as github, open_reader(root, action_url="", github={"interval_s": 5}) as reader:
        github.state.git_root = root / "git"
        github.state.organization_secrets = {"NPM_TOKEN": "private"}
        repos = [github.state.push("acme/api", FILES, private=True)]
        repos.append(github.state.push("acme/app", FILES | STAYING, private=True))
        for name, value in github.get_environment().items():
            if "TOKEN" not in name:
                monkeypatch.setenv(name, value)
        prepare(reader, github.url, "token", monkeypatch)
        reader.follow(PAGE, end=NEW_REPOSITORIES)
        assert [repo.disabled for repo in repos] == [set(FILES)] * 2
        if not is_whole:
            return

        client = Client(reader.get_machine("desk").home / "s")
        shop = github.state.push("acme/shop", FILES, private=True)
        until(client.repositories, lambda listing: listing["patterns"][0]["waiting"], WAIT_S_MAX)
        reader.follow(PAGE, start=NEW_REPOSITORIES, end="## Remove a pattern")
        assert shop.disabled == set(FILES)
        github.state.push("acme/later", FILES, private=True)
        until(client.repositories, lambda listing: len(listing["repositories"]) == 4, WAIT_S_MAX)
        reader.follow(PAGE, start="## Remove a pattern")
        assert (len(client.repositories()["repositories"]), client.repositories()["patterns"]) == (4, [])


@pytest.mark.nightly
@pytest.mark.needs_tool("gitea")
def test_thirty_repositories_move_from_gitea(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    root = tmp_path_factory.mktemp("guide")
    with serve_gitea(has_actions=True) as gitea, open_reader(root, action_url="", github={"interval_s": 30}) as reader:

        def commit(repository: str, files: dict[str, str]) -> str:
            changes = [
                {"operation": "create", "path": path, "content": base64.b64encode(text.encode()).decode()}
                for path, text in files.items()
            ]
            return gitea.request("POST", f"/repos/{repository}/contents", {"files": changes})["commit"]["sha"]

        def create(name: str) -> None:
            options = {"owner": "acme", "name": name, "private": True, "git_content": True}
            gitea.request("POST", f"/repos/{ADMIN}/template/generate", options)
            gitea.request("GET", f"/repos/acme/{name}/branches")  # only now does Gitea record the generated branch

        def list_disabled(name: str) -> list[str]:
            workflows = gitea.request("GET", f"/repos/acme/{name}/actions/workflows")["workflows"]
            return [item["id"] for item in workflows if item["state"] != "active"]

        def wait_for(condition: Callable[[dict], object]) -> None:
            until(Client(reader.get_machine("desk").home / "s").repositories, condition, WAIT_S_MAX)

        gitea.request("POST", "/user/repos", {"name": "template", "template": True, "auto_init": True})
        commit(f"{ADMIN}/template", FILES)
        names = ["app", "api", *(f"service-{number}" for number in range(28))]
        create("app")
        gitea.request("PUT", "/orgs/acme/actions/secrets/NPM_TOKEN", {"data": "npm-value"})
        commit("acme/app", STAYING)
        assert list_disabled("app") == []
        for name in names[1:]:
            create(name)
        prepare(reader, gitea.url, gitea.tokens[ADMIN], monkeypatch)
        reader.follow(PAGE, end=NEW_REPOSITORIES)
        assert [list_disabled(name) for name in names] == [["ci.yml"]] * 30

        pushed = commit("acme/service-27", {"a": "1"})
        create("shop")
        until(lambda: set(gitea.get_statuses("acme/service-27", pushed).values()), {"success"}.__eq__, WAIT_S_MAX)
        wait_for(lambda listing: listing["patterns"][0]["waiting"])
        reader.follow(PAGE, start=NEW_REPOSITORIES, end="## Remove a pattern")
        assert list_disabled("shop") == ["ci.yml"]
        create("later")
        wait_for(lambda listing: len(listing["repositories"]) == 32)
        reader.follow(PAGE, start="## Remove a pattern")
        listing = json.loads(reader.run("desk", "coterie repository list --json"))
        assert (len(listing["repositories"]), listing["patterns"]) == (32, [])
