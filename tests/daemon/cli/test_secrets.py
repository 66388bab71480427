"""Tests for `coterie secret` and `coterie variable`, and for how submissions use them."""

import io
import subprocess
import sys
from pathlib import Path

import pytest

from coterie.client.calls.client import Client
from coterie.cluster.secrets.value_store import ValueStores
from support.cli_runner import Cli
from support.fake_daemon import FakeDaemon
from support.git_repository import WorkTree

WORKFLOW = """
on: push
jobs:
  a:
    runs-on: "${{ vars.MACHINE }}"
    steps: [{run: "echo ${{ secrets.TOKEN }} ${{ secrets.OTHER }} ${{ secrets.GITHUB_TOKEN }}"}]
"""
PLAIN_JOB = """
  b: {runs-on: x, steps: [{run: "echo ${{ secrets.PLAIN }}"}]}
"""


def set_stdin(monkeypatch: pytest.MonkeyPatch, data: bytes) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))


def test_secret_is_read_from_stdin_or_a_file_and_never_shown(
    cli: Cli, fake_daemon: FakeDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_stdin(monkeypatch, b"hunter2\n")
    results = [cli("secret", "set", "token")]
    (tmp_path / "key").write_text("line 1\nhunter3\r\n")
    results.append(cli("secret", "set", "KEY", "-e", "prod", "--file", str(tmp_path / "key")))
    assert fake_daemon.secrets.entries == {("", "TOKEN"): "hunter2", ("prod", "KEY"): "line 1\nhunter3"}
    results += [cli("secret", "list"), cli("secret", "list", "--json"), cli("secret", "remove", "TOKEN")]
    assert [result.code for result in results] == [0] * 5
    assert not any("hunter" in result.out + result.err for result in results)
    assert [row["name"] for row in results[3].json()["values"]] == ["TOKEN", "KEY"]
    assert ("", "TOKEN") not in fake_daemon.secrets.entries


@pytest.mark.slow
def test_dash_means_stdin_for_every_file_option(
    cli: Cli, fake_daemon: FakeDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "ci.yml"
    path.write_text("on: push\njobs: {a: {runs-on: x, steps: [{run: a}]}}\n")
    for data, arguments in (
        (b"hunter2\n", ["secret", "set", "TOKEN", "--file", "-"]),
        (b"eu\n", ["variable", "set", "REGION", "--file", "-"]),
        (b"KEY=hunter3\n", ["workflow", "submit", str(path), "--secret-file", "-"]),
        (b'{"a": 1}', ["workflow", "submit", str(path), "--payload", "-"]),
        (path.read_bytes(), ["workflow", "submit", "-"]),
    ):
        set_stdin(monkeypatch, data)
        result = cli(*arguments)
        assert result.code == 0, result.err
    assert (fake_daemon.secrets.entries, fake_daemon.variables.entries) == (
        {("", "TOKEN"): "hunter2"},
        {("", "REGION"): "eu"},
    )
    assert [dict(request.secrets) for request in fake_daemon.submitted] == [{"KEY": "hunter3"}, {}, {}]
    assert fake_daemon.submitted[1].payload == {"a": 1}
    assert fake_daemon.submitted[2].text == path.read_text()


def test_variables_are_shown(cli: Cli, fake_daemon: FakeDaemon) -> None:
    assert cli("variable", "set", "region", "eu-west").code == 0
    assert cli("variable", "set", "LONG", "a\nb").code == 0
    rows = [line.split()[:4] for line in cli("variable", "list").lines[1:]]
    assert rows == [["LONG", "(all", "jobs)", "a…"], ["REGION", "(all", "jobs)", "eu-west"]]
    assert cli("variable", "remove", "region").code == 0
    assert cli("variable", "remove", "region").code == 5


@pytest.mark.parametrize("arguments", [["TOKEN", "hunter2"], ["TOKEN=hunter2"], ["TOKEN", "hunter2", "hunter2"]])
def test_secret_in_an_argument_is_rejected_and_not_echoed(
    cli: Cli, fake_daemon: FakeDaemon, arguments: list[str]
) -> None:
    result = cli("secret", "set", *arguments)
    assert (result.code, "stdin" in result.err, "hunter2" in result.err) == (2, True, False)
    assert fake_daemon.secrets.entries == {}


def test_variable_argument_forms(cli: Cli, fake_daemon: FakeDaemon) -> None:
    assert cli("variable", "set", "region=eu=west").code == 0
    assert [row["value"] for row in cli("variable", "list", "--json").json()["values"]] == ["eu=west"]
    result = cli("variable", "set", "GREETING", "good", "morning")
    assert (result.code, "quote a value" in result.err) == (2, True)


@pytest.mark.parametrize("arguments", [["GITHUB_X"], ["1A"], ["a-b"], [""], ["A", "--repository", "acme/other"]])
def test_invalid_name_is_rejected_before_reading_the_value(
    cli: Cli, arguments: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdin", None)
    result = cli("secret", "set", *arguments)
    assert result.code == 2
    assert "error:" in result.err


def test_rejects_a_value_that_is_not_utf8(cli: Cli, fake_daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    set_stdin(monkeypatch, b"\xff\xfe")
    assert "is not valid UTF-8" in cli("secret", "set", "A").err
    assert fake_daemon.secrets.entries == {}


def test_submit_uses_variables_and_reports_missing_secrets(cli: Cli, fake_daemon: FakeDaemon, tmp_path: Path) -> None:
    path = tmp_path / "ci.yml"
    path.write_text(WORKFLOW)
    fake_daemon.variables.set("machine", "", "linux")
    fake_daemon.secrets.set("other", "", "x")
    result = cli("workflow", "submit", str(path), "--var", "A=1")
    assert result.code == 0, result.err
    assert "secret TOKEN is used by the workflow but not set" in result.err
    assert "secret OTHER" not in result.err
    assert "GITHUB_TOKEN" not in result.err
    result = cli("workflow", "submit", str(path), "--secret", "token=hunter2")
    assert "warning" not in result.err
    assert [dict(request.secrets) for request in fake_daemon.submitted] == [{}, {"TOKEN": "hunter2"}]
    assert dict(fake_daemon.submitted[0].variables) == {"A": "1"}


def test_missing_secret_hint_mentions_the_job_environment(cli: Cli, tmp_path: Path) -> None:
    path = tmp_path / "ci.yml"
    path.write_text(WORKFLOW.replace("  a:", "  a:\n    environment: production") + PLAIN_JOB)
    stderr = cli("workflow", "submit", str(path)).err
    hint = "coterie secret set TOKEN; to limit it to the job's environment: coterie secret set TOKEN -e production"
    assert hint in stderr
    assert "hint: coterie secret set PLAIN\n" in stderr


@pytest.fixture
def stores(fake_daemon: FakeDaemon, tmp_path: Path) -> ValueStores:
    """Give the fake daemon real secret and variable stores."""
    stores = ValueStores.in_directory(tmp_path, lambda: 0)
    fake_daemon.secrets, fake_daemon.variables = stores.secrets, stores.variables
    return stores


def test_secret_set_reports_its_scope(cli: Cli, stores: ValueStores, monkeypatch: pytest.MonkeyPatch) -> None:
    set_stdin(monkeypatch, b"hunter2\n")
    assert (
        "runs of any repository can read it; use --repository REPO to restrict it" in cli("secret", "set", "TOKEN").err
    )
    set_stdin(monkeypatch, b"hunter3\n")
    stderr = cli("secret", "set", "TOKEN", "--repository", "https://github.com/Acme/App.git").err
    assert "secret TOKEN of github.com/acme/app is set" in stderr
    assert "coterie secret remove TOKEN" in stderr
    assert stores.secrets.get_values(["github.com/acme/app"]) == {"": {"TOKEN": "hunter3"}}
    assert "(all)" in cli("secret", "list").out
    assert len(cli("secret", "list", "--repository", "git@github.com:acme/app.git", "--json").json()["values"]) == 1
    assert cli("secret", "remove", "TOKEN").code == 0
    assert cli("secret", "remove", "TOKEN").code == 5
    assert cli("secret", "remove", "TOKEN", "-r", "github.com/acme/app").code == 0
    assert stores.secrets.list() == ()


@pytest.mark.parametrize(("older", "is_named"), [("", True), ("prod", True), ("test", False)])
def test_secret_set_advises_removing_only_a_value_that_it_replaces(
    cli: Cli, stores: ValueStores, monkeypatch: pytest.MonkeyPatch, older: str, is_named: bool
) -> None:
    set_stdin(monkeypatch, b"hunter2\n")
    assert cli("secret", "set", "TOKEN", "--environment", older).code == 0
    set_stdin(monkeypatch, b"hunter3\n")
    stderr = cli("secret", "set", "TOKEN", "--environment", "prod", "--repository", "github.com/acme/app").err
    assert ("coterie secret remove TOKEN" in stderr) == is_named
    assert "coterie environment set prod --branch main --repository github.com/acme/app" in stderr


def test_relative_repository_is_resolved_from_the_working_directory(
    cli: Cli, stores: ValueStores, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert cli("variable", "set", "A", "1", "--repository", ".").code == 0
    assert stores.variables.get_values([str(tmp_path)]) == {"": {"A": "1"}}
    assert cli("variable", "list", "--repository", ".").lines[1].split()[0] == "A"
    (tmp_path / "app").mkdir()
    assert cli("variable", "set", "A", "1", "--repository", "app").code == 0
    assert stores.variables.get_values([str(tmp_path / "app")]) == {"": {"A": "1"}}
    assert "no variables for this repository" in cli("variable", "list", "-r", "/nowhere").err


def test_submit_sends_its_repository_and_uses_its_secrets(
    cli: Cli, fake_daemon: FakeDaemon, stores: ValueStores, tmp_path: Path
) -> None:
    work = WorkTree.create(tmp_path / "app")
    work.git("remote", "add", "origin", "git@github.com:acme/app.git")
    work.commit({"ci.yml": WORKFLOW})
    file = str(work.directory / "ci.yml")
    stores.secrets.set("TOKEN", "", "x", "github.com/acme/app")
    stores.secrets.set("OTHER", "", "x", "github.com/acme/web")
    stderr = cli("workflow", "submit", file).err
    assert ("secret TOKEN" in stderr, "secret OTHER" in stderr) == (False, True)
    assert [request.repositories for request in fake_daemon.submitted] == [
        ("github.com/acme/app", str(work.directory)),
    ]


@pytest.mark.slow
def test_doctor_warns_about_unscoped_secrets(cli: Cli, stores: ValueStores, tmp_path: Path) -> None:
    def check() -> dict[str, str]:
        checks = cli("doctor", "--data-dir", str(tmp_path / "data"), "--json").json()["checks"]
        return next(item for item in checks if item["name"] == "secrets")

    stores.secrets.set("OURS", "", "x", "github.com/acme/app")
    assert check()["level"] == "ok"
    stores.secrets.set("OPEN", "", "x")
    assert (check()["level"], check()["value"]) == ("warn", "OPEN: readable by anyone who can push to acme/app")


@pytest.mark.parametrize("command", [("set", "A"), ("remove", "A"), ("list",)])
def test_rejects_an_empty_repository(cli: Cli, stores: ValueStores, command: tuple[str, ...]) -> None:
    result = cli("secret", *command, "--repository", "")
    assert (result.code, "--repository is empty" in result.err) == (2, True)
    assert stores.secrets.list() == ()


@pytest.mark.parametrize("host_type", ["gitea", "github"])
def test_submit_knows_the_forges_name_for_the_token(
    cli: Cli, fake_daemon: FakeDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, host_type: str
) -> None:
    work, name = WorkTree.create(tmp_path / "app"), "git.example.org/acme/app"
    work.write({"ci.yml": "on: push\njobs: {a: {runs-on: x, steps: [{run: 'echo ${{ secrets.GITEA_TOKEN }}'}]}}\n"})
    subprocess.run(["git", "-C", tmp_path / "app", "remote", "add", "origin", f"https://{name}.git"], check=True)
    recorded = {"repository": name, "host_type": host_type, "bound_names": [name]}
    monkeypatch.setattr(Client, "repositories", lambda _: {"repositories": [recorded]})
    result = cli("workflow", "submit", str(tmp_path / "app" / "ci.yml"), "--no-wait")
    assert (result.code, "secret GITEA_TOKEN is used" in result.err) == (0, host_type == "github")


def test_missing_secret_hint_does_not_take_dependabots_scope_for_an_environment(cli: Cli, tmp_path: Path) -> None:
    path = tmp_path / "ci.yml"
    path.write_text(WORKFLOW.replace("  a:", "  a:\n    environment: '@Dependabot'"))
    assert "hint: coterie secret set TOKEN\n" in cli("workflow", "submit", str(path)).err
