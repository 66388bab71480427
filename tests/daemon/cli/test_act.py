"""`coterie act`: act's command line, read and obeyed as act does."""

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
    """The command in a source tree with two workflows, for a user without settings."""
    for name in ("home", "tree/.github/workflows", "bin"):
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.chdir(tmp_path / "tree")
    Path(".github/workflows/ci.yml").write_text(CI)
    Path(".github/workflows/release.yml").write_text(RELEASE)
    return lambda *arguments: run_command(capsys, "act", *arguments)


def test_the_table_of_jobs_is_that_of_act(act: Cli) -> None:
    assert act("-l").out.splitlines() == [
        "Stage  Job ID  Job name    Workflow name  Workflow file  Events           ",
        "0      lint    lint        CI             ci.yml         push,pull_request",
        "0      test    test        release.yml    release.yml    workflow_dispatch",
        "1      test    Unit tests  CI             ci.yml         push,pull_request",
        "2      last    last        CI             ci.yml         push,pull_request",
        "",
        "Several workflows have a job of the same name: choose one of them with -W FILE.",
    ]
    assert [line.split()[1] for line in act("-lj", "last", "push").lines[1:]] == ["lint", "test", "last"]
    assert len(act("pull_request", "--list").lines) == 4
    assert len(act("schedule", "--list").lines) == 1


def test_a_push_runs_what_listens_to_it_whatever_the_filters(act: Cli) -> None:
    Path(".env").write_text("NAME=you\r\nGREETING=hello $NAME\r\nGITHUB_REPOSITORY=me/app\r\n")
    Path(".secrets").write_text("GITHUB_KEY: x\ntoken='abc$'\n")
    Path(".vars").write_text("region=eu\n")
    ran = act()
    assert ran.code == 0, ran.err
    lines = [line.partition("|")[2].strip() for line in ran.lines]
    assert {"0", "hello you, nektos/act of me/app", "$cba", "eu"} <= set(lines), "no source tree without a checkout"
    assert "-P windows-latest=-self-hosted" in ran.out
    assert "last" not in lines, "no label of the job is served"
    assert "last" in act("-P", "gpu=nvidia/cuda", "-s", "TOKEN=x", "--quiet").out


def test_a_job_is_found_by_its_name_whatever_starts_its_workflow(act: Cli) -> None:
    failed = act("-j=test", "--input", "who=me", "--input=other=x", "--matrix", "os:macos", "-W", ".github/workflows")
    assert failed.code == 1, "act knows no other code"
    assert "[me] [] x" in failed.out, "inputs that are missing are empty, and others are in the event alone"
    assert "release.yml does not listen to push: it runs for workflow_dispatch" in failed.err


def test_the_log_as_json(act: Cli) -> None:
    ran = act("workflow_dispatch", "--json")
    lines = [json.loads(line) for line in ran.lines]
    assert (ran.code, lines[-1]["jobResult"], lines[-1]["jobID"]) == (1, "failure", "test")
    assert next(line["msg"] for line in lines if line.get("raw_output")) == "[] []\n"
    assert [line["stepResult"] for line in lines if "stepResult" in line] == ["failure"]


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (["--nonsense"], "--nonsense"),
        (["push", "again"], "again"),
        (["--bind=maybe"], "--bind"),
        (["-j"], "--job"),
        (["schedule"], "no workflow listens to schedule"),
        (["-j", "nobody"], "no workflow has a job 'nobody'"),
        (["-C", "/nowhere"], "there is no /nowhere"),
        (["-n", "-s", "ASKED"], "ASKED has no value"),
        (["-n", "-e", "event.json"], "event.json: cannot be read"),
    ],
)
def test_whatever_is_wrong_ends_with_1(act: Cli, arguments: list[str], told: str) -> None:
    refused = act(*arguments)
    assert (refused.code, told in refused.err) == (1, True), refused.err


def test_a_failed_run_can_go_on(act: Cli, capsys: pytest.CaptureFixture[str]) -> None:
    Path(".secrets").write_text("GITHUB_KEY=abc\n")
    step = "{run: 'echo ${{ secrets.GITHUB_KEY }} | rev; [ -e go ]'}"
    checkout = "{uses: actions/checkout@v4}"
    Path("one.yml").write_text(f"on: push\njobs: {{a: {{runs-on: ubuntu-latest, steps: [{checkout}, {step}]}}}}")
    assert act("-W", "one.yml").code == 1
    Path("go").touch()
    resumed = run_command(capsys, "workflow", "run", "--resume", "last")
    assert (resumed.code, "cba" in resumed.out) == (0, True), resumed.err


def test_an_invalid_workflow_does_not_keep_others_from_running(act: Cli) -> None:
    Path(".github/workflows/bad.yml").write_text("on: push\njobs: {}\n")
    planned = act("-n")
    assert (planned.code, planned.err.count("bad.yml:2"), "lint" in planned.out) == (1, 1, True)
    assert (act("--validate").code, act("--validate", "-W", ".github/workflows/ci.yml").code) == (1, 0)


