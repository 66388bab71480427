"""Tests that no process of a job outlives it, whatever it does and however the daemon ends."""

import os
import signal
import subprocess
import sys
import textwrap
import time
from pathlib import Path

import psutil
import pytest
import trio

from coterie.sandbox.isolation.job_processes import (
    CannotStart,
    Exit,
    Grace,
    JobCommand,
    JobProcesses,
    SupervisorLost,
    job_processes,
)
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.processes.tracking import kill_orphans
from support.runner_harness import SHORT_GRACE, MemoryLog, is_alive, wait_for_exit, wait_for_number

PATH = os.environ["PATH"]


def sh(script: str, folder: Path, **env: str) -> JobCommand:
    return JobCommand(("/bin/sh", "-c", script), {"PATH": PATH, **env}, folder)


async def test_output_and_exit_code(tmp_path: Path) -> None:
    log = MemoryLog()
    async with job_processes(Supervisors("t1"), SHORT_GRACE) as processes:
        ended = await processes.run(sh("echo out; echo err >&2; printf 'no end'; exit 3", tmp_path), log.line)
    assert ended == Exit(3)
    assert not ended.ok
    assert str(ended) == "exit code 3"
    assert log.lines == ["out", "err", "no end"]


async def test_a_signal_is_told_apart_from_an_exit_code(tmp_path: Path) -> None:
    async with job_processes(Supervisors("t2"), SHORT_GRACE) as processes:
        ended = await processes.run(sh("kill -SEGV $$", tmp_path), print)
    assert ended == Exit(None, signal.SIGSEGV)
    assert str(ended) == "signal 11 (SIGSEGV)"


async def test_steps_and_all_that_they_start_leave_the_daemon_its_time(tmp_path: Path) -> None:
    log = MemoryLog()
    async with job_processes(Supervisors("t-nice", niceness=7), SHORT_GRACE) as processes:
        await processes.run(sh("nice; setsid sh -c 'nice'", tmp_path), log.line)
    assert log.lines == [str(min(19, os.getpriority(os.PRIO_PROCESS, 0) + 7))] * 2


async def test_nothing_of_the_daemon_is_inherited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SECRET_OF_THE_DAEMON", "x")
    log = MemoryLog()
    (tmp_path / "open").touch()
    with (tmp_path / "open").open() as held:
        os.set_inheritable(held.fileno(), True)
        async with job_processes(Supervisors("t3"), SHORT_GRACE) as processes:
            await processes.run(
                sh("env; ls -l /proc/self/fd | grep open; readlink /proc/self/fd/0", tmp_path), log.line
            )
            await processes.run(sh("trap", tmp_path), log.line)
    assert "SECRET" not in log.text
    assert str(tmp_path / "open") not in log.text
    assert "/dev/null" in log.text


async def test_signals_are_at_their_defaults(tmp_path: Path) -> None:
    log = MemoryLog()
    async with job_processes(Supervisors("t4"), SHORT_GRACE) as processes:
        await processes.run(sh("grep -E 'Sig(Blk|Ign)' /proc/self/status", tmp_path), log.line)
    blocked, ignored = (int(line.split()[1], 16) for line in log.lines)
    assert blocked == 0
    assert ignored & 0x7FFF_FFFF == 0  # glibc's posix_spawn ignores its own two, 32 and 33


async def test_what_cannot_start_says_so_and_the_next_command_still_runs(tmp_path: Path) -> None:
    async with job_processes(Supervisors("t5"), SHORT_GRACE) as processes:
        with pytest.raises(CannotStart, match="No such file"):
            await processes.run(JobCommand(("/no/such/program",), {}, tmp_path), print)
        with pytest.raises(CannotStart, match="No such file"):
            await processes.run(JobCommand(("/bin/true",), {}, tmp_path / "missing"), print)
        assert (await processes.run(sh("true", tmp_path), print)).ok


async def test_an_environment_longer_than_a_message(tmp_path: Path) -> None:
    log = MemoryLog()
    env = {f"V{number}": "x" * 100_000 for number in range(10)}
    async with job_processes(Supervisors("t6"), SHORT_GRACE) as processes:
        await processes.run(sh("echo ${#V9}", tmp_path, **env), log.line)
    assert log.lines == ["100000"]


