"""`coterie secret` and `coterie variable`, and what a submission takes from them."""

import io
import sys
from pathlib import Path

import pytest

from coterie.cluster.secrets.value_store import ValueStores
from support.cli_runner import Cli
from support.fake_daemon import FakeDaemon
from support.git_repository import WorkTree

READS = """
on: push
jobs:
  a:
    runs-on: "${{ vars.MACHINE }}"
    steps: [{run: "echo ${{ secrets.TOKEN }} ${{ secrets.OTHER }} ${{ secrets.GITHUB_TOKEN }}"}]
"""
PLAIN_JOB = """
  b: {runs-on: x, steps: [{run: "echo ${{ secrets.PLAIN }}"}]}
"""


def typed(monkeypatch: pytest.MonkeyPatch, data: bytes) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))


def test_a_secret_comes_by_stdin_or_file_and_is_never_shown(
    cli: Cli, double: FakeDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    typed(monkeypatch, b"hunter2\n")
    said = [cli("secret", "set", "token")]
    (tmp_path / "key").write_text("line 1\nhunter3\r\n")
    said.append(cli("secret", "set", "KEY", "-e", "prod", "--file", str(tmp_path / "key")))
    assert double.secrets.entries == {("", "TOKEN"): "hunter2", ("prod", "KEY"): "line 1\nhunter3"}
    said += [cli("secret", "list"), cli("secret", "list", "--json"), cli("secret", "remove", "TOKEN")]
    assert [result.code for result in said] == [0] * 5
    assert not any("hunter" in result.out + result.err for result in said)
    assert [row["name"] for row in said[3].json()["values"]] == ["TOKEN", "KEY"]
    assert ("", "TOKEN") not in double.secrets.entries


def test_a_dash_is_standard_input_wherever_a_file_is_taken(
    cli: Cli, double: FakeDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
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
        typed(monkeypatch, data)
        result = cli(*arguments)
        assert result.code == 0, result.err
    assert (double.secrets.entries, double.variables.entries) == ({("", "TOKEN"): "hunter2"}, {("", "REGION"): "eu"})
    assert [dict(request.secrets) for request in double.submitted] == [{"KEY": "hunter3"}, {}, {}]
    assert double.submitted[1].payload == {"a": 1}
    assert double.submitted[2].text == path.read_text()


def test_variables_are_shown(cli: Cli, double: FakeDaemon) -> None:
    assert cli("variable", "set", "region", "eu-west").code == 0
    assert cli("variable", "set", "LONG", "a\nb").code == 0
    rows = [line.split()[:4] for line in cli("variable", "list").lines[1:]]
    assert rows == [["LONG", "(all", "jobs)", "a…"], ["REGION", "(all", "jobs)", "eu-west"]]
    assert cli("variable", "remove", "region").code == 0
    assert cli("variable", "remove", "region").code == 5


@pytest.mark.parametrize("arguments", [["TOKEN", "hunter2"], ["TOKEN=hunter2"], ["TOKEN", "hunter2", "hunter2"]])
def test_a_secret_typed_as_an_argument_is_refused_and_not_repeated(
    cli: Cli, double: FakeDaemon, arguments: list[str]
) -> None:
    refused = cli("secret", "set", *arguments)
    assert (refused.code, "standard input" in refused.err, "hunter2" in refused.err) == (2, True, False)
    assert double.secrets.entries == {}


def test_ways_to_type_a_variable(cli: Cli, double: FakeDaemon) -> None:
    assert cli("variable", "set", "region=eu=west").code == 0
    assert [row["value"] for row in cli("variable", "list", "--json").json()["values"]] == ["eu=west"]
    refused = cli("variable", "set", "GREETING", "good", "morning")
    assert (refused.code, "quotes" in refused.err) == (2, True)


@pytest.mark.parametrize("arguments", [["GITHUB_X"], ["1A"], ["a-b"], [""], ["A", "--repository", "acme/app"]])
def test_a_bad_name_is_told_before_the_value_is_asked_for(
    cli: Cli, arguments: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdin", None)
    result = cli("secret", "set", *arguments)
    assert result.code == 2
    assert "error:" in result.err


def test_what_cannot_be_a_value(cli: Cli, double: FakeDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    typed(monkeypatch, b"\xff\xfe")
    assert "is not text in UTF-8" in cli("secret", "set", "A").err
    assert double.secrets.entries == {}


def test_a_submission_plans_with_the_variables_and_says_which_secrets_are_missing(
    cli: Cli, double: FakeDaemon, tmp_path: Path
) -> None:
    path = tmp_path / "ci.yml"
    path.write_text(READS)
    double.variables.set("machine", "", "linux")
    double.secrets.set("other", "", "x")
    result = cli("workflow", "submit", str(path), "--var", "A=1")
    assert result.code == 0, result.err
    assert "reads the secret TOKEN, which is not set" in result.err
    assert "secret OTHER" not in result.err
    assert "GITHUB_TOKEN" not in result.err
    result = cli("workflow", "submit", str(path), "--secret", "token=hunter2")
    assert "warning" not in result.err
    assert [dict(request.secrets) for request in double.submitted] == [{}, {"TOKEN": "hunter2"}]
    assert dict(double.submitted[0].variables) == {"A": "1"}


def test_a_missing_secret_can_also_be_set_for_the_environment_of_a_job(cli: Cli, tmp_path: Path) -> None:
    path = tmp_path / "ci.yml"
    path.write_text(READS.replace("  a:", "  a:\n    environment: production") + PLAIN_JOB)
    told = cli("workflow", "submit", str(path)).err
    assert "coterie secret set TOKEN; for the job's environment alone: coterie secret set TOKEN -e production" in told
    assert "hint: coterie secret set PLAIN\n" in told


@pytest.fixture
def kept(double: FakeDaemon, tmp_path: Path) -> ValueStores:
    """Real stores behind the socket."""
    kept = ValueStores.in_directory(tmp_path, lambda: 0)
    double.secrets, double.variables = kept.secrets, kept.variables
    return kept


def test_a_secret_says_who_can_read_it(cli: Cli, kept: ValueStores, monkeypatch: pytest.MonkeyPatch) -> None:
    typed(monkeypatch, b"hunter2\n")
    assert "runs of any repository can read it; --repository REPO sets it for one" in cli("secret", "set", "TOKEN").err
    typed(monkeypatch, b"hunter3\n")
    said = cli("secret", "set", "TOKEN", "--repository", "https://github.com/Acme/App.git").err
    assert "secret TOKEN of github.com/acme/app is set" in said
    assert "coterie secret remove TOKEN" in said
    assert kept.secrets.get_values(["github.com/acme/app"]) == {"": {"TOKEN": "hunter3"}}
    assert "(all)" in cli("secret", "list").out
    assert len(cli("secret", "list", "--repository", "git@github.com:acme/app.git", "--json").json()["values"]) == 1
    assert cli("secret", "remove", "TOKEN").code == 0
    assert cli("secret", "remove", "TOKEN").code == 5
    assert cli("secret", "remove", "TOKEN", "-r", "github.com/acme/app").code == 0
    assert kept.secrets.list() == ()


def test_a_relative_folder_is_the_one_in_which_the_user_is(
    cli: Cli, kept: ValueStores, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    assert cli("variable", "set", "A", "1", "--repository", ".").code == 0
    assert kept.variables.get_values([str(tmp_path)]) == {"": {"A": "1"}}
    assert cli("variable", "list", "--repository", ".").lines[1].split()[0] == "A"
    (tmp_path / "app").mkdir()
    assert cli("variable", "set", "A", "1", "--repository", "app").code == 0
    assert kept.variables.get_values([str(tmp_path / "app")]) == {"": {"A": "1"}}
    assert "there are no variables of this repository" in cli("variable", "list", "-r", "/nowhere").err


def test_a_submission_names_its_repository_and_plans_with_its_variables(
    cli: Cli, double: FakeDaemon, kept: ValueStores, tmp_path: Path
) -> None:
    work = WorkTree.create(tmp_path / "app")
    work.git("remote", "add", "origin", "git@github.com:acme/app.git")
    work.commit({"ci.yml": READS})
    file = str(work.directory / "ci.yml")
    assert cli("workflow", "submit", file).code == 0
    kept.secrets.set("TOKEN", "", "x", "github.com/acme/app")
    kept.secrets.set("OTHER", "", "x", "github.com/acme/web")
    said = cli("workflow", "submit", file).err
    assert ("secret TOKEN" in said, "secret OTHER" in said) == (False, True)
    assert [request.repositories for request in double.submitted] == [
        (),  # a daemon of an older version takes that as well
        ("github.com/acme/app", str(work.directory)),
    ]


def test_doctor_lists_what_is_open_to_whoever_can_push(cli: Cli, kept: ValueStores, tmp_path: Path) -> None:
    def check() -> dict[str, str]:
        checks = cli("doctor", "--data-dir", str(tmp_path / "data"), "--json").json()["checks"]
        return next(each for each in checks if each["name"] == "secrets")

    kept.secrets.set("OURS", "", "x", "github.com/acme/app")
    assert check()["level"] == "ok"
    kept.secrets.set("OPEN", "", "x")
    assert (check()["level"], check()["value"]) == ("warn", "OPEN: open to whoever can push to acme/app")


@pytest.mark.parametrize("command", [("set", "A"), ("remove", "A"), ("list",)])
def test_an_empty_repository_never_means_all_of_them(cli: Cli, kept: ValueStores, command: tuple[str, ...]) -> None:
    refused = cli("secret", *command, "--repository", "")
    assert (refused.code, "--repository is empty" in refused.err) == (2, True)
    assert kept.secrets.list() == ()
