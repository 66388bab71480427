"""Tests JavaScript actions with the local Node.js: inputs, outputs, state, and the pre and post stages."""

import os
import sys
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.actions.program_action import build_input_variables
from coterie.actions.runner.built_in import tools
from coterie.actions.runner.built_in.action import ActionFailed
from coterie.actions.runner.job_helpers.tools.node import Node
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

needs_node = pytest.mark.needs_tool("node")

ACTION = """
inputs:
  who to greet: {default: "${{ github.job }}"}
runs: {using: node20, main: main.js, post: post.js}
"""
MAIN = """
const fs = require('fs')
const who = process.env['INPUT_WHO_TO_GREET']
fs.appendFileSync(process.env.GITHUB_OUTPUT, `said=hello ${who}\\n`)
fs.appendFileSync(process.env.GITHUB_STATE, `who=${who}\\n`)
console.log(`::save-state name=also::${process.env.GITHUB_ACTION}`)
console.log(process.cwd() === process.env.GITHUB_WORKSPACE, __dirname, process.env.GITHUB_ACTION_REPOSITORY)
if (who === 'invalid') process.exit(1)
"""
POST = "console.log(`bye ${process.env.STATE_who} ${process.env.STATE_also} [${process.env.STATE_none}]`)"
GREET = {"greet/action.yml": ACTION, "greet/main.js": MAIN, "greet/post.js": POST}


@pytest.fixture
def harness(tmp_path: Path) -> RunnerHarness:
    return RunnerHarness(tmp_path)


@pytest.fixture(autouse=True)
def _no_downloads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tools, "set_up_tool", AsyncMock(side_effect=ActionFailed("no network")))


def filter_lines(harness: RunnerHarness, *prefixes: str) -> list[str]:
    """Return the log lines that start with one of the prefixes."""
    return [line for line in harness.log.lines if line.startswith(prefixes)]


@needs_node
async def test_post_steps_get_state_and_run_in_reverse_order(harness: RunnerHarness) -> None:
    steps = """
- {id: a, uses: ./greet}
- {id: b, uses: ./greet, with: {who to greet: you}}
- uses: ./greet
  if: false
- run: echo "last ${{ steps.b.outputs.said }}"
"""
    result = await harness.run_with_files(GREET, steps)
    assert result.status == "success", harness.log.text
    assert filter_lines(harness, "last", "bye") == ["last hello you", "bye you b [undefined]", "bye it a [undefined]"]
    assert harness.reported_steps[-2:] == ["Post Run ./greet", "Post Run ./greet"]


@needs_node
async def test_post_runs_after_a_failure_unless_post_if_prevents_it(harness: RunnerHarness) -> None:
    conditional_action = ACTION.replace("post: post.js", "post: post.js, post-if: success()")
    files = {**GREET, "careful/action.yml": conditional_action, "careful/main.js": MAIN, "careful/post.js": POST}
    steps = "- uses: ./careful\n- {uses: ./greet, with: {who to greet: invalid}}"
    result = await harness.run_with_files(files, steps)
    assert (result.status, result.reason) == ("failure", "step 'Run ./greet': Process completed with exit code 1.")
    assert filter_lines(harness, "bye") == ["bye invalid __self_2 [undefined]"]


@needs_node
async def test_post_within_a_composite_action(harness: RunnerHarness) -> None:
    outer = """
runs:
  using: composite
  steps:
    - {uses: ./greet, with: {who to greet: one}}
    - {uses: ./greet, with: {who to greet: never}, if: failure()}
    - {uses: ./greet, with: {who to greet: two}}
"""
    result = await harness.run_with_files({**GREET, "outer/action.yml": outer}, "- uses: ./outer\n- uses: ./greet")
    assert result.status == "success", harness.log.text
    assert [line.split()[1] for line in filter_lines(harness, "bye")] == ["it", "two", "one"]


@needs_node
async def test_a_failing_post_fails_the_job(harness: RunnerHarness) -> None:
    result = await harness.run_with_files({**GREET, "greet/post.js": "process.exit(3)"}, "- uses: ./greet")
    assert (result.status, result.reason) == (
        "failure",
        "step 'Post Run ./greet': Process completed with exit code 3.",
    )


