"""Tests that a job looks like a fresh machine: its services, its password database, /home and /mnt."""

import os
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from coterie.actions.runner.job_helpers.services import installed
from coterie.actions.runner.job_helpers.services.__main__ import Request, parse_request
from coterie.actions.runner.job_helpers.services.installed import find_missing_package
from coterie.actions.runner.job_helpers.services.units import expand_command, parse_unit
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation import isolation
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.sandbox.processes.masking import set_account
from coterie.sandbox.workspace import Workspace, make_workspace
from support.runner_harness import SHORT_GRACE, RunnerHarness

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="an ordinary user's overlays take a minute to prepare")


async def run_scripts(directory: Path, *scripts: str) -> RunnerHarness:
    """Run each script as a step of a job without a network, and assert that the job succeeds."""
    sandbox = IsolationSettings("bwrap", network=False)
    harness = RunnerHarness(directory, RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE, isolation=sandbox))
    steps = "".join("- run: |\n" + "".join(f"    {line}\n" for line in text.strip().splitlines()) for text in scripts)
    assert (await harness.run_steps(steps)).status == "success", harness.log.text
    return harness


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("systemctl start postgresql.service redis", Request("start", ["postgresql", "redis"])),
        ("systemctl enable --now postgresql@15-main", Request("start", ["postgresql"])),
        ("systemctl enable nginx", Request("", ["nginx"])),
        ("systemctl --no-pager -n 5 status nginx", Request("status", ["nginx"])),
        ("systemctl is-active --quiet nginx", Request("is-active", ["nginx"], is_quiet=True)),
        ("systemctl daemon-reload", Request("", [])),
        ("service postgresql restart 15", Request("restart", ["postgresql"])),
        *((line, None) for line in ("systemctl", "systemctl start", "systemctl --user start it", "service nginx")),
    ],
)
def test_command_lines(line: str, expected: Request | None) -> None:
    program, *arguments = line.split()
    assert parse_request(program, arguments) == expected


def test_a_missing_service_names_its_package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(installed, "INIT_DIR", str(tmp_path))
    monkeypatch.setattr(installed, "_UNIT_DIRS", (str(tmp_path),))
    names = ("postgresql.service", "mysql", "redis")
    assert list(map(find_missing_package, names)) == ["postgresql", "default-mysql-server", "redis-server"]
    for name in ("postgresql", "mariadb.service", "redis-server.service"):
        (tmp_path / name).touch()
    assert list(map(find_missing_package, names)) == [None] * 3


def test_unit_syntax() -> None:
    text = "[Unit]\nUser=no\n[Service]\nExecStart=old\nExecStart=\n# a\nExecStart=-/bin/it %t/%N \\\n $A '${B} $A' $$\n"
    settings = parse_unit("it", text)
    assert settings.keys() == {"ExecStart"}
    [line] = settings["ExecStart"]
    assert expand_command(line, {"A": "1 2", "B": "3"}) == ("-", ["/bin/it", "/run/it", "1", "2", "3 $A", "$"])


def test_services_are_never_controlled_outside_the_sandbox() -> None:
    command = (
        sys.executable,
        "-m",
        "coterie.actions.runner.job_helpers.services",
        "systemctl",
        "start",
        "no-such-service",
    )
    result = subprocess.run(command, env={}, capture_output=True, text=True, check=False)
    assert (result.returncode, "only in a job" in result.stderr) == (1, True)


@needs_root
async def test_a_unit_runs_across_steps_until_it_is_stopped(tmp_path: Path) -> None:
    start = r"""
printf '[Service]\nUser=nobody\nEnvironment=S=600\nExecStart=/bin/sleep $S\n' | sudo tee /etc/systemd/system/it.service
sudo systemctl enable --now it.service
"""
    stop = """
systemctl is-active it
pid=$(cat /home/.services/it.pid); test "$(stat -c %U /proc/$pid)" = nobody
sudo /etc/init.d/it stop; test ! -e /proc/$pid
sudo service absent stop
systemctl is-active it || sudo systemctl start absent || echo "code $?"
"""
    harness = await run_scripts(tmp_path, start, stop)
    assert {"active", "inactive", "code 5"} <= set(harness.log.lines)
    assert "cannot start absent: it is not installed; run `sudo apt-get install absent`" in harness.log.text