@pytest.mark.parametrize(
    "escape",
    [
        pytest.param("sleep 1000 & echo $! >pid", id="background"),
        pytest.param("setsid sh -c 'echo $$ >pid; exec sleep 1000' &", id="setsid"),
        pytest.param("(setsid sh -c 'echo $$ >pid; exec sleep 1000' &)", id="double-fork-setsid"),
        pytest.param("env -i setsid setsid sh -c 'echo $$ >pid; exec sleep 1000' >/dev/null 2>&1 &", id="scrubbed"),
        pytest.param("setsid sh -c 'trap \"\" TERM INT HUP; echo $$ >pid; while :; do sleep 1; done' &", id="deaf"),
    ],
)
async def test_nothing_survives_the_job(tmp_path: Path, escape: str) -> None:
    with trio.fail_after(15):
        async with job_processes(Supervisors("t7"), SHORT_GRACE) as processes:
            assert (await processes.run(sh(escape, tmp_path), print)).ok
            pid = await wait_for_number(tmp_path / "pid")
            assert is_alive(pid)
        assert not is_alive(pid)
    assert processes.orphans_killed >= 1


async def test_a_fork_storm_is_caught(tmp_path: Path) -> None:
    storm = "import os, time\nfor _ in range(5):\n    if os.fork() == 0:\n        os.setsid()\ntime.sleep(1000)"
    script = f"{sys.executable} -c '{storm}' >/dev/null 2>&1 & echo started"
    with trio.fail_after(20):
        async with job_processes(Supervisors("t8"), SHORT_GRACE) as processes:
            await processes.run(sh(script, tmp_path), print)
    left = psutil.Process().children(recursive=True)  # a browser of other tests may be among them
    assert not [each for each in left if is_alive(each.pid) and storm in each.cmdline()]


async def test_background_output_is_told_and_does_not_hold_the_step(tmp_path: Path) -> None:
    log = MemoryLog()
    os.mkfifo(tmp_path / "go")
    with trio.fail_after(15):
        async with job_processes(Supervisors("t9"), SHORT_GRACE) as processes:
            await processes.run(sh("(read word <go; echo late; sleep 1000) & echo first", tmp_path), log.line)
            assert log.lines == ["first"]
            await processes.run(sh("echo second; echo x >go", tmp_path), log.line)
            await log.wait_for("late")
    assert sorted(log.lines) == ["first", "late", "second"]


async def test_cancelled_by_interrupt_when_the_step_listens(tmp_path: Path) -> None:
    log = MemoryLog()
    async with job_processes(Supervisors("t10"), Grace(90, 90, 90)) as processes:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                processes.run,
                sh("trap 'echo bye; exit' INT; echo up; while :; do sleep 0.05; done", tmp_path),
                log.line,
            )
            await log.wait_for("up")
            begun = time.monotonic()
            nursery.cancel_scope.cancel()
    assert log.lines == ["up", "bye"]
    assert time.monotonic() - begun < 80  # or it would have waited for a grace to pass


async def test_cancelled_by_kill_when_the_step_is_deaf(tmp_path: Path) -> None:
    log = MemoryLog()
    script = (
        "trap '' INT TERM; echo $$ >pid; setsid sh -c 'echo $$ >child; sleep 1000' & echo up; while :; do sleep 1; done"
    )
    with trio.fail_after(15):
        async with job_processes(Supervisors("t11"), SHORT_GRACE) as processes:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(processes.run, sh(script, tmp_path), log.line)
                await log.wait_for("up")
                child = await wait_for_number(tmp_path / "child")
                nursery.cancel_scope.cancel()
            assert not is_alive(int((tmp_path / "pid").read_text()))
        assert not is_alive(child)


async def test_a_step_that_kills_its_supervisor_gains_nothing(tmp_path: Path) -> None:
    escape = "setsid sh -c 'echo $$ >pid; exec sleep 1000' & while ! [ -s pid ]; do sleep 0.01; done"
    script = f"{escape}; kill -9 $PPID; sleep 1000"
    with trio.fail_after(15):
        async with job_processes(Supervisors("t12"), SHORT_GRACE) as processes:
            with pytest.raises(SupervisorLost):
                await processes.run(sh(script, tmp_path), print)
            with pytest.raises(SupervisorLost):
                await processes.run(sh("true", tmp_path), print)
        await wait_for_exit(int((tmp_path / "pid").read_text()))


