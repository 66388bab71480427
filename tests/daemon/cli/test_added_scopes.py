"""Tests for what `secret`, `variable` and `environment` say about the scope of an added repository."""

from collections.abc import Generator
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.client.calls.client import Client, find_client
from coterie.cluster.secrets.value_store import ValueStores
from coterie.cluster.triggers.views import RepositoryView
from coterie.features.prediction.doctor import check_workflows
from coterie.settings.settings import Settings
from support.cli_runner import Cli, open_cli
from support.fake_daemon import PEER, FakeDaemon, serve_fake_daemon
from support.fake_triggers import APP, NIGHTLY, FakeTriggers
from support.git_repository import WorkTree
from support.view_defaults import with_defaults

ADDED, OTHER_ADDED = "git.example.org/acme/app", "git.example.org/acme/web"


@pytest.fixture
def cli(
    fake_daemon: FakeDaemon, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Generator[Cli]:
    fake_daemon.variables = ValueStores.in_directory(tmp_path, lambda: 0).variables
    triggers = FakeTriggers()
    for name in (ADDED, OTHER_ADDED):
        triggers.directories[name] = replace(APP, directory="", repository=name, bound_names=(name,), mode="added")
    triggers.directories[ADDED] = replace(triggers.directories[ADDED], pollers=("desk", "server"))
    names = ("nightly", f"{ADDED}:ci.yml", f"{OTHER_ADDED}:ci.yml")
    triggers.registrations = {name: replace(NIGHTLY, name=name, registered_by=PEER) for name in names}
    with open_cli(serve_fake_daemon(fake_daemon, tmp_path, triggers), capsys, monkeypatch) as call:
        yield call


@pytest.mark.parametrize("command", ["variable set A 1", "environment set prod --branch main --local"])
def test_a_clones_directory_is_not_mistaken_for_the_added_repository(cli: Cli, tmp_path: Path, command: str) -> None:
    work = WorkTree.create(tmp_path / "app")
    arguments = (*command.split(), "--repository", str(work.directory))
    assert "not to pushes" not in cli(*arguments).err
    work.git("remote", "add", "origin", f"https://{ADDED}.git")
    stderr = cli(*arguments).err
    assert f"not to pushes to {ADDED}\n  for those, repeat this command with --repository {ADDED}\n" in stderr


def test_a_secret_accepts_the_short_name_of_a_recorded_repository(
    cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    recorded = with_defaults(RepositoryView, {"repository": "shop", "bound_names": [ADDED]})
    monkeypatch.setattr(Client, "repositories", lambda _: {"repositories": [recorded]})
    assert cli("variable", "set", "A", "1", "-r", ADDED).code == 0
    assert cli("variable", "list", "-r", "shop").lines[1].split()[0] == "A"
    missing = ("--file", str(tmp_path / "missing"))
    assert "cannot read" in cli("secret", "set", "KEY", "-r", "shop", *missing).err
    assert "does not identify a repository" in cli("secret", "set", "KEY", "-r", "typo", *missing).err


def test_local_rules_name_the_repositories_that_another_machine_can_poll(cli: Cli) -> None:
    command = ("environment", "set", "prod", "--branch", "main")
    assert f"whenever another machine polls them: {ADDED}\n" in cli(*command).err
    assert "another machine polls" not in cli(*command, "--repository", "github.com/acme/other").err


def test_protection_is_not_advised_where_it_is_the_default(cli: Cli) -> None:
    assert "with --protected" not in cli("environment", "set", "prod", "--repository", ADDED).err
    assert "with --protected" in cli("environment", "set", "prod", "--repository", "github.com/acme/other").err


@pytest.mark.parametrize(("options", "is_other_named"), [((), True), (("--repository", ADDED), False)])
def test_only_affected_registrations_are_named(cli: Cli, options: tuple[str, ...], is_other_named: bool) -> None:
    for command in ("variable set A 1", "variable remove A", "environment set prod"):
        stderr = cli(*command.split(), *options).err
        assert "nightly" in stderr
        assert f"{ADDED}:ci.yml" in stderr
        assert (OTHER_ADDED in stderr) == is_other_named


def test_doctor_suggests_a_secret_for_only_this_repository(
    cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    work = WorkTree.create(tmp_path / "app")
    workflow = "on: push\njobs: {a: {runs-on: x, steps: [{run: 'echo ${{ secrets.KEY }}'}]}}"
    work.commit({".github/workflows/ci.yml": workflow})
    work.git("remote", "add", "origin", f"https://{ADDED}.git")
    monkeypatch.chdir(work.directory)
    checks = list(check_workflows(Settings(container_engine="none"), find_client(tmp_path / "control.sock")))
    assert f"coterie secret set KEY --repository {ADDED}" in repr(checks)


@pytest.mark.parametrize("scope", ["git.example.org/other/*", "git.example.org/acme", "git.example.org/*/app"])
def test_a_scope_that_matches_no_repository_gets_a_warning(cli: Cli, scope: str) -> None:
    assert f"warning: {scope} matches no repository" in cli("variable", "set", "A", "1", "-r", scope).err


def test_a_pattern_takes_the_host_of_its_owner(cli: Cli) -> None:
    stderr = cli("variable", "set", "A", "1", "-r", "Acme/*").err
    assert ("A of git.example.org/acme/* is set" in stderr, "warning" in stderr) == (True, False)
    assert "git.example.org/acme/*" in cli("variable", "list", "-r", "acme/*").out
    assert "removed variable A" in cli("variable", "remove", "A", "-r", "acme/*").err
    assert "include the host, as in 'github.com/other/*'" in cli("variable", "set", "A", "1", "-r", "other/*").err
