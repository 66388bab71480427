"""Tests for `coterie act`, which must parse and follow act's command line."""

import json
from pathlib import Path

import pytest
from click.shell_completion import ShellComplete

from coterie.cli.act.options import FLAGS, build_options_document, list_rc_files, normalize_arguments, read_rc_options
from coterie.cli.act.run import watch_changes
from coterie.cli.act.workflows import choose_default_event, find_workflows
from coterie.cli.main import coterie
from support.cli_runner import Cli, run_command

CI = """
name: CI
on: {push: {branches: [release]}, pull_request: }
jobs:
  lint:
    runs-on: ubuntu-latest
    steps:
      - run: ls | wc -l; echo "$GREETING, ${{ github.actor }} of ${{ github.repository }}"
      - {if: "${{ !env.ACT }}", run: exit 1}
  test:
    name: Unit tests
    needs: lint
    runs-on: "${{ matrix.os }}"
    strategy: {matrix: {os: [ubuntu-latest, windows-latest]}}
    steps: [{run: "echo ${{ secrets.TOKEN }} | rev; echo ${{ vars.REGION }}"}]
  last: {needs: test, runs-on: [self-hosted, gpu], steps: [{run: echo last}]}
"""
RELEASE = """
on: {workflow_dispatch: {inputs: {who: {type: string, required: true}, what: {type: string, required: true}}}}
jobs:
  test: {runs-on: ubuntu-latest, steps: [{run: "echo ${{ env.ALL }}; exit 3"}]}
env: {ALL: "[${{ inputs.who }}] [${{ inputs.what }}] ${{ github.event.inputs.other }}"}
"""


@pytest.fixture
def act(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Cli:
    """Return a runner for the command, in a source tree with two workflows and no user settings."""
    for name in ("home", "tree/.github/workflows", "bin"):
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path / "tree")
    Path(".github/workflows/ci.yml").write_text(CI)
    Path(".github/workflows/release.yml").write_text(RELEASE)
    return lambda *arguments: run_command(capsys, "act", *arguments)


def test_job_table_matches_act(act: Cli) -> None:
    assert act("-l").out.splitlines() == [
        "Stage  Job ID  Job name    Workflow name  Workflow file  Events           ",
        "0      lint    lint        CI             ci.yml         push,pull_request",
        "0      test    test        release.yml    release.yml    workflow_dispatch",
        "1      test    Unit tests  CI             ci.yml         push,pull_request",
        "2      last    last        CI             ci.yml         push,pull_request",
        "",
        "Several workflows have a job with the same name; select one with -W FILE.",
    ]
    assert [line.split()[1] for line in act("-lj", "last", "push").lines[1:]] == ["lint", "test", "last"]
    assert len(act("pull_request", "--list").lines) == 4
    assert len(act("schedule", "--list").lines) == 1


@pytest.mark.slow
def test_several_jobs_are_selected(act: Cli) -> None:
    Path(".github/workflows/release.yml").write_text(
        "on: push\njobs: {a: &a {runs-on: linux, steps: [run: echo ran-$GITHUB_JOB]}, b: *a, c: *a}"
    )
    result = act("-j", "a", "-j", "c", "--job=lint")
    assert result.code == 0, result.err
    assert [f"ran-{job}" in result.out for job in "abc"] == [True, False, True]
    assert "nektos/act of" in result.out
    unknown = act("-j", "a", "-j", "typo")
    assert (unknown.code, unknown.out, "no workflow has a job 'typo'" in unknown.err) == (1, "", True)


def test_the_command_line_replaces_the_selection_in_actrc(act: Cli) -> None:
    Path(".actrc").write_text("-W .github/workflows/release.yml\n-j test\n")
    assert [line.split()[1] for line in act("-l").lines[1:]] == ["test"]
    assert [line.split()[1] for line in act("-lj", "lint", "-W", ".github/workflows/ci.yml").lines[1:]] == ["lint"]


