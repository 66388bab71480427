"""The program that runs commands in a job, with real processes and without a daemon."""

import os
import sys
from contextlib import closing

import pytest

from coterie.features.exec.invocation import Invocation
from coterie.features.exec.job import saved_capture
from coterie.features.exec.job.capture import FileCapture
from coterie.features.exec.job.launcher import Launcher
from coterie.features.exec.job.saved_capture import SavedCapture
from coterie.features.state.command_files import CommandFiles
from coterie.features.state.database import StateDatabase
from coterie.features.state.snapshots import StateDirectory
from coterie.formats.saved_output import DIRECTORY, Marker
from coterie_protocols.errors import UserError
from support.exec_submission import Submitted


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    return tmp_path / "project"


def test_an_invocation_of_a_newer_version_is_refused() -> None:
    with pytest.raises(UserError, match="newer release"):
        Invocation.decode('{"version": 99, "unknown": 1}')


class StoppedWhenReady(Launcher):
    is_stopping = property(lambda _: os.path.exists("ready"), lambda *_: None)


def run(*arguments: str):
    with open("stdout", "w+b") as file:
        ended = StoppedWhenReady(Invocation(())).run(arguments, FileCapture(file))
        file.seek(0)
        return ended, file.read()


def test_a_command_ends_although_its_child_has_its_pipes(monkeypatch) -> None:
    monkeypatch.delattr(os, "pidfd_open", raising=False)  # as in conda's Python
    ended, _ = run("sh", "-c", "sleep 600 &")
    assert ended.code == 0
    assert ended.has_left_writer


def test_a_child_that_could_still_write_files_is_reported() -> None:
    launcher = Launcher(Invocation((), outputs=("out",)))
    with open("stdout", "wb") as file:
        ended = launcher.run(("sh", "-c", "(sleep 600; echo late >out/file) >/dev/null 2>&1 &"), FileCapture(file))
    assert ended.code == 0
    assert ended.has_left_writer


@pytest.mark.parametrize(
    ("script", "error"),
    [
        ("printf 'first\\nlast\\n\\n' >&2; exit 3", "exit code 3: last"),
        ("exit 3", "exit code 3"),
        ("echo working >&2; kill -9 $$", "exit code 137: killed by SIGKILL"),
    ],
)
def test_a_failure_has_its_last_line_or_its_signal(script: str, error: str) -> None:
    assert run("sh", "-c", script)[0].error == error


def test_a_long_error_line_is_logged_whole(capfd) -> None:
    run("sh", "-c", "head -c 300000 /dev/zero | tr '\\0' x >&2")
    assert capfd.readouterr().out == "x" * 300_000 + "\n"


FORWARDER = """
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
read_end, write_end = os.pipe()
if child := os.fork():
    signal.sigwait([signal.SIGTERM])
    os.kill(child, signal.SIGTERM)
    os.write(write_end, b"x")
else:
    open("ready", "w").close()
    signal.sigwait([signal.SIGTERM])
    os.read(read_end, 1)
    print(1 + len(signal.sigpending()))
"""


def test_a_wrapper_that_forwards_the_signal_does_not_double_it(monkeypatch) -> None:
    monkeypatch.setattr("coterie.sandbox.processes.termination.FORWARD_S", 2.0)
    assert run(sys.executable, "-c", FORWARDER)[1] == b"1\n"


def test_the_filters_of_a_pipeline_get_what_is_written_at_shutdown() -> None:
    writer = "trap 'echo last; exit' TERM; (echo first; exec sleep 600) & wait"
    script = f"({writer}) | cat | (read row; touch ready; tr a-z A-Z)"
    assert run("sh", "-c", script)[1] == b"LAST\n"


def test_a_program_that_is_fed_by_a_pipeline_gets_the_signal() -> None:
    os.mkfifo("full")
    feeder = "dd if=/dev/zero bs=4096 oflag=nonblock; echo >full; sleep 600"
    reader = "trap 'echo stopped; exit' TERM; read line <full; (touch ready; exec sleep 600) & wait"
    assert run("sh", "-c", f"({feeder}) | ({reader})")[1] == b"stopped\n"


def test_a_filter_writes_what_it_has_buffered_for_a_program_without_a_handler() -> None:
    script = "(printf 'first\\nrow\\n'; sleep 600) | (read line; touch ready; sort)"
    assert run("sh", "-c", script)[1] == b"row\n"


@pytest.fixture
def files(project):
    with closing(CommandFiles(StateDirectory(project, (DIRECTORY,), may_be_mapped=False), [])) as files:
        files.open_pipe()
        yield files


def test_a_save_has_the_bytes_in_the_pipe_and_leaves_them_there(project, tmp_path, files, monkeypatch) -> None:
    monkeypatch.setattr(saved_capture, "SEGMENT_BYTES_MAX", 1)
    capture = SavedCapture(project)
    read_end, write_end = capture.begin_try()
    with closing(StateDatabase(tmp_path / "saves.db")) as database, open(read_end), open(write_end, "wb", 0) as pipe:
        pipe.write(b"abcd")
        for _ in range(2):
            capture.copy(read_end, 1)
            snapshot = files.take_snapshot(lambda _: False, database)
        assert capture.copy(read_end, 100) == 2
        files.restore(snapshot, database)
    assert [segment.read_bytes() for segment in capture.list_segments()] == [b"a", b"b", b"cd"]


def test_nothing_is_saved_after_a_command_had_to_be_killed(project, files, monkeypatch) -> None:
    monkeypatch.setattr(saved_capture, "STATE_GRACE_S", 0.1)
    capture = SavedCapture(project)
    StoppedWhenReady(Invocation(())).run(["sh", "-c", "trap '' TERM; touch ready; sleep 600"], capture)
    assert files.is_stopping()
    assert capture.has(Marker.RUNNING)


def test_a_missing_output_is_saved_as_empty_but_a_missing_state_is_not(project, tmp_path) -> None:
    stdout, output, state = (StateDirectory(project, (name,)) for name in (DIRECTORY, "out", "data"))
    with closing(CommandFiles(stdout, [output], state)) as files, closing(StateDatabase(tmp_path / "db")) as database:
        files.open_pipe()
        with pytest.raises(FileNotFoundError):
            files.take_snapshot(lambda _: False, database)
        state.create()
        files.restore(files.take_snapshot(lambda _: False, database), database)
    assert (project / "out").is_dir()


def test_a_seed_with_secrets_is_refused(project) -> None:
    (project / "data" / "sub").mkdir(parents=True)
    (project / "data" / "sub" / ".env").write_text("KEY=1")
    with pytest.raises(UserError, match=r"including data/sub/\.env"):
        Submitted(["--state", "data", "true"])


@pytest.mark.parametrize("pattern", ["link/", "link/**"])
def test_a_home_directory_is_not_included_through_a_link(project, tmp_path, monkeypatch, pattern: str) -> None:
    (tmp_path / "home").mkdir()
    (tmp_path / "home" / "key").touch()
    (project / "link").symlink_to(tmp_path / "home")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    with pytest.raises(UserError, match="every machine would get all of"):
        Submitted(["--include", pattern, "true"])
