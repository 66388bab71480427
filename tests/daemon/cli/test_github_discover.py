"""`coterie github discover` beside a double of GitHub. No daemon is there."""

import re
from functools import partial

import pytest

from support.cli_runner import run_command
from support.fake_forge.forge import FakeForge, make_error_reply
from support.fake_forge.server import serve_forge

SCRAPE = "on: push\nenv:\n  P2P_TAGS: p2p-only\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: date}]}}\n"
FILE = ".github/workflows/scrape.yml"
CODES = "\x1b]0;title\x07\x1b[2J"
COMMANDS = re.compile("\x1b(?!\\[[0-9;]*m)|[\x07\x9b]")


@pytest.fixture
def github(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", "/nonexistent")  # no `gh` with the tester's token
    with serve_forge(FakeForge()) as double:
        double.state.push("acme/prices", {FILE: SCRAPE})
        double.state.push("acme/site", {".github/workflows/ci.yml": SCRAPE.replace("p2p-only", "unit-test")})
        double.state.push("acme/other", {".github/workflows/ci.yml": "on: push"})
        for name, value in double.get_environment().items():
            monkeypatch.setenv(name, value)
        yield double


@pytest.fixture
def cli(github, tmp_path, capsys):
    host = github.url.removeprefix("http://")
    (tmp_path / "settings.yaml").write_text(f"github: {{owners: [acme]}}\npolicy: {{allow: ['{host}/acme/*']}}\n")
    return partial(run_command, capsys, "github", "discover", "--config", str(tmp_path / "settings.yaml"))


def test_tagged_workflows_are_listed_with_where_they_run(cli, github):
    shown = cli()
    assert [line.split()[1:] for line in shown.lines[1:]] == [
        ["scrape.yml", "peer", "to", "peer", "p2p-only", "(line", "3)", "yes", "yes,", "twice"],
        ["ci.yml", "on", "GitHub", "unit-test", "(line", "3)"],
    ]
    assert "1 run here and at their host" in shown.err
    first = cli("--json").json()["workflows"][0]
    assert (first["path"], first["route"], first["allowed"], first["runs_there"]) == (FILE, "p2p", True, "yes")
    assert first["commit"] == github.state.repos["acme/prices"].commit


def test_nothing_is_disabled_unasked(cli, github):
    refused = cli("--disable-on-github")
    assert (refused.code, "--yes" in refused.err) == (2, True)
    assert not github.state.repos["acme/prices"].disabled
    assert cli("--disable-on-github", "--yes").code == 0
    assert [repo.disabled for repo in github.state.list_repos("acme")] == [set(), set(), {FILE}]
    assert cli("--json").json()["workflows"][0]["runs_there"] == "disabled"


def test_a_token_that_may_not_disable_is_told_so(cli, github):
    route = "PUT /repos/{owner}/{repo}/actions/workflows/{workflow_id}/disable"
    github.routes[route] = lambda _: make_error_reply(403, "Resource not accessible by personal access token")
    told = cli("--disable-on-github", "--yes")
    assert (told.code, "yes, twice" in told.out, "lacks a right" in told.err) == (4, True, True)


def test_only_what_is_allowed_here_is_disabled_there(github, tmp_path, capsys):
    (tmp_path / "none.yaml").write_text("github: {owners: [acme]}\n")
    told = run_command(
        capsys, "github", "discover", "--config", str(tmp_path / "none.yaml"), "--disable-on-github", "-y"
    )
    assert (told.code, github.state.repos["acme/prices"].disabled) == (0, set())
    assert "`allow` in the setting `policy`" in told.err


def test_an_owner_that_is_not_there_does_not_hide_the_others(cli):
    told = cli("--owner", "nobody", "--owner", "acme")
    assert (told.code, len(told.lines)) == (5, 3)
    assert "has no user or organisation nobody" in told.err


def test_without_owners_the_repositories_of_the_tokens_user_are_looked_at(github, tmp_path, capsys, monkeypatch):
    github.state.users.add("ada")
    github.state.push("ada/own", {FILE: SCRAPE}, private=True)
    (tmp_path / "none.yaml").write_text("{}\n")
    told = run_command(capsys, "github", "discover", "--config", str(tmp_path / "none.yaml"), "--json").json()
    assert [each["repository"].rpartition("/")[2] for each in told["workflows"]] == ["own"]
    monkeypatch.delenv("GH_ENTERPRISE_TOKEN")
    told = run_command(capsys, "github", "discover", "--config", str(tmp_path / "none.yaml"))
    assert (told.code, "--owner" in told.err) == (2, True)


def test_what_repositories_hold_has_no_say_over_a_terminal(cli, github, monkeypatch):
    monkeypatch.setenv("CLICOLOR_FORCE", "1")
    github.state.push("acme/odd", {f".github/workflows/{CODES}.yml": f"# P2P: p2p-onyl\n{SCRAPE}"})
    told = cli()
    assert "acme/odd" in told.out
    assert COMMANDS.findall(told.out + told.err) == []
