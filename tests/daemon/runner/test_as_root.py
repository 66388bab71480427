"""`sudo` and `apt-get` in steps, and what else steps find as on GitHub's machines."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from coterie.runner.job_helpers import as_root
from coterie.runner.job_helpers.as_root import (
    find_missing_packages,
    parse_replaced_packages,
    parse_sudo_arguments,
    strip_apt_options,
)
from coterie.runner.jobs.job_runner import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings
from support.runner_harness import SHORT_GRACE, RunnerHarness

NOBODY = 65534


@pytest.mark.parametrize(
    ("given", "options", "command"),
    [
        (["apt-get", "install", "-y", "jq"], {}, ["apt-get", "install", "-y", "jq"]),
        (["-E", "-H", "make", "install"], {"E": "", "H": ""}, ["make", "install"]),
        (["-nu", "postgres", "psql", "-c", "x"], {"n": "", "u": "postgres"}, ["psql", "-c", "x"]),
        (["-upostgres", "--", "psql"], {"u": "postgres"}, ["psql"]),
        (["--preserve-env=PATH", "--user=me", "A=1", "env"], {"u": "me"}, ["A=1", "env"]),
        (["--user", "me", "id"], {"u": "me"}, ["id"]),
        (["-v"], {"v": ""}, []),
    ],
)
def test_the_options_of_sudo_end_where_its_command_begins(
    given: list[str], options: dict[str, str], command: list[str]
) -> None:
    assert parse_sudo_arguments(given) == (options, command)


def test_packages_are_told_from_options_versions_and_processors() -> None:
    words = strip_apt_options(
        ["-qq", "-o", "Dpkg::Use-Pty=0", "install", "-y", "--no-install-recommends", "a=1.2", "b:amd64", "c"]
    )
    assert words == ["install", "a=1.2", "b:amd64", "c"]
    assert find_missing_packages(words[1:], {"a", "b"}) == ["c"]


def test_apt_tells_which_packages_it_would_replace() -> None:
    simulation = (
        "NOTE: x\nInst jq [1.6-2] (1.6-3 Debian:12 [amd64])\nInst new (1.0 Debian:12 [all])\nRemv old [3]\nConf jq (1)"
    )
    assert parse_replaced_packages(simulation) == ["jq", "old"]


def as_user(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs one of the commands as a job of an ordinary user, on a machine that has the package `here`."""
    listing = folder / "dpkg-query"
    listing.write_text("#!/bin/sh\nprintf 'here\\tinstalled\\tprovided (= 1), other\\ngone\\tnot-installed\\t\\n'\n")
    listing.chmod(0o755)
    change = f"""
import os, runpy, sys, tempfile
os.geteuid = lambda: {NOBODY}
tempfile.TemporaryFile = lambda dir: os.stat("/nonexistent")  # the machine cannot be changed
del sys.argv[0]
"""
    run = "runpy.run_path(sys.argv[0], run_name='__main__')"
    command = [sys.executable, "-c", change + run, as_root.__file__, *arguments]
    env = {"PATH": f"{folder}:/usr/bin:/bin"}
    return subprocess.run(command, capture_output=True, text=True, env=env, check=False)


def test_an_install_of_what_is_here_succeeds_and_of_else_one_line_says_what_to_do(tmp_path: Path) -> None:
    for packages in (["here"], ["here", "provided", "other"]):
        assert as_user(tmp_path, "apt-get", "install", "-y", *packages).returncode == 0
    assert as_user(tmp_path, "apt-get", "update").returncode == 0
    lacking = as_user(tmp_path, "apt-get", "install", "-y", "here", "gone", "new")
    assert lacking.returncode == 100
    [line] = lacking.stderr.splitlines()
    assert line.startswith("::error::apt-get: this machine lacks gone new, and jobs cannot install packages here")
    assert "run `sudo apt-get install gone new` yourself, give the job a `container`, or " in line


def test_sudo_runs_what_needs_no_root_and_says_why_the_rest_fails(tmp_path: Path) -> None:
    assert as_user(tmp_path, "sudo", "-E", "A=of sudo", "sh", "-c", 'echo "$A"').stdout == "of sudo\n"
    failed = as_user(tmp_path, "sudo", "sh", "-c", "exit 3")
    assert failed.returncode == 3
    [line] = failed.stderr.splitlines()
    assert line.startswith("sudo sh: jobs are not root here; give the job a `container`")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can be another user")
async def test_sudo_becomes_another_user_for_root(tmp_path: Path) -> None:
    isolation = IsolationSettings("bwrap")
    bench = RunnerHarness(tmp_path, RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE, isolation=isolation))
    result = await bench.run_steps("- run: sudo -u nobody id -u")
    assert result.status == "success", bench.log.text
    assert str(NOBODY) in bench.log.lines


async def test_what_a_step_installs_for_its_user_the_next_one_finds(tmp_path: Path) -> None:
    bench = RunnerHarness(tmp_path)
    steps = """
- run: |
    mkdir -p ~/.local/bin ~/.cargo/bin
    for tool in local cargo; do printf '#!/bin/sh\\necho from %s\\n' $tool > ~/.$tool/bin/of-$tool; done
    chmod +x ~/.*/bin/of-*
- run: of-local && of-cargo
"""
    assert (await bench.run_steps(steps)).status == "success", bench.log.text
    assert {"from local", "from cargo"} <= set(bench.log.lines)


@pytest.mark.needs_tool("npm")
async def test_npm_installs_global_packages_without_setup_node(tmp_path: Path) -> None:
    bench = RunnerHarness(tmp_path)
    files = {
        "tool/package.json": '{"name": "tool", "version": "1.0.0", "bin": {"of-npm": "tool.js"}}',
        "tool/tool.js": "#!/usr/bin/env node\nconsole.log('from npm')\n",
    }
    result = await bench.run_with_files(files, "- run: npm install --global --offline ./tool\n- run: of-npm")
    assert result.status == "success", bench.log.text
    assert "from npm" in bench.log.lines


async def test_language_and_time_zone_are_those_of_github_unless_the_workflow_says_more(tmp_path: Path) -> None:
    env = filter_environment({"LANG": "de_DE.UTF-8", "LC_ALL": "de_DE.UTF-8", "TZ": "Asia/Tokyo"})
    bench = RunnerHarness(tmp_path, RunnerSettings(env=env, grace=SHORT_GRACE))
    steps = "- run: date -d @0 '+%H %Z'; echo $LANG$LC_ALL\n- run: date -d @0 '+%H %Z'\n  env: {TZ: Asia/Tokyo}"
    assert (await bench.run_steps(steps)).status == "success", bench.log.text
    assert {"00 UTC", "C.UTF-8", "09 JST"} <= set(bench.log.lines)
