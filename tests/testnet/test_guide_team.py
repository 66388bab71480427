"""Executes the commands in docs/guides/team.md and docs/guides/leaving.md, with a fake forge and a local webhook."""

import json
import os
import signal
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import httpx
import pytest

from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.manual import Reader, open_reader
from support.real_daemon import START_S_MAX, until
from testnet.test_notifications import FakeWebhook, hook  # noqa: F401

pytestmark = pytest.mark.daemons

RUN_S_MAX = 120.0
TEAM, LEAVING = "guides/team.md", "guides/leaving.md"
DEPLOY = """
on: push
jobs:
  deploy:
    runs-on: office
    environment: production
    steps: [{run: 'test "$VALUE" = first-value', env: {VALUE: "${{ secrets.NPM_TOKEN }}"}}]
"""


@dataclass
class Team:
    reader: Reader
    forge: FakeForge
    address: str

    def query(self, machine: str, command: str) -> Any:
        return json.loads(self.reader.run(machine, f"coterie {command} --json"))

    def save(self, machine: str, name: str, text: str) -> None:
        (self.reader.get_machine(machine).home / name).write_text(text)

    def push(self, text: str) -> str:
        with self.forge.changed:
            return self.forge.state.push("acme/app", {".github/workflows/ci.yml": text}).commit

    def wait_for_status(self, commit: str) -> None:
        """Wait until the forge has a successful status for the commit."""
        statuses = self.forge.state.repos["acme/app"].statuses
        until(
            lambda: {(item["sha"], item["state"]) for item in statuses}, lambda s: (commit, "success") in s, RUN_S_MAX
        )


@pytest.fixture
def team(
    tmp_path_factory: pytest.TempPathFactory,
    monkeypatch: pytest.MonkeyPatch,
    hook: FakeWebhook,  # noqa: F811
) -> Iterator[Team]:
    """A background daemon stands in for the service, which `make service-test` covers."""
    forge = FakeForge(tokens={"token", "new-token"})
    forge.state.git_root = tmp_path_factory.mktemp("forge")
    forge.state.accounts["anna"] = 7
    forge.state.push("acme/app", {"README.md": ""}, private=True)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        run_links = {"address": f"127.0.0.1:{listener.getsockname()[1]}"}
    with serve_forge(forge), open_reader(tmp_path_factory.mktemp("team"), run_links=run_links) as reader:
        replacements = {
            "sudo $(which coterie) service install --name acme": "coterie init --name acme && coterie up -d",
            "sudo $(which coterie) service install --join -": "coterie join -d TOKEN",
            "sudo usermod -aG coterie $USER": "true",
            "sudo ": "",
            "join -d -": "join -d TOKEN",
            "https://hooks.slack.com/services/T000/B000/XXXX": hook.url,
            "https://git.example.org": forge.url,
            "git.example.org": forge.url.removeprefix("http://"),
        }
        run = reader.run

        def run_locally(name: str, command: str, expected: str = "") -> str:
            for old, new in replacements.items():
                command = command.replace(old, new)
            assert "https://" not in command or "run_links.url" in command, "this would leave the machine"
            return run(name, command, expected)

        monkeypatch.setattr(reader, "run", run_locally)
        team = Team(reader, forge, run_links["address"])
        team.save("office", "token.txt", "token")
        team.save("office", "npm-token.txt", "first-value")
        yield team


def test_settings_are_shared_and_a_laptop_joins_and_is_removed(team: Team) -> None:
    team.reader.follow(TEAM, end="## Add two more servers")
    assert [voter["name"] for voter in team.query("office", "voters list")["voters"]] == ["office"]
    [notify] = team.query("office", "config --current notify")["settings"]
    assert (notify["from"], "/hook" in str(notify["value"])) == ("shared", False)
    assert httpx.get(f"http://{team.address}/sign-in", trust_env=False).is_redirect
    team.reader.follow(LEAVING, "## 3.", "## 4.")


@pytest.mark.nightly
def test_a_team_deploys_while_laptops_sleep_and_keeps_polling_after_someone_leaves(team: Team) -> None:
    team.reader.follow(TEAM)

    def list_pollers() -> list[str]:
        return team.query("office", "repository list")["repositories"][0]["pollers"]

    until(list_pollers, lambda names: names == ["office", "spare"], RUN_S_MAX)
    team.reader.run("office", "coterie config set labels office")
    laptop = team.query("laptop", "status")["pid"]
    os.kill(laptop, signal.SIGSTOP)
    try:
        team.wait_for_status(team.push(DEPLOY))
    finally:
        os.kill(laptop, signal.SIGCONT)

    team.save("office", "token.txt", "new-token")
    team.reader.follow(LEAVING, end="## 2.")
    team.forge.tokens.remove("token")
    team.reader.follow(LEAVING, "## 3.", "## If they were an admin")
    team.reader.run("office", "coterie down")
    team.wait_for_status(team.push("on: push\njobs: {lint: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}"))

    team.reader.run("office", "coterie up -d")
    rotations = "the token for …acme/app: coterie repository add … --shared --with-token\n…setting notify"
    team.reader.run("office", "coterie peer role spare submit work", rotations)
    until(list_pollers, lambda names: names == ["office"], RUN_S_MAX)
    team.reader.run("office", "coterie peer remove spare --yes", rotations)


@pytest.mark.nightly
def test_a_founder_hands_over(team: Team) -> None:
    team.reader.run("laptop", "coterie up -d")
    team.reader.run("laptop", "coterie invite")
    team.reader.run("office", "coterie join -d TOKEN")
    team.reader.follow(LEAVING, "## If they were an admin")
    until(lambda: team.query("office", "status"), lambda s: s["members"] == 1 and not s["missing_voters"], START_S_MAX)
    team.reader.run("office", "coterie invite")