DAEMON = textwrap.dedent(
    """
    import os, sys, trio
    from pathlib import Path
    from coterie.sandbox.isolation.job_processes import Grace, JobCommand, job_processes
    from coterie.sandbox.isolation.supervisors import Supervisors

    async def main():
        folder = Path(sys.argv[1])
        async with job_processes(Supervisors(sys.argv[2]), Grace()) as processes:
            env = {"PATH": os.environ["PATH"]}
            await processes.run(JobCommand(("/bin/sh", "-c", sys.argv[3]), env, folder), print)

    trio.run(main)
    """
)


def start_daemon(folder: Path, tracking: str, script: str) -> "subprocess.Popen[bytes]":
    return subprocess.Popen([sys.executable, "-c", DAEMON, str(folder), tracking, script])


async def test_nothing_survives_a_daemon_that_is_killed(tmp_path: Path) -> None:
    script = (
        "trap '' TERM INT HUP; (env -i setsid sh -c 'echo $$ >escaped; exec sleep 1000' &); echo $$ >step;"
        " while :; do sleep 1; done"
    )
    daemon = start_daemon(tmp_path, "t13", script)
    pids = [await wait_for_number(tmp_path / "step"), await wait_for_number(tmp_path / "escaped")]
    supervisor = psutil.Process(pids[0]).ppid()
    daemon.kill()
    daemon.wait()
    for pid in (*pids, supervisor):
        await wait_for_exit(pid)


async def test_nothing_survives_daemon_and_supervisor_killed_once_the_next_daemon_starts(tmp_path: Path) -> None:
    daemon = start_daemon(tmp_path, "t14", "(setsid sh -c 'echo $$ >pid; exec sleep 1000' &) ; sleep 1000")
    pid = await wait_for_number(tmp_path / "pid")
    supervising = psutil.Process(daemon.pid).children(recursive=True)[:2]
    assert pid not in [each.pid for each in supervising]
    daemon.send_signal(signal.SIGSTOP)  # or it would see to the orphans itself
    for each in supervising:
        each.kill()
    daemon.kill()
    daemon.wait()
    assert is_alive(pid)
    with trio.fail_after(15):
        assert await kill_orphans("another-daemon") == 0
        assert is_alive(pid)
        assert await kill_orphans("t14") >= 1
    await wait_for_exit(pid)


async def test_each_job_has_its_own_supervisor(tmp_path: Path) -> None:
    async def run(processes: JobProcesses, log: MemoryLog) -> None:
        await processes.run(sh("echo $PPID; sleep 0.1", tmp_path), log.line)

    first, second = MemoryLog(), MemoryLog()
    async with (
        job_processes(Supervisors("t15"), SHORT_GRACE) as one,
        job_processes(Supervisors("t15"), SHORT_GRACE) as two,
    ):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run, one, first)
            nursery.start_soon(run, two, second)
    assert first.lines != second.lines


async def test_signals_that_the_daemon_ignores_are_not_ignored_by_steps(tmp_path: Path) -> None:
    log = MemoryLog()
    before = signal.signal(signal.SIGQUIT, signal.SIG_IGN)
    try:
        async with job_processes(Supervisors("t4"), SHORT_GRACE) as processes:
            await processes.run(sh("grep SigIgn /proc/self/status", tmp_path), log.line)
    finally:
        signal.signal(signal.SIGQUIT, before)
    assert int(log.lines[0].split()[1], 16) & 0x7FFF_FFFF == 0


async def test_a_variable_that_is_too_long_for_a_program_is_named(tmp_path: Path) -> None:
    many = {f"V{number}": "x" * 100_000 for number in range(90)}
    async with job_processes(Supervisors("t-long"), SHORT_GRACE) as processes:
        with pytest.raises(
            CannotStart, match=r"^the variable FILES has 200007 bytes, and a program can be given 131072 "
        ):
            await processes.run(sh("true", tmp_path, FILES="x" * 200_000, A="b"), print)
        with pytest.raises(
            CannotStart, match=r"^the variables and arguments have 9\d{6} bytes.*V\d+ with 10000\d: write it"
        ):
            await processes.run(sh("true", tmp_path, **many), print)
        with pytest.raises(CannotStart, match=r"^argument 2 has 150001 bytes"):
            await processes.run(sh("#" * 150_000, tmp_path), print)
