"""A user who types nothing but the commands that Coterie has printed."""

import json
import os
import re
import shlex
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryFile

from coterie.client.calls.client import Client
from coterie_protocols.errors import UserError
from support.daemon_with_history import OFFLINE_SETTINGS
from support.preloaded import ForkedCommand
from support.real_daemon import COMMAND_S_MAX, LOOPBACK, SETTINGS, START_S_MAX, make_isolated_env, until
from support.tiers import require_marker

CONFIRMING_COMMANDS = ("coterie peer remove", "coterie leave", "--force")
"""The commands that ask for confirmation in a terminal. The user agrees."""


@dataclass(frozen=True)
class Output:
    """The exit code of a command, and all that it printed."""

    code: int
    text: str

    @property
    def commands(self) -> list[str]:
        """The suggested commands: those in backticks, and those after a colon."""
        pattern = r"`((?:coterie|mkdir) [^`]+)`|: (coterie [^;\n]+)"
        return [quoted or trailing for quoted, trailing in re.findall(pattern, self.text)]

    def find(self, start: str) -> str:
        """Return the first suggested command that starts with `start`."""
        matches = [command for command in self.commands if command.startswith(start)]
        assert matches, f"{start!r} is not suggested in:\n{self.text}"
        return matches[0]

    def get_procedure(self, title: str) -> list[str]:
        """Return the indented commands under the heading that starts with `title`."""
        match = re.search(rf"^{re.escape(title)}.*:\n((?: {{4}}.+\n)+)", self.text, re.MULTILINE)
        assert match, f"{title!r} is not offered in:\n{self.text}"
        return [line.strip() for line in match[1].splitlines()]


@dataclass
class Shell:
    """A shell on a machine whose settings, data and socket are in `home`."""

    home: Path
    env: dict[str, str] = field(default_factory=dict[str, str])
    _children: list[ForkedCommand] = field(default_factory=list[ForkedCommand])

    def __post_init__(self) -> None:
        require_marker("daemons", "starts a daemon")
        self.home.mkdir(exist_ok=True)
        config = self.home / "coterie.yaml"
        settings = {**SETTINGS, **OFFLINE_SETTINGS, "listen": [LOOPBACK], "name": self.home.name}
        config.write_text("".join(f"{name}: {json.dumps(value)}\n" for name, value in settings.items()))
        paths = {"COTERIE_CONFIG": config, "COTERIE_DATA_DIR": self.data_dir, "COTERIE_SOCKET": self.home / "s"}
        self.env = {**make_isolated_env(self.home), **{name: str(path) for name, path in paths.items()}}

    @property
    def data_dir(self) -> Path:
        return self.home / "data"

    @property
    def client(self) -> Client:
        return Client(self.home / "s")

    def run(self, line: str) -> Output:
        """Run a command line."""
        words = shlex.split(line, comments=True)
        if words[0] == "export":
            self.env.update(word.split("=", 1) for word in words[1:])
            return Output(0, "")
        with TemporaryFile() as file:
            if words[0] == "coterie":
                answer = ["--yes"] if any(command in line for command in CONFIRMING_COMMANDS) else []
                code = ForkedCommand([*words[1:], *answer], self.env, file.fileno(), file.fileno()).wait(COMMAND_S_MAX)
            else:
                code = subprocess.run(["sh", "-c", line], stdout=file, stderr=file, check=False).returncode
            file.seek(0)
            return Output(code, file.read().decode())

    def follow(self, lines: str | Sequence[str], **placeholders: object) -> Output:
        """Run suggested commands, which must succeed, with their placeholders filled in. Return the last output."""
        for line in [lines] if isinstance(lines, str) else lines:
            for name, value in placeholders.items():
                line = re.sub(rf"(?<= ){name}\b", shlex.quote(str(value)), line)
            output = self.run(line)
            assert output.code == 0, f"{line}\n{output.text}"
        return output

    def start(self) -> None:
        """Start the daemon from the fork server, which is much faster than `coterie up -d`."""
        with (self.home / "log").open("wb") as log:
            daemon = ForkedCommand(["up"], self.env, log.fileno(), log.fileno())
        self._children.append(daemon)
        until(lambda: daemon.poll() is not None or self._is_listening(), bool, START_S_MAX)
        assert daemon.poll() is None, (self.home / "log").read_text()

    def _is_listening(self) -> bool:
        try:
            self.client.status()
        except UserError as error:
            return error.code not in ("no-daemon", "try-later")
        return True

    def wait_for_connections(self, count: int) -> None:
        until(self.client.status, lambda status: status["connected"] == count, START_S_MAX)

    def kill_daemons(self) -> None:
        """Kill the daemons that hold a data directory of this machine."""
        for child in self._children:
            child.kill()
            child.wait()
        for lock in self.home.glob("**/lock"):
            with suppress(ValueError, OSError):
                pid = int(lock.read_text())
                if any(link.resolve() == lock.resolve() for link in Path(f"/proc/{pid}/fd").iterdir()):
                    os.kill(pid, signal.SIGKILL)
