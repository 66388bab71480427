"""Tests for directories of workflows, in which one invalid file does not block the others."""

import json
import subprocess
from pathlib import Path

import pytest

from coterie.cli.main import run_command
from coterie.cli.workflow.file import read_called_workflows
from coterie.cli.workflow.group import workflow
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.secrets.secret_usage import find_job_secrets

GOOD = "on: push\njobs:\n  {job}: {{runs-on: ubuntu-latest, steps: [{{run: 'echo it is {job}'}}]}}\n"
BROKEN = "on: push\njobs:\n  {job}: {{runs-on: ubuntu-latest, stepz: []}}\n"


class Repository:
    def __init__(self, root: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.workflows_dir = root / ".github" / "workflows"
        self.workflows_dir.mkdir(parents=True)
        self._capsys = capsys
        subprocess.run(["git", "init", "-q", str(root)], check=True)

    def add(self, name: str, text: str) -> None:
        (self.workflows_dir / name).write_text(text)

    def call(self, *arguments: str) -> tuple[int, str, str]:
        """Run `coterie workflow`, and return its exit code, stdout and stderr."""
        code = run_command(lambda: workflow.main(list(arguments), "workflow", standalone_mode=False), False)
        captured = self._capsys.readouterr()
        return code, captured.out, captured.err


@pytest.fixture
def repository(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Repository:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path)
    repository = Repository(tmp_path, capsys)
    repository.add("a.yml", BROKEN.format(job="lint"))
    repository.add("b.yml", GOOD.format(job="test"))
    repository.add("c.yml", GOOD.format(job="docs"))
    return repository


@pytest.mark.slow
def test_invalid_file_is_reported_and_the_others_run(repository: Repository) -> None:
    code, out, err = repository.call("run")
    assert code == 65
    assert "it is test" in out
    assert "it is docs" in out
    assert "a.yml:3" in err


@pytest.mark.slow
def test_job_is_searched_for_in_all_files(repository: Repository) -> None:
    code, out, _ = repository.call("run", "--job", "TEST")
    assert (code, "it is test" in out, "it is docs" in out) == (0, True, False)
    (repository.workflows_dir / "a.yml").unlink()
    code, _, err = repository.call("run", "--job", "tset")
    assert (code, "no workflow has a job 'tset'" in err, "did you mean: test" in err) == (2, True, True)


@pytest.mark.slow
def test_matrix_filter_skips_files_without_the_key(repository: Repository) -> None:
    (repository.workflows_dir / "a.yml").unlink()
    matrix = "strategy: {matrix: {os: [one, two]}}, steps: [{run: 'echo on ${{ matrix.os }}'}]"
    repository.add("c.yml", f"on: push\njobs:\n  docs: {{runs-on: ubuntu-latest, {matrix}}}\n")
    code, out, err = repository.call("run", "--matrix", "os:two")
    assert (code, "on two" in out, "on one" in out) == (0, True, False)
    assert "b.yml: no matrix has the key 'os'" in err


def test_directory_is_planned_file_by_file(repository: Repository) -> None:
    code, out, err = repository.call("plan", "--json")
    assert code == 65
    assert [json.loads(line)["jobs"][0]["id"] for line in out.splitlines()] == ["test", "docs"]
    assert "a.yml:3" in err


@pytest.mark.slow
def test_name_is_resolved_from_any_directory_of_the_repository(
    repository: Repository, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "src" / "deep").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "src" / "deep")
    assert repository.call("plan", "b.yml")[0] == 0
    assert "it is test" in repository.call("run", "--job", "test")[1]


def test_warns_about_a_called_workflow_outside_the_workflows_directory() -> None:
    text = "on: push\njobs:\n  a: {uses: ./ci/called.yml}\n  b: {uses: ./.github/workflows/called.yml}\n"
    problems = plan_workflow("ci.yml", text, event="push").warnings
    assert [(problem.position.line, "GitHub rejects this call" in problem.message) for problem in problems] == [
        (3, True)
    ]


def test_called_workflows_are_read_from_any_location(repository: Repository, tmp_path: Path) -> None:
    called = "on: workflow_call\njobs:\n  a: {runs-on: x, steps: [{run: 'true'}]}\n"
    (tmp_path / "ci").mkdir()
    (tmp_path / "ci" / "called.yml").write_text(called)
    for uses in ("./ci/called.yml", "$/ci/called.yml"):
        text = f"on: push\njobs:\n  a: {{uses: {uses}}}\n"
        assert read_called_workflows(tmp_path, text) == {"./ci/called.yml": called}


@pytest.mark.parametrize(
    ("secrets", "expected"), [("{KEY: '${{ secrets.MINE }}'}", {"MINE"}), ("inherit", {"*", "KEY"})]
)
def test_renamed_secret_is_requested_by_the_name_in_the_caller(secrets: str, expected: set[str]) -> None:
    caller = f"on: push\njobs:\n  a: {{uses: ./.github/workflows/called.yml, secrets: {secrets}}}\n"
    called = "on: workflow_call\njobs:\n  a: {runs-on: x, steps: [{run: 'echo ${{ secrets.KEY }}'}]}\n"
    assert find_job_secrets("ci.yml", {"ci.yml": caller, "./.github/workflows/called.yml": called}, {"a"}) == expected


def test_secrets_of_unselected_jobs_are_not_requested() -> None:
    text = """
on: push
env: {A: "${{ secrets.ALL }}"}
jobs:
  test: {runs-on: x, steps: [{run: "echo ${{ secrets.TEST }}"}]}
  release: {runs-on: x, steps: [{run: "echo ${{ secrets.PUBLISH }}"}]}
"""
    assert find_job_secrets("ci.yml", {"ci.yml": text}, {"test"}) == {"ALL", "TEST"}
    assert find_job_secrets("ci.yml", {"ci.yml": text}, {"test", "release"}) == {"ALL", "TEST", "PUBLISH"}
