"""Tests for `coterie workflow run` with GitHub Actions files, executed in this process."""

import errno
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from coterie.app.local.standalone_settings import LocalLabels
from coterie.app.local.store import directories
from coterie.system.input_files import read_workflow_in_tree
from coterie_protocols.workflow.planning.plan import plan_workflow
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
      - {name: verify, run: "[ ${{ matrix.n }} = 1 ] || [ -e go ]"}
  elsewhere: {runs-on: windows-latest, steps: [{run: echo elsewhere >>$LOG}]}
  last: {needs: build, runs-on: ubuntu-latest, steps: [{run: "echo last >>$LOG"}]}
"""


class Project:
    """A source tree with a workflow file, and a runner for the command."""

    def __init__(self, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.tree = directory / "tree"
        self.tree.mkdir()
        self.file = self.tree / "ci.yml"
        self.file.write_text(CI)
        self.log = directory / "log"
        self._capsys = capsys

    def run(self, *arguments: str) -> CliResult:
        return run_command(self._capsys, "workflow", "run", *arguments)

    def start(self, *arguments: str) -> CliResult:
        """Run the workflow without a sandbox, so that its steps can write to the log file."""
        options = ("--isolation", "host", "--env", f"LOG={self.log}", "--secret", "KEY=hush-hush")
        return self.run(str(self.file), *options, *arguments)

    def take_log(self) -> list[str]:
        """Return the words that steps have logged since the last call, sorted."""
        lines = sorted(self.log.read_text().split()) if self.log.exists() else []
        self.log.unlink(missing_ok=True)
        return lines


@pytest.fixture
def project(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Project:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return Project(tmp_path, capsys)


@pytest.mark.parametrize(
    ("label", "on_x86", "on_arm"),
    [
        ("ubuntu-latest", True, True),
        ("ubuntu-24.04-arm", False, True),
        ("ubuntu-22.04-8core-arm64", False, True),
        ("ubuntu-24.04-x64-4-core", True, False),
        ("windows-11-arm", False, False),
        ("depot-ubuntu-latest", True, True),
        ("blacksmith-4vcpu-ubuntu-2404-arm", False, True),
    ],
)
def test_label_with_an_architecture_requires_that_cpu(
    monkeypatch: pytest.MonkeyPatch, label: str, on_x86: bool, on_arm: bool
) -> None:
    for machine, served in (("x86_64", on_x86), ("aarch64", on_arm)):
        monkeypatch.setattr("platform.machine", lambda name=machine: name)
        assert bool(LocalLabels((), "none").explain_match(label)) == served
        assert LocalLabels((label,), "none").explain_match(label) == "--label" or served


@pytest.mark.slow
def test_failed_run_can_be_resumed_until_it_succeeds(project: Project) -> None:
    failed = project.start("--env", "WHO=me")
    assert failed.code == 1, failed.err
    assert project.take_log() == ["1", "2", "prepared"]
    assert "build (1)   |   me built 1 with ***" in failed.lines
    assert "hush" not in failed.out + failed.err
    assert directories.get_runs_dir().parent.stat().st_mode & 0o777 == 0o700, "the daemon stores its data there too"
    assert any("elsewhere" in line and "does not match windows-latest" in line for line in failed.lines)
    assert any(line.split()[:4] == ["✗", "failure", "build", "(2)"] and "verify" in line for line in failed.lines)
    assert "resume" in failed.err
    rejected = project.run("--resume", "last")
    assert (rejected.code, "--secret KEY" in rejected.err) == (2, True)
    (project.tree / "go").touch()
    resumed = project.run("--resume", "last", "--secret", "KEY=hush-hush")
    assert resumed.code == 1, "a job without a matching machine leaves the run incomplete"
    assert project.take_log() == ["2", "last"]
    complete = project.run("--resume", "last", "--secret", "KEY=hush-hush", "--label", "windows-latest")
    assert (complete.code, project.take_log()) == (0, ["elsewhere"]), complete.err
    again = project.run("--resume", "last", "--secret", "KEY=hush-hush")
    assert (again.code, "has already succeeded" in again.err, project.take_log()) == (0, True, [])


def test_selects_jobs_and_matrix_combinations(project: Project) -> None:
    assert project.start("--job", "build", "--matrix", "n:1").code == 0
    assert project.take_log() == ["1", "prepared"]
    assert project.start("--job", "missing").code == 2


def test_run_fails_if_no_machine_matches_its_jobs(project: Project) -> None:
    result = project.start("--job", "elsewhere")
    assert (result.code, project.take_log()) == (1, [])
    assert any(
        "elsewhere" in line and "run the job anyway with --label windows-latest" in line for line in result.lines
    )
    rejected = project.run("--resume", "last", "--job", "last")
    assert (rejected.code, "--job applies only to a new run" in rejected.err) == (2, True)


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--matrix", "n:3"], "no matrix has n: 3"),
        (["--matrix", "m:1"], "no matrix has the key 'm'"),
        (["--matrix", "n=1"], "not of the form KEY:VALUE"),
    ],
)
def test_rejects_unknown_matrix_combinations(project: Project, arguments: list[str], words: str) -> None:
    job = "{runs-on: ubuntu-latest, strategy: {matrix: {n: [1, 2]}}, steps: [{run: 'true'}]}"
    project.file.write_text(f"on: push\njobs: {{a: {job}}}")
    rejected = project.run(str(project.file), *arguments)
    assert (rejected.code, words in rejected.err) == (2, True), rejected.err


def test_warns_about_a_missing_secret(project: Project) -> None:
    assert "secret KEY is used by the workflow but not set" in project.run(str(project.file), "--dry-run").err
    assert project.run(str(project.file), "--dry-run", "--secret", "KEY=1").err == ""


@pytest.mark.slow
def test_exits_quietly_on_a_closed_pipe(project: Project, tmp_path: Path) -> None:
    project.file.write_text("on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: seq 100000}]}}")
    command = f"{sys.executable} -m coterie.cli workflow run {project.file} --isolation host | head -1"
    environment = {**os.environ, "XDG_STATE_HOME": str(tmp_path / "state")}
    process = subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=False, env=environment)
    assert (process.stdout, process.stderr) == ("a | ▸ Run seq 100000\n", "")


def test_reports_an_unwritable_state_directory(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    def deny(*_: object, **__: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(Path, "mkdir", deny)
    rejected = project.start()
    assert (rejected.code, "permission denied" in rejected.err) == (74, True), rejected.err


def test_prints_one_json_document(project: Project) -> None:
    document = project.start("--json", "--job", "prepare").json()
    assert (document["schema"], document["status"]) == ("coterie.local-run/1", "success")
    [job] = document["jobs"]
    assert (job["id"], job["outputs"]) == ("prepare", {"list": "[1, 2]"})
    assert [(step["path"], step["conclusion"]) for step in job["steps"]] == [(["s"], "success")]


def test_dry_run_explains_the_plan_and_runs_nothing(project: Project) -> None:
    result = project.start("--dry-run")
    assert (result.code, project.take_log()) == (0, [])
    assert any("build" in line and "evaluated after prepare" in line for line in result.lines)
    assert any("elsewhere" in line and "does not match windows-latest" in line for line in result.lines)
    document = project.start("--dry-run", "--json").json()
    assert {job["id"].partition(" ")[0]: job["runs"] for job in document["jobs"]} == {
        "prepare": True,
        "elsewhere": False,
        "build": True,
        "last": True,
    }
    assert not directories.get_runs_dir().exists()


@pytest.mark.slow
def test_checked_out_option_provides_the_source_tree(project: Project) -> None:
    project.file.write_text("on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: test -e ci.yml}]}}")
    assert project.run(str(project.file)).code == 1
    assert project.run(str(project.file), "--checked-out").code == 0


@pytest.mark.slow
def test_runs_all_workflows_in_a_directory(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = project.tree / ".github" / "workflows"
    directory.mkdir(parents=True)
    for name, event in (("a", "push"), ("b", "release"), ("c", "push")):
        text = f"on: {event}\njobs: {{{name}: {{runs-on: ubuntu-latest, steps: [{{run: echo I am {name}}}]}}}}"
        (directory / f"{name}.yml").write_text(text)
    monkeypatch.chdir(project.tree)
    result = project.run("--event", "push")
    assert result.code == 0, result.err
    assert [line for line in result.lines if "  I am" in line] == ["a |   I am a", "c |   I am c"]
    assert "b.yml: not triggered by push" in result.err


SLOW = """
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - run: echo "asleep $$"; sleep 1000
      - {if: always(), run: "echo cleaned up; [ ! -e FOLDER/stay ] || sleep 1000"}
  b: {needs: a, runs-on: ubuntu-latest, steps: [{run: echo never}]}
