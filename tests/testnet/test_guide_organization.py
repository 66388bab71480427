"""Executes the commands in docs/guides/organization.md against the fake GitHub, and checks their output."""

from pathlib import Path

import pytest

from coterie.client.calls.client import Client
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.manual import COMMAND, DOCS, Reader, open_reader
from support.real_daemon import until

pytestmark = pytest.mark.daemons

PAGE, NEW_REPOSITORIES = "guides/organization.md", "## Add new repositories"
WAIT_S_MAX = 300.0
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
