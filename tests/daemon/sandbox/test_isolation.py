"""A job reaches nothing behind its walls, of whatever kind, but what it may."""

import os
import signal
import socket
import subprocess
import sys
import textwrap
from collections.abc import Generator, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from coterie.client.calls.client import Client
from coterie.dashboard.dashboard import Dashboard
from coterie.runner.jobs.job_runner import RunnerSettings, filter_environment
from coterie.sandbox.isolation.control_groups import ControlGroup, ControlGroups
from coterie.sandbox.isolation.isolation import IsolationFailed, IsolationSettings, Level, build_confinement
from coterie.sandbox.processes.landlock import apply_landlock, can_scope_abstract_sockets
from coterie.sandbox.processes.namespaces import enter_sandbox
from coterie.sandbox.processes.system_calls import LIBC
from support.fake_daemon import FakeDaemon, serve_fake_daemon
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

SECRET = "the daemon's key"
WALLED: tuple[Level, ...] = ("bwrap", "landlock")
walled = pytest.mark.parametrize("level", WALLED)
scoped = pytest.mark.skipif(not can_scope_abstract_sockets(), reason="the kernel's Landlock has no scopes: Linux 6.12")
NOBODY = 65534
PR_SET_DUMPABLE = 4
PIDFD_OPEN, PIDFD_GETFD = 434, 438


def bench_of(folder: Path, level: Level | str, *, network: bool = True, shown: tuple[Path, ...] = ()) -> RunnerHarness:
    """A runner whose daemon keeps a key beside the workspaces."""
    (folder / "identity.key").write_text(SECRET)
    isolation = IsolationSettings(level, hidden=(folder,), shown=shown, network=network)
    return RunnerHarness(
        folder, RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, isolation=isolation)
    )


async def said(bench: RunnerHarness, script: str, job: str = "") -> str:
    """The log of a job with one step, which has to succeed."""
    steps = "- run: |\n" + "".join(f"    {line}\n" for line in script.strip().splitlines())
    result = await bench.run(bench.make_task(make_single_job_workflow(steps, job=job)))
    assert result.status == "success", bench.log.text
    return bench.log.text.partition("##[endgroup]")[2]


def existing(paths: list[str]) -> list[str]:
    """The paths that exist."""
    return [path for path in paths if os.path.lexists(path)]


@walled
async def test_neither_the_key_nor_other_jobs_can_be_read(tmp_path: Path, level: Level) -> None:
    bench = bench_of(tmp_path, level)
    other = bench.work_dir / "other"
    other.mkdir()
    (other / "file").write_text(SECRET)
    for path in (tmp_path / "identity.key", other / "file"):
        log = await said(bench, f"if cat {path}; then exit 1; fi\nln -s {path} link\nif cat link; then exit 1; fi")
        assert SECRET not in log
    assert f"Isolation: {level}" in bench.log.lines


@walled
async def test_the_keys_of_other_coteries_of_this_machine_cannot_be_read(
    tmp_path: Path, open_folder: Path, monkeypatch: pytest.MonkeyPatch, level: Level
) -> None:
    """Those of the machine's service and of another user's, below a folder that is shown, and new since the start."""
    system, home = open_folder / "var" / "coterie", open_folder / "homes" / "other"
    users = open_folder / "passwd"
    users.write_text(f"broken line\nother:x:1234:1234::{home}:/bin/sh\n")
    monkeypatch.setattr("coterie.sandbox.isolation.isolation.SYSTEM_DATA_DIR", system)
    monkeypatch.setattr("coterie.sandbox.isolation.isolation._PASSWD_FILE", users)
    (own := tmp_path / "own").mkdir()
    bench = bench_of(own, level, shown=(open_folder,))
    async with bench.runner.ready():
        for folder in (system, home / ".local" / "state" / "coterie"):
            folder.mkdir(parents=True)
            (folder / "identity.key").write_text(SECRET)
            (folder.parent / "beside").write_text("beside it")
            log = await said(bench, f"cat {folder.parent}/beside; if cat {folder}/identity.key; then exit 1; fi")
            assert "beside it" in log
            assert SECRET not in log