@needs_node
async def test_pre_runs_before_all_steps_and_post_after_them(tmp_path: Path) -> None:
    """The action is remote, because a local action is not checked out yet when the job starts."""
    action = tmp_path / "action"
    action.mkdir()
    (action / "action.yml").write_text(
        "inputs: {pre: {default: 'true'}}\n"
        "runs: {using: node24, pre: a.js, pre-if: inputs.pre == 'true', main: a.js, post: a.js}"
    )
    (action / "a.js").write_text(
        "const {appendFileSync} = require('fs')\n"
        "console.log(`stage after [${process.env.STATE_seen ?? ''}] ${process.env.JOB} ${process.env.INPUT_PRE}`)\n"
        "appendFileSync(process.env.GITHUB_STATE, `seen=${process.env.STATE_seen ?? ''}+\\n`)\n"
    )
    (tmp_path / "outer").mkdir()
    (tmp_path / "outer" / "action.yml").write_text("runs: {using: composite, steps: [{uses: me/it@v1}]}")
    sources = ActionSources({"me/it@v1": action, "me/outer@v1": tmp_path / "outer"})
    harness = RunnerHarness(
        tmp_path, RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, actions=sources)
    )
    steps = """
- run: echo first
- {uses: me/it@v1, with: {pre: false}}
- uses: me/outer@v1
- run: echo last; exit 1
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps, job="env: {JOB: mine}")))
    assert result.reason == "step 'Run echo last; exit 1': Process completed with exit code 1."
    assert [line for line in harness.log.lines if line.startswith("stage") or line in ("first", "last")] == [
        "stage after [] mine true",
        "first",
        "stage after [] mine false",
        "stage after [+] mine true",
        "last",
        "stage after [+] mine false",
        "stage after [++] mine true",
    ]
    assert harness.reported_steps[0] == "Pre Run me/outer@v1"


async def test_reports_missing_node(tmp_path: Path) -> None:
    # A PATH without Python gains the directory of the system's, which may also contain Node.js.
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/python3").symlink_to(sys.executable)
    mirrors = dict.fromkeys(("NODEJS_ORG_MIRROR", "npm_config_registry"), "file:///nonexistent")
    harness = RunnerHarness(tmp_path, RunnerSettings(env={"PATH": f"{tmp_path}/bin", **mirrors}, grace=SHORT_GRACE))
    result = await harness.run_with_files(GREET, "- uses: ./greet")
    assert "node is not installed on this machine; install Node.js" in result.reason


def install_node(directory: Path, version: str) -> str:
    """Install a fake `node` that only prints its version, and return its directory."""
    (directory / "bin").mkdir(parents=True)
    node = directory / "bin" / "node"
    node.write_text(f'#!/bin/sh\n[ "$1" = --version ] && echo v{version} || echo "run by {version}"\n')
    node.chmod(0o755)
    return str(node.parent)


async def test_uses_a_newer_node_from_a_version_manager(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    old = install_node(tmp_path / "old", "20.1.0")
    install_node(tmp_path / ".nvm/versions/node/v22.3.0", "22.3.0")
    harness = RunnerHarness(tmp_path, RunnerSettings(env={"PATH": f"{old}:/usr/bin:/bin"}, grace=SHORT_GRACE))
    files = {**GREET, "new/action.yml": "runs: {using: node24, main: a.js}", "new/a.js": ""}
    install_node(tmp_path / ".nvm/versions/node/v24.0.0", "24.0.0")
    result = await harness.run_with_files(files, "- uses: ./greet\n- uses: ./new")
    assert result.status == "success", harness.log.text
    assert filter_lines(harness, "run by") == ["run by 20.1.0", "run by 24.0.0", "run by 20.1.0"]
    assert not filter_lines(harness, "##[warning]")


async def test_warns_once_if_only_older_node_versions_exist(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(Node, "dir_globs", ())
    old = install_node(tmp_path / "old", "18.2.0")
    harness = RunnerHarness(tmp_path, RunnerSettings(env={"PATH": f"{old}:/usr/bin:/bin"}, grace=SHORT_GRACE))
    result = await harness.run_with_files(GREET, "- uses: ./greet\n- uses: ./greet")
    assert result.status == "success", harness.log.text
    warning = "##[warning]This action targets Node.js 20 but is running on v18.2.0."
    assert filter_lines(harness, "##[warning]") == [warning]


@needs_node
async def test_reports_a_missing_entry_point(harness: RunnerHarness) -> None:
    result = await harness.run_with_files({"greet/action.yml": ACTION}, "- uses: ./greet")
    assert "File not found: '" in result.reason


def test_inputs_become_environment_variables() -> None:
    assert build_input_variables({"who to greet": "a", "Who-2": "b"}) == {"INPUT_WHO_TO_GREET": "a", "INPUT_WHO-2": "b"}


@needs_node
async def test_an_action_has_zstd_on_a_machine_without_it(harness: RunnerHarness) -> None:
    script = "zstd --quiet --version >/dev/null && echo packed | zstdmt | unzstd"
    main = f"process.stdout.write(require('child_process').execSync('{script}'))"
    steps = "- {uses: ./greet, env: {PATH: /nowhere}}"
    await harness.run_with_files({**GREET, "greet/main.js": main}, steps)
    assert "packed" in harness.log.lines
