"""Whole folders of workflows: what is wrong with one of them keeps no other from running."""

import json
import subprocess
from pathlib import Path

import pytest

from coterie.cli.main import run_command
from coterie.cli.workflow.file import read_called_workflows
from coterie.cli.workflow.group import workflow
from coterie_protocols.workflow.plan import plan_workflow
from coterie_protocols.workflow.secret_usage import find_job_secrets

GOOD = "on: push\njobs:\n  {job}: {{runs-on: ubuntu-latest, steps: [{{run: 'echo it is {job}'}}]}}\n"
BROKEN = "on: push\njobs:\n  {job}: {{runs-on: ubuntu-latest, stepz: []}}\n"


class Repository:
    def __init__(self, top: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.folder = top / ".github" / "workflows"
        self.folder.mkdir(parents=True)
        self._capsys = capsys
        subprocess.run(["git", "init", "-q", str(top)], check=True)

    def add(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text)

    def call(self, *arguments: str) -> tuple[int, str, str]:
        """The exit code of `coterie workflow`, and what it prints and says."""
        code = run_command(lambda: workflow.main(list(arguments), "workflow", standalone_mode=False), False)
        told = self._capsys.readouterr()
        return code, told.out, told.err


@pytest.fixture
def repository(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Repository:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    repository = Repository(tmp_path, capsys)
    repository.add("a.yml", BROKEN.format(job="lint"))
    repository.add("b.yml", GOOD.format(job="test"))
    repository.add("c.yml", GOOD.format(job="docs"))
    return repository


def test_a_broken_file_is_told_and_the_others_run(repository: Repository) -> None:
    code, out, err = repository.call("run")
    assert code == 65
    assert "it is test" in out
    assert "it is docs" in out
    assert "a.yml:3" in err


def test_a_job_is_looked_for_in_all_files(repository: Repository) -> None:
    code, out, _ = repository.call("run", "--job", "TEST")
    assert (code, "it is test" in out, "it is docs" in out) == (0, True, False)
    (repository.folder / "a.yml").unlink()
    code, _, err = repository.call("run", "--job", "tset")
    assert (code, "no workflow has a job 'tset'" in err, "did you mean: test" in err) == (2, True, True)


def test_a_matrix_value_leaves_files_out_that_do_not_know_its_key(repository: Repository) -> None:
    (repository.folder / "a.yml").unlink()
    matrix = "strategy: {matrix: {os: [one, two]}}, steps: [{run: 'echo on ${{ matrix.os }}'}]"
    repository.add("c.yml", f"on: push\njobs:\n  docs: {{runs-on: ubuntu-latest, {matrix}}}\n")
    code, out, err = repository.call("run", "--matrix", "os:two")
    assert (code, "on two" in out, "on one" in out) == (0, True, False)
    assert "b.yml does not run: no matrix has a key 'os'" in err


def test_a_folder_is_planned_file_by_file(repository: Repository) -> None:
    code, out, err = repository.call("plan", "--json")
    assert code == 65
    assert [json.loads(line)["jobs"][0]["id"] for line in out.splitlines()] == ["test", "docs"]
    assert "a.yml:3" in err


def test_a_name_is_found_from_every_folder_of_the_repository(
    repository: Repository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "src" / "deep").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "src" / "deep")
    assert repository.call("plan", "b.yml")[0] == 0
    assert "it is test" in repository.call("run", "--job", "test")[1]


def test_a_called_workflow_elsewhere_is_warned_of() -> None:
    text = "on: push\njobs:\n  a: {uses: ./ci/called.yml}\n  b: {uses: ./.github/workflows/called.yml}\n"
    problems = plan_workflow("ci.yml", text, event="push").warnings
    assert [(problem.position.line, "GitHub refuses it" in problem.message) for problem in problems] == [(3, True)]


def test_called_workflows_go_along_from_wherever_they_lie(repository: Repository, tmp_path: Path) -> None:
    called = "on: workflow_call\njobs:\n  a: {runs-on: x, steps: [{run: 'true'}]}\n"
    (tmp_path / "ci").mkdir()
    (tmp_path / "ci" / "called.yml").write_text(called)
    for uses in ("./ci/called.yml", "$/ci/called.yml"):
        text = f"on: push\njobs:\n  a: {{uses: {uses}}}\n"
        assert read_called_workflows(tmp_path, text) == {"./ci/called.yml": called}


@pytest.mark.parametrize(("secrets", "asked"), [("{KEY: '${{ secrets.MINE }}'}", {"MINE"}), ("inherit", {"*", "KEY"})])
def test_a_secret_under_another_name_is_asked_for_by_the_callers(secrets: str, asked: set[str]) -> None:
    caller = f"on: push\njobs:\n  a: {{uses: ./.github/workflows/called.yml, secrets: {secrets}}}\n"
    called = "on: workflow_call\njobs:\n  a: {runs-on: x, steps: [{run: 'echo ${{ secrets.KEY }}'}]}\n"
    assert find_job_secrets("ci.yml", {"ci.yml": caller, "./.github/workflows/called.yml": called}, {"a"}) == asked


def test_secrets_of_jobs_that_do_not_run_are_not_asked_for() -> None:
    text = """
on: push
env: {A: "${{ secrets.ALL }}"}
jobs:
  test: {runs-on: x, steps: [{run: "echo ${{ secrets.TEST }}"}]}
  release: {runs-on: x, steps: [{run: "echo ${{ secrets.PUBLISH }}"}]}
"""
    assert find_job_secrets("ci.yml", {"ci.yml": text}, {"test"}) == {"ALL", "TEST"}
    assert find_job_secrets("ci.yml", {"ci.yml": text}, {"test", "release"}) == {"ALL", "TEST", "PUBLISH"}
