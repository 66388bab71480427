"""Tests the parts of a job's environment that imitate GitHub's runners: paths, the tool cache, mirrors and tools."""

import os
import threading
import tomllib
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from coterie.actions.runner.jobs.hosted_tools import explain_missing_programs
from coterie.actions.runner.jobs.job_request import JobRequest
from coterie.actions.runner.jobs.package_mirrors import read_package_mirrors
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.actions.runner.runner import LocalRunner
from coterie.sandbox.isolation import rootless_overlay
from coterie.sandbox.isolation.isolation import IsolationSettings, Level
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.results import format_timeout
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from support.runner_harness import NO_SERVICES, SHORT_GRACE, RunnerHarness, make_single_job_workflow

SETTINGS = RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE)


def make_harness(directory: Path, level: Level) -> RunnerHarness:
    isolation = IsolationSettings(level, hidden=(directory,), tool_caches=(directory / "tools",))
    return RunnerHarness(directory, replace(SETTINGS, isolation=isolation))


@pytest.mark.slow
async def test_paths_are_those_of_github(tmp_path: Path) -> None:
    harness = make_harness(tmp_path, "bwrap")
    matcher = (
        '{"problemMatcher": [{"owner": "it", "pattern": [{"regexp": "^bad (.*) (.*)", "file": 1, "message": 2}]}]}'
    )
    steps = """
- run: |
    [ "$(pwd -P) ${{ github.workspace }}" = "/home/runner/work/it/it /home/runner/work/it/it" ]
    [ "$HOME $RUNNER_TEMP ${{ runner.tool_cache }}" = "/home/runner /home/runner/work/_temp /opt/hostedtoolcache" ]
    [ "$(echo "$PATH $NPM_CONFIG_GLOBALCONFIG" | grep -c /work/1/)" = 0 ]
    ln a ~/linked && ln a "$RUNNER_TEMP/linked"
    [ "${{ hashFiles(format('{0}/a', github.workspace)) }}" = "${{ hashFiles('a') }}" ]
    echo "::warning file=$PWD/a::look"
    echo "::add-matcher::$PWD/matcher.json"
    echo "bad $PWD/a matched"
- {uses: actions/upload-artifact@v4, with: {path: "${{ github.workspace }}/a"}}
- {uses: actions/download-artifact@v5, with: {path: "${{ runner.temp }}/got"}}
- run: cmp a "$RUNNER_TEMP/got/a"
"""
    result = await harness.run_with_files({"a": "text", "matcher.json": matcher}, steps)
    assert result.status == "success", harness.log.text
    assert "##[warning]a: look" in harness.log.lines


@pytest.mark.slow
@pytest.mark.parametrize("levels", [("bwrap", "host"), ("host", "bwrap")])
async def test_caches_are_shared_between_layouts(tmp_path: Path, levels: tuple[Level, Level]) -> None:
    cache = '- {uses: actions/cache@v4, with: {path: "~/.kept\\nbuild", key: it}}\n'
    saver = make_harness(tmp_path, levels[0])
    await saver.run_steps(cache + "- run: mkdir ~/.kept; echo a | tee build >~/.kept/a; ln ~/.kept/a ~/.kept/b")
    restorer = make_harness(tmp_path, levels[1])
    restorer.store = saver.store
    result = await restorer.run_steps(cache + "- run: cmp build ~/.kept/a && cmp build ~/.kept/b")
    assert result.status == "success", restorer.log.text


@pytest.mark.needs_sandbox
@pytest.mark.parametrize("level", ["bwrap", "landlock"])
async def test_a_job_cannot_modify_the_tool_cache(tmp_path: Path, level: Level) -> None:
    harness = make_harness(tmp_path, level)
    assert (await harness.run_steps("- run: touch $RUNNER_TOOL_CACHE/it")).status == "success", harness.log.text
    ruby = tmp_path / "tools" / "Ruby" / "3.3.0" / "x64"
    ruby.mkdir(parents=True)
    (ruby / "file").write_text("original")
    ruby.with_suffix(".complete").touch()
    steps = """
- run: |
    cd "$RUNNER_TOOL_CACHE/Ruby"
    mkdir 3.4.0
    [ -f 3.3.0/x64.complete ] && grep original 3.3.0/x64/file
    echo changed >3.3.0/x64/file || echo read-only
"""
    for _ in range(2):
        assert (await harness.run_steps(steps)).status == "success", harness.log.text
    assert ("read-only" in harness.log.lines) == (level == "landlock")
    assert (ruby / "file").read_text() == "original"


def write_mirror_settings(home: Path) -> dict[str, str]:
    files = {
        ".config/pip/pip.conf": "\ufeff[global]\r\nindex_url = https://me:pip-word@m.test/simple\r\nuser = true\r\n",
        ".config/uv/uv.toml": 'cache-dir = "/x"\n[[index]]\nurl = "https://uv-token@m.test/simple"\ndefault = true\n',
        ".cargo/config.toml": "not toml",
        ".npmrc": "registry=https://m.test/npm/\n//m.test/npm/:_authToken=npm-token\n//other.test/:_authToken=publish",
    }
    for name, text in files.items():
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_text(text)
    return {"GOPROXY": "https://me:go@word@m.test/go,me:bare@n.test|direct", "NPM_TOKEN": "publish"}


