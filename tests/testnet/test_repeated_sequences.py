"""Random edits and interruptions never make a run with `--done` differ from a first run, or repeat an item needlessly.

A model says which items have to run. Each try appends its item to a log on the machine, so that a result which was
taken from an interrupted run is told apart from one that was computed again.
"""

import os
import shutil
import signal
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

import pytest

from coterie.app.init_and_join import init_coterie
from support.exec_user import WAIT_S_MAX, User, find_run, finish
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = [pytest.mark.daemons, pytest.mark.slow, pytest.mark.needs_sandbox]

SEEDS = range(int(os.environ.get("SEEDS", "3")))
STEPS = 7
SCRIPT = """
. ./rules
name=${1##*/}
echo "$name" >>"$TRIES"
for page in $(cat "$1"); do echo "$page $RULE $UNIT" >"out/$name.$page"; done
[ "$(cat "$1")" != corrupt ]
echo "$name $(cat "$1") $RULE $UNIT"
"""


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    """Without a sandbox, the tries can write their log."""
    daemon = DaemonProcess(tmp_path_factory.mktemp("sequences") / "one", settings={"isolation": "host", "slots": 2})
    init_coterie(daemon.data_dir, "sequences")
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        yield daemon


@dataclass
class Project:
    user: User
    rule: int = 0
    unit: int = 0
    inputs: dict[str, str] = field(default_factory=dict)
    results: dict[str, tuple] = field(default_factory=dict)
    """What each item's last result was made from."""
    incomplete: set[str] = field(default_factory=set)

    @property
    def tries(self) -> Path:
        return self.user.home / "tries"

    def save(self) -> None:
        self.user.write("run.sh", SCRIPT)
        self.user.write("rules", f"RULE={self.rule}")
        for name, text in self.inputs.items():
            self.user.write(f"in/{name}", text)

    def build_command(self, *options: str) -> tuple[str, ...]:
        variables = "--env", f"UNIT={self.unit}", "--env", f"TRIES={self.tries}"
        files = "--each-file", "in/*", "--done", "in.done", "--output", "out"
        return *files, *variables, "--max-failures", "100%", *options, "sh", "-e", "run.sh"

    def describe(self, name: str) -> tuple:
        return self.inputs[name], self.rule, self.unit

    def list_needed(self) -> list[str]:
        return sorted(n for n in self.inputs if self.results.get(n) != self.describe(n) or n in self.incomplete)

    def list_stale(self) -> list[str]:
        return [name for name in self.list_needed() if self.results.get(name, [None])[0] == self.inputs[name]]

    def run(self, *options: str, code: int = 0) -> list[str]:
        """Return the items that were tried."""
        self.tries.write_text("")
        with (self.user.tree / "rows").open("w") as rows:
            finish(self.user.start(*self.build_command(*options), stdout=rows), code)
        return sorted(self.tries.read_text().split())

    def interrupt(self) -> list[str]:
        """Kill a command that cannot deliver anything, and let its run end. Return the items that were tried."""
        self.tries.write_text("")
        read_end, write_end = os.pipe()
        os.close(read_end)
        with (
            open(write_end, "wb") as pipe,
            self.user.start(*self.build_command("--stale", "redo"), stdout=pipe) as process,
        ):
            while not (line := process.stderr.readline().decode()).startswith("waiting for run"):
                assert line
            process.send_signal(signal.SIGKILL)
        client = self.user.daemon.client
        until(lambda: client.run(find_run(line))["status"], "success".__eq__, WAIT_S_MAX)
        return sorted(self.tries.read_text().split())

    def read_results(self, names: list[str]) -> tuple[dict[str, str], list[str]]:
        files = {path.name: path.read_text() for path in self.user.tree.glob("out/*") if path.stem in names}
        return files, [row for row in (self.user.tree / "rows").read_text().splitlines() if row.split()[0] in names]


def edit(project: Project, rng: Random) -> None:
    name = rng.choice("abcde")
    files = sorted(project.user.tree.glob(f"out/{name}.*"))
    match rng.choice(("input", "input", "input", "corrupt", "rule", "variable", "result", "readme")):
        case "input":
            project.inputs[name] = " ".join(rng.sample("1234", rng.randint(1, 3)))
        case "corrupt":
            project.inputs[name] = "corrupt"
        case "rule":
            project.rule ^= 1
        case "variable":
            project.unit ^= 1
        case "result" if files:
            rng.choice(files).unlink()
            project.incomplete.add(name)
        case _:
            project.user.write("README", str(rng.random()))
    project.save()


@pytest.mark.parametrize("seed", SEEDS)
def test_each_successful_run_equals_a_first_run(daemon, tmp_path, seed) -> None:
    rng = Random(seed)
    project = Project(User(daemon, tmp_path / "ann"), inputs={"a": "1 2", "b": "3"})
    project.save()
    for step in range(STEPS):
        needed = project.list_needed()
        good = [name for name in sorted(project.inputs) if project.inputs[name] != "corrupt"]
        if project.list_stale():
            assert project.run(code=2) == []
        if set(needed) & set(good) and rng.random() < 0.4:
            assert project.interrupt() == needed
            needed = [name for name in needed if name not in good]
        assert project.run("--stale", "redo") == needed
        project.results |= {name: project.describe(name) for name in good}
        project.incomplete -= set(good)

        first = Project(User(daemon, tmp_path / f"first-{step}"), project.rule, project.unit, project.inputs)
        first.save()
        first.run()
        assert project.read_results(good) == first.read_results(good)
        assert not list(project.user.tree.glob("out/*.corrupt"))
        shutil.rmtree(first.user.home)
        for _ in range(rng.randint(1, 3)):
            edit(project, rng)
