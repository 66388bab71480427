"""`coterie workflow run` with GitHub Actions files: whole runs in this process."""

import errno
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from coterie.local.standalone_settings import LocalLabels
from coterie.local.store import directories
from coterie.system.input_files import read_workflow_in_tree
from support.cli_runner import CliResult, run_command
from support.runner_harness import is_alive

WAIT_S = 60.0
CI = """
name: CI
on: [push, workflow_dispatch]
env: {WHO: file}
jobs:
  prepare:
    runs-on: ubuntu-latest
    outputs: {list: "${{ steps.s.outputs.list }}"}
    steps: [{id: s, run: "echo 'list=[1, 2]' >>$GITHUB_OUTPUT; echo prepared >>$LOG"}]
  build:
    needs: prepare
    runs-on: ubuntu-latest
    strategy: {fail-fast: false, matrix: {n: "${{ fromJSON(needs.prepare.outputs.list) }}"}}
    steps:
      - uses: actions/checkout@v4
      - run: echo "$WHO built ${{ matrix.n }} with ${{ secrets.KEY }}"; echo ${{ matrix.n }} >>$LOG
      - {name: judge, run: "[ ${{ matrix.n }} = 1 ] || [ -e go ]"}
  elsewhere: {runs-on: windows-latest, steps: [{run: echo elsewhere >>$LOG}]}
  last: {needs: build, runs-on: ubuntu-latest, steps: [{run: "echo last >>$LOG"}]}
"""


class Here:
    """A folder with a workflow, and the command."""

    def __init__(self, folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.tree = folder / "tree"
        self.tree.mkdir()
        self.file = self.tree / "ci.yml"
        self.file.write_text(CI)
        self.log = folder / "log"
        self._capsys = capsys

    def run(self, *arguments: str) -> CliResult:
        return run_command(self._capsys, "workflow", "run", *arguments)

    def start(self, *arguments: str) -> CliResult:
        """Runs the file on the host itself, so that its steps can tell us what they do."""
        given = ("--isolation", "host", "--env", f"LOG={self.log}", "--secret", "KEY=hush-hush")
        return self.run(str(self.file), *given, *arguments)

    def done(self) -> list[str]:
        """Returns the words that steps wrote since the last call."""
        lines = sorted(self.log.read_text().split()) if self.log.exists() else []
        self.log.unlink(missing_ok=True)
        return lines


@pytest.fixture
def here(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Here:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return Here(tmp_path, capsys)


@pytest.mark.parametrize(
    ("label", "on_x86", "on_arm"),
    [
        ("ubuntu-latest", True, True),
        ("ubuntu-24.04-arm", False, True),
        ("ubuntu-22.04-8core-arm64", False, True),
        ("ubuntu-24.04-x64-4-core", True, False),
        ("windows-11-arm", False, False),
    ],
)
def test_a_label_that_names_a_processor_needs_it(
    monkeypatch: pytest.MonkeyPatch, label: str, on_x86: bool, on_arm: bool
) -> None:
    for machine, served in (("x86_64", on_x86), ("aarch64", on_arm)):
        monkeypatch.setattr("platform.machine", lambda name=machine: name)
        assert bool(LocalLabels((), "none").explain_match(label)) == served
        assert LocalLabels((label,), "none").explain_match(label) == "--label" or served


def test_a_run_and_what_is_left_of_it(here: Here) -> None:
    failed = here.start("--env", "WHO=me")
    assert failed.code == 1, failed.err
    assert here.done() == ["1", "2", "prepared"]
    assert "build (1)   |   me built 1 with ***" in failed.lines
    assert "hush" not in failed.out + failed.err
    assert directories.get_runs_dir().parent.stat().st_mode & 0o777 == 0o700, "the daemon's data will be there too"
    assert any("elsewhere" in line and "does not serve windows-latest" in line for line in failed.lines)
    assert any(line.split()[:4] == ["✗", "failure", "build", "(2)"] and "judge" in line for line in failed.lines)
    assert "resume" in failed.err
    refused = here.run("--resume", "last")
    assert (refused.code, "--secret KEY" in refused.err) == (2, True)
    (here.tree / "go").touch()
    resumed = here.run("--resume", "last", "--secret", "KEY=hush-hush")
    assert resumed.code == 1, "a job that no machine takes leaves the run unfinished"
    assert here.done() == ["2", "last"]
    complete = here.run("--resume", "last", "--secret", "KEY=hush-hush", "--label", "windows-latest")
    assert (complete.code, here.done()) == (0, ["elsewhere"]), complete.err
    again = here.run("--resume", "last", "--secret", "KEY=hush-hush")
    assert (again.code, "succeeded already" in again.err, here.done()) == (0, True, [])


def test_parts_of_a_run(here: Here) -> None:
    assert here.start("--job", "build", "--matrix", "n:1").code == 0
    assert here.done() == ["1", "prepared"]
    assert here.start("--job", "nobody").code == 2


def test_a_run_without_machines_for_its_jobs_is_no_success(here: Here) -> None:
    shown = here.start("--job", "elsewhere")
    assert (shown.code, here.done()) == (1, [])
    assert any("elsewhere" in line and "run it all the same by --label windows-latest" in line for line in shown.lines)
    refused = here.run("--resume", "last", "--job", "last")
    assert (refused.code, "--job is for a new run" in refused.err) == (2, True)


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--matrix", "n:3"], "no matrix has n: 3"),
        (["--matrix", "m:1"], "no matrix has a key 'm'"),
        (["--matrix", "n=1"], "not of the form KEY:VALUE"),
    ],
)
def test_cells_that_are_not_there(here: Here, arguments: list[str], words: str) -> None:
    cells = "{runs-on: ubuntu-latest, strategy: {matrix: {n: [1, 2]}}, steps: [{run: 'true'}]}"
    here.file.write_text(f"on: push\njobs: {{a: {cells}}}")
    refused = here.run(str(here.file), *arguments)
    assert (refused.code, words in refused.err) == (2, True), refused.err