def test_mirrors_are_passed_without_credentials(tmp_path: Path) -> None:
    mirrors = read_package_mirrors(write_mirror_settings(tmp_path), tmp_path)
    assert mirrors.variables == {"GOPROXY": "https://m.test/go,n.test|direct"}
    files = dict(mirrors.files)
    assert tomllib.loads(files.pop(".config/uv/uv.toml")) == {
        "index": [{"url": "https://m.test/simple", "default": True}]
    }
    assert files == {
        ".config/pip/pip.conf": "[global]\nindex-url = https://m.test/simple\n",
        ".npmrc": "registry=https://m.test/npm/\n",
    }


async def test_mirror_credentials_are_masked_if_the_owner_passes_them(tmp_path: Path) -> None:
    mirrors = read_package_mirrors(write_mirror_settings(tmp_path), tmp_path, keep_credentials=True)
    harness = RunnerHarness(tmp_path, replace(SETTINGS, mirrors=mirrors))
    await harness.run_steps("- run: echo $GOPROXY; cat ~/.config/pip/pip.conf $NPM_CONFIG_GLOBALCONFIG")
    expected = (
        "https://me:***@m.test/go,me:***@n.test|direct",
        "index-url = https://me:***@m.test/simple",
        "//m.test/npm/:_authToken=***",
    )
    assert set(expected) <= set(harness.log.lines)
    assert "publish" not in harness.log.text


async def test_proxy_credentials_are_masked(tmp_path: Path) -> None:
    proxies = {"HTTPS_PROXY": "http://al:p%40ss@p.test:3128", "http_proxy": "bo:proxy@p.test", "ALL_PROXY": "t0k@p"}
    harness = RunnerHarness(tmp_path, replace(SETTINGS, env=filter_environment(proxies)))
    await harness.run_steps(r"- run: echo $HTTPS_PROXY $http_proxy $ALL_PROXY proxy; printf 'al:p\100ss' | base64")
    assert "http://***@p.test:3128 ***@p.test ***p proxy" in harness.log.lines
    assert "YWw6cEBzc" not in harness.log.text  # the Proxy-Authorization header, which `curl -v` prints


@pytest.mark.parametrize("is_shadow", [False, True])
async def test_a_shadow_run_gets_no_credential_of_its_machine(tmp_path: Path, is_shadow: bool) -> None:
    mirrors = read_package_mirrors(write_mirror_settings(tmp_path), tmp_path, keep_credentials=True)
    env = filter_environment({"HTTPS_PROXY": "http://al:secret@p.test:3128"})
    harness, api = RunnerHarness(tmp_path, replace(SETTINGS, env=env, mirrors=mirrors)), Mock()
    api.open.return_value = nullcontext("job-token")
    harness.runner = LocalRunner(harness.jobs, harness.blobs, lambda: 0, None, replace(NO_SERVICES, api=api))
    task = harness.make_task(make_single_job_workflow("- run: printenv COTERIE_JOB_TOKEN GOPROXY HTTPS_PROXY || true"))
    plan = decode_submission_untrusted(harness.blobs.read_bytes(task.plan))
    plan = replace(plan, git=plan.git.with_provenance(Provenance("r", "gitea", is_fetched=True, is_shadow=is_shadow)))
    result = await harness.run(replace(task, plan=harness.blobs.put(encode_submission(plan))))
    assert (result.status, sum("***" in line for line in harness.log.lines)) == ("success", 0 if is_shadow else 3)


def test_further_variables_are_passed_by_pattern() -> None:
    env = filter_environment({"SCCACHE_DIR": "a", "CC": "b", "CCX": "c"}, ("SCCACHE_*", "CC"))
    assert env.keys() == {"PATH", "SCCACHE_DIR", "CC"}


@pytest.mark.parametrize(
    "line",
    [
        "script_1.sh: line 1: ninja: command not found",
        "/bin/sh: 1: ninja: not found",
        "make: ninja: No such file or directory",
        "/usr/bin/env: \u2018ninja\u2019: No such file or directory",
        "::error::Unable to locate executable file: ninja. Please verify either the file path exists",
        "Error: spawnSync ninja ENOENT",
    ],
)
def test_a_missing_program_names_its_package(line: str) -> None:
    [hint] = explain_missing_programs(line)
    assert "apt install ninja-build" in hint


@pytest.mark.parametrize(("user", "command"), [(0, "dnf"), (1000, "sudo dnf")])
def test_a_missing_program_names_this_distributions_command(
    monkeypatch: pytest.MonkeyPatch, user: int, command: str
) -> None:
    monkeypatch.setattr("os.geteuid", lambda: user)
    monkeypatch.setattr("platform.freedesktop_os_release", lambda: {"ID": "fedora"})
    [hint] = explain_missing_programs("sh: 1: cmake: not found")
    assert hint.endswith(f"run `{command} install cmake` (the name may differ here).")