@pytest.mark.slow
def test_push_runs_its_workflows_regardless_of_filters(act: Cli) -> None:
    Path(".env").write_text("NAME=you\r\nGREETING=hello $NAME\r\nGITHUB_REPOSITORY=me/app\r\n")
    Path(".secrets").write_text("GITHUB_KEY: x\ntoken='abc$'\n")
    Path(".vars").write_text("region=eu\n")
    result = act()
    assert result.code == 0, result.err
    lines = [line.partition("|")[2].strip() for line in result.lines]
    assert {"0", "hello you, nektos/act of me/app", "$cba", "eu"} <= set(lines), (
        "the workspace is empty without a checkout"
    )
    assert "-P windows-latest=-self-hosted" in result.out
    assert "last" not in lines, "none of the job's labels is available"
    assert "last" in act("-P", "gpu=nvidia/cuda", "-s", "TOKEN=x", "--quiet").out


@pytest.mark.slow
def test_selects_a_job_by_name_regardless_of_its_triggers(act: Cli) -> None:
    failed = act("-j=test", "--input", "who=me", "--input=other=x", "--matrix", "os:macos", "-W", ".github/workflows")
    assert failed.code == 1, "act exits with 1 for every failure"
    assert "[me] [] x" in failed.out, "missing inputs are empty, and undeclared inputs appear only in the event"
    assert "release.yml is not triggered by push; running it for workflow_dispatch" in failed.err


@pytest.mark.slow
def test_json_log(act: Cli) -> None:
    result = act("workflow_dispatch", "--json")
    lines = [json.loads(line) for line in result.lines]
    assert (result.code, lines[-1]["jobResult"], lines[-1]["jobID"]) == (1, "failure", "test")
    assert next(line["msg"] for line in lines if line.get("raw_output")) == "[] []\n"
    assert [line["stepResult"] for line in lines if "stepResult" in line] == ["failure"]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--nonsense"], "--nonsense"),
        (["push", "again"], "again"),
        (["--bind=maybe"], "--bind"),
        (["-j"], "--job"),
        (["schedule"], "no workflow is triggered by schedule"),
        (["-j", "nobody"], "no workflow has a job 'nobody'"),
        (["-C", "/nowhere"], "/nowhere/.github/workflows does not exist"),
        (["-n", "-s", "ASKED"], "ASKED has no value"),
        (["-n", "-e", "event.json"], "event.json: No such file"),
    ],
)
def test_every_error_exits_with_1(act: Cli, arguments: list[str], message: str) -> None:
    result = act(*arguments)
    assert (result.code, message in result.err) == (1, True), result.err


def test_hint_for_an_unreadable_event_file_names_the_act_option(act: Cli) -> None:
    stderr = act("-n", "-e", "event.json").err
    assert "pass a JSON file with --eventpath" in stderr
    assert "--payload" not in stderr


@pytest.mark.slow
def test_failed_run_can_be_resumed(act: Cli, capsys: pytest.CaptureFixture[str]) -> None:
    Path(".secrets").write_text("GITHUB_KEY=abc\n")
    step = "{run: 'echo ${{ secrets.GITHUB_KEY }} | rev; [ -e go ]'}"
    checkout = "{uses: actions/checkout@v4}"
    Path("one.yml").write_text(f"on: push\njobs: {{a: {{runs-on: ubuntu-latest, steps: [{checkout}, {step}]}}}}")
    assert act("-W", "one.yml").code == 1
    Path("go").touch()
    resumed = run_command(capsys, "workflow", "run", "--resume", "last")
    assert (resumed.code, "cba" in resumed.out) == (0, True), resumed.err


def test_invalid_workflow_does_not_block_the_others(act: Cli) -> None:
    Path(".github/workflows/bad.yml").write_text("on: push\njobs: {}\n")
    planned = act("-n")
    assert (planned.code, planned.err.count("bad.yml:2"), "lint" in planned.out) == (1, 1, True)
    assert (act("--validate").code, act("--validate", "-W", ".github/workflows/ci.yml").code) == (1, 0)


def test_ignored_options_are_reported_once(act: Cli) -> None:
    Path(".actrc").write_text("# images\n-P ubuntu-latest=node:20\n--container-architecture linux/amd64\n--rm\n")
    planned = act("-n", "--pull=false")
    named = [line for line in planned.err.splitlines() if "have no effect" in line]
    assert named == ["ignoring options that have no effect: --container-architecture, --pull, --rm, images (-P)"]
    assert "have no effect" not in act("-l").err


