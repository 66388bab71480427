"""Ordinary commands give the result that they give at home, at once or after the advice of an error is followed."""

import os
import re
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from pathlib import Path
from tempfile import TemporaryFile
from typing import NamedTuple

import pytest

from coterie.app.init_and_join import init_coterie
from support.exec_changes import describe_tree
from support.exec_user import WAIT_S_MAX
from support.git_repository import ENVIRON
from support.nightly import mark_nightly
from support.ordinary_commands import CASES, Case
from support.preloaded import ForkedCommand
from support.real_daemon import DaemonProcess, kill_on_exit, make_isolated_env

pytestmark = [pytest.mark.daemons, pytest.mark.needs_sandbox]

ATTEMPTS_MAX = 4
LEFT = 73
NEED_NOT_RETURN = (".*", "__pycache__", "node_modules")
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"


class Result(NamedTuple):
    code: int
    stdout: bytes
    stderr: str = ""


@pytest.fixture(scope="module", params=["bwrap", *mark_nightly(["landlock"])])
def daemon(request, tmp_path_factory):
    settings = {"isolation": request.param, "slots": 4}
    daemon = DaemonProcess(tmp_path_factory.mktemp("d") / request.param, settings=settings)
    init_coterie(daemon.data_dir, "differential")
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        yield daemon


class Copy:
    """A user's home directory with the project of a case."""

    def __init__(self, home: Path, case: Case) -> None:
        self.home = home
        self.case = case
        self.top = home / "project"
        self.env = {**make_isolated_env(home), **ENVIRON, "PATH": PATH}

    def create(self) -> None:
        project = self.case.project
        for name, text in project.files.items():
            path = self.top / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
            os.utime(path, (1_600_000_000, 1_600_000_000))
        if project.ignored is not None:
            (self.top / ".gitignore").write_text("\n".join(project.ignored.split()))
            self.shell("git init -q; git add .; git commit -qm first")
        self.shell(project.script)

    def shell(self, script: str) -> None:
        subprocess.run(["sh", "-ec", script], cwd=self.top, env=self.env, check=True, stdout=subprocess.DEVNULL)

    def describe(self) -> dict[str, object]:
        patterns = (*NEED_NOT_RETURN, *self.case.by_products.split())
        files = describe_tree(self.top).items()
        return {
            name: (file, (self.top / name).lstat().st_mode)
            for name, file in files
            if name in self.case.project.files or not matches(name, patterns)
        }

    def run_at_home(self, commands: list[list[str]]) -> Result:
        directory = self.top / self.case.directory
        runs = [
            subprocess.run(command, cwd=directory, env=self.env, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
            for command in commands
        ]
        return Result(max(run.returncode for run in runs), b"".join(run.stdout for run in runs))

    def run_exec(self, daemon: DaemonProcess, arguments: list[str]) -> Result:
        arguments = ["--socket", str(daemon.socket), "exec", *arguments]
        with TemporaryFile() as stdout, TemporaryFile() as stderr:
            directory = self.top / self.case.directory
            code = ForkedCommand(arguments, self.env, stdout.fileno(), stderr.fileno(), cwd=directory).wait(WAIT_S_MAX)
            stdout.seek(0)
            stderr.seek(0)
            return Result(code, stdout.read(), stderr.read().decode())


def matches(name: str, patterns) -> bool:
    return any(fnmatchcase(part, pattern) for part in name.split("/") for pattern in patterns)


def read_advice(result: Result, case: Case) -> list[str]:
    """Return the first options that the hint offers, or its last ones if the error names only by-products."""
    hints = "\n".join(re.findall(r"^(?:hint|.* failed on \w+): .*", result.stderr, re.MULTILINE))
    offers = re.findall(r"\badd (--.*?)(?:[,;] |$)", hints, re.MULTILINE)
    if not offers:
        return []
    if result.code == LEFT:
        names = re.search(r"do not come back: (.*)", result.stderr)[1].split(", ")
        if all(matches(name, case.by_products.split()) for name in names):
            return shlex.split(offers[-1])
    return [] if "--discard" in offers[0] else shlex.split(offers[0])


def compare(daemon: DaemonProcess, original: Copy, *, is_list: bool) -> None:
    """The user keeps the options of the first run for the second."""
    case = original.case
    mode = "list" if is_list else "alone"
    local, remote = (Copy(original.home.with_name(f"{mode}-{side}"), case) for side in ("local", "remote"))
    for copy in (local, remote):
        subprocess.run(["cp", "-a", original.home, copy.home], check=True)
    template = shlex.split(case.command)
    items = shlex.split(case.items)
    commands = [[word.replace("{}", item) for word in template] for item in (items if is_list else items[:1])]
    (remote.home / "items").write_text("\n".join(items))
    command = ["--each", str(remote.home / "items"), "--", *template] if is_list else ["--", *commands[0]]
    options: list[str] = []
    story = ""
    for script in ("", case.between):
        local.shell(script)
        remote.shell(script)
        expected = local.run_at_home(commands)
        assert expected.code == case.code
        for _ in range(ATTEMPTS_MAX):
            result = remote.run_exec(daemon, [*options, *command])
            story += f"$ coterie exec {shlex.join([*options, *command])}\n{result.stderr}"
            advice = read_advice(result, case) if result.code else []
            if not advice:
                break
            options += advice
        assert result.code == expected.code, story
        assert result.stdout == expected.stdout, story
        assert remote.describe() == local.describe(), story
    expected_advice = case.list_advice if is_list and case.list_advice is not None else case.advice
    assert list(dict.fromkeys(word for word in options if word.startswith("--"))) == expected_advice.split(), story


def mark_tools(name: str, case: Case):
    tools = (shlex.split(case.command)[0], *case.tools)
    return pytest.param(case, id=name, marks=[pytest.mark.needs_tool(tool) for tool in tools])


@pytest.mark.parametrize("case", [mark_tools(name, case) for name, case in CASES.items()])
def test_a_command_gives_the_result_that_it_gives_at_home(daemon, tmp_path, case) -> None:
    original = Copy(tmp_path / "original", case)
    original.create()
    with ThreadPoolExecutor() as pool:
        comparisons = [pool.submit(compare, daemon, original, is_list=is_list) for is_list in (False, True)]
    if errors := [error for comparison in comparisons if (error := comparison.exception())]:
        raise BaseExceptionGroup("the results differ", errors)