async def test_steps_do_not_inherit_the_umask_of_the_service(tmp_path: Path) -> None:
    previous = os.umask(0o077)
    try:
        result = await RunnerHarness(tmp_path).run_steps("- run: test $(umask) = 0022")
    finally:
        os.umask(previous)
    assert result.status == "success"


async def test_a_missing_shell_names_its_package(tmp_path: Path) -> None:
    result = await RunnerHarness(tmp_path).run_steps("- {run: puts 1, shell: 'ruby {0}', env: {PATH: /nonexistent}}")
    assert "apt install ruby" in result.reason
    assert "coterie image set" in result.reason


def test_a_missing_file_is_not_a_missing_program() -> None:
    assert not list(explain_missing_programs("cat: patch: No such file or directory"))


async def test_hints_reach_the_result_of_a_later_step(tmp_path: Path) -> None:
    steps = """
- run: 'echo "listen EADDRINUSE :::3000"'
- run: PATH=/nonexistent; shellcheck
"""
    result = await RunnerHarness(tmp_path).run_steps(steps)
    assert "give each job a private network" in result.reason
    assert "apt install shellcheck" in result.reason


FAKE_NPM = """#!/bin/sh
mkdir -p "$3/node_modules/.bin"
printf '#!/bin/sh\\necho "yarn $*"' >"$3/node_modules/.bin/yarn"
chmod +x "$3/node_modules/.bin/yarn"
"""


async def test_yarn_is_downloaded_on_demand(tmp_path: Path) -> None:
    (tmp_path / "npm").write_text(FAKE_NPM)
    (tmp_path / "npm").chmod(0o755)
    harness = RunnerHarness(tmp_path, replace(SETTINGS, env={"PATH": f"{tmp_path}:/usr/bin:/bin"}))
    result = await harness.run_steps(
        '- run: yarn=${PATH##*:}/yarn; [ "$($yarn a; $yarn b)" = "$(printf "yarn a\\nyarn b")" ]'
    )
    assert result.status == "success", harness.log.text
    assert harness.log.text.count("Downloading yarn") == 1


async def test_a_login_shell_has_nvm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "nvm").mkdir()
    (tmp_path / "nvm" / "nvm.sh").write_text("nvm() { true; }")
    monkeypatch.setenv("NVM_DIR", str(tmp_path / "nvm"))
    harness = RunnerHarness(tmp_path)
    assert (await harness.run_steps("- {shell: 'bash -el {0}', run: nvm}")).status == "success", harness.log.text


@pytest.mark.needs_sandbox
async def test_every_job_gets_the_overlay_and_reports_its_preparation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness = make_harness(tmp_path, "bwrap")

    def fail_after_progress(_: Path) -> None:
        trio.from_thread.run(harness.log.wait_for, "Still preparing the sandbox (0 s)")
        raise OSError("disk full")

    monkeypatch.setattr(rootless_overlay, "update_skeleton", fail_after_progress)
    monkeypatch.setattr(rootless_overlay, "PROGRESS_INTERVAL_S", 0.01)
    monkeypatch.setattr(rootless_overlay, "DPKG_STATUS", tmp_path)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert (await harness.run_steps("- run: sudo false || true")).status == "success", harness.log.text
    assert any(line.startswith("##[notice]Preparing the sandbox") for line in harness.log.lines)
    assert "Steps cannot install system packages" in harness.log.text
    [hint] = [line for line in harness.log.lines if line.startswith("sudo false: ")]
    assert "disk full" in hint
    assert "`bwrap`" not in hint


@pytest.mark.needs_sandbox
@pytest.mark.parametrize("times_out", [False, True])
async def test_a_cancelled_job_stops_waiting_for_the_overlay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, times_out: bool
) -> None:
    harness, finish = make_harness(tmp_path, "bwrap"), threading.Event()
    requests: list[JobRequest] = []
    harness.jobs.configure(replace(harness.jobs.settings, on_job=requests.append))

    def cancel_and_block(_: Path) -> None:
        if not times_out:
            trio.from_thread.run_sync(requests[0].cancellation.request, "by the test")
        finish.wait()

    monkeypatch.setattr(rootless_overlay, "update_skeleton", cancel_and_block)
    monkeypatch.setattr(rootless_overlay, "DPKG_STATUS", tmp_path)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    workflow = make_single_job_workflow("- run: exit 1", job="timeout-minutes: 0.001" if times_out else "")
    try:
        result = await harness.run(harness.make_task(workflow))
    finally:
        finish.set()
    assert (result.status, result.reason) == ("cancelled", format_timeout(0.001) if times_out else "by the test")


@pytest.mark.parametrize(("machine", "count"), [("x86_64", 0), ("aarch64", 1)])
async def test_the_log_says_when_an_x64_label_runs_on_another_architecture(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, machine: str, count: int
) -> None:
    monkeypatch.setattr("platform.machine", lambda: machine)
    harness = RunnerHarness(tmp_path)
    await harness.run(harness.make_task("on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}"))
    assert harness.log.text.count("ubuntu-latest is an x64 runner, but this job runs on arm64") == count
