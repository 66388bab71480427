"""Executes the commands in docs/tutorial.md, and compares their output with the page."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from support.git_repository import ENVIRON
from support.real_daemon import COMMAND_S_MAX, LOOPBACK, make_isolated_env

PAGE = (Path(__file__).parents[2] / "docs/tutorial.md").read_text()
BLOCK = re.compile(r"as `(?P<path>\S+)`:\n\n```yaml\n(?P<text>.*?)```|```console\n(?P<session>.*?)```", re.DOTALL)
COMMAND = re.compile(r"^(\w+)\$ (.*)\n((?:(?!\w+\$ ).*\n)*)", re.MULTILINE)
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

    def __init__(self, home: Path) -> None:
        self.home = self.directory = home
        settings = home / ".config/coterie/coterie.yaml"
        settings.parent.mkdir(parents=True)
        paths = {"name": home.name, "data_dir": str(home / "data"), "socket": str(home / "s")}
        settings.write_text(yaml.safe_dump({**SETTINGS, **paths}))

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        environment = {**make_isolated_env(self.home), **ENVIRON, "HOME": str(self.home), "PATH": path}
        return subprocess.run(
            ["bash", "-c", command],
            cwd=self.directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_S_MAX,
            check=False,
        )


@pytest.fixture
def machines() -> Iterator[dict[str, Machine]]:
    used: dict[str, Machine] = {}
    yield used
    for machine in used.values():
        machine.run("coterie down")


@pytest.mark.parametrize("end", ["## Find a failure", pytest.param("## Next steps", marks=pytest.mark.nightly)])
def test_the_tutorial_works(end: str, machines: dict[str, Machine], tmp_path_factory: pytest.TempPathFactory) -> None:
    root, token, checked = tmp_path_factory.mktemp("tutorial"), "", 0
    for block in BLOCK.finditer(PAGE[: PAGE.index(end)]):
        if block["path"]:
            (machines["alpha"].directory / block["path"]).write_text(block["text"])
        for name, command, expected in COMMAND.findall(block["session"] or ""):
            machine = machines[name] = machines.get(name) or Machine(root / name)
            if command.startswith("cd "):
                machine.directory /= command.removeprefix("cd ")
                continue
            result = machine.run(command.replace("TOKEN", token))
            assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
            token = result.stdout.strip() if command.startswith("coterie invite") else token
            for line in expected.splitlines():
                assert re.search(".*".join(map(re.escape, line.split("…"))), result.stdout), (command, result.stdout)
                checked += 1
    assert checked
