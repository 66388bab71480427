"""A job neither reads the submitter's project nor loses what it writes outside its copy, on real daemons."""

import os
import re
import shlex
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from coterie.app.init_and_join import init_coterie
from coterie.generated.outside_writes import COMMAND_HINT, MAP_HINT
from support import ordinary_user
from support.daemon_with_history import OFFLINE_SETTINGS
from support.exec_user import WAIT_S_MAX
from support.job_images import build_system, write_docker_archive
from support.real_daemon import DaemonProcess, kill_on_exit, make_isolated_env, until

pytestmark = [
    pytest.mark.daemons,
    pytest.mark.slow,
    pytest.mark.needs_sandbox,
    pytest.mark.skipif(os.geteuid() != 0, reason="a private /srv and another user require root"),
]

PROJECT = "/srv/shop"
PYTHON = f"{PROJECT}/.venv/bin/python"
MAPPED = """
import importlib.util, os, sys
from coterie import Client

def find(name):
    spec = importlib.util.find_spec(name)
    return spec.origin if spec else ""

def write(directory):
    os.makedirs(directory)

if __name__ == "__main__":
    print(*Client(sys.argv[1]).map(globals()[sys.argv[2]], sys.argv[3:]))
"""


class Machine:
    """Its daemon was started in the project's virtual environment, which has Coterie and an editable install."""

    def __init__(self, top: Path, level: str, is_root: bool) -> None:
        self.top = top
        self.level = level
        self.is_root = is_root
        # Landlock grants access to a directory by all of its paths, so the project must have only one.
        script = 'mount --bind "$0" /srv && mount -t tmpfs tmpfs "$0" && exec "$@"'
        self._with_srv = ["unshare", "--mount", "sh", "-c", script, str(top / "srv")]
        self._create_project(top / "srv" / "shop")
        for name in ("daemon", "ann", "scratch", "ids", "srv/lake"):
            (top / name).mkdir()
        (top / "link").symlink_to(PROJECT)
        init_coterie(top / "daemon" / "data", "outside")
        volume = {"path": f"{PROJECT}/models", "write": ["data"]}
        settings = {"isolation": level, "isolation_shows": [sys.prefix], "volumes": {"models": volume}}
        settings |= {"job_env": ["VIRTUAL_ENV", "PYTHONPATH"], **OFFLINE_SETTINGS}
        env = {"PATH": f"{PROJECT}/tools:{top}/link/.venv/bin:/usr/bin:/bin", "COTERIE_CONTAINER_ENGINE": "none"}
        env |= {"VIRTUAL_ENV": f"{PROJECT}/.venv", "PYTHONPATH": f"{PROJECT}/src"}
        wrapper = self._with_srv
        if not is_root:
            subprocess.run(["chown", "-Rh", f"{ordinary_user.NOBODY}:{ordinary_user.NOBODY}", top], check=True)
            wrapper = [*wrapper, *ordinary_user.build_wrapper(top / "ids")]
        self.daemon = DaemonProcess(
            top / "daemon/data", wrapper=wrapper, settings=settings, env=env, python=Path(PYTHON)
        )

    def _create_project(self, project: Path) -> None:
        for name in ("src/shop", "tools", "models"):
            (project / name).mkdir(parents=True)
        (project / "src/shop/__init__.py").write_text("PRICE = 1\n")
        (project / "mapped.py").write_text(MAPPED)
        (project / "list").write_text("a\n")
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", project / ".venv"], check=True)
        [packages] = project.glob(".venv/lib/*/site-packages")
        (packages / "shop.pth").write_text(f"{PROJECT}/src\n")
        (packages / "coterie.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")

    def run(self, *arguments: str, directory: str | Path = PROJECT) -> subprocess.CompletedProcess[str]:
        command = [*self._with_srv, "env", "-C", directory, f"PWD={directory}", PYTHON, *arguments]
        env = make_isolated_env(self.top / "ann")
        return subprocess.run(
            command, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=WAIT_S_MAX, check=False
        )

    def exec(self, script: str, *options: str, directory: str | Path = PROJECT) -> subprocess.CompletedProcess[str]:
        """The script is in a variable, because the client refuses some paths in arguments."""
        arguments = ("exec", "--env", f"SCRIPT={script}", *options, "--", "sh", "-ec", 'eval "$SCRIPT"', "sh")
        return self.run("-m", "coterie.cli", "--socket", str(self.daemon.socket), *arguments, directory=directory)

    def map(self, function: str, *items: str) -> subprocess.CompletedProcess[str]:
        return self.run("mapped.py", str(self.daemon.socket), function, *items)


@pytest.fixture(scope="module", params=["bwrap-root", "bwrap-user", "landlock-root"])
def machine(request) -> Iterator[Machine]:
    level, user = request.param.split("-")
    with TemporaryDirectory(dir="/tmp") as top:  # other users cannot reach tmp_path
        machine = Machine(Path(top), level, is_root=user == "root")
        with kill_on_exit(machine.daemon.start()):
            machine.daemon.wait_until_ready()
            yield machine


def test_a_job_cannot_read_the_submitters_project(machine) -> None:
    script = f"""
    cat {PROJECT}/list {machine.top}/link/list || ls {PROJECT}/src || echo unreadable
    "$COTERIE_PYTHON" -c 'import shop' || echo not importable
    echo "$PATH" | grep -e shop -e /link/ || echo "${{VIRTUAL_ENV-none}} ${{PYTHONPATH-none}}"
    """
    result = machine.exec(script)
    assert result.stdout == "unreadable\nnot importable\nnone none\n", result.stderr


