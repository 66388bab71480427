"""The processes of jobs are told from all others by what is in /proc."""

import os
import subprocess
import sys

import pytest

from coterie.sandbox.processes import tracking
from coterie.sandbox.processes.connection import start_interpreter
from coterie.sandbox.processes.tracking import find_process_origin
from coterie_protocols.errors import UserError

DAEMON, SHELL, CLIENT, SUPERVISOR = 10, 20, 30, 40
RELEASED = "import sys; sys.path.insert(0, sys.argv[1]); from coterie.supervision.foreman import main; main()"
"""The program of a foreman of release 0.2.0, by which that release knows the processes of jobs."""


@pytest.fixture
def parents(monkeypatch: pytest.MonkeyPatch) -> dict[int, int]:
    """A table of processes: pid -> parent. What is missing has ended, or is hidden if `hide` says so."""
    table = {DAEMON: 1, SHELL: 1, CLIENT: SHELL, 1: 0}
    monkeypatch.setattr(tracking, "read_process_state", lambda pid: (table[pid], pid) if pid in table else None)
    monkeypatch.setattr(tracking, "_read_command_line", lambda _: [])
    return table


def hide(monkeypatch: pytest.MonkeyPatch, *pids: int) -> None:
    """These live and belong to other users."""
    monkeypatch.setattr(tracking, "_belongs_to_other_user", lambda pid: pid in pids)


def test_a_command_of_a_shell_comes_from_elsewhere(parents: dict[int, int]) -> None:
    assert find_process_origin(CLIENT) == "elsewhere"


def test_daemons_of_this_and_of_the_last_release_know_the_jobs_of_this_one() -> None:
    foreman, control = start_interpreter("foreman", "test-job-descent")
    with control.sock:
        assert find_process_origin(foreman) == "job"
        assert RELEASED.encode() in tracking._read_command_line(foreman)
    os.waitpid(foreman, 0)


def test_a_supervisor_of_the_last_release_is_part_of_a_job() -> None:
    command = [sys.executable, "-c", "print(input('runs\\n'))", RELEASED]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as supervisor:
        assert supervisor.stdout is not None
        assert supervisor.stdout.readline() == b"runs\n"
        assert find_process_origin(supervisor.pid) == "job"
        supervisor.communicate(b"\n")


def test_what_has_ended_counts_as_a_job(parents: dict[int, int]) -> None:
    del parents[CLIENT]
    assert find_process_origin(CLIENT) == "job"


def test_a_shell_that_ends_meanwhile_makes_nobody_a_job(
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


def test_of_a_hidden_client_nothing_is_known(parents: dict[int, int], monkeypatch: pytest.MonkeyPatch) -> None:
    del parents[CLIENT]
    hide(monkeypatch, CLIENT)
    assert find_process_origin(CLIENT) == "unknown"


def test_a_hidden_ancestor_of_our_own_is_a_supervisor(parents: dict[int, int], monkeypatch: pytest.MonkeyPatch) -> None:
    parents[CLIENT] = SUPERVISOR
    hide(monkeypatch)
    assert find_process_origin(CLIENT) == "job"


def test_a_python_that_cannot_supervise_commands_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("os.pidfd_open")
    with pytest.raises(UserError, match=r"built without os\.pidfd_open") as caught:
        start_interpreter("supervisor", "test-old-python")
    assert "conda" in caught.value.hint
