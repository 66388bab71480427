"""Runs `coterie exec` and `coterie output` against a real daemon, from a user's own directories."""

import re
import signal
import subprocess
import sys
from pathlib import Path

from support.real_daemon import make_isolated_env

WAIT_S_MAX = 240.0


class User:
    def __init__(self, daemon, home: Path, python: Path | str = sys.executable) -> None:
        self.daemon = daemon
        self.python = python
        self.home = home
        self.tree = home / "tree"
        self.tree.mkdir(parents=True)

    def start(
        self, *arguments, verb: str = "exec", stdin=subprocess.DEVNULL, stdout=subprocess.PIPE
    ) -> subprocess.Popen:
        command = [self.python, "-m", "coterie.cli", "--socket", self.daemon.socket, verb, *arguments]
        env = {**make_isolated_env(self.home), "KEY": "hidden-value"}
        return subprocess.Popen(
            command,
            cwd=self.tree,
            env=env,
            stdout=stdout,
            stderr=subprocess.PIPE,
            stdin=stdin,
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
        )

    def run(self, *arguments, code: int = 0) -> tuple[bytes, str]:
        return finish(self.start(*arguments), code)

    def read(self, *arguments, code: int = 0) -> tuple[bytes, str]:
        return finish(self.start(*arguments, verb="output"), code)

    def detach(self, *arguments) -> str:
        return self.run("--detach", *arguments)[0].decode().strip()

    def write(self, name: str, text: str) -> None:
        (self.tree / name).parent.mkdir(parents=True, exist_ok=True)
        (self.tree / name).write_text(text)


def finish(process: subprocess.Popen, code: int) -> tuple[bytes, str]:
    with process:
        try:
            stdout, stderr = process.communicate(timeout=WAIT_S_MAX)
        finally:
            process.kill()
    assert process.returncode == code, stderr.decode()
    return stdout, stderr.decode()


def read_until(stream, text: str) -> str:
    """Read without a buffer, because `finish` would not see what that has."""
    seen = b""
    while text.encode() not in seen:
        byte = stream.raw.read(1)
        assert byte, seen
        seen += byte
    return seen.decode()


def find_run(stderr: str) -> str:
    return re.search(r"^waiting for run (\w+)", stderr, re.MULTILINE)[1]
