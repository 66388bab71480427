"""Installs this version and a release side by side, for benchmarks and the test of an upgrade.

The release comes from the Git history of this clone, and uses the installed dependencies.
"""

import json
import os
import subprocess
import sysconfig
import venv
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import psutil

from bench.testnets import SETTINGS, wait_until
from coterie.client.calls.client import Client
from coterie_protocols.errors import UserError

ROOT: Final = Path(__file__).resolve().parents[2]
RELEASE: Final = "0.3.0"
RELEASE_COMMITS: Final = {"0.3.0": "c6ffc08", "0.4.0": "3e4402d", "0.6.0": "ea651a0", "0.7.0": "6c74a5a"}
SOURCE_DIRS: Final = ("daemon", "protocols")
TIMES_RELEASE_MAX: Final = 1.2
DAEMON_SETTINGS: Final = {**SETTINGS, "container_engine": "none", "listen": ["/ip4/127.0.0.1/tcp/0"]}


class Installation:
    """A virtual environment with the given source tree, and the home directory of its user."""

    def __init__(self, home: Path, source: Path) -> None:
        venv.create(home / "venv", symlinks=True)
        [packages] = home.glob("venv/lib/python*/site-packages")
        paths = [*(str(source / name) for name in SOURCE_DIRS), sysconfig.get_path("purelib")]
        (packages / "coterie.pth").write_text("\n".join(paths))
        self.home, self.python = home, home / "venv/bin/python"
        self._command = (self.python, "-m", "coterie.cli")
        self._env = {"PATH": os.environ["PATH"], "HOME": str(home)}

    def run(self, *arguments: str | Path, cwd: Path | None = None) -> bytes:
        """Run a command, and return its output."""
        command = [*self._command, *arguments]
        return subprocess.check_output(command, stderr=subprocess.STDOUT, cwd=cwd or self.home, env=self._env)

    @contextmanager
    def run_daemon(
        self, settings: Mapping[str, object], env: Mapping[str, str] | None = None
    ) -> Generator[tuple[Client, psutil.Process]]:
        """Run the only daemon of a new coterie."""
        data_dir, socket, config = (self.home / name for name in ("data", "socket", "settings.yaml"))
        config.write_text(json.dumps({**DAEMON_SETTINGS, **settings}))
        self.run("init", "--data-dir", data_dir)
        up = [*self._command, "up", "--data-dir", data_dir, "--socket", socket, "--config", config]
        with subprocess.Popen(
            up, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, cwd=self.home, env={**self._env, **(env or {})}
        ) as daemon:
            try:
                client = Client(socket)
                wait_until(partial(_is_ready, client), "the daemon", 90.0, 0.1)
                yield client, psutil.Process(daemon.pid)
            finally:
                daemon.terminate()


def install_versions(folder: Path, release: str = RELEASE) -> tuple[Installation, Installation]:
    """Return this version and a release."""
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", RELEASE_COMMITS[release], *SOURCE_DIRS])
    (folder / "source").mkdir()
    subprocess.run(["tar", "-xC", folder / "source"], input=archive, check=True)
    return Installation(folder / "new", ROOT), Installation(folder / "old", folder / "source")


def _is_ready(client: Client) -> bool:
    try:
        return bool(client.status())
    except UserError:
        return False
