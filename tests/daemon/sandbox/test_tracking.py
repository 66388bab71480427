"""Tests how /proc is used to distinguish job processes from other processes."""

import os
import subprocess
import sys

import pytest

from coterie.sandbox.processes import tracking
from coterie.sandbox.processes.connection import start_interpreter
from coterie.sandbox.processes.tracking import find_process_origin
from support.real_daemon import until

DAEMON, SHELL, CLIENT, SUPERVISOR = 10, 20, 30, 40
RELEASED = "import sys; sys.path.insert(0, sys.argv[1]); from coterie.supervision.foreman import main; main()"
"""The command line of the fork server in release 0.2.0, which that release uses to recognize job processes."""


@pytest.fixture
def parents(monkeypatch: pytest.MonkeyPatch) -> dict[int, int]:
    """A fake process table that maps PIDs to parent PIDs. A missing process has exited, unless `hide` marks it."""
    table = {DAEMON: 1, SHELL: 1, CLIENT: SHELL, 1: 0}
    monkeypatch.setattr(tracking, "read_process_state", lambda pid: (table[pid], pid) if pid in table else None)
    monkeypatch.setattr(tracking, "_read_command_line", lambda _: [])
    hide(monkeypatch)
    return table


def hide(monkeypatch: pytest.MonkeyPatch, *pids: int) -> None:
    """Mark processes as running but owned by other users."""
    monkeypatch.setattr(tracking, "_belongs_to_other_user", lambda pid: pid in pids)


def test_shell_command_is_not_a_job_process(parents: dict[int, int]) -> None:
    assert find_process_origin(CLIENT) == "elsewhere"


def test_current_and_previous_release_recognize_the_fork_server() -> None:
    fork_server, control = start_interpreter("fork_server", "test-job-descent")
    with control.sock:
        # posix_spawn returns before the kernel has set up the new command line.
        until(lambda: tracking._read_command_line(fork_server), lambda arguments: b"-S" in arguments, 30)
        assert find_process_origin(fork_server) == "job"
        assert RELEASED.encode() in tracking._read_command_line(fork_server)
    os.waitpid(fork_server, 0)


def test_supervisor_of_the_previous_release_counts_as_a_job() -> None:
    command = [sys.executable, "-c", "print(input('runs\\n'))", RELEASED]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as supervisor:
        assert supervisor.stdout is not None
        assert supervisor.stdout.readline() == b"runs\n"
        assert find_process_origin(supervisor.pid) == "job"
        supervisor.communicate(b"\n")


def test_exited_process_counts_as_a_job(parents: dict[int, int]) -> None:
    del parents[CLIENT]
    assert find_process_origin(CLIENT) == "job"


def test_parent_exit_during_the_lookup_does_not_imply_a_job(
    parents: dict[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    del parents[SHELL]

    def adopted(pid: int) -> tuple[int, int] | None:
        if pid == SHELL:
            parents[CLIENT] = 1
        return (parents[pid], pid) if pid in parents else None

    monkeypatch.setattr(tracking, "read_process_state", adopted)
    assert find_process_origin(CLIENT) == "elsewhere"


def test_ancestors_of_other_users_may_be_hidden(parents: dict[int, int], monkeypatch: pytest.MonkeyPatch) -> None:
    del parents[SHELL]
    hide(monkeypatch, SHELL)
    assert find_process_origin(CLIENT) == "elsewhere"


def test_hidden_client_has_an_unknown_origin(parents: dict[int, int], monkeypatch: pytest.MonkeyPatch) -> None:
    del parents[CLIENT]
    hide(monkeypatch, CLIENT)
    assert find_process_origin(CLIENT) == "unknown"


def test_hidden_ancestor_of_the_same_user_is_a_supervisor(
    parents: dict[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    parents[CLIENT] = SUPERVISOR
    hide(monkeypatch)
    assert find_process_origin(CLIENT) == "job"
