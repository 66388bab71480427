"""Tests that Coterie installs and runs wherever its Python and its shell come from."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from coterie.sandbox.untrusted_files import create_temporary_tree
from support.ordinary_user import NOBODY
from support.real_daemon import DaemonProcess, kill_on_exit, make_isolated_env
from support.ssh_server import serve_ssh
from support.tools import report_missing_privilege, require_tool

ROOT = Path(__file__).resolve().parents[2]
OFFLINE = {"public_network": False, "local_discovery": False, "port_mapping": False}
_INDEX_VARIABLE = re.compile(r"PIP_\w+|SSL_CERT_\w+|\w+_CA_BUNDLE|\w+_proxy", re.IGNORECASE)


def run(*command: str | Path, **options) -> str:
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, **options)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_recipes_read_no_startup_file_in_a_command_that_ssh_starts(tmp_path: Path) -> None:
    (tmp_path / ".bashrc").write_text("echo .bashrc was read >&2\n")
    env = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "SHLVL": "0", "SSH_CLIENT": "127.0.0.1 50000 22"}
    result = subprocess.run(["make", "help"], cwd=ROOT, env=env, capture_output=True, text=True, check=True)
    assert result.stderr == ""


@pytest.mark.daemons
@pytest.mark.needs_sandbox
def test_jobs_reach_python_through_links_in_a_hidden_home(tmp_path: Path) -> None:
    """The interpreter, its directory and the environment are each behind a link."""
    for name in ("bin", "versions", "disk"):
        (tmp_path / name).mkdir()
    interpreter = Path(sys.executable).resolve()
    (tmp_path / "versions/current").symlink_to(interpreter.parent)
    (tmp_path / "bin/python3").symlink_to(f"../versions/current/{interpreter.name}")
    (tmp_path / "bin/private").touch()
    run(interpreter, "-m", "venv", "--without-pip", tmp_path / "disk/venv")
    (tmp_path / "linked").symlink_to("disk")
    python = tmp_path / "linked/venv/bin/python"
    python.unlink()
    python.symlink_to(tmp_path / "bin/python3")
    [packages] = tmp_path.glob("disk/venv/lib/python*/site-packages")
    (packages / "coterie.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")
    step = f"$COTERIE_PYTHON -I -c 'import coterie, trio' && test ! -e {tmp_path}/bin/private"
    workflow = tmp_path / "workflow.yml"
    workflow.write_text(f'on: push\njobs: {{job: {{runs-on: self-hosted, steps: [{{run: "{step}"}}]}}}}\n')

    init_coterie(tmp_path / "data", "linked")
    daemon = DaemonProcess(tmp_path / "data", settings={**OFFLINE, "isolation": "bwrap"}, python=python)
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        finished = daemon.wait_until_finished(daemon.submit(workflow), 180)
        assert finished["status"] == "success", daemon.run_command("logs", "last").stdout


def copy_checkout(directory: Path) -> None:
    for name in run("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", cwd=ROOT).split("\0"):
        if (ROOT / name).is_file():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, directory / name)


def read_quick_start() -> str:
    """Return the README's commands for `exec` on a testnet, as a script that stops the testnet even if it fails."""
    blocks = re.findall(r"```sh\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    [commands] = [block for block in blocks if "testnet up" in block and "coterie exec" in block]
    return f"set -e\ntrap 'coterie testnet down --dir lab' EXIT\n{commands}trap - EXIT\n"


def assert_quick_start_succeeded(output: str, home: Path) -> None:
    assert run("factor", *map(str, range(1, 101))) in output
    data_dir = home / ".local/state/coterie"
    if data_dir.exists():  # only an ordinary user's sandbox creates it
        assert data_dir.stat().st_mode & 0o777 == 0o700


@pytest.mark.daemons
@pytest.mark.nightly
def test_quick_start_with_python_from_conda_forge(tmp_path: Path) -> None:
    env = {**make_isolated_env(tmp_path), "TMPDIR": str(tmp_path), "PYTHON": str(tmp_path / "conda/bin/python")}
    env.pop("MAKEFLAGS", None)  # they can name the virtual environment of these tests
    create = (require_tool("micromamba", "conda"), "create", "--yes", "--quiet", "--prefix", tmp_path / "conda")
    run(*create, "--override-channels", "--channel", "conda-forge", "python=3.12", env=env)
    copy_checkout(tmp_path / "coterie")
    run("make", "install", cwd=tmp_path / "coterie", env=env)
    assert (tmp_path / "coterie/.venv/bin/python").resolve().is_relative_to(tmp_path / "conda")
    assert_quick_start_succeeded(run("bash", "-c", read_quick_start(), cwd=tmp_path / "coterie", env=env), tmp_path)


def test_the_overrides_for_uv_are_those_of_the_lock_files() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    lines = (ROOT / "config/uv-overrides.txt").read_text().splitlines()
    assert lines[1:] == project["tool"]["uv"]["override-dependencies"]


@pytest.mark.nightly
def test_the_readme_installs_with_uv_and_no_compiler(tmp_path: Path) -> None:
    [line] = re.findall(r"^uv tool install [^#\n]*", (ROOT / "README.md").read_text(), re.MULTILINE)
    run(sys.executable, "-m", "pip", "install", "--quiet", "--target", tmp_path / "uv", "uv")
    copy_checkout(tmp_path / "coterie")
    env = {**make_isolated_env(tmp_path), "CC": "false", "UV_PYTHON": sys.executable}
    env |= {"UV_TOOL_DIR": str(tmp_path / "tools"), "UV_TOOL_BIN_DIR": str(tmp_path / "bin")}
    run("sh", "-c", f"{tmp_path}/uv/bin/{line}", cwd=tmp_path / "coterie", env=env)
    shutil.rmtree(tmp_path / "coterie")
    python = tmp_path / "tools/coterie/bin/python"
    run(python, "-Ic", "import coterie.app.app, coterie.features.fleet.payload as payload; payload.build_payload()")


@pytest.fixture
def public_dir() -> Iterator[Path]:
    """A directory that the SSH server's user can reach, unlike pytest's."""
    with create_temporary_tree(Path("/tmp"), "tests-") as directory:
        directory.chmod(0o755)
        yield directory


@pytest.mark.daemons
@pytest.mark.nightly
def test_quick_start_over_ssh(tmp_path: Path, public_dir: Path) -> None:
    if os.geteuid() != 0:
        report_missing_privilege("the SSH server needs root")
    home = public_dir / "home"
    # The session has SSH's own environment, and this machine's way to the package index.
    variables = [f"{name}={value}" for name, value in os.environ.items() if _INDEX_VARIABLE.fullmatch(name)]
    variables += (f"PATH={os.environ['PATH']}", f"TMPDIR={home}", "COTERIE_CONTAINER_ENGINE=none")
    with serve_ssh(home, f'exec env -u SHLVL {shlex.join(variables)} bash -c "$SSH_ORIGINAL_COMMAND"') as server:
        copy_checkout(home / "coterie")
        run("chown", "-R", f"{NOBODY}:{NOBODY}", home)
        (tmp_path / "known_hosts").write_text(server.known_hosts)
        options = ("-F", "none", "-i", home / "client", "-o", f"UserKnownHostsFile={tmp_path}/known_hosts")
        ssh = (require_tool("ssh"), *options, server.url)
        assert "Installed: " in run(*ssh, "cd coterie && make install")
        assert_quick_start_succeeded(run(*ssh, f"cd coterie\n{read_quick_start()}"), home)