def test_a_secret_that_nobody_gave_is_told(here: Here) -> None:
    assert "reads the secret KEY, which is not set" in here.run(str(here.file), "--dry-run").err
    assert here.run(str(here.file), "--dry-run", "--secret", "KEY=1").err == ""


def test_a_reader_that_leaves_ends_the_run_quietly(here: Here, tmp_path: Path) -> None:
    here.file.write_text("on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: seq 100000}]}}")
    command = f"{sys.executable} -m coterie.cli workflow run {here.file} | head -1"
    environment = {**os.environ, "XDG_STATE_HOME": str(tmp_path / "state")}
    done = subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=False, env=environment)
    assert (done.stdout, done.stderr) == ("a | ▸ Run seq 100000\n", "")


def test_a_state_directory_that_cannot_be_written(here: Here, monkeypatch: pytest.MonkeyPatch) -> None:
    def deny(*_: object, **__: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(Path, "mkdir", deny)
    refused = here.start()
    assert (refused.code, "permission is denied" in refused.err) == (74, True), refused.err


def test_one_json_document(here: Here) -> None:
    document = here.start("--json", "--job", "prepare").json()
    assert (document["schema"], document["status"]) == ("coterie.local-run/1", "success")
    [job] = document["jobs"]
    assert (job["id"], job["outputs"]) == ("prepare", {"list": "[1, 2]"})
    assert [(step["path"], step["conclusion"]) for step in job["steps"]] == [(["s"], "success")]


def test_a_dry_run_runs_nothing_and_says_why(here: Here) -> None:
    shown = here.start("--dry-run")
    assert (shown.code, here.done()) == (0, [])
    assert any("build" in line and "known when prepare ended" in line for line in shown.lines)
    assert any("elsewhere" in line and "does not serve windows-latest" in line for line in shown.lines)
    document = here.start("--dry-run", "--json").json()
    assert {job["id"].partition(" ")[0]: job["runs"] for job in document["jobs"]} == {
        "prepare": True,
        "elsewhere": False,
        "build": True,
        "last": True,
    }
    assert not directories.get_runs_dir().exists()


def test_the_source_tree_is_in_place_if_asked_for(here: Here) -> None:
    here.file.write_text("on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: test -e ci.yml}]}}")
    assert here.run(str(here.file)).code == 1
    assert here.run(str(here.file), "--checked-out").code == 0


def test_all_workflows_of_a_folder(here: Here, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = here.tree / ".github" / "workflows"
    folder.mkdir(parents=True)
    for name, event in (("a", "push"), ("b", "release"), ("c", "push")):
        text = f"on: {event}\njobs: {{{name}: {{runs-on: ubuntu-latest, steps: [{{run: echo I am {name}}}]}}}}"
        (folder / f"{name}.yml").write_text(text)
    monkeypatch.chdir(here.tree)
    shown = here.run("--event", "push")
    assert shown.code == 0, shown.err
    assert [line for line in shown.lines if "  I am" in line] == ["a |   I am a", "c |   I am c"]
    assert "b.yml does not run: it does not listen to push" in shown.err


SLOW = """
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - run: echo "asleep $$"; sleep 1000
      - {if: always(), run: "echo tidied up; [ ! -e FOLDER/stay ] || sleep 1000"}
  b: {needs: a, runs-on: ubuntu-latest, steps: [{run: echo never}]}
"""


@pytest.mark.parametrize("times", [1, 2])
def test_ctrl_c_once_cancels_and_twice_kills(tmp_path: Path, times: int) -> None:
    file = tmp_path / "slow.yml"
    file.write_text(SLOW.replace("FOLDER", str(tmp_path)))
    if times == 2:
        (tmp_path / "stay").touch()
    command = [sys.executable, "-m", "coterie.cli", "workflow", "run", str(file), "--isolation", "host"]
    env = {**os.environ, "XDG_STATE_HOME": str(tmp_path / "state")}
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=env) as process:
        assert process.stdout is not None
        try:
            line = ""
            while "asleep" not in line or "▸" in line:
                line = process.stdout.readline()
                assert line, process.communicate()[1]
            pid = int(line.split()[-1])
            process.send_signal(signal.SIGINT)
            while "tidied up" not in line or "▸" in line:
                line = process.stdout.readline()
                assert line, process.communicate()[1]
            if times == 2:
                process.send_signal(signal.SIGINT)
            out, err = process.communicate(timeout=WAIT_S)
        finally:
            process.kill()
    assert process.returncode == 130, err
    assert ("■ cancelled" in out) == (times == 1)
    assert not is_alive(pid)
    assert "resume" in err
    assert not any((tmp_path / "state").glob("coterie/local/*/work/*"))
    kept = next((tmp_path / "state").glob("coterie/local/*/run.jsonl")).read_text().splitlines()
    assert json.loads(kept[-1]) == {"status": "cancelled"}


def test_a_killed_run_goes_on_where_it_was(tmp_path: Path, here: Here) -> None:
    here.file.write_text(
        f"""
on: push
jobs:
  first: {{runs-on: ubuntu-latest, steps: [{{run: "echo first >>{here.log}"}}]}}
  then:
    needs: first
    runs-on: ubuntu-latest
    steps: [{{run: "echo then >>{here.log}; echo asleep; [ -e {tmp_path}/go ] || sleep 1000"}}]
"""
    )
    command = [sys.executable, "-m", "coterie.cli", "workflow", "run", str(here.file), "--isolation", "host"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        while process.stdout.readline() != "then  |   asleep\n":
            assert process.poll() is None
        busy = here.run("--resume", "last")
        assert (busy.code, "is still running" in busy.err) == (2, True)
        process.kill()
    (tmp_path / "go").touch()
    assert here.run("--resume", "last").code == 0
    assert here.done() == ["first", "then", "then"]


@pytest.mark.parametrize(
    ("trigger", "event", "payload", "note"),
    [
        ("{push: {branches: [release]}}", "push", {"ref": "refs/heads/main"}, "the branch main is not among release"),
        ("{push: {branches: [release]}}", "push", {"ref": "refs/heads/release"}, ""),
        ("pull_request", "pull_request", {"pull_request": {"base": {"ref": "main"}}}, ""),
        ("{pull_request: {branches: [main]}}", "pull_request", {}, ""),
        ("{schedule: [{cron: '5 5 * * *'}]}", "schedule", {}, ""),
    ],
)
def test_it_runs_what_github_would_not_start_and_says_so(
    here: Here, trigger: str, event: str, payload: dict[str, object], note: str
) -> None:
    here.file.write_text(f"on: {trigger}\njobs: {{a: {{runs-on: ubuntu-latest, steps: [{{run: 'true'}}]}}}}")
    (here.tree / "event.json").write_text(json.dumps(payload))
    shown = here.run(str(here.file), "--event", event, "--payload", str(here.tree / "event.json"), "--dry-run")
    assert shown.code == 0, shown.err
    assert ("would not start it" in shown.err, note in shown.err) == (bool(note), True)


def test_the_event_is_a_push_of_the_newest_commit(here: Here) -> None:
    here.file.write_text(
        "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: "
        "\"echo '${{ github.event.head_commit.message }}' ${{ github.event.before }} >>$LOG\"}]}}\n"
    )
    for command in ("init -q", "add .", "commit -q -m one", "commit -q --allow-empty -m two"):
        subprocess.run(
            ["git", "-c", "user.name=me", "-c", "user.email=me@example.org", *command.split()],
            cwd=here.tree,
            check=True,
        )
    first = subprocess.check_output(["git", "rev-parse", "HEAD^"], cwd=here.tree, text=True).strip()
    assert here.start().code == 0
    assert here.done() == sorted([first, "two"])


def test_a_workflow_that_cannot_be_fetched_fails_its_own_job_alone(here: Here, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COTERIE_ACTION_URL", "http://127.0.0.1:1")
    here.file.write_text(
        "on: push\njobs:\n"
        "  far: {uses: a/b/.github/workflows/c.yml@v1, with: {one: true, two: 2}, secrets: {S: s-s-s}}\n"
        "  near: {runs-on: ubuntu-latest, steps: [{run: 'echo near >>$LOG'}]}\n"
    )
    shown = here.start()
    assert (shown.code, here.done()) == (1, ["near"])
    assert "Unable to resolve action `a/b/.github/workflows/c.yml@v1`: unable to access" in shown.out


def test_a_workflow_calls_no_file_outside_of_its_repository(tmp_path: Path) -> None:
    """Its text would go along with the run, to all members."""
    (tmp_path / "tree" / "sub").mkdir(parents=True)
    for path in (tmp_path / "mine.yml", tmp_path / "tree" / "called.yml"):
        path.write_text("on: workflow_call")
    assert read_workflow_in_tree(tmp_path / "tree", "./called.yml") == "on: workflow_call"
    for name in ("./../mine.yml", "./sub/../../mine.yml", str(tmp_path / "mine.yml")):
        assert read_workflow_in_tree(tmp_path / "tree", name) is None
