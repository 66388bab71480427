"""Tests that no process outlives its job, even if it tries to escape or the daemon is killed."""

import os
import signal
import subprocess
import sys
import textwrap
import time
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
import trio

from coterie.sandbox.isolation.isolation import Confinement, NotConfined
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
from coterie.sandbox.kill_switch import KillSwitch
from coterie.sandbox.processes.tracking import kill_orphans
from support.runner_harness import SHORT_GRACE, MemoryLog, is_alive, wait_for_exit, wait_for_number

PATH = os.environ["PATH"]


def sh(script: str, directory: Path, **env: str) -> JobCommand:
    return JobCommand(("/bin/sh", "-c", script), {"PATH": PATH, **env}, directory)


async def test_no_command_runs_before_the_token_files_are_hidden(tmp_path: Path) -> None:
    confinement = Confinement("landlock", str(tmp_path), awaits_paths=True)
    async with job_processes(Supervisors("t-hide"), SHORT_GRACE, confinement) as processes:
        with pytest.raises(NotConfined, match="files to hide"):
            await processes.run(sh("touch ran", tmp_path), print)
    assert not (tmp_path / "ran").exists()


async def test_output_and_exit_code(tmp_path: Path) -> None:
    log = MemoryLog()
    async with job_processes(Supervisors("t1"), SHORT_GRACE) as processes:
        ended = await processes.run(sh("echo out; echo err >&2; printf 'no end'; exit 3", tmp_path), log.handle_line)
    assert ended == Exit(3)
    assert not ended.ok
    assert str(ended) == "exit code 3"
    assert log.lines == ["out", "err", "no end"]


async def test_signal_is_distinguished_from_an_exit_code(tmp_path: Path) -> None:
    async with job_processes(Supervisors("t2"), SHORT_GRACE) as processes:
        ended = await processes.run(sh("kill -SEGV $$", tmp_path), print)
    assert ended == Exit(None, signal.SIGSEGV)
    assert str(ended) == "signal 11 (SIGSEGV)"


async def test_niceness_applies_to_steps_and_their_children(tmp_path: Path) -> None:
    log = MemoryLog()
    async with job_processes(Supervisors("t-nice", niceness=7), SHORT_GRACE) as processes:
        await processes.run(sh("nice; setsid sh -c 'nice'", tmp_path), log.handle_line)
    assert log.lines == [str(min(19, os.getpriority(os.PRIO_PROCESS, 0) + 7))] * 2


async def test_daemon_environment_and_descriptors_are_not_inherited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SECRET_OF_THE_DAEMON", "x")
    log = MemoryLog()
    (tmp_path / "open").touch()
    with (tmp_path / "open").open() as held:
        os.set_inheritable(held.fileno(), True)
        async with job_processes(Supervisors("t3"), SHORT_GRACE) as processes:
            await processes.run(
                sh("env; ls -l /proc/self/fd | grep open; readlink /proc/self/fd/0", tmp_path), log.handle_line
            )
            await processes.run(sh("trap", tmp_path), log.handle_line)
    assert "SECRET" not in log.text
    assert str(tmp_path / "open") not in log.text
    assert "/dev/null" in log.text


async def test_signals_are_at_their_defaults(tmp_path: Path) -> None:
    log = MemoryLog()
    async with job_processes(Supervisors("t4"), SHORT_GRACE) as processes:
        await processes.run(sh("grep -E 'Sig(Blk|Ign)' /proc/self/status", tmp_path), log.handle_line)
    blocked, ignored = (int(line.split()[1], 16) for line in log.lines)
    assert blocked == 0
    assert ignored & 0x7FFF_FFFF == 0  # glibc's posix_spawn ignores its internal signals 32 and 33.


async def test_start_failure_does_not_affect_the_next_command(tmp_path: Path) -> None:
    async with job_processes(Supervisors("t5"), SHORT_GRACE) as processes:
        with pytest.raises(CannotStart, match="No such file"):
            await processes.run(JobCommand(("/no/such/program",), {}, tmp_path), print)
        with pytest.raises(CannotStart, match="No such file"):
            await processes.run(JobCommand(("/bin/true",), {}, tmp_path / "missing"), print)
        assert (await processes.run(sh("true", tmp_path), print)).ok


