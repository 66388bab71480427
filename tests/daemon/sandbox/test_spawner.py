"""Tests that no spawned process outlives its step or the engine, even if it tries to escape or the engine is killed."""

import os
import signal
import subprocess
import sys
import textwrap
import time
from dataclasses import replace
from pathlib import Path

import anyio
import psutil
import pytest

from coterie.engine.settings import EngineSettings
from coterie.sandbox.processes.tracking import kill_orphans, make_tracking_prefix
from coterie.sandbox.spawner import CannotStart, Exit, HeadAndTail, SpawnedCommand, SupervisorLost
from support.engine_processes import (
    PATH,
    SETTINGS,
    CapturedOutput,
    backends,
    is_alive,
    make_shell_command,
    open_spawner,
    run_on_backend,
    wait_for_exit,
    wait_for_number,
)


@backends
def test_output_and_exit_code(backend: str, tmp_path: Path) -> None:
    async def main() -> None:
        output = CapturedOutput()
        async with open_spawner() as spawner:
            ended = await spawner.run_command(
                make_shell_command("echo out; echo err >&2; printf 'no end'; exit 3", tmp_path), output.append
            )
        assert ended == Exit(3)
        assert not ended.ok
        assert str(ended) == "exit code 3"
        assert output.data == {1: b"out\nerr\nno end", 2: b""}

    run_on_backend(backend, main)


@backends
def test_stdout_and_stderr_can_be_separate(backend: str, tmp_path: Path) -> None:
    async def main() -> None:
        output = CapturedOutput()
        command = SpawnedCommand(("/bin/sh", "-c", "echo out; echo err >&2"), {"PATH": PATH}, tmp_path, merged=False)
        async with open_spawner() as spawner:
            assert (await spawner.run_command(command, output.append)).ok
        assert output.data == {1: b"out\n", 2: b"err\n"}

    run_on_backend(backend, main)


@backends
def test_signal_is_distinguished_from_an_exit_code(backend: str, tmp_path: Path) -> None:
    async def main() -> None:
        async with open_spawner() as spawner:
            ended = await spawner.run_command(make_shell_command("kill -SEGV $$", tmp_path), CapturedOutput().append)
        assert ended == Exit(None, signal.SIGSEGV)
        assert ended.returncode == -signal.SIGSEGV
        assert str(ended) == "signal 11 (SIGSEGV)"

    run_on_backend(backend, main)


def test_stdin_is_passed_to_the_command(tmp_path: Path) -> None:
    async def main() -> None:
        output = CapturedOutput()
        text = b"x" * 1_000_000
        async with open_spawner() as spawner:
            await spawner.run_command(SpawnedCommand(("/bin/cat",), {}, tmp_path, stdin=text), output.append)
            assert output.data[1] == text
            await spawner.run_command(make_shell_command("readlink /proc/self/fd/0 >&2; cat", tmp_path), output.append)
        assert output.data[1][len(text) :] == b"/dev/null\n"

    run_on_backend("trio", main)


def test_niceness_is_applied(tmp_path: Path) -> None:
    async def main() -> None:
        output = CapturedOutput()
        async with open_spawner(replace(SETTINGS, niceness=7)) as spawner:
            await spawner.run_command(make_shell_command("nice", tmp_path), output.append)
        assert output.lines == [str(min(19, os.getpriority(os.PRIO_PROCESS, 0) + 7))]

    run_on_backend("trio", main)


def test_engine_environment_and_descriptors_are_not_inherited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SECRET_OF_THE_ENGINE", "x")

    async def main() -> None:
        output = CapturedOutput()
        with (tmp_path / "open").open("w") as held:
            os.set_inheritable(held.fileno(), True)
            async with open_spawner() as spawner:
                await spawner.run_command(
                    make_shell_command("env; ls /proc/self/fd | wc -l; trap", tmp_path), output.append
                )
        assert "SECRET" not in "\n".join(output.lines)
        assert output.lines[-1] == "4"  # 0, 1, 2 and the directory that ls reads.

    run_on_backend("trio", main)


def test_signals_are_at_their_defaults(tmp_path: Path) -> None:
    async def main() -> None:
        output = CapturedOutput()
        async with open_spawner() as spawner:
            await spawner.run_command(
                make_shell_command("grep -E 'Sig(Blk|Ign)' /proc/self/status", tmp_path), output.append
            )
        blocked, ignored = (int(line.split()[1], 16) for line in output.lines)
        assert blocked == 0
        assert ignored & 0x7FFF_FFFF == 0  # glibc's posix_spawn ignores its internal signals 32 and 33.

    before = signal.signal(signal.SIGQUIT, signal.SIG_IGN)
    try:
        run_on_backend("trio", main)
    finally:
        signal.signal(signal.SIGQUIT, before)