@pytest.mark.slow
def test_uses_the_token_of_the_github_cli(act: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    gh = tmp_path / "bin" / "gh"
    gh.write_text("#!/bin/sh\n[ \"$*\" = 'auth token' ] && echo gho_123\n")
    gh.chmod(0o755)
    monkeypatch.setenv("PATH", f"{gh.parent}:/usr/bin:/bin")
    step = "{run: 'echo ${{ github.token }} | rev'}"
    Path("one.yml").write_text(f"on: push\njobs: {{a: {{runs-on: ubuntu-latest, steps: [{step}]}}}}")
    assert "321_ohg" in act("-W", "one.yml").out
    assert "654" in act("-W", "one.yml", "-s", "github_token=456").out


@pytest.mark.parametrize(
    ("command_line", "expected"),
    [
        ("-vnj test", "--verbose=true --dryrun=true --job=test"),
        ("-jtest -j=test --job test --job=test", "--job=test --job=test --job=test --job=test"),
        ("-b=false --bind=false --bind push", "--bind=false --bind=false --bind=true push"),
        ("-s A=b=c -- -l", "--secret=A=b=c -- -l"),
        ("--container-options --privileged -", "--container-options=--privileged -"),
        ("-vx --unknown=1 -j", "--verbose=true -x --unknown=1 --job"),
    ],
)
def test_normalizes_option_syntax(command_line: str, expected: str) -> None:
    assert list(normalize_arguments(command_line.split())) == expected.split()


def test_reads_options_from_three_rc_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    paths = list_rc_files({"XDG_CONFIG_HOME": "/settings", "HOME": "/me"})
    assert paths == (Path("/settings/act/actrc"), Path("/me/.actrc"), tmp_path / ".actrc")
    assert len(list_rc_files({"HOME": str(tmp_path)})) == 2, "the home directory is listed only once"
    (tmp_path / ".actrc").write_bytes(b"\xef\xbb\xbf-j  $JOB \r\n\r\nno option\r\n--env A=${B}$C$\r\n-l\r\n")
    assert read_rc_options(tmp_path / ".actrc", {"JOB": "test", "B": "b c"}) == ["-j", "test", "--env", "A=b c$", "-l"]


def test_default_event_is_push_or_the_only_trigger(act: Cli) -> None:
    workflows, _ = find_workflows(Path(".github"), recurse=True)
    assert [workflow.name for workflow in workflows] == ["CI", "release.yml"]
    assert (choose_default_event(workflows, detect=False), choose_default_event(workflows, detect=True)) == (
        "push",
        "pull_request",
    )
    assert choose_default_event(workflows[1:], detect=False) == "workflow_dispatch"
    assert choose_default_event([], detect=True) == "push"
    assert find_workflows(Path(".github"), recurse=False) == ([], True)


def test_detects_a_change_in_the_source_tree(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("1")
    changes = watch_changes(tmp_path, tmp_path / "out")
    next(changes)
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / "b").write_text("what the run gave")
    (tmp_path / "a").write_text("23")
    next(changes)


def test_options_used_by_editor_integrations(act: Cli) -> None:
    assert json.loads(act("--list-options").out) == build_options_document()
    assert len({option["name"] for option in build_options_document()}) == len(FLAGS) + 1
    assert act("--version").out.startswith("act version 0.2.")
    assert act("--man-page").out.startswith(".TH ACT 1\n")
    assert "CI" in act("-g").out


@pytest.mark.parametrize(
    ("arguments", "prefix", "expected"),
    [
        (["act"], "pu", ["pull_request", "push"]),
        (["act", "-j"], "", ["last", "lint", "test"]),
        (["act", "-W", ".github/workflows/release.yml", "--job"], "", ["test"]),
        (["act", "-C", "nowhere", "-j"], "", []),
        (["config"], "isolation_", ["isolation_shows"]),
    ],
)
def test_shell_completion(act: Cli, arguments: list[str], prefix: str, expected: list[str]) -> None:
    completion = ShellComplete(coterie, {}, "coterie", "_COTERIE_COMPLETE")
    assert [item.value for item in completion.get_completions(arguments, prefix)] == expected


def test_every_option_is_in_the_manual() -> None:
    manual = (Path(__file__).parents[3] / "docs/guides/act.md").read_text(encoding="utf-8")
    assert [flag.name for flag in FLAGS if f"`--{flag.name}" not in manual] == []