async def test_a_step_may_be_root_in_a_namespace_of_its_own_and_sees_no_more_there(tmp_path: Path) -> None:
    inside = f"echo root is $(id -u); umount {tmp_path}; umount -l {tmp_path}; cat {tmp_path}/identity.key"
    log = await said(bench_of(tmp_path, "bwrap"), f"unshare -Urm sh -c '{inside}' || true")
    assert "root is 0" in log
    assert SECRET not in log


@walled
async def test_nothing_outside_can_be_written(tmp_path: Path, level: Level) -> None:
    of_users, of_machine = ["/root/x", str(Path.home() / "x")], ["/usr/x", "/etc/x"]
    script = [f"if touch {path}; then exit 1; fi" for path in of_users] + [
        f"touch {path} || true" for path in of_machine
    ]
    await said(bench_of(tmp_path, level), "\n".join(script))
    assert not existing(of_users + of_machine)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root has layers over the machine")
async def test_what_root_changes_in_the_machine_the_job_alone_sees_to_its_end(tmp_path: Path) -> None:
    bench = bench_of(tmp_path, "bwrap")
    paths = ["/usr/local/bin/of-the-job", "/var/lib/of-the-job", "/of-the-job"]
    steps = f"- run: echo changed | sudo tee {' '.join(paths)}\n- run: cat {' '.join(paths)}"
    assert (await bench.run_steps(steps)).status == "success", bench.log.text
    assert bench.log.lines.count("changed") == 1 + len(paths)
    assert not existing(paths)


async def test_without_layers_the_walls_are_as_before(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "coterie.sandbox.isolation.isolation._SYSTEM_DIRS", ("/proc",)
    )  # no overlay can have its root there
    bench = bench_of(tmp_path, "bwrap")
    await said(bench, "if touch /usr/x; then exit 1; fi")
    assert "Isolation: bwrap" in bench.log.lines


@walled
async def test_builds_find_what_they_need(tmp_path: Path, level: Level) -> None:
    script = """
    set -o pipefail
    echo x >/dev/null; head -c 4 /dev/urandom | wc -c
    python3 -c 'import multiprocessing, pty, tempfile; pty.openpty(); multiprocessing.Lock(); tempfile.mkstemp()'
    mkdir a b; touch a/f; mv a/f b/f; test -f b/f
    cat /etc/resolv.conf >/dev/null
    echo done >"$RUNNER_TEMP/x"; touch ~/x; (sleep 0.01 & wait)
    echo "name=value" >>"$GITHUB_ENV"
    """
    assert "##[error]" not in await said(bench_of(tmp_path, level), script)


@contextmanager
def running_sleep() -> Generator[int]:
    """The pid of a process of this machine."""
    with subprocess.Popen(["/bin/sleep", "60"]) as process:
        yield process.pid
        process.kill()


async def test_tmp_and_processes_are_the_jobs_own(tmp_path: Path) -> None:
    bench = bench_of(tmp_path, "bwrap")
    with running_sleep() as sleeper:
        script = f"""
        if kill -0 {sleeper}; then exit 1; fi
        test ! -e /tmp/left; echo x >/tmp/left; mktemp --tmpdir=/dev/shm
        ls -d /proc/[0-9]* | wc -l
        """
        log = await said(bench, script)
        await said(bench, script)
    assert not existing(["/tmp/left"])
    assert int(next(line for line in log.splitlines() if line.isdigit())) < 6


async def test_later_steps_run_by_programs_and_in_folders_of_the_jobs_own_tmp(tmp_path: Path) -> None:
    steps = """
- run: |
    mkdir -p /tmp/own/bin; cd /tmp/own/bin; echo /tmp/own/bin >>$GITHUB_PATH
    printf '#!/bin/sh\\necho by $0; exec /bin/sh "$1"\\n' | tee mine >python; chmod +x mine python
- {run: pwd, shell: 'mine {0}', working-directory: /tmp/own}
- {run: pwd, shell: python}
"""
    bench = bench_of(tmp_path, "bwrap")
    assert (await bench.run_steps(steps)).status == "success", bench.log.text
    assert {"by /tmp/own/bin/mine", "/tmp/own", "by /tmp/own/bin/python"} <= set(bench.log.lines)