def test_a_map_has_coteries_packages_but_not_the_editable_install(machine) -> None:
    result = machine.map("find", "shop", "trio")
    assert result.returncode == 0, result.stderr
    assert PROJECT not in result.stdout
    assert "trio" in result.stdout


def test_a_volume_in_the_project_stays_usable(machine) -> None:
    result = machine.exec('touch "$COTERIE_VOLUME_MODELS/new"', "--on", "volume-models")
    assert result.returncode == 0, result.stderr
    (machine.top / "srv/shop/models/new").unlink()


def test_the_sandbox_refuses_writes_that_would_be_lost(machine) -> None:
    paths = ["/mnt/nas/results", "/data", "/srv/lake", "/srv/new", "/var/local/new", "/media/new", "/home/ann"]
    paths += [f"{PROJECT}/out", f"{machine.top}/link/out", f"{machine.top}/ann/lake/results"]
    script = f"for path in {shlex.join(paths)}; do mkdir -p $path && touch $path/x && echo $path; done; echo end"
    result = machine.exec(script, directory=machine.top / "link")
    assert result.stdout == "end\n", result.stderr


@pytest.mark.parametrize("options", [(), ("--each", "list")], ids=["command", "list"])
def test_a_write_to_a_project_in_tmp_fails_with_a_hint(machine, options) -> None:
    project = machine.top / "scratch"
    (project / "list").write_text("a\n")
    result = machine.exec(f"mkdir -p {project}/out; touch {project}/out/x", *options, directory=project)
    assert result.returncode == 1, result.stderr
    assert COMMAND_HINT in result.stderr


@pytest.mark.parametrize(
    ("script", "options"),
    [("mkdir ../results", ()), ("echo >/mnt/nas/x", ()), ("mkdir /opt/new", ()), ("mkdir /data", ("--setup", "true"))],
)
def test_a_write_outside_the_project_fails_with_a_hint(machine, script, options) -> None:
    result = machine.exec(script, *options)
    assert result.returncode in (1, 2), result.stderr
    assert COMMAND_HINT in result.stderr


@pytest.mark.parametrize(
    ("directory", "message"),
    [("../results", "do not come back: ../results"), ("/mnt/nas/results", MAP_HINT)],
    ids=["beside", "far"],
)
def test_a_map_that_writes_outside_the_project_raises(machine, directory, message) -> None:
    result = machine.map("write", directory)
    assert result.returncode == 1, result.stderr
    assert message in result.stderr


@pytest.mark.parametrize("options", [(), ("--each", "list")], ids=["command", "list"])
@pytest.mark.parametrize("script", ["echo 1 >/etc/result", "cp list /usr/local/share/"])
def test_a_named_result_in_a_system_directory_is_not_lost(machine, script, options) -> None:
    result = machine.exec(script, *options)
    assert result.returncode in (1, 2, 73), result.stderr
    assert COMMAND_HINT in result.stderr or re.search(r"do not come back: /\S+(result|list)\n", result.stderr)


def test_an_item_that_writes_beside_the_project_fails(machine) -> None:
    result = machine.exec("mkdir ../results", "--each", "list")
    assert result.returncode in (1, 73), result.stderr
    assert "results" in result.stderr


@pytest.mark.parametrize("options", [(), ("--each", "list")], ids=["command", "list"])
def test_scratch_files_and_settings_can_be_written(machine, options) -> None:
    script = 'mkdir -p ~/.config/tool; touch ~/.config/tool/x "$TMPDIR/x"'
    if machine.level == "bwrap":
        script += "; mkdir /tmp/new /var/tmp/other"
    result = machine.exec(script, *options)
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize("machine", ["bwrap-root"], indirect=True)
@pytest.mark.needs_tool("dpkg-deb")
def test_root_can_install_programs(machine) -> None:
    script = r"""cd "$TMPDIR"; mkdir -p new/DEBIAN new/opt/new new/var/new new/var/lib/new new/usr/share/new
    printf 'Package: new\nVersion: 1\nArchitecture: all\nMaintainer: a\nDescription: a\n' >new/DEBIAN/control
    dpkg-deb --build new; sudo dpkg --install new.deb; ls /opt/new /tools"""
    result = machine.exec(script, "--setup", "sudo mkdir /tools")
    assert result.returncode == 0, result.stderr
    result = machine.exec(script.removesuffix(" /tools"))
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize("machine", ["bwrap-root", "bwrap-user"], indirect=True)
def test_a_job_in_an_image_has_the_same_limits(machine) -> None:
    write_docker_archive(machine.top / "image.tar", [build_system(programs=("bash", "mkdir"))])
    assert machine.daemon.run_command("image", "set", "ubuntu-latest", machine.top / "image.tar").code == 0
    until(
        lambda: machine.daemon.client.get("/v1/images")["images"][0]["machines"],
        lambda machines: [entry["problem"] for entry in machines] == [""],
        WAIT_S_MAX,
    )
    script = f"for path in /data /mnt/nas {PROJECT}/out /tmp/new /usr/new; do mkdir -p $path && echo $path; done"
    result = machine.exec(script, "--on", "ubuntu-latest")
    assert result.stdout == "/tmp/new\n/usr/new\n", result.stderr