@backends
def test_start_failure_does_not_affect_the_next_command(backend: str, tmp_path: Path) -> None:
    async def main() -> None:
        async with open_spawner() as spawner:
            with pytest.raises(CannotStart, match="No such file"):
                await spawner.run_command(SpawnedCommand(("/no/such/program",), {}, tmp_path), print)
            with pytest.raises(CannotStart, match="No such file"):
                await spawner.run_command(SpawnedCommand(("/bin/true",), {}, tmp_path / "missing"), print)
            with pytest.raises(CannotStart, match="null"):
                await spawner.run_command(SpawnedCommand(("/bin/true",), {"A": "\0"}, tmp_path), print)
            assert (await spawner.run_command(make_shell_command("true", tmp_path), print)).ok

    run_on_backend(backend, main)


def test_environment_can_exceed_the_message_size(tmp_path: Path) -> None:
    async def main() -> None:
        output = CapturedOutput()
        env = {f"V{number}": "x" * 100_000 for number in range(10)}
        async with open_spawner() as spawner:
            await spawner.run_command(make_shell_command("echo ${#V9}", tmp_path, **env), output.append)
        assert output.lines == ["100000"]

    run_on_backend("trio", main)


@backends
def test_many_commands_run_concurrently(backend: str, tmp_path: Path) -> None:
    async def main() -> None:
        exits: dict[int, Exit] = {}

        async def run_one(number: int) -> None:
            exits[number] = await spawner.run_command(
                make_shell_command(f"read line; echo $line; exit {number}", tmp_path), output.append
            )

        output = CapturedOutput()
        async with open_spawner() as spawner:
            async with anyio.create_task_group() as tasks:
                for number in range(40):
                    tasks.start_soon(run_one, number)
        assert exits == {number: Exit(number) for number in range(40)}

    run_on_backend(backend, main)


@backends
def test_large_output_is_complete(backend: str, tmp_path: Path) -> None:
    async def main() -> None:
        output = CapturedOutput()
        async with open_spawner() as spawner:
            await spawner.run_command(
                make_shell_command("yes | head -c 3000000; sleep 0.02; echo end", tmp_path), output.append
            )
        assert len(output.data[1]) == 3_000_004
        assert output.data[1].endswith(b"end\n")

    run_on_backend(backend, main)


@pytest.mark.slow
@pytest.mark.parametrize(
    "escape",
    [
        pytest.param("sleep 1000 & echo $! >pid", id="background"),
        pytest.param("sleep 1000 >/dev/null 2>&1 & echo $! >pid", id="background-silent"),
        pytest.param("setsid sh -c 'echo $$ >pid; exec sleep 1000' &", id="setsid"),
        pytest.param("(setsid sh -c 'echo $$ >pid; exec sleep 1000' &)", id="double-fork-setsid"),
        pytest.param("env -i setsid setsid sh -c 'echo $$ >pid; exec sleep 1000' >/dev/null 2>&1 &", id="scrubbed"),
        pytest.param(
            "setsid sh -c 'trap \"\" TERM INT HUP; echo $$ >pid; while :; do sleep 1; done' &", id="ignores-signals"
        ),
    ],
)
def test_nothing_survives_the_command(tmp_path: Path, escape: str) -> None:
    async def main() -> None:
        async with open_spawner() as spawner:
            wait = "\nwhile ! [ -s pid ]; do sleep 0.01; done"
            assert (await spawner.run_command(make_shell_command(escape + wait, tmp_path), CapturedOutput().append)).ok
            assert not is_alive(wait_for_number(tmp_path / "pid"))

    run_on_backend("trio", main)


@pytest.mark.slow
def test_daemonized_process_is_killed_with_its_own_command(tmp_path: Path) -> None:
    escape = "(setsid sh -c 'echo $$ >pid; exec sleep 1000' >/dev/null 2>&1 &); echo up; read line <go"
    os.mkfifo(tmp_path / "go")

    async def main() -> None:
        output = CapturedOutput()
        async with (
            open_spawner() as spawner,
            await spawner.start(make_shell_command(escape, tmp_path), output.append) as long,
        ):
            await output.wait_for("up")
            pid = wait_for_number(tmp_path / "pid")
            assert (await spawner.run_command(make_shell_command("sleep 1000 & true", tmp_path), print)).ok
            assert is_alive(pid)
            assert (await spawner.run_command(make_shell_command("echo >go", tmp_path), print)).ok
            assert (await long.wait()).ok
            assert not is_alive(pid)

    run_on_backend("trio", main)