async def test_steps_cannot_end_or_stop_what_supervises_them(tmp_path: Path) -> None:
    log = await said(bench_of(tmp_path, "bwrap"), "kill -9 1; kill -9 $PPID; kill -STOP 1; echo still here")
    assert "still here" in log


@walled
async def test_steps_cannot_take_the_place_of_what_supervises_them(tmp_path: Path, level: Level) -> None:
    """It speaks to the daemon, which believes it, and it keeps the job to its limits."""
    script = f"""
    python3 - <<'END'
    import ctypes, os
    libc = ctypes.CDLL(None)
    chain = [os.getppid()]
    while chain[-1] > 1:
        chain.append(int(open(f"/proc/{{chain[-1]}}/stat").read().rpartition(")")[2].split()[1]))
    for pid in chain[1:]:
        taken = libc.syscall({PIDFD_GETFD}, libc.syscall({PIDFD_OPEN}, pid, 0), 3, 0)
        print("taken" if taken >= 0 or libc.ptrace(16, pid, 0, 0) == 0 else "kept")
    END
    """
    log = await said(bench_of(tmp_path, level), textwrap.dedent(script))
    assert "kept" in log
    assert "taken" not in log


@pytest.mark.parametrize("level", ["landlock", "host"])
async def test_steps_have_no_say_at_the_control_socket(tmp_path: Path, level: Level) -> None:
    with serve_fake_daemon(FakeDaemon(), tmp_path) as path:
        script = f"""
        curl -s --unix-socket {path} http://x/v1/status
        (setsid sh -c 'curl -s --unix-socket {path} http://x/v1/status; touch asked' &)
        until test -e asked; do sleep 0.01; done
        """
        log = await said(bench_of(tmp_path, level), script)
    assert log.count("a step of a job has no say here") == 2
    assert "coterie.status/1" not in log


@pytest.mark.parametrize("level", ["landlock", "host"])
async def test_steps_get_nothing_from_the_page(tmp_path: Path, level: Level) -> None:
    """They reach its port, and neither a token nor who would give them one."""
    with serve_fake_daemon(FakeDaemon(), tmp_path, dashboard=Dashboard("127.0.0.1:0", False)) as path:
        page = Client(path).open_dashboard()
        script = f"""
        curl -s {page["address"]}v1/status
        curl -s -H 'content-type: application/json' -d '{{"token": "guessed"}}' {page["address"]}session
        curl -s -X POST --unix-socket {path} http://x/v1/dashboard
        """
        log = await said(bench_of(tmp_path, level), script)
    assert "this browser has not been let in" in log
    assert "this address has been used, or is too old" in log
    assert "a step of a job has no say here" in log
    assert "coterie.status/1" not in log
    assert page["url"].partition("#")[2] not in log


def abstract_client(name: str) -> str:
    """A command that connects to an abstract socket; Python's own name for its first byte is a NUL."""
    return f"python3 -c 'import socket; socket.socket(socket.AF_UNIX).connect(chr(0) + \"{name}\")'"


@scoped
@walled
async def test_abstract_sockets_of_the_machine_are_out_of_reach(tmp_path: Path, level: Level) -> None:
    name = f"coterie-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"\0{name}")
        listener.listen()
        log = await said(bench_of(tmp_path, level), f"if {abstract_client(name)}; then exit 1; fi")
    assert "Operation not permitted" in log


