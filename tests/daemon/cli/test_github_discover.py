"""Tests for `coterie github discover` against a fake GitHub, without a daemon."""

import re
from functools import partial

import pytest

from support.cli_runner import run_command
from support.fake_forge.forge import FakeForge, make_error_reply
from support.fake_forge.server import serve_forge

SCRAPE = "on: push\nenv:\n  P2P_TAGS: p2p-only\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: date}]}}\n"
FILE = ".github/workflows/scrape.yml"
CODES = "\x1b]0;title\x07\x1b[2J"
CONTROL_SEQUENCES = re.compile("\x1b(?!\\[[0-9;]*m)|[\x07\x9b]")


@pytest.fixture
def github(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", "/nonexistent")  # hides `gh`, which could supply the developer's token
    with serve_forge(FakeForge()) as forge:
        forge.state.push("acme/prices", {FILE: SCRAPE})
        forge.state.push("acme/site", {".github/workflows/ci.yml": SCRAPE.replace("p2p-only", "unit-test")})
        forge.state.push("acme/other", {".github/workflows/ci.yml": "on: push"})
        for name, value in forge.get_environment().items():
            monkeypatch.setenv(name, value)
        yield forge


@pytest.fixture
def cli(github, tmp_path, capsys):
    host = github.url.removeprefix("http://")
    (tmp_path / "settings.yaml").write_text(f"github: {{owners: [acme]}}\npolicy: {{allow: ['{host}/acme/*']}}\n")
    return partial(run_command, capsys, "github", "discover", "--config", str(tmp_path / "settings.yaml"))


@pytest.mark.slow
def test_tagged_workflows_are_listed_with_where_they_run(cli, github):
    result = cli()
    assert [line.split()[1:] for line in result.lines[1:]] == [
        ["scrape.yml", "peer", "to", "peer", "p2p-only", "(line", "3)", "yes", "yes,", "twice"],
        ["ci.yml", "on", "GitHub", "unit-test", "(line", "3)"],
    ]
    assert "1 run both here and on their forge" in result.err
    first = cli("--json").json()["workflows"][0]
    assert (first["path"], first["route"], first["allowed"], first["runs_there"]) == (FILE, "p2p", True, "yes")
    assert first["commit"] == github.state.repos["acme/prices"].commit


def test_disabling_requires_confirmation(cli, github):
    rejected = cli("--disable-on-github")
    assert (rejected.code, "--yes" in rejected.err) == (2, True)
    assert not github.state.repos["acme/prices"].disabled
    assert cli("--disable-on-github", "--yes").code == 0
    assert [repo.disabled for repo in github.state.list_repos("acme")] == [set(), set(), {FILE}]
    assert cli("--json").json()["workflows"][0]["runs_there"] == "disabled"


def test_reports_a_token_that_lacks_permission_to_disable(cli, github):
    route = "PUT /repos/{owner}/{repo}/actions/workflows/{workflow_id}/disable"
    github.routes[route] = lambda _: make_error_reply(403, "Resource not accessible by personal access token")
    result = cli("--disable-on-github", "--yes")
    assert (result.code, "yes, twice" in result.out, "lacks a permission" in result.err) == (4, True, True)


def test_disables_only_workflows_that_the_policy_allows(github, tmp_path, capsys):
    (tmp_path / "none.yaml").write_text("github: {owners: [acme]}\n")
    result = run_command(
        capsys, "github", "discover", "--config", str(tmp_path / "none.yaml"), "--disable-on-github", "-y"
    )
    assert (result.code, github.state.repos["acme/prices"].disabled) == (0, set())
    assert "`allow` in the `policy` setting" in result.err


def test_unknown_owner_does_not_hide_the_others(cli):
    result = cli("--owner", "missing", "--owner", "acme")
    assert (result.code, len(result.lines)) == (5, 3)
    assert "user or organization missing not found" in result.err


def test_defaults_to_the_repositories_of_the_token_owner(github, tmp_path, capsys, monkeypatch):
    github.state.users.add("ada")
    github.state.push("ada/own", {FILE: SCRAPE}, private=True)
    (tmp_path / "none.yaml").write_text("{}\n")
    result = run_command(capsys, "github", "discover", "--config", str(tmp_path / "none.yaml"), "--json").json()
    assert [workflow["repository"].rpartition("/")[2] for workflow in result["workflows"]] == ["own"]
    monkeypatch.delenv("GH_ENTERPRISE_TOKEN")
    result = run_command(capsys, "github", "discover", "--config", str(tmp_path / "none.yaml"))
    assert (result.code, "--owner" in result.err) == (2, True)


def test_repository_content_cannot_control_the_terminal(cli, github, monkeypatch):
    monkeypatch.setenv("CLICOLOR_FORCE", "1")
    github.state.push("acme/odd", {f".github/workflows/{CODES}.yml": f"# P2P: p2p-onyl\n{SCRAPE}"})
    result = cli()
    assert "acme/odd" in result.out
    assert CONTROL_SEQUENCES.findall(result.out + result.err) == []