"""


@pytest.mark.slow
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
            while "cleaned up" not in line or "▸" in line:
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
    records = next((tmp_path / "state").glob("coterie/local/*/run.jsonl")).read_text().splitlines()
    assert json.loads(records[-1]) == {"status": "cancelled"}


@pytest.mark.slow
def test_killed_run_can_be_resumed(tmp_path: Path, project: Project) -> None:
    project.file.write_text(
        f"""
on: push
jobs:
  first: {{runs-on: ubuntu-latest, steps: [{{run: "echo first >>{project.log}"}}]}}
  then:
    needs: first
    runs-on: ubuntu-latest
    steps: [{{run: "echo then >>{project.log}; echo asleep; [ -e {tmp_path}/go ] || sleep 1000"}}]
"""
    )
    command = [sys.executable, "-m", "coterie.cli", "workflow", "run", str(project.file), "--isolation", "host"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        while process.stdout.readline() != "then  |   asleep\n":
            assert process.poll() is None
        busy = project.run("--resume", "last")
        assert (busy.code, "is still running" in busy.err) == (2, True)
        process.kill()
    (tmp_path / "go").touch()
    assert project.run("--resume", "last").code == 0
    assert project.take_log() == ["first", "then", "then"]


@pytest.mark.parametrize(
    ("trigger", "event", "payload", "note"),
    [
        ("{push: {branches: [release]}}", "push", {"ref": "refs/heads/main"}, "the branch main does not match release"),
        ("{push: {branches: [release]}}", "push", {"ref": "refs/heads/release"}, ""),
        ("pull_request", "pull_request", {"pull_request": {"base": {"ref": "main"}}}, ""),
        ("{pull_request: {branches: [main]}}", "pull_request", {}, ""),
        ("{schedule: [{cron: '5 5 * * *'}]}", "schedule", {}, ""),
    ],
)
def test_warns_if_github_would_not_trigger_the_workflow(
    project: Project, trigger: str, event: str, payload: dict[str, object], note: str
) -> None:
    project.file.write_text(f"on: {trigger}\njobs: {{a: {{runs-on: ubuntu-latest, steps: [{{run: 'true'}}]}}}}")
    (project.tree / "event.json").write_text(json.dumps(payload))
    result = project.run(
        str(project.file), "--event", event, "--payload", str(project.tree / "event.json"), "--dry-run"
    )
    assert result.code == 0, result.err
    assert ("would not trigger this workflow" in result.err, note in result.err) == (bool(note), True)


def test_default_event_is_a_push_of_the_latest_commit(project: Project) -> None:
    project.file.write_text(
        "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: "
        "\"echo '${{ github.event.head_commit.message }}' ${{ github.event.before }} >>$LOG\"}]}}\n"
    )
    for command in ("init -q", "add .", "commit -q -m one", "commit -q --allow-empty -m two"):
        subprocess.run(
            ["git", "-c", "user.name=me", "-c", "user.email=me@example.org", *command.split()],
            cwd=project.tree,
            check=True,
        )
    first = subprocess.check_output(["git", "rev-parse", "HEAD^"], cwd=project.tree, text=True).strip()
    assert project.start().code == 0
    assert project.take_log() == sorted([first, "two"])


def test_unreachable_reusable_workflow_fails_only_its_own_job(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COTERIE_ACTION_URL", "http://127.0.0.1:1")
    project.file.write_text(
        "on: push\njobs:\n"
        "  far: {uses: a/b/.github/workflows/c.yml@v1, with: {one: true, two: 2}, secrets: {S: s-s-s}}\n"
        "  near: {runs-on: ubuntu-latest, steps: [{run: 'echo near >>$LOG'}]}\n"
    )
    result = project.start()
    assert (result.code, project.take_log()) == (1, ["near"])
    assert "Unable to resolve action `a/b/.github/workflows/c.yml@v1`: unable to access" in result.out


def test_cannot_call_a_workflow_outside_the_repository(tmp_path: Path) -> None:
    """The file's content would be sent to all members with the run."""
    (tmp_path / "tree" / "sub").mkdir(parents=True)
    for path in (tmp_path / "mine.yml", tmp_path / "tree" / "called.yml"):
        path.write_text("on: workflow_call")
    assert read_workflow_in_tree(tmp_path / "tree", "./called.yml") == "on: workflow_call"
    for name in ("./../mine.yml", "./sub/../../mine.yml", str(tmp_path / "mine.yml")):
        assert read_workflow_in_tree(tmp_path / "tree", name) is None