@walled
async def test_the_processes_of_a_job_reach_each_other_by_abstract_sockets(tmp_path: Path, level: Level) -> None:
    """From one step to what another has left running."""
    name = f"coterie-test-{os.getpid()}"
    server = f"""
    import socket
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(chr(0) + "{name}")
    listener.listen()
    open("listening", "w").close()
    listener.accept()[0].sendall(b"x")
    """
    (folder := tmp_path / "scripts").mkdir()
    (folder / "server.py").write_text(textwrap.dedent(server))
    steps = f"""
- run: |
    python3 {folder}/server.py &
    until test -e listening; do sleep 0.01; done
- run: {abstract_client(name)}
"""
    bench = bench_of(tmp_path, level, shown=(folder,))
    assert (await bench.run_steps(steps)).status == "success", bench.log.text


async def test_a_socket_in_tmp_does_not_take_tmp_from_the_job(tmp_path: Path) -> None:
    isolation = IsolationSettings("bwrap", hidden=(Path("/tmp"), tmp_path))
    bench = RunnerHarness(
        tmp_path, RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, isolation=isolation)
    )
    await said(bench, "touch /tmp/x")


@pytest.mark.parametrize("by", ["label", "setting"])
async def test_a_job_without_network(tmp_path: Path, by: str) -> None:
    bench = bench_of(tmp_path, "bwrap", network=by == "label")
    workflow = make_single_job_workflow(
        "- run: tail -n +3 /proc/net/dev; test -z \"$(tail -n +3 /proc/net/dev | grep -v ' lo:')\""
    )
    if by == "label":
        workflow = workflow.replace("runs-on: any", "runs-on: [any, offline]")
    result = await bench.run(bench.make_task(workflow))
    assert result.status == "success", bench.log.text


async def test_folders_below_a_hidden_one_can_be_shown(tmp_path: Path) -> None:
    tool = tmp_path / "tools" / "tool"
    tool.parent.mkdir()
    tool.write_text("a tool")
    script = f"cat {tool}; if echo x >{tool}; then exit 1; fi"
    assert "a tool" in await said(bench_of(tmp_path, "bwrap", shown=(tool.parent,)), script)


async def test_a_level_that_does_not_work_is_refused_by_name(tmp_path: Path) -> None:
    bench = bench_of(tmp_path, "landlock", network=False)
    with pytest.raises(IsolationFailed, match="landlock does not work here: it cannot keep steps from the network"):
        async with bench.runner.ready():
            raise AssertionError("it works")


