"""Tests the process-related system calls, both through `os` and through the C library, as on conda's Python."""

import os
import select
import signal
from pathlib import Path

import pytest

from coterie.sandbox.processes.process_calls import open_memfd, open_pidfd, spawn_session


@pytest.fixture(autouse=True, params=["this Python", "conda"])
def python_build(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    def reject_setsid(*_arguments: object, **_options: object) -> int:
        raise NotImplementedError

    if request.param == "conda":
        monkeypatch.delattr("os.pidfd_open", raising=False)
        monkeypatch.delattr("os.memfd_create", raising=False)
        monkeypatch.setattr("os.posix_spawn", reject_setsid)


def test_spawned_process_leads_a_session_and_gets_its_files_and_variables() -> None:
    output = open_memfd()
    actions = [(os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0), (os.POSIX_SPAWN_DUP2, output, 1)]
    pid = spawn_session(["/bin/sh", "-c", 'echo "$WORD $0"', "é"], {"WORD": "hello"}, actions)
    process = open_pidfd(pid)
    assert select.select([process], [], [], 30)[0] == [process]
    assert os.getsid(pid) == pid
    assert os.waitpid(pid, 0) == (pid, 0)
    assert os.pread(output, 100, 0).decode() == "hello é\n"
    assert not os.get_inheritable(output)
    os.close(output)
    os.close(process)


def test_ignored_signal_is_reset() -> None:
    pid = spawn_session(["/bin/sh", "-c", "kill -PIPE $$"], {}, [], [signal.SIGPIPE])  # Python ignores SIGPIPE
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGPIPE


def test_errors_are_os_errors(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match="missing"):
        spawn_session([str(tmp_path / "missing")], {}, [])
    with pytest.raises(ProcessLookupError):
        open_pidfd(2**22)