def test_unattributed_process_is_killed_with_the_last_command(tmp_path: Path) -> None:
    escape = "(env -i setsid sh -c 'echo $$ >pid; exec sleep 1000' >/dev/null 2>&1 &)"

    async def main() -> None:
        output = CapturedOutput()
        async with open_spawner() as spawner:
            async with await spawner.start(make_shell_command("echo up; exec sleep 1000", tmp_path), output.append):
                await output.wait_for("up")
                wait = "\nwhile ! [ -s pid ]; do sleep 0.01; done"
                assert (
                    await spawner.run_command(make_shell_command(escape + wait, tmp_path), CapturedOutput().append)
                ).ok
                pid = wait_for_number(tmp_path / "pid")
            wait_for_exit(pid)

    run_on_backend("trio", main)


def test_fork_storm_is_killed(tmp_path: Path) -> None:
    storm = "import os, time\nfor _ in range(5):\n    if os.fork() == 0:\n        os.setsid()\ntime.sleep(1000)"
    prefix = make_tracking_prefix(tmp_path)

    async def main() -> None:
        async with open_spawner(EngineSettings(grace_s=0.3, work_dir=tmp_path)) as spawner:
            script = f"{sys.executable} -c '{storm}' >/dev/null 2>&1 & sleep 0.1; echo started"
            await spawner.run_command(make_shell_command(script, tmp_path), CapturedOutput().append)
            assert not find_tracked_pids(prefix)

    run_on_backend("trio", main)


def find_tracked_pids(prefix: str) -> list[int]:
    pids: list[int] = []
    for process in psutil.process_iter():
        try:
            if process.environ().get("COTERIE_TRACKING_ID", "").startswith(prefix) and is_alive(process.pid):
                pids.append(process.pid)
        except (psutil.AccessDenied, psutil.NoSuchProcess):
            continue
    return pids


@pytest.mark.slow
def test_background_output_is_awaited_briefly(tmp_path: Path) -> None:
    async def main() -> None:
        output = CapturedOutput()
        async with open_spawner() as spawner:
            started_at = time.monotonic()
            await spawner.run_command(
                make_shell_command("(sleep 0.1; echo late) & echo first", tmp_path), output.append
            )
            assert output.lines == ["first", "late"]
            await spawner.run_command(make_shell_command("sleep 1000 & echo second", tmp_path), output.append)
        assert output.lines[-1] == "second"
        assert time.monotonic() - started_at < 60

    run_on_backend("trio", main)