@needs_root
async def test_a_login_shell_of_sudo_is_bash_in_the_users_home(tmp_path: Path) -> None:
    script = """
sudo useradd --create-home of-the-job
echo '[[ -w . ]] && pwd' | sudo --login -u of-the-job
sudo -iu nobody echo no home
"""
    assert {"/home/of-the-job", "no home"} <= set((await run_scripts(tmp_path, script)).log.lines)


@needs_root
@pytest.mark.needs_tool("locale-gen")
async def test_locale_gen_generates_the_locales_in_its_arguments(tmp_path: Path) -> None:
    harness = await run_scripts(tmp_path, "sudo locale-gen fr_FR", "LC_ALL=fr_FR date -d @0 +%B")
    assert "janvier" in harness.log.lines


@needs_root
@pytest.mark.needs_tool("pg_createcluster")
async def test_the_jobs_user_logs_in_to_postgresql_although_it_appears_to_be_root(tmp_path: Path) -> None:
    script = """
USER=ada sudo systemctl start postgresql
sudo -iu postgres psql -c 'CREATE USER ada; CREATE USER bo'
for user in ada bo; do psql -U $user -At -c 'SELECT user' postgres || echo "not $user"; done
"""
    assert {"ada", "not bo"} <= set((await run_scripts(tmp_path, script)).log.lines)


@needs_root
async def test_other_users_of_the_job_can_read_its_files(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    request.addfinalizer(partial(os.umask, os.umask(0o077)))  # as in the systemd service
    script = "for file in {$PWD,$RUNNER_TEMP,$RUNNER_TOOL_CACHE}/it; do touch $file; sudo -u nobody cat $file; done"
    await run_scripts(tmp_path, script)


def test_other_users_of_the_machine_cannot_reach_the_jobs_files(tmp_path: Path) -> None:
    make_workspace(workspace := Workspace(tmp_path / "1", "app"))
    assert workspace.root.stat().st_mode & 0o777 == 0o700


def list_postgresql_files() -> dict[Path, int]:
    directories = map(Path, ("/etc/postgresql", "/var/lib/postgresql"))
    return {path: path.lstat().st_ctime_ns for directory in directories for path in directory.glob("*/*/*")}


@needs_root
@pytest.mark.needs_tool("pg_createcluster")
async def test_postgresql_starts_with_a_new_cluster_and_the_jobs_settings(tmp_path: Path) -> None:
    before = list_postgresql_files()
    start = """
echo 'max_connections = 23' | sudo tee -a /etc/postgresql/*/main/postgresql.conf
sudo sed -i d /etc/postgresql/*/main/pg_hba.conf
sudo systemctl start postgresql.service
"""
    use = """
pg_isready
sudo -i -u postgres psql -c "CREATE USER it PASSWORD 'a b'"
sudo service postgresql restart
PGPASSWORD='a b' psql -h localhost -U it -At -c 'SHOW max_connections' postgres
sudo -u postgres psql -At -c 'SHOW data_directory'
"""
    harness = await run_scripts(tmp_path, start, use)
    assert {"23", "/home/.services/postgresql"} <= set(harness.log.lines)
    assert "pg_hba.conf has no effect" in harness.log.text
    assert list_postgresql_files() == before


@pytest.mark.slow
@pytest.mark.parametrize("has_overlays", [True, False])
async def test_the_password_database_agrees_with_home_and_scratch_directories_are_private(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_overlays: bool
) -> None:
    if not has_overlays:
        monkeypatch.setattr(isolation, "_SYSTEM_DIRS", ("/proc",))  # /proc cannot be the base of an overlay.
    script = """
test "$(getent passwd "$(id -u)" | cut -d: -f6)" = "$HOME"
echo entries: $(ls /mnt)
for parent in /home /mnt; do sudo mkdir $parent/of-the-job; head -c 2M /dev/zero >$parent/of-the-job/large; done
"""
    harness = await run_scripts(tmp_path, script)
    [entries] = [line.split()[1:] for line in harness.log.lines if line.startswith("entries:")]
    assert set(entries) == {name for name in os.listdir("/mnt") if not name.startswith(".")}
    assert "of-the-job" not in (*os.listdir("/home"), *os.listdir("/mnt"))


def test_a_user_from_a_directory_service_is_added_to_the_password_database() -> None:
    assert set_account(b"ada2:x:2\n", b"ada:x:1") == b"ada2:x:2\nada:x:1\nrunner:x:1\n"
    assert set_account(b"ada:x:0\nbo:x:2", b"ada:x:1") == b"ada:x:1\nbo:x:2\nrunner:x:1\n"