async def test_environment_can_exceed_the_message_size(tmp_path: Path) -> None:
    log = MemoryLog()
    env = {f"V{number}": "x" * 100_000 for number in range(10)}
    async with job_processes(Supervisors("t6"), SHORT_GRACE) as processes:
        await processes.run(sh("echo ${#V9}", tmp_path, **env), log.handle_line)
    assert log.lines == ["100000"]


@pytest.mark.parametrize(
    "escape",
    [
        pytest.param("sleep 1000 & echo $! >pid", id="background"),
        pytest.param("setsid sh -c 'echo $$ >pid; exec sleep 1000' &", id="setsid"),
        pytest.param("(setsid sh -c 'echo $$ >pid; exec sleep 1000' &)", id="double-fork-setsid"),
        pytest.param("env -i setsid setsid sh -c 'echo $$ >pid; exec sleep 1000' >/dev/null 2>&1 &", id="scrubbed"),
        pytest.param(
            "setsid sh -c 'trap \"\" TERM INT HUP; echo $$ >pid; while :; do sleep 1; done' &", id="ignores-signals"
        ),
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


async def test_fork_storm_is_killed(tmp_path: Path) -> None:
    storm = "import os, time\nfor _ in range(5):\n    if os.fork() == 0:\n        os.setsid()\ntime.sleep(1000)"
    script = f"{sys.executable} -c '{storm}' >/dev/null 2>&1 & echo started"
    with trio.fail_after(20):
        async with job_processes(Supervisors("t8"), SHORT_GRACE) as processes:
            await processes.run(sh(script, tmp_path), print)
    descendants = psutil.Process().children(recursive=True)  # This may include a browser started by other tests.
    assert not [process for process in descendants if is_alive(process.pid) and storm in process.cmdline()]


async def test_background_output_is_logged_without_blocking_the_step(tmp_path: Path) -> None:
    log = MemoryLog()
    os.mkfifo(tmp_path / "go")
    with trio.fail_after(15):
        async with job_processes(Supervisors("t9"), SHORT_GRACE) as processes:
            await processes.run(sh("(read word <go; echo late; sleep 1000) & echo first", tmp_path), log.handle_line)
            assert log.lines == ["first"]
            await processes.run(sh("echo second; echo x >go", tmp_path), log.handle_line)
            await log.wait_for("late")
    assert sorted(log.lines) == ["first", "late", "second"]


async def test_cancellation_sends_sigint_first(tmp_path: Path) -> None:
    log = MemoryLog()
    async with job_processes(Supervisors("t10"), Grace(90, 90, 90)) as processes:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                processes.run,
                sh("trap 'echo bye; exit' INT; echo up; while :; do sleep 0.05; done", tmp_path),
                log.handle_line,
            )
            await log.wait_for("up")
            started_at = time.monotonic()
            nursery.cancel_scope.cancel()
    assert log.lines == ["up", "bye"]
    assert time.monotonic() - started_at < 80  # The grace period did not elapse.


async def test_kill_switch_ends_a_grace_period_that_has_begun(tmp_path: Path) -> None:
    log, kill_switch = MemoryLog(), KillSwitch()
    script = "trap 'echo ignored' INT; trap 'echo terminated' TERM; echo up; while :; do sleep 0.05; done"
    async with job_processes(Supervisors("t-kill"), Grace(30, 30), kill_switch=kill_switch) as processes:
        with trio.CancelScope() as step:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(processes.run, sh(script, tmp_path), log.handle_line)
                await log.wait_for("up")
                step.cancel()
                with trio.CancelScope(shield=True):
                    await log.wait_for("ignored")
                kill_switch.trigger()
    assert "terminated" not in log.lines


@pytest.mark.slow
async def test_cancellation_kills_a_step_that_ignores_signals(tmp_path: Path) -> None:
    log = MemoryLog()
    script = (
        "trap '' INT TERM; echo $$ >pid; setsid sh -c 'echo $$ >child; sleep 1000' & echo up; while :; do sleep 1; done"
    )
    with trio.fail_after(15):
        async with job_processes(Supervisors("t11"), SHORT_GRACE) as processes:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(processes.run, sh(script, tmp_path), log.handle_line)
                await log.wait_for("up")
                child = await wait_for_number(tmp_path / "child")
                nursery.cancel_scope.cancel()
            assert not is_alive(int((tmp_path / "pid").read_text()))
        assert not is_alive(child)


async def test_killing_the_supervisor_does_not_let_processes_escape(tmp_path: Path) -> None:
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
        directory = Path(sys.argv[1])
        async with job_processes(Supervisors(sys.argv[2]), Grace()) as processes:
            env = {"PATH": os.environ["PATH"]}
            await processes.run(JobCommand(("/bin/sh", "-c", sys.argv[3]), env, directory), print)

    trio.run(main)
    """
)


def start_daemon(directory: Path, tracking: str, script: str) -> "subprocess.Popen[bytes]":
    return subprocess.Popen([sys.executable, "-c", DAEMON, str(directory), tracking, script])


@pytest.mark.slow
async def test_no_process_survives_a_killed_daemon(tmp_path: Path) -> None:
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


@pytest.mark.slow
async def test_next_daemon_kills_orphans_of_a_killed_daemon_and_supervisor(tmp_path: Path) -> None:
    daemon = start_daemon(tmp_path, "t14", "(setsid sh -c 'echo $$ >pid; exec sleep 1000' &) ; sleep 1000")
    pid = await wait_for_number(tmp_path / "pid")
    supervising = psutil.Process(daemon.pid).children(recursive=True)[:2]
    assert pid not in [process.pid for process in supervising]
    daemon.send_signal(signal.SIGSTOP)  # Otherwise the daemon would kill the orphans itself.
    for process in supervising:
        process.kill()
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
        await processes.run(sh("echo $PPID; sleep 0.1", tmp_path), log.handle_line)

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
            await processes.run(sh("grep SigIgn /proc/self/status", tmp_path), log.handle_line)
    finally:
        signal.signal(signal.SIGQUIT, before)
    assert int(log.lines[0].split()[1], 16) & 0x7FFF_FFFF == 0


async def test_oversized_variable_or_argument_is_reported(tmp_path: Path) -> None:
    many = {f"V{number}": "x" * 100_000 for number in range(90)}
    async with job_processes(Supervisors("t-long"), SHORT_GRACE) as processes:
        with pytest.raises(
            CannotStart, match=r"^the variable FILES is 200007 bytes long, which exceeds the limit of 131072 "
        ):
            await processes.run(sh("true", tmp_path, FILES="x" * 200_000, A="b"), print)
        with pytest.raises(
            CannotStart, match=r"^the variables and arguments total 9\d{6} bytes.*V\d+ at 10000\d bytes: write it"
        ):
            await processes.run(sh("true", tmp_path, **many), print)
        with pytest.raises(CannotStart, match=r"^argument 2 is 150001 bytes long"):
            await processes.run(sh("#" * 150_000, tmp_path), print)


async def test_a_triggered_kill_switch_skips_even_the_first_signal(tmp_path: Path) -> None:
    switch, sent = KillSwitch(), []

    async def send_signal(number: signal.Signals) -> None:  # like the supervisor's socket, it does not wait
        sent.append(number)

    def stop(_: str) -> None:
        switch.trigger()
        scope.cancel()

    async with job_processes(Supervisors("t-switch"), SHORT_GRACE, kill_switch=switch) as processes:
        with trio.CancelScope() as scope:
            await processes.run(replace(sh("echo started; sleep 60", tmp_path), send_signal=send_signal), stop)
    assert sent == [signal.SIGKILL]
