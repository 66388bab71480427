"""Tests `sudo` and `apt-get` in steps, and other parts of the environment that mimic GitHub-hosted runners."""

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from coterie.actions.runner.job_helpers import as_root
from coterie.actions.runner.job_helpers.as_root import (
    find_missing_packages,
    parse_replaced_packages,
    parse_sudo_arguments,
    strip_apt_options,
)
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.sandbox.processes.masking import HOSTED_USER
from support.ordinary_user import NOBODY, run_as_ordinary_user
from support.runner_harness import SHORT_GRACE, RunnerHarness


@pytest.mark.parametrize(
    ("arguments", "options", "command"),
    [
        (["apt-get", "install", "-y", "jq"], {}, ["apt-get", "install", "-y", "jq"]),
        (["-E", "-H", "make", "install"], {"E": "", "H": ""}, ["make", "install"]),
        (["-nu", "postgres", "psql", "-c", "x"], {"n": "", "u": "postgres"}, ["psql", "-c", "x"]),
        (["-upostgres", "--", "psql"], {"u": "postgres"}, ["psql"]),
        (["--preserve-env=PATH", "--user=me", "A=1", "env"], {"u": "me"}, ["A=1", "env"]),
        (["--user", "me", "id"], {"u": "me"}, ["id"]),
        (["--login", "-u", "me", "--shell", "id"], {"i": "", "u": "me", "s": ""}, ["id"]),
        (["-v"], {"v": ""}, []),
    ],
)
def test_splits_sudo_options_from_the_command(
    arguments: list[str], options: dict[str, str], command: list[str]
) -> None:
    assert parse_sudo_arguments(arguments) == (options, command)


def test_package_names_exclude_options_versions_and_architectures() -> None:
    words = strip_apt_options(
        ["-qq", "-o", "Dpkg::Use-Pty=0", "install", "-y", "--no-install-recommends", "a=1.2", "b:amd64", "c"]
    )
    assert words == ["install", "a=1.2", "b:amd64", "c"]
    assert find_missing_packages(words[1:], {"a", "b"}) == ["c"]


def test_parses_replaced_packages_from_apt_simulation() -> None:
    simulation = (
        "NOTE: x\nInst jq [1.6-2] (1.6-3 Debian:12 [amd64])\nInst new (1.0 Debian:12 [all])\nRemv old [3]\nConf jq (1)"
    )
    assert parse_replaced_packages(simulation) == ["jq", "old"]


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("fr_FR", ["fr_FR ISO-8859-1"]),
        ("fr_FR.utf8", ["fr_FR.UTF-8 UTF-8"]),
        ("en_IN.UTF-8", ["en_IN UTF-8"]),
        ("fr", ["fr_CA.UTF-8 UTF-8", "fr_FR.UTF-8 UTF-8"]),
        ("f", []),
        ("--purge", []),
    ],
)
def test_locale_names_mean_the_same_as_on_ubuntu(name: str, expected: list[str]) -> None:
    supported = "en_IN UTF-8\nfr_CA.UTF-8 UTF-8\nfr_FR.UTF-8 UTF-8\nfr_FR ISO-8859-1\n"
    assert as_root.find_locales(name, supported) == expected


