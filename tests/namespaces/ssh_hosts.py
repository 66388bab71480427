"""Bare hosts with a real sshd each, and a laptop that reaches them. Requires root.

A host has an ordinary user, a Python and a few basic programs. A directory of packages takes the place of the index.
"""

import hashlib
import json
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from coterie.sandbox.untrusted_files import create_temporary_tree
from namespaces.lab import Lab, Machine, Switch, require_lab
from support.node_packages import get_cache_dir
from support.ordinary_user import NOBODY
from support.real_daemon import until
from support.tools import require_tool

ROOT = Path(__file__).resolve().parents[2]
COMMAND_S_MAX = 1200
HOST_PYTHON = "/usr/bin/python3"
HOST_PROGRAMS = (
    "sh",
    "bash",
    "env",
    "uname",
    "id",
    "sed",
    "head",
    "cat",
    "true",
    "echo",
    "sleep",
    "mkdir",
    "rm",
    "cp",
    "tar",
)
SETTINGS = {"public_network": False, "local_discovery": False, "port_mapping": False, "container_engine": "none"}
SETTINGS |= {"slots": 1, "action_url": ""}


def ensure_packages() -> Path:
    """Return the locked packages, and what building the few that have no wheel needs. They are cached."""
    lock = ROOT / "requirements.lock"
    directory = get_cache_dir() / f"packages-{hashlib.sha256(lock.read_bytes()).hexdigest()[:16]}"
    if not directory.exists():
        directory.parent.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory(dir=directory.parent) as scratch:
            pip = [sys.executable, "-m", "pip", "--python", HOST_PYTHON, "download", "-qqd", f"{scratch}/new"]
            subprocess.run([*pip, "--no-deps", "--require-hashes", "-r", lock], check=True)
            subprocess.run([*pip, "setuptools", "wheel"], check=True)
            if not directory.exists():
                Path(scratch, "new").rename(directory)
    return directory


def write_settings(home: Path) -> None:
    (home / ".config/coterie").mkdir(parents=True)
    lines = (f"{name}: {json.dumps(value)}\n" for name, value in SETTINGS.items())
    (home / ".config/coterie/coterie.yaml").write_text("".join(lines))


@dataclass
class SshHost:
    machine: Machine
    home: Path
    server: subprocess.Popen

    def list_files(self) -> set[Path]:
        return set(self.home.rglob("*"))


class Office:
    """The laptop runs this checkout, as root. With `is_mac`, it has only what a client has on macOS."""

    def __init__(self, top: Path, lab: Lab, stack: ExitStack) -> None:
        self.top, self.lab, self._stack = top, lab, stack
        self.network = lab.switch("office", "10.1.0.0/24")
        self.laptop = lab.machine("laptop", self.network)
        self.home, self.project = top / "laptop", top / "laptop/project"
        self.project.mkdir(parents=True)
        write_settings(self.home)
        self.is_mac = False
        shutil.copytree(ensure_packages(), top / "packages")
        for name in ("host", "client"):
            subprocess.run([require_tool("ssh-keygen"), "-qt", "ed25519", "-N", "", "-f", top / name], check=True)
        os.chown(top / "host", NOBODY, NOBODY)
        (top / "known_hosts").write_text(f"* {(top / 'host.pub').read_text()}")
        self._config = f"User ada\nIdentityFile {top}/client\nUserKnownHostsFile {top}/known_hosts\nPort 2222\n"
        (top / "bin").mkdir()
        (top / "bin/ssh").write_text(f'#!/bin/sh\nexec {require_tool("ssh")} -F {top}/ssh_config "$@"\n')
        (top / "bin/ssh").chmod(0o755)
        (top / "bin/coterie").symlink_to(Path(sys.executable).with_name("coterie"))
        self._stack.callback(self.run, "coterie down --socket ~/socket", code=None)

    def add_host(self, name: str, *, switch: Switch | None = None, jump: str = "", has_python=True) -> SshHost:
        machine = self.lab.machine(name, switch or self.network)
        directory, home = self.top / name, self.top / name / "home"
        write_settings(home)
        (home / ".bashrc").write_text("printf 'Welcome, with no line end'\n")
        (directory / "bin").mkdir()
        for program in (*HOST_PROGRAMS, *[HOST_PYTHON] * has_python):
            (directory / "bin" / os.path.basename(program)).symlink_to(shutil.which(program))
        (directory / "passwd").write_text(f"root:x:0:0::/root:/bin/sh\nada:x:{NOBODY}:{NOBODY}::{home}:/bin/bash\n")
        (directory / "config").write_text(f"""
            Port 2222
            HostKey {self.top}/host
            AuthorizedKeysFile {self.top}/client.pub
            StrictModes no
            PidFile none
            SetEnv PATH={directory}/bin PIP_NO_INDEX=1 PIP_FIND_LINKS={self.top}/packages
        """)
        subprocess.run(["chown", "-R", f"{NOBODY}:{NOBODY}", directory], check=True)
        # The end of the PID namespace ends every process of the host.
        command = [*machine.prefix, "unshare", "--mount", "--pid", "--mount-proc", "--kill-child", "sh", "-c"]
        command += ['mount --bind passwd /etc/passwd && exec "$@"', "sh", "setpriv", f"--reuid={NOBODY}"]
        command += [f"--regid={NOBODY}", "--clear-groups", "--pdeathsig=keep", os.path.realpath(require_tool("sshd"))]
        command += ["-De", "-f", directory / "config", "-E", directory / "log"]
        server = self._stack.enter_context(subprocess.Popen(command, cwd=directory))
        self._stack.callback(server.kill)
        self._config += f"Host {name}\nHostName {machine.address}\n" + (f"ProxyJump {jump}\n" if jump else "")
        (self.top / "ssh_config").write_text(self._config)
        until(lambda: machine.run("ss", "-Hltn"), bool, 60)
        return SshHost(machine, home, server)

    def start(self, script: str, **options) -> subprocess.Popen:
        env = {"HOME": str(self.home), "PATH": f"{self.top}/bin:{os.environ['PATH']}", "LANG": "C.UTF-8"}
        env |= {"COTERIE_DATA_DIR": str(self.home / "data"), "COTERIE_SOCKET": str(self.home / "socket")}
        prefix = self.laptop.prefix
        if self.is_mac:
            env["PYTHONPATH"] = str(ROOT / "tests/support/macos_client")
            script = f"mount -t tmpfs none /proc && exec bash -c {shlex.quote(script)}"
        options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, **options}
        command = [*prefix, "unshare", "--mount", "bash", "-c", script]
        return subprocess.Popen(command, cwd=self.project, env=env, text=True, start_new_session=True, **options)

    def run(self, script: str, code: int | None = 0) -> str:
        with self.start(script) as process:
            try:
                output, _ = process.communicate(timeout=COMMAND_S_MAX)
            finally:
                process.kill()
        assert code in (None, process.returncode), output
        return output

    def list_members(self, option: str = "") -> dict[str, dict]:
        members = json.loads(self.run(f"coterie {option} peer list --json"))["members"]
        assert len({member["name"] for member in members}) == len(members)
        return {member["name"]: member for member in members}


@contextmanager
def open_office() -> Iterator[Office]:
    require_lab()
    with create_temporary_tree(Path("/var/tmp"), "tests-") as top, Lab() as lab, ExitStack() as stack:
        top.chmod(0o755)
        yield Office(top, lab, stack)
