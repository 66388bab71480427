"""Tests for the event data that `workflow run` and `workflow submit` derive from git."""

import subprocess
from pathlib import Path

import pytest

from support.cli_runner import Cli
from support.fake_daemon import FakeDaemon

ECHOED_CONTEXTS = (
    "github.base_ref github.head_ref github.event.pull_request.base.repo.full_name github.event.number github.ref"
)
PULL_REQUEST = f"""
on: {{pull_request: {{branches: [main]}}}}
jobs:
  show:
    if: github.event.pull_request.head.repo.full_name == github.repository
    runs-on: ubuntu-latest
    steps: [{{run: "echo {" ".join(f"${{{{ {name} }}}}" for name in ECHOED_CONTEXTS.split())}"}}]
  release: {{if: github.ref == 'refs/heads/main', runs-on: ubuntu-latest, steps: [{{run: echo released}}]}}
"""


@pytest.fixture
def tree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Create a repository whose current branch, `topic`, changes only `docs/new`."""
    tree = tmp_path / "shop"
    (tree / "docs").mkdir(parents=True)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tree / "pr.yml").write_text(PULL_REQUEST)
    git(tree, "init", "-q", "-b", "main")
    commit(tree, "first")
    git(tree, "checkout", "-qb", "topic")
    (tree / "docs" / "new").touch()
    commit(tree, "second")
    return tree


def git(tree: Path, *arguments: str) -> None:
    subprocess.run(["git", "-c", "user.name=me", "-c", "user.email=me@example.org", *arguments], cwd=tree, check=True)


def commit(tree: Path, message: str) -> None:
    git(tree, "add", ".")
    git(tree, "commit", "-qm", message)


def test_pull_request_uses_the_current_branch(tree: Path, cli: Cli) -> None:
    result = cli("workflow", "run", str(tree / "pr.yml"), "--isolation", "host")
    assert result.code == 0, result.err
    [values] = [line.split()[-5:] for line in result.lines if "main topic shop" in line and "echo" not in line]
    assert values == ["main", "topic", "shop", values[3], f"refs/pull/{values[3]}/merge"]
    assert "released" not in result.out, "a pull request must not have the ref of the default branch"


@pytest.mark.slow
def test_pull_request_merge_ref_is_the_working_tree(tree: Path, cli: Cli) -> None:
    (tree / "merged.yml").write_text("""
on: pull_request
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - {uses: actions/checkout@v4, with: {ref: "refs/pull/${{ github.event.number }}/merge"}}
      - run: ls docs && git log -1 --format=%s
      - {uses: actions/checkout@v4, with: {ref: "${{ github.event.pull_request.base.sha }}"}}
      - run: "! ls docs"
""")
    result = cli("workflow", "run", str(tree / "merged.yml"), "--isolation", "host")
    assert result.code == 0, result.out


@pytest.mark.parametrize(
    ("filters", "touched", "note"),
    [
        ("paths: ['src/**']", "", "GitHub would not trigger this workflow: no changed path matches src/**"),
        ("paths: ['docs/**']", "", ""),
        ("paths: ['src/**']", "src", ""),
        ("paths-ignore: ['docs/**']", "", "would not trigger this workflow: every changed path is ignored by docs/**"),
    ],
)
@pytest.mark.parametrize("event", ["push", "pull_request"])
def test_warns_if_no_changed_path_matches_the_filters(
    tree: Path, cli: Cli, event: str, filters: str, touched: str, note: str
) -> None:
    file = tree / ".git" / "filtered.yml"  # inside .git, so that the file itself is not a change
    file.write_text(
        f"on: {{{event}: {{{filters}}}}}\njobs: {{a: {{runs-on: ubuntu-latest, steps: [{{run: 'true'}}]}}}}"
    )
    if touched:
        (tree / touched).mkdir()
        (tree / touched / "not-committed").touch()
    result = cli("workflow", "run", str(file), "--source", str(tree), "--dry-run")
    assert result.code == 0, result.err
    assert note in result.err
    assert ("GitHub would not" in result.err) == bool(note)


@pytest.mark.parametrize(
    ("listens", "options", "event"),
    [
        ("[workflow_dispatch, push]", (), "push"),
        ("[pull_request, workflow_dispatch]", (), "workflow_dispatch"),
        ("{push: , workflow_dispatch: {inputs: {a: }}}", ("--input", "a=1"), "workflow_dispatch"),
        ("[pull_request, release]", (), "pull_request"),
    ],
)
def test_run_and_submit_choose_the_same_default_event(
    tree: Path,
    cli: Cli,
    fake_daemon: FakeDaemon,
    listens: str,
    options: tuple[str, ...],
    event: str,
) -> None:
    step = "{run: 'echo for ${{ github.event_name }}'}"
    (tree / "ci.yml").write_text(f"on: {listens}\njobs: {{a: {{runs-on: ubuntu-latest, steps: [{step}]}}}}\n")
    result = cli("workflow", "run", str(tree / "ci.yml"), *options, "--isolation", "host")
    assert f"for {event}" in result.out
    cli("workflow", "submit", str(tree / "ci.yml"), *options)
    assert fake_daemon.submitted[0].event == event


def test_a_submitted_pull_request_has_its_own_ref(tree: Path, cli: Cli, fake_daemon: FakeDaemon) -> None:
    cli("workflow", "submit", str(tree / "pr.yml"))
    [request] = fake_daemon.submitted
    assert (request.git.head_ref, request.git.base_ref) == ("topic", "main")
    assert request.git.ref == f"refs/pull/{request.payload['number']}/merge"


@pytest.mark.slow
def test_run_numbers_increase_per_workflow(tree: Path, cli: Cli) -> None:
    file = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: 'echo number $GITHUB_RUN_NUMBER; test -e go'}]}}"
    for name in ("one.yml", "two.yml"):
        (tree / name).write_text(file)

    def number(*arguments: str) -> str:
        result = cli("workflow", "run", *arguments, "--isolation", "host")
        return next(line for line in result.lines if "  number" in line).split()[-1]

    one, two = str(tree / "one.yml"), str(tree / "two.yml")
    assert [number(one), number(one), number(two)] == ["1", "2", "1"]
    cli("workflow", "run", one, "--dry-run")
    assert number(one) == "3"
    assert "number 3" in cli("workflow", "run", "--resume", "last").out, "a resumed run keeps its number"
    assert number(one) == "4"