def run_unprivileged(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run `sudo` or `apt-get` as an unprivileged job on a machine where the package `here` is installed."""
    listing = directory / "dpkg-query"
    listing.write_text("#!/bin/sh\nprintf 'here\\tinstalled\\tprovided (= 1), other\\ngone\\tnot-installed\\t\\n'\n")
    listing.chmod(0o755)
    change = f"""
import os, runpy, sys, tempfile
os.geteuid = lambda: {NOBODY}
tempfile.TemporaryFile = lambda dir: os.stat("/nonexistent")  # simulate a read-only system
del sys.argv[0]
"""
    run = "runpy.run_path(sys.argv[0], run_name='__main__')"
    command = [sys.executable, "-c", change + run, as_root.__file__, *arguments]
    env = {"PATH": f"{directory}:/usr/bin:/bin"}
    return subprocess.run(command, capture_output=True, text=True, env=env, check=False)


@pytest.mark.slow
def test_unprivileged_install_succeeds_only_for_installed_packages(tmp_path: Path) -> None:
    for packages in (["here"], ["here", "provided", "other"]):
        assert run_unprivileged(tmp_path, "apt-get", "install", "-y", *packages).returncode == 0
    assert run_unprivileged(tmp_path, "apt-get", "update").returncode == 0
    failed = run_unprivileged(tmp_path, "apt-get", "install", "-y", "here", "gone", "new")
    assert failed.returncode == 100
    [line] = failed.stderr.splitlines()
    assert line.startswith("::error::apt-get: gone new not installed, and jobs cannot install packages on this machine")
    assert "run `sudo apt-get install gone new` yourself, run the job in a `container`, or " in line


@pytest.mark.parametrize("is_writable", [False, True])
def test_without_apt_a_program_stands_for_its_package(tmp_path: Path, monkeypatch, capsys, is_writable: bool) -> None:
    (tmp_path / "git").touch()
    monkeypatch.setenv("PATH", f"{tmp_path}:/nonexistent")
    monkeypatch.setattr(as_root, "_BIN_DIR", str(tmp_path))
    monkeypatch.setattr(as_root, "may_change_machine", lambda: is_writable)
    commands = ("update", "install -y git", "install git jq")
    assert [as_root._run_apt("apt-get", command.split()) for command in commands] == [0, 0, 100]
    [line] = capsys.readouterr().err.splitlines()
    assert line.startswith("::error::apt-get: jq not found, and this system has no apt")
    assert "coterie image set" in line


def test_unprivileged_sudo_runs_the_command_and_explains_failures(tmp_path: Path) -> None:
    assert run_unprivileged(tmp_path, "sudo", "-E", "A=of sudo", "sh", "-c", 'echo "$A"').stdout == "of sudo\n"
    failed = run_unprivileged(tmp_path, "sudo", "sh", "-c", "exit 3")
    assert failed.returncode == 3
    [line] = failed.stderr.splitlines()
    assert line.startswith("sudo sh: jobs do not have root privileges on this machine; run the job in a `container`")


@pytest.mark.system
def test_sudo_sets_its_usual_variables(tmp_path: Path) -> None:
    script = "echo $SUDO_USER $SUDO_UID $SUDO_GID $USER $LOGNAME ${SUDO_COMMAND%% *}"
    output = run_unprivileged(tmp_path, "sudo", "LOGNAME=given", "sh", "-c", script).stdout
    assert output.split() == ["nobody", str(os.getuid()), str(os.getgid()), "root", "given", "sh"]


@pytest.mark.slow
async def test_runner_names_the_user_of_a_sandboxed_job(tmp_path: Path) -> None:
    settings = RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE, isolation=IsolationSettings("bwrap"))
    harness = RunnerHarness(tmp_path, settings)
    steps = """
- run: |
    touch file && sudo chown runner:runner file && sudo chown runner:docker file
    test ~runner = "$HOME"
    echo "IDs: $(id -u runner) $(sudo -u runner id -u)"
"""
    assert (await harness.run_steps(steps)).status == "success", harness.log.text
    assert f"IDs: {os.geteuid()} {os.geteuid()}" in harness.log.lines


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("chown -R nobody:daemon nobody", "chown -R root:daemon nobody"),
        ("chown 65534:7 -v file", "chown root:root -v file"),
        ("chown :7 file", "chown :root file"),
        ("chgrp -- 65534 7", "chgrp -- 65534 7"),
        ("install -Do nobody -g7 --owner=65534 --group 7 7", "install -Do root -groot --owner=root --group root 7"),
        ("install -m 7 nobody -o", "install -m 7 nobody -o"),
    ],
)
def test_only_owners_are_translated(command: str, expected: str) -> None:
    name, *arguments = command.split()
    assert [name, *as_root.translate_owners(name, arguments, "65534", "7")] == expected.split()


SCRIPT_UNDER_SUDO = """
import sys, trio
from pathlib import Path
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.sandbox.isolation import rootless_overlay
from support.runner_harness import RunnerHarness

rootless_overlay.DPKG_STATUS = Path("/etc/passwd")
rootless_overlay.update_skeleton = lambda directory: (directory / "usr").mkdir(parents=True)
rootless_overlay._SYSTEM_DIRS = ("/usr",)
steps = '''
- run: |
    touch a b c && sudo chown daemon a b c
    sudo sh -ec 'chown -R "$SUDO_USER:runner" a; chown $SUDO_UID:$SUDO_GID b; sudo chown runner c'
    sudo install -o runner -g runner -d d
    test "$(stat -c %u a b c d | sort -u)" = "$(id -u)"
'''
settings = RunnerSettings(env=filter_environment({}), isolation=IsolationSettings("bwrap"))
harness = RunnerHarness(Path(sys.argv[1]), settings)
assert trio.run(harness.run_steps, steps).status == "success", harness.log.text
"""


@pytest.mark.skipif(os.geteuid() != 0, reason="giving a user subordinate IDs requires root")
def test_script_under_sudo_can_give_files_to_the_jobs_user() -> None:
    with TemporaryDirectory() as directory:
        os.chown(directory, NOBODY, NOBODY)
        env = {**filter_environment(os.environ), "HOME": directory, "PYTHONPATH": os.pathsep.join(sys.path)}
        command = [sys.executable, "-c", SCRIPT_UNDER_SUDO, directory]
        result = run_as_ordinary_user(command, cwd="/", env=env, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr


def test_sudo_can_run_sudo(tmp_path: Path) -> None:
    assert run_unprivileged(tmp_path, "sudo", "sudo", "-E", "echo", "twice").stdout == "twice\n"


@pytest.mark.skipif(os.geteuid() != 0, reason="switching users requires root")
async def test_sudo_switches_user_when_running_as_root(tmp_path: Path) -> None:
    isolation = IsolationSettings("bwrap")
    harness = RunnerHarness(
        tmp_path, RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE, isolation=isolation)
    )
    result = await harness.run_steps("- run: sudo -u nobody id -u")
    assert result.status == "success", harness.log.text
    assert str(NOBODY) in harness.log.lines


async def test_user_installed_tools_are_on_the_path_of_later_steps(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    steps = """
- run: |
    mkdir -p ~/.local/bin ~/.cargo/bin
    for tool in local cargo; do printf '#!/bin/sh\\necho from %s\\n' $tool > ~/.$tool/bin/of-$tool; done
    chmod +x ~/.*/bin/of-*
- run: of-local && of-cargo
"""
    assert (await harness.run_steps(steps)).status == "success", harness.log.text
    assert {"from local", "from cargo"} <= set(harness.log.lines)


@pytest.mark.needs_tool("npm")
async def test_npm_installs_global_packages_without_setup_node(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    files = {
        "tool/package.json": '{"name": "tool", "version": "1.0.0", "bin": {"of-npm": "tool.js"}}',
        "tool/tool.js": "#!/usr/bin/env node\nconsole.log('from npm')\n",
    }
    result = await harness.run_with_files(files, "- run: npm install --global --offline ./tool\n- run: of-npm")
    assert result.status == "success", harness.log.text
    assert "from npm" in harness.log.lines


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="only root's jobs have an overlay on /etc without preparation")
@pytest.mark.parametrize("command", ["ln -sf", "cp"])
async def test_a_step_can_replace_the_time_zone(tmp_path: Path, command: str) -> None:
    settings = RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE, isolation=IsolationSettings("bwrap"))
    harness = RunnerHarness(tmp_path, settings)
    steps = f"- run: date +%z; sudo {command} /usr/share/zoneinfo/Asia/Seoul /etc/localtime\n- run: date +%z"
    steps += "\n- run: test $(TZ=Etc/UTC date +%z) = +0000"
    assert (await harness.run_steps(steps)).status == "success", harness.log.text
    assert {"+0000", "+0900"} <= set(harness.log.lines)


async def test_locale_and_time_zone_default_to_those_of_github(tmp_path: Path) -> None:
    env = filter_environment({"LANG": "de_DE.UTF-8", "LC_ALL": "de_DE.UTF-8", "TZ": "Asia/Tokyo"})
    harness = RunnerHarness(tmp_path, RunnerSettings(env=env, grace=SHORT_GRACE))
    steps = "- run: date -d @0 '+%H %Z'; echo $LANG$LC_ALL\n- run: date -d @0 '+%H %Z'\n  env: {TZ: Asia/Tokyo}"
    assert (await harness.run_steps(steps)).status == "success", harness.log.text
    assert {"00 UTC", "C.UTF-8", "09 JST"} <= set(harness.log.lines)


@pytest.mark.system
def test_apt_becomes_root_even_if_the_user_seems_to_own_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A job owns the files that it has upgraded, and all of root's files seem to belong to `nobody`."""
    user, calls = os.geteuid() or NOBODY, list[str]()
    (tmp_path / "apt-get").touch()
    os.chown(tmp_path / "apt-get", user, -1)
    monkeypatch.setattr(os, "geteuid", lambda: user)
    monkeypatch.setenv("DEBIAN_FRONTEND", "noninteractive")
    monkeypatch.setattr(as_root, "_BIN_DIR", str(tmp_path))
    monkeypatch.setattr(as_root, "_APT_INDEX_TRIGGERS", ())
    monkeypatch.setattr(as_root, "may_change_machine", lambda: True)
    for name in ("_capture_output", "become_root", "_exec", "_run"):
        monkeypatch.setattr(as_root, name, lambda *_, name=name: calls.append(name) or "")
    as_root._run_apt("apt-get", ["install", "curl"])
    assert calls == ["_capture_output", "become_root", "_run"]


def test_the_script_knows_the_user_of_the_sandbox() -> None:
    assert HOSTED_USER.decode() == as_root._HOSTED_USER