def test_options_without_effect_are_named_once(act: Cli) -> None:
    Path(".actrc").write_text("# images\n-P ubuntu-latest=node:20\n--container-architecture linux/amd64\n--rm\n")
    planned = act("-n", "--pull=false")
    named = [line for line in planned.err.splitlines() if "without effect" in line]
    assert named == ["without effect here: --container-architecture, --pull, --rm, images (-P)"]
    assert "without effect" not in act("-l").err


def test_the_token_of_githubs_program_is_taken_along(act: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    gh = tmp_path / "bin" / "gh"
    gh.write_text("#!/bin/sh\n[ \"$*\" = 'auth token' ] && echo gho_123\n")
    gh.chmod(0o755)
    monkeypatch.setenv("PATH", f"{gh.parent}:/usr/bin:/bin")
    step = "{run: 'echo ${{ github.token }} | rev'}"
    Path("one.yml").write_text(f"on: push\njobs: {{a: {{runs-on: ubuntu-latest, steps: [{step}]}}}}")
    assert "321_ohg" in act("-W", "one.yml").out
    assert "654" in act("-W", "one.yml", "-s", "github_token=456").out


@pytest.mark.parametrize(
    ("typed", "read"),
    [
        ("-vnj test", "--verbose=true --dryrun=true --job=test"),
        ("-jtest -j=test --job test --job=test", "--job=test --job=test --job=test --job=test"),
        ("-b=false --bind=false --bind push", "--bind=false --bind=false --bind=true push"),
        ("-s A=b=c -- -l", "--secret=A=b=c -- -l"),
        ("--container-options --privileged -", "--container-options=--privileged -"),
        ("-vx --unknown=1 -j", "--verbose=true -x --unknown=1 --job"),
    ],
)
def test_options_are_written_in_many_ways(typed: str, read: str) -> None:
    assert list(normalize_arguments(typed.split())) == read.split()


def test_options_are_kept_in_three_places(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    places = list_rc_files({"XDG_CONFIG_HOME": "/settings", "HOME": "/me"})
    assert places == (Path("/settings/act/actrc"), Path("/me/.actrc"), tmp_path / ".actrc")
    assert len(list_rc_files({"HOME": str(tmp_path)})) == 2, "the home directory counts once"
    (tmp_path / ".actrc").write_bytes(b"\xef\xbb\xbf-j  $JOB \r\n\r\nno option\r\n--env A=${B}$C$\r\n-l\r\n")
    assert read_rc_options(tmp_path / ".actrc", {"JOB": "test", "B": "b c"}) == ["-j", "test", "--env", "A=b c$", "-l"]


def test_the_usual_event_is_push_or_the_only_one(act: Cli) -> None:
    found, _ = find_workflows(Path(".github"), recurse=True)
    assert [each.name for each in found] == ["CI", "release.yml"]
    assert (choose_default_event(found, detect=False), choose_default_event(found, detect=True)) == (
        "push",
        "pull_request",
    )
    assert choose_default_event(found[1:], detect=False) == "workflow_dispatch"
    assert choose_default_event([], detect=True) == "push"
    assert find_workflows(Path(".github"), recurse=False) == ([], True)


def test_a_change_of_the_source_tree_is_noticed(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("1")
    watched = watch_changes(tmp_path, tmp_path / "out")
    next(watched)
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / "b").write_text("what the run gave")
    (tmp_path / "a").write_text("23")
    next(watched)


def test_what_editors_ask_for(act: Cli) -> None:
    assert json.loads(act("--list-options").out) == build_options_document()
    assert len({each["name"] for each in build_options_document()}) == len(FLAGS) + 1
    assert act("--version").out.startswith("act version 0.2.")
    assert act("--man-page").out.startswith(".TH ACT 1\n")
    assert "CI" in act("-g").out


@pytest.mark.parametrize(
    ("typed", "begun", "offered"),
    [
        (["act"], "pu", ["pull_request", "push"]),
        (["act", "-j"], "", ["last", "lint", "test"]),
        (["act", "-W", ".github/workflows/release.yml", "--job"], "", ["test"]),
        (["act", "-C", "nowhere", "-j"], "", []),
        (["config"], "isolation_", ["isolation_shows"]),
    ],
)
def test_what_can_be_typed_is_completed(act: Cli, typed: list[str], begun: str, offered: list[str]) -> None:
    completion = ShellComplete(coterie, {}, "coterie", "_COTERIE_COMPLETE")
    assert [item.value for item in completion.get_completions(typed, begun)] == offered


def test_every_option_is_in_the_manual() -> None:
    manual = (Path(__file__).parents[3] / "docs" / "act.md").read_text(encoding="utf-8")
    assert [flag.name for flag in FLAGS if f"`--{flag.name}" not in manual] == []