async def test_auto_takes_the_next_best_and_says_why(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.sandbox.isolation.probe._PROBE_COMMAND", ("/bin/sh", "-c", "test $PPID != 1"))
    bench = bench_of(tmp_path, "auto")
    await said(bench, "true")
    assert any(line.startswith("Isolation: landlock; bwrap does not work here: ") for line in bench.log.lines)


@pytest.fixture
def no_walls(monkeypatch: pytest.MonkeyPatch) -> None:
    """A machine on which neither namespaces nor Landlock keep a job from the files of others."""
    monkeypatch.setattr("coterie.sandbox.isolation.probe._PROBE_COMMAND", ("/bin/false",))


@pytest.mark.usefixtures("no_walls")
async def test_the_log_of_a_job_says_that_it_has_lost_its_walls_and_what_to_do(tmp_path: Path) -> None:
    bench = bench_of(tmp_path, "auto")
    await said(bench, "true")
    assert any("may do whatever the user may who runs coterie. Fix: " in line for line in bench.log.lines)


async def test_a_job_that_is_to_have_no_walls_is_not_warned(tmp_path: Path) -> None:
    bench = bench_of(tmp_path, "host")
    await said(bench, "true")
    assert not any("Fix: " in line for line in bench.log.lines)


async def test_walled_takes_the_best_walls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    await said(best := bench_of(tmp_path, "walled"), "true")
    assert "Isolation: bwrap" in best.log.lines
    monkeypatch.setattr("coterie.sandbox.isolation.probe._PROBE_COMMAND", ("/bin/sh", "-c", "test $PPID != 1"))
    await said(next_best := bench_of(tmp_path, "walled"), "true")
    assert any(line.startswith("Isolation: landlock; bwrap does not work here: ") for line in next_best.log.lines)


@pytest.mark.usefixtures("no_walls")
async def test_without_walls_walled_runs_nothing_and_fails_nothing(tmp_path: Path) -> None:
    bench = bench_of(tmp_path, "walled")
    async with bench.runner.ready() as isolation:
        assert not isolation.accepts_jobs
        assert "no walls work here (bwrap: " in isolation.problem
        with pytest.raises(IsolationFailed):  # by which a task is given back
            await bench.run(bench.make_task(make_single_job_workflow("- run: touch ran")))


async def test_a_job_whose_walls_fail_later_is_given_back_and_not_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench = bench_of(tmp_path, "walled")
    async with bench.runner.ready():
        gone = ControlGroup(procs_files=("/nonexistent/cgroup.procs",))
        monkeypatch.setattr(ControlGroups, "create_for_job", lambda *_: nullcontext(gone))
        with pytest.raises(IsolationFailed):
            await bench.run(bench.make_task(make_single_job_workflow("- run: touch ran")))


def forked_as(user: int, confine: str, script: str, folder: Path) -> str:
    """Runs a script behind walls that another user has put up, and returns its output."""
    read_end, write_end = os.pipe()
    pid = os.fork()
    if pid == 0:  # pragma: no cover - another process
        try:
            os.dup2(write_end, 1)
            if user != os.geteuid():
                os.setgroups([])
            os.setresgid(user, user, user)
            os.setresuid(user, user, user)
            LIBC.prctl(PR_SET_DUMPABLE, 1, 0, 0, 0)  # lost with the change; its /proc/self would be root's
            own, hidden = str(folder / "own"), [str(folder)]
            if confine == "bwrap":
                enter_sandbox(own, f"{own}/tmp", [], hidden, network=True)
            else:
                apply_landlock([own], [], hidden)
            os.execv("/bin/sh", ["sh", "-c", script])
        finally:
            sys.excepthook(*sys.exc_info())
            os._exit(1)
    os.close(write_end)
    with open(read_end) as output:
        text = output.read()
    assert os.waitpid(pid, 0)[1] == 0
    return text


@pytest.fixture
def open_folder() -> Iterator[Path]:
    """A folder that any user can reach, as those of pytest are not."""
    with TemporaryDirectory(dir="/tmp") as folder:
        os.chmod(folder, 0o755)
        yield Path(folder)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can be another user")
@walled
def test_the_walls_of_an_ordinary_user(open_folder: Path, level: Level) -> None:
    (open_folder / "key").write_text(SECRET)
    (open_folder / "key").chmod(0o644)
    own = open_folder / "own"
    own.mkdir(mode=0o777)
    own.chmod(0o777)
    (own / "tmp").mkdir()
    (own / "tmp").chmod(0o777)
    script = f"id -u; cat {open_folder}/key; touch {own}/x && ls {own}/x | tail -c 2; grep CapEff /proc/self/status"
    lines = forked_as(NOBODY, level, script, open_folder).split()
    assert lines == [str(NOBODY), "x", "CapEff:", "0" * 16]


def test_signals_reach_no_process_outside_landlock(tmp_path: Path) -> None:
    script = f"kill -{signal.SIGCONT.value} {os.getpid()} && echo reached; kill -0 $$ && echo own"
    (tmp_path / "own").mkdir()
    assert forked_as(os.geteuid(), "landlock", script, tmp_path).split() == ["own"]


def test_tools_below_tmp_are_shown(tmp_path: Path) -> None:
    """Coterie itself may be installed there, to be tried out."""
    assert "/tmp/tools/bin" in build_confinement(IsolationSettings(), tmp_path, "/tmp/tools/bin:/usr/bin").shown


def test_a_user_without_an_entry_has_a_home_too(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 2**31 - 9)
    monkeypatch.setenv("HOME", str(tmp_path))
    assert str(tmp_path) in build_confinement(IsolationSettings(), tmp_path, "").hidden