@pytest.mark.parametrize("background", ["", "yes >&2 &"], ids=["alone", "beside a noisy process"])
def test_buffered_output_is_delivered_after_the_wait_has_expired(
    background: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a busy machine, the wait can expire while the pipe still holds the command's last lines."""
    monkeypatch.setattr("coterie.sandbox.spawner.process.DRAIN_S", 0)
    monkeypatch.setattr("coterie.sandbox.spawner.process.KILLED_DRAIN_S", 0)
    monkeypatch.setattr("coterie.sandbox.spawner.process.READ_BYTES", 16)

    async def main() -> None:
        output = CapturedOutput()
        command = replace(make_shell_command(f"{background} seq 20000", tmp_path), merged=False)
        async with open_spawner() as spawner:
            assert (await spawner.run_command(command, output.append)).ok
        assert output.data[1].split() == [b"%d" % number for number in range(1, 20001)]

    run_on_backend("trio", main)


@backends
def test_cancellation_sends_sigterm_first(backend: str, tmp_path: Path) -> None:
    async def main() -> None:
        output = CapturedOutput()
        async with open_spawner(EngineSettings(grace_s=90)) as spawner:
            started_at = time.monotonic()
            async with anyio.create_task_group() as tasks:
                script = "trap 'echo bye; exit' TERM; echo up; while :; do sleep 0.05; done"
                tasks.start_soon(spawner.run_command, make_shell_command(script, tmp_path), output.append)
                await output.wait_for("up")
                tasks.cancel_scope.cancel()
            assert time.monotonic() - started_at < 80
        assert output.lines[-1] == "bye"

    run_on_backend(backend, main)


@backends
def test_cancellation_kills_a_command_that_ignores_signals(backend: str, tmp_path: Path) -> None:
    script = (
        "trap '' INT TERM; echo $$ >pid; setsid sh -c 'echo $$ >child; exec sleep 1000' & echo up;"
        " while :; do sleep 1; done"
    )

    async def main() -> None:
        output = CapturedOutput()
        async with open_spawner() as spawner:
            started_at = time.monotonic()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(spawner.run_command, make_shell_command(script, tmp_path), output.append)
                await output.wait_for("up")
                wait_for_number(tmp_path / "child")
                tasks.cancel_scope.cancel()
            assert SETTINGS.grace_s < time.monotonic() - started_at < 60
            assert not is_alive(wait_for_number(tmp_path / "pid"))
            assert not is_alive(wait_for_number(tmp_path / "child"))

    run_on_backend(backend, main)


def test_leaving_the_context_kills_the_process(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_spawner() as spawner:
            async with await spawner.start(
                make_shell_command("echo $$ >pid; exec sleep 1000", tmp_path), print
            ) as process:
                pid = wait_for_number(tmp_path / "pid")
                assert not process.has_ended
            assert not is_alive(pid)

    run_on_backend("trio", main)


@backends
def test_closing_the_spawner_kills_all_processes(backend: str, tmp_path: Path) -> None:
    async def main() -> None:
        async with open_spawner() as spawner:
            await spawner.start(
                make_shell_command("trap '' TERM; echo $$ >pid; while :; do sleep 1; done", tmp_path), print
            )
            pid = wait_for_number(tmp_path / "pid")
        assert not is_alive(pid)

    run_on_backend(backend, main)


@backends
def test_killing_the_supervisor_does_not_let_processes_escape(backend: str, tmp_path: Path) -> None:
    escape = "setsid sh -c 'echo $$ >pid; exec sleep 1000' & while ! [ -s pid ]; do sleep 0.01; done"

    async def main() -> None:
        async with open_spawner() as spawner:
            with pytest.raises(SupervisorLost):
                await spawner.run_command(make_shell_command(f"{escape}; kill -9 $PPID; sleep 1000", tmp_path), print)
            assert not is_alive(wait_for_number(tmp_path / "pid"))
            assert (await spawner.run_command(make_shell_command("true", tmp_path), print)).ok

    run_on_backend(backend, main)


ENGINE = textwrap.dedent(
    """
    import anyio, sys
    from pathlib import Path
    from coterie.engine.settings import EngineSettings
    from coterie.sandbox.spawner import SpawnedCommand, Spawner

    async def main():
        directory = Path(sys.argv[1])
        async with anyio.create_task_group() as tasks:
            spawner = Spawner(EngineSettings(work_dir=directory))
            await tasks.start(spawner.run)
            for script in sys.argv[3:]:
                command = SpawnedCommand(("/bin/sh", "-c", script), {"PATH": "/usr/bin:/bin"}, directory)
                tasks.start_soon(spawner.run_command, command, print)

    anyio.run(main, backend=sys.argv[2])
    """
)


def start_engine(directory: Path, backend: str, *scripts: str) -> "subprocess.Popen[bytes]":
    return subprocess.Popen([sys.executable, "-c", ENGINE, str(directory), backend, *scripts])


@pytest.mark.slow
@backends
def test_no_process_survives_a_killed_engine(backend: str, tmp_path: Path) -> None:
    script = (
        "trap '' TERM INT HUP; (env -i setsid sh -c 'echo $$ >escaped; exec sleep 1000' &); echo $$ >step;"
        " while :; do sleep 1; done"
    )
    engine = start_engine(tmp_path, backend, script, "echo $$ >other; exec sleep 1000")
    pids = [wait_for_number(tmp_path / name) for name in ("step", "escaped", "other")]
    supervisor = psutil.Process(pids[0]).ppid()
    engine.kill()
    engine.wait()
    for pid in (*pids, supervisor):
        wait_for_exit(pid)


@pytest.mark.slow
@backends
def test_next_engine_kills_orphans_of_a_killed_engine_and_supervisor(backend: str, tmp_path: Path) -> None:
    engine = start_engine(tmp_path, backend, "(setsid sh -c 'echo $$ >pid; exec sleep 1000' &) ; sleep 1000")
    pid = wait_for_number(tmp_path / "pid")
    children = psutil.Process(engine.pid).children()
    assert len(children) == 1
    engine.send_signal(signal.SIGSTOP)  # Otherwise the engine would kill the orphans itself.
    children[0].kill()
    engine.kill()
    engine.wait()
    assert is_alive(pid)

    async def main() -> None:
        assert await kill_orphans("another-engine") == 0
        assert is_alive(pid)
        async with open_spawner(EngineSettings(work_dir=tmp_path)):
            wait_for_exit(pid)

    run_on_backend(backend, main)


def test_processes_of_running_engines_are_not_killed(tmp_path: Path) -> None:
    settings = EngineSettings(grace_s=0.3, work_dir=tmp_path)

    async def main() -> None:
        async with open_spawner(settings) as first:
            async with await first.start(make_shell_command("echo $$ >pid; exec sleep 1000", tmp_path), print):
                pid = wait_for_number(tmp_path / "pid")
                async with open_spawner(settings) as second:
                    assert (await second.run_command(make_shell_command("true", tmp_path), print)).ok
                    assert is_alive(pid)

    run_on_backend("trio", main)


def test_start_fails_if_the_spawner_is_not_running() -> None:
    from coterie.sandbox.spawner import Spawner

    async def main() -> None:
        with pytest.raises(RuntimeError, match="is not running"):
            await Spawner(SETTINGS).start(make_shell_command("true", Path("/")), print)

    run_on_backend("trio", main)


def test_no_descriptor_is_left_open(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_spawner() as spawner:
            await spawner.run_command(make_shell_command("true", tmp_path), print)
            before = len(os.listdir("/proc/self/fd"))
            for script in ("true", "echo x", "sleep 0.02", "exit 3", "echo x; sleep 0.02 & true"):
                await spawner.run_command(make_shell_command(script, tmp_path), CapturedOutput().append)
            with pytest.raises(CannotStart):
                await spawner.run_command(SpawnedCommand(("/none",), {}, tmp_path, stdin=b"x"), print)
            assert len(os.listdir("/proc/self/fd")) == before

    run_on_backend("trio", main)


def test_head_and_tail_omits_the_middle() -> None:
    buffer = HeadAndTail(10)
    for chunk in (b"abc", b"defgh", b"ijklmnop", b"q"):
        buffer.add(chunk)
    assert buffer.omitted_bytes == 7
    assert buffer.value == b"abcde\n[... 7 bytes omitted ...]\nmnopq"


def test_head_and_tail_keeps_short_output_whole() -> None:
    buffer = HeadAndTail(10)
    for chunk in (b"abc", b"defg", b"hij"):
        buffer.add(chunk)
    assert buffer.omitted_bytes == 0
    assert buffer.value == b"abcdefghij"


def find_supervisor() -> psutil.Process:
    return next(child for child in psutil.Process().children() if "processes.supervisor" in " ".join(child.cmdline()))


@backends
def test_slow_supervisor_applies_backpressure(backend: str, tmp_path: Path) -> None:
    async def main() -> None:
        exits: list[Exit] = []

        async def run_one() -> None:
            exits.append(await spawner.run_command(make_shell_command("true", tmp_path, LONG="x" * 30_000), print))

        async with open_spawner() as spawner:
            assert (await spawner.run_command(make_shell_command("true", tmp_path), print)).ok
            supervisor = find_supervisor()
            supervisor.send_signal(signal.SIGSTOP)
            descriptors = len(os.listdir("/proc/self/fd"))
            async with anyio.create_task_group() as tasks:
                for _ in range(30):
                    tasks.start_soon(run_one)
                await anyio.wait_all_tasks_blocked()
                with anyio.move_on_after(0.05) as scope:
                    await spawner.start(make_shell_command("true", tmp_path, LONG="x" * 30_000), print)
                assert scope.cancelled_caught
                supervisor.send_signal(signal.SIGCONT)
            assert exits == [Exit(0)] * 30
            assert len(os.listdir("/proc/self/fd")) == descriptors

    run_on_backend(backend, main)


@pytest.mark.slow
def test_hung_supervisor_is_killed_with_its_processes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.sandbox.processes.tracking.SUPERVISORS_S_MAX", 0.1)
    engine = start_engine(tmp_path, "trio", "echo $$ >pid; exec sleep 1000")
    pid = wait_for_number(tmp_path / "pid")
    supervisor = psutil.Process(pid).parent()
    assert supervisor is not None
    supervisor.send_signal(signal.SIGSTOP)
    engine.kill()
    engine.wait()

    async def main() -> None:
        assert await kill_orphans(make_tracking_prefix(tmp_path)) == 1

    run_on_backend("trio", main)
    wait_for_exit(pid)
    wait_for_exit(supervisor.pid)


def test_premature_supervisor_exit_raises(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.sandbox.processes.connection._BOOTSTRAP_CODE", "raise SystemExit(1)")

    async def main() -> None:
        with pytest.RaisesGroup(pytest.RaisesExc(RuntimeError, match="before it received any command")):
            async with open_spawner():
                await anyio.sleep_forever()

    run_on_backend("trio", main)
