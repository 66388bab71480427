"""Tests that local and submitted runs of a clone have one repository name, and that `list --repo` selects it."""

import json
from collections.abc import Generator
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.app.local.store.directories import get_runs_dir
from coterie.cli.runs.recorded_names import load_recorded_names
from support.cli_runner import Cli, open_cli
from support.fake_daemon import FakeDaemon, serve_fake_daemon
from support.fake_triggers import APP, FakeTriggers
from support.git_repository import WorkTree

pytestmark = pytest.mark.slow

CI = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: 'echo name=$GITHUB_REPOSITORY.'}]}}\n"


@pytest.fixture
def triggers() -> FakeTriggers:
    return FakeTriggers()


@pytest.fixture
def cli(
    fake_daemon: FakeDaemon,
    triggers: FakeTriggers,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> Generator[Cli]:
    with open_cli(serve_fake_daemon(fake_daemon, tmp_path, triggers), capsys, monkeypatch) as call:
        yield call


def make_clone(directory: Path) -> str:
    """Create `app.git` and its clone `work` under `directory`, and return the clone's workflow file."""
    directory.mkdir()
    work = WorkTree.create(directory / "work")
    work.commit({"ci.yml": CI})
    work.git("clone", "--quiet", "--bare", ".", "../app.git")
    work.git("remote", "add", "origin", "../app.git")
    return str(work.directory / "ci.yml")


def record(triggers: FakeTriggers, name: str, directory: Path) -> None:
    triggers.directories[name] = replace(APP, repository=name, bound_names=(str(directory),))


def list_local(cli: Cli, *options: str) -> list[str]:
    return [run["source"]["repository"] for run in json.loads(cli("list", "--json", *options).out)["local"]]


def test_a_local_run_is_named_like_a_submission(
    cli: Cli, fake_daemon: FakeDaemon, triggers: FakeTriggers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = make_clone(tmp_path / "other")
    record(triggers, "app", tmp_path / "srv/app.git")
    cli("submit", file)
    assert fake_daemon.submitted[-1].git.repository == "other/app"
    assert "name=other/app." in cli("run", file).out
    record(triggers, "second", tmp_path / "other/app.git")
    cli("repository", "add", str(tmp_path / "other/app.git"), "--name", "second")
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "none.sock"))
    assert "name=second." in cli("run", file).out


def test_the_list_names_and_selects_local_runs_by_their_origin(
    cli: Cli, triggers: FakeTriggers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for parent in ("srv", "other"):
        cli("run", make_clone(tmp_path / parent))
    record(triggers, "App", tmp_path / "srv/app.git")
    monkeypatch.chdir(tmp_path)
    assert list_local(cli) == ["other/app", "app"]
    for text in ("app", f"{tmp_path}/srv/app.git", f"file://{tmp_path}/srv/app.git/", "srv/app.git", "./srv/work"):
        assert list_local(cli, "-R", text) == ["app"], text
    for text in ("other/app", f"{tmp_path}/other/app.git", "./other/work"):
        assert list_local(cli, "-R", text) == ["other/app"], text
    assert "is not a directory" in cli("list", "-R", "./missing").err


def test_the_runs_of_one_repository_are_listed_by_time_inside_any_of_its_clones(
    cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = Path(make_clone(tmp_path / "srv")), tmp_path / "second"
    WorkTree(tmp_path / "srv/work").git("clone", "-q", str(tmp_path / "srv/app.git"), str(second))
    (second / "newer.yml").write_text(CI)
    cli("run", str(first))
    cli("run", str(second / "newer.yml"))
    monkeypatch.chdir(tmp_path / "srv/work")
    output = cli("list", "-R", "app").out
    assert output.index("newer.yml") < output.index("ci.yml")


@pytest.mark.parametrize("content", ["", "[]", '{"app": 1}', '{"app": [1]}'])
def test_a_damaged_copy_of_the_names_is_ignored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, content: str) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    get_runs_dir().mkdir(parents=True)
    (get_runs_dir().parent / "repository-names.json").write_text(content)
    assert load_recorded_names() == {}