@pytest.mark.slow
def test_skip_other_platforms_reports_what_was_left_out(project: Project) -> None:
    (project.tree / "go").touch()
    assert "--skip-other-platforms" in project.start("-j", "elsewhere").out
    result = project.start("--skip-other-platforms")
    assert result.code == 0
    assert "4 passed, 1 skipped: no Windows or macOS machine" in result.out
    assert project.start("--skip-other-platforms", "-j", "elsewhere").code == 1


@pytest.mark.slow
def test_offline_label_needs_a_sandbox_that_can_disable_the_network(project: Project) -> None:
    project.file.write_text("on: push\njobs: {a: {runs-on: [self-hosted, offline], steps: [{run: 'true'}]}}")
    assert project.run(str(project.file), "--dry-run", "--json").json()["jobs"][0]["runs"]
    assert "this machine does not match offline" in project.start().out


@pytest.mark.slow
def test_cache_mode_limits_saving_and_restoring(project: Project) -> None:
    save = "[{run: touch f}, {uses: actions/cache/save@v4, with: {path: f, key: '${{ github.job }}'}}]"

    def restore(key: str, expected: str) -> str:
        return f"{{uses: actions/cache/restore@v4, with: {{path: f, key: {key}}}}}, {{run: 'test {expected} -e f'}}"

    project.file.write_text(f"""
        on: push
        cache-mode: read
        jobs:
          denied: {{runs-on: ubuntu-latest, steps: {save}}}
          saved: {{runs-on: ubuntu-latest, cache-mode: write-only, steps: {save}}}
          reads:
            needs: [denied, saved]
            runs-on: ubuntu-latest
            steps: [{restore("denied", "!")}, {restore("saved", "")}]
          none: {{needs: saved, runs-on: ubuntu-latest, cache-mode: none, steps: [{restore("saved", "!")}]}}
    """)
    result = project.start()
    assert result.code == 0, result.out
    assert "cache-mode does not allow saving" in result.out


@pytest.mark.parametrize("as_act", [False, True])
@pytest.mark.parametrize("label", ["ubuntu-24.04-firewall", "Ubuntu-Latest-Firewall"])
def test_a_job_that_asks_for_githubs_firewall_is_refused(label: str, as_act: bool) -> None:
    text = f"on: push\njobs: {{a: {{runs-on: [big, {label}], steps: [{{run: 'true'}}]}}}}"
    [job] = plan_workflow("ci.yml", text, event="push").jobs
    outcome = LocalLabels(["big"], "none", as_act).find_rejected_outcome(job)
    assert outcome.status == ("failure" if as_act else "cancelled")
    assert "cannot enforce the allow-list" in outcome.reason
    assert LocalLabels(["big", label], "none", as_act).find_rejected_outcome(job) is None
