"""Follows a page of the manual as a reader would: saves its files, runs its commands, and compares their output.

A `console` block has commands such as `alpha$ coterie list`, where the prompt names the machine. The lines after a
command must occur in its output, and `…` stands for any text. A block after the words "as `PATH`:" is a file.
`cd`, `export` and `unset` apply to the machine's later commands, if they are alone on their line.
"""

import os
import re
import subprocess
import sys
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from pathlib import Path

import yaml

from support.git_repository import ENVIRON
from support.pseudo_terminal import start_in_terminal
from support.real_daemon import COMMAND_S_MAX, LOOPBACK, make_isolated_env
from support.tiers import require_marker

DOCS = Path(__file__).parents[2] / "docs"
BLOCK = re.compile(r"as `(?P<path>\S+)`:\n\n```\w+\n(?P<text>.*?)```|```console\n(?P<session>.*?)```", re.DOTALL)
COMMAND = re.compile(r"^(\w+)\$ (.*)\n((?:(?!\w+\$ ).*\n)*)", re.MULTILINE)
CONTROL_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|\r")
COLUMNS = 100
SETTINGS = {
    "public_network": False,
    "local_discovery": False,
    "port_mapping": False,
    "listen": [LOOPBACK],
    "isolation": "host",
    "container_engine": "none",
    "repository_interval_s": 1,
}


class Machine:
    """A home directory, and a shell's working directory in it."""

    def __init__(self, home: Path, overrides: Mapping[str, object]) -> None:
        require_marker("daemons", "starts a daemon")
        self.home = self.directory = home
        self.variables: dict[str, str] = {}
        settings = home / ".config/coterie/coterie.yaml"
        settings.parent.mkdir(parents=True)
        paths = {"name": home.name, "data_dir": str(home / "data"), "socket": str(home / "s")}
        settings.write_text(yaml.safe_dump({**SETTINGS, **paths, **overrides}))

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["bash", "-c", command],
            cwd=self.directory,
            env=self._build_environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_S_MAX,
            check=False,
        )

    def run_in_terminal(self, command: str, prompts: list[str]) -> subprocess.CompletedProcess[str]:
        """Press Enter at each of the `prompts`. Everything that the terminal received is the result's `stdout`."""
        environment = {**self._build_environment(), "GIT_PAGER": "cat"}
        with start_in_terminal(["bash", "-c", command], self.directory, environment, COLUMNS) as terminal:
            for prompt in prompts:
                terminal.expect(prompt)
                terminal.type("\n")
            code = terminal.wait()
        return subprocess.CompletedProcess(command, code, CONTROL_SEQUENCE.sub("", terminal.output), "")

    def _build_environment(self) -> dict[str, str]:
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        own = {"HOME": str(self.home), "PATH": path, "COTERIE_SOCKET": str(self.home / "s")}
        return {**make_isolated_env(self.home), **ENVIRON, **own, **self.variables}


class Reader:
    """Follows pages on machines that are created when a prompt first names them."""

    def __init__(self, root: Path, settings: Mapping[str, object], has_terminal: bool) -> None:
        self._has_terminal = has_terminal
        self._root = root
        self._settings = settings
        self.machines: dict[str, Machine] = {}
        self.placeholders: dict[str, str] = {}
        """The values of words in commands that a reader would replace. `coterie invite` sets TOKEN."""

    def get_machine(self, name: str) -> Machine:
        if name not in self.machines:
            self.machines[name] = Machine(self._root / name, self._settings)
        return self.machines[name]

    def follow(self, page: str, start: str = "", end: str = "") -> None:
        """Follow `page` from the text `start` up to the text `end`. Files are saved on the first machine."""
        text = (DOCS / page).read_text()
        text = text[text.index(start) : text.index(end) if end else None]
        assert COMMAND.search(text), f"{page} has no commands between {start!r} and {end!r}"
        for block in BLOCK.finditer(text):
            if block["path"]:
                file = next(iter(self.machines.values())).directory / block["path"]
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_text(block["text"])
            for name, command, expected in COMMAND.findall(block["session"] or ""):
                self.run(name, command, expected)

    def run(self, name: str, command: str, expected: str = "") -> str:
        """Run a command that must succeed and print the `expected` lines, and return its standard output."""
        machine = self.get_machine(name)
        if command.startswith("cd "):
            machine.directory /= command.removeprefix("cd ")
            return ""
        if command.startswith("unset "):
            del machine.variables[command.removeprefix("unset ")]
            return ""
        filled = re.sub(r"\b[A-Z_]+\b", lambda word: self.placeholders.get(word[0], word[0]), command)
        if export := re.fullmatch(r"export (\w+)=(\S+)", filled):
            machine.variables[export[1]] = machine.run(f"printf %s {export[2]}").stdout
            return ""
        prompts = [line for line in expected.splitlines() if line.endswith("[Y/n]:")]
        result = machine.run_in_terminal(filled, prompts) if self._has_terminal else machine.run(filled)
        output = result.stdout + result.stderr
        assert result.returncode == 0, f"{command}\n{output}"
        if command.startswith("coterie invite"):
            [self.placeholders["TOKEN"]] = re.findall(r"^coterie\S+$", result.stdout, re.MULTILINE)
        for line in expected.splitlines():
            assert re.search(".*".join(map(re.escape, line.split("…"))), output), f"{command}\n{output}"
        return result.stdout


@contextmanager
def open_reader(root: Path, *, has_terminal: bool = False, **settings: object) -> Generator[Reader]:
    """Yield a reader whose machines have these settings, and stop their daemons afterwards."""
    reader = Reader(root, settings, has_terminal)
    try:
        yield reader
    finally:
        for machine in reader.machines.values():
            machine.run("coterie down")
