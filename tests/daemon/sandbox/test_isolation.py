"""Tests that every kind of sandbox limits a job to the resources that it is allowed to access."""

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
from uuid import uuid4

import pytest

from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.client.calls.client import Client
from coterie.features.dashboard.dashboard import Dashboard
from coterie.sandbox.isolation.control_groups import ControlGroup, ControlGroups
from coterie.sandbox.isolation.isolation import (
    Confinement,
    Isolation,
    IsolationFailed,
    IsolationSettings,
    Level,
    build_confinement,
    find_shortfalls,
)
from coterie.sandbox.isolation.strict import build_strict_confinement
from coterie.sandbox.processes.landlock import apply_landlock, can_scope_abstract_sockets
from coterie.sandbox.processes.namespaces import enter_sandbox
from coterie.sandbox.processes.system_calls import LIBC
from support.fake_daemon import FakeDaemon, serve_fake_daemon
from support.runner_harness import SHORT_GRACE, RunnerHarness, make_single_job_workflow

SECRET = "the daemon's key"
SANDBOX_LEVELS: tuple[Level, ...] = ("bwrap", "landlock")
sandbox_levels = pytest.mark.parametrize("level", SANDBOX_LEVELS)
needs_landlock_scopes = pytest.mark.skipif(
    not can_scope_abstract_sockets(), reason="Landlock scopes require Linux 6.12"
)
NOBODY = 65534
PR_SET_DUMPABLE = 4
PIDFD_OPEN, PIDFD_GETFD = 434, 438


def make_harness(
    directory: Path, level: Level | str, *, network: bool | str = True, shown: tuple[Path, ...] = ()
) -> RunnerHarness:
    """Return a runner harness with a daemon key next to the workspaces."""
    (directory / "identity.key").write_text(SECRET)
    isolation = IsolationSettings(level, hidden=(directory,), shown=shown, network=network)
    return RunnerHarness(
        directory, RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, isolation=isolation)
    )


async def run_script(harness: RunnerHarness, script: str, job: str = "") -> str:
    """Run a job with one step, assert that it succeeds, and return the output of the step."""
    steps = "- run: |\n" + "".join(f"    {line}\n" for line in script.strip().splitlines())
    result = await harness.run(harness.make_task(make_single_job_workflow(steps, job=job)))
    assert result.status == "success", harness.log.text
    return harness.log.text.partition("##[group]Run ")[2].partition("##[endgroup]")[2]


def filter_existing(paths: list[str]) -> list[str]:
    return [path for path in paths if os.path.lexists(path)]


@pytest.mark.slow
@sandbox_levels
async def test_daemon_key_and_other_workspaces_are_unreadable(tmp_path: Path, level: Level) -> None:
    harness = make_harness(tmp_path, level)
    other = harness.work_dir / "other"
    other.mkdir()
    (other / "file").write_text(SECRET)
    for path in (tmp_path / "identity.key", other / "file"):
        log = await run_script(
            harness, f"if cat {path}; then exit 1; fi\nln -s {path} link\nif cat link; then exit 1; fi"
        )
        assert SECRET not in log
    assert f"Isolation: {level}" in harness.log.lines
    assert any(line.startswith("Authority: ") and line.endswith("; requested by ada") for line in harness.log.lines)


@pytest.mark.slow
@sandbox_levels
async def test_keys_of_other_local_coteries_are_unreadable(
    tmp_path: Path, public_dir: Path, monkeypatch: pytest.MonkeyPatch, level: Level
) -> None:
    """Covers the system service and another user, with keys created in a visible directory after the runner started."""
    system, home = public_dir / "var" / "coterie", public_dir / "homes" / "other"
    users = public_dir / "passwd"
    users.write_text(f"broken line\nother:x:1234:1234::{home}:/bin/sh\n")
    monkeypatch.setattr("coterie.sandbox.isolation.isolation.SYSTEM_DATA_DIR", system)
    monkeypatch.setattr("coterie.sandbox.isolation.isolation._PASSWD_FILE", users)
    (own := tmp_path / "own").mkdir()
    harness = make_harness(own, level, shown=(public_dir,))
    async with harness.jobs.prepare():
        for directory in (system, home / ".local" / "state" / "coterie"):
            directory.mkdir(parents=True)
            (directory / "identity.key").write_text(SECRET)
            (directory.parent / "sibling").write_text("sibling content")
            log = await run_script(
                harness, f"cat {directory.parent}/sibling; if cat {directory}/identity.key; then exit 1; fi"
            )
            assert "sibling content" in log
            assert SECRET not in log


@pytest.mark.slow
async def test_nested_user_namespace_exposes_nothing_more(tmp_path: Path) -> None:
    inside = f"echo root is $(id -u); umount {tmp_path}; umount -l {tmp_path}; cat {tmp_path}/identity.key"
    log = await run_script(make_harness(tmp_path, "bwrap"), f"unshare -Urm sh -c '{inside}' || true")
    assert "root is 0" in log
    assert SECRET not in log


@pytest.mark.needs_sandbox
@sandbox_levels
async def test_writes_outside_the_workspace_do_not_reach_the_host(
    tmp_path: Path, level: Level, tmp_path_factory, monkeypatch
) -> None:
    # Showing a toolchain that another test has left would create the home in the job's private /tmp.
    monkeypatch.setenv("HOME", str(tmp_path_factory.mktemp("home")))
    user_paths, system_paths = ["/root/x", str(Path.home() / "x")], ["/usr/x", "/etc/x"]
    script = [f"if touch {path}; then exit 1; fi" for path in user_paths] + [
        f"touch {path} || true" for path in system_paths
    ]
    await run_script(make_harness(tmp_path, level), "\n".join(script))
    assert not filter_existing(user_paths + system_paths)


@pytest.mark.skipif(os.geteuid() != 0, reason="overlay mounts on system directories require root")
async def test_system_changes_by_root_are_private_to_the_job(tmp_path: Path) -> None:
    harness = make_harness(tmp_path, "bwrap")
    paths = ["/usr/local/bin/of-the-job", "/var/lib/of-the-job", "/home/of-the-job", "/of-the-job"]
    steps = f"- run: echo changed | sudo tee {' '.join(paths)}\n- run: cat {' '.join(paths)}"
    assert (await harness.run_steps(steps)).status == "success", harness.log.text
    assert harness.log.lines.count("changed") == 1 + len(paths)
    assert not filter_existing(paths)


@pytest.mark.needs_sandbox
async def test_sandbox_works_without_overlay_mounts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # /proc cannot be the base of an overlay. Root and ordinary users have separate lists.
    for module in ("isolation", "rootless_overlay"):
        monkeypatch.setattr(f"coterie.sandbox.isolation.{module}._SYSTEM_DIRS", ("/proc",))
    harness = make_harness(tmp_path, "bwrap")
    await run_script(harness, "if touch /usr/x; then exit 1; fi")
    assert "Isolation: bwrap" in harness.log.lines


@pytest.mark.needs_sandbox
@sandbox_levels
async def test_common_build_operations_work(tmp_path: Path, level: Level) -> None:
    script = """
    set -o pipefail
    echo x >/dev/null; head -c 4 /dev/urandom | wc -c
    python3 -c 'import multiprocessing, pty, tempfile; pty.openpty(); multiprocessing.Lock(); tempfile.mkstemp()'
    mkdir a b; touch a/f; mv a/f b/f; test -f b/f
    cat /etc/resolv.conf >/dev/null
    echo done >"$RUNNER_TEMP/x"; touch ~/x; (sleep 0.01 & wait)
    echo "name=value" >>"$GITHUB_ENV"
    """
    assert "##[error]" not in await run_script(make_harness(tmp_path, level), script)


@contextmanager
def running_sleep() -> Generator[int]:
    """Start a host process and yield its PID."""
    with subprocess.Popen(["/bin/sleep", "60"]) as process:
        yield process.pid
        process.kill()


@pytest.mark.slow
async def test_tmp_and_pid_namespace_are_private(tmp_path: Path) -> None:
    harness = make_harness(tmp_path, "bwrap")
    left = f"/tmp/{uuid4()}"
    with running_sleep() as sleeper:
        script = f"""
        if kill -0 {sleeper}; then exit 1; fi
        test ! -e {left}; echo x >{left}; mktemp --tmpdir=/dev/shm
        ls -d /proc/[0-9]* | wc -l
        """
        log = await run_script(harness, script)
        await run_script(harness, script)
    assert not filter_existing([left])
    assert int(next(line for line in log.splitlines() if line.isdigit())) < 6


@pytest.mark.slow
async def test_private_tmp_can_hold_shells_and_working_directories(tmp_path: Path) -> None:
    steps = """
- run: |
    mkdir -p /tmp/own/bin; cd /tmp/own/bin; echo /tmp/own/bin >>$GITHUB_PATH
    printf '#!/bin/sh\\necho by $0; exec /bin/sh "$1"\\n' | tee mine >python; chmod +x mine python
- {run: pwd, shell: 'mine {0}', working-directory: /tmp/own}
- {run: pwd, shell: python}
"""
    harness = make_harness(tmp_path, "bwrap")
    assert (await harness.run_steps(steps)).status == "success", harness.log.text
    assert {"by /tmp/own/bin/mine", "/tmp/own", "by /tmp/own/bin/python"} <= set(harness.log.lines)


@pytest.mark.slow
async def test_steps_cannot_kill_or_stop_the_supervisor(tmp_path: Path) -> None:
    log = await run_script(make_harness(tmp_path, "bwrap"), "kill -9 1; kill -9 $PPID; kill -STOP 1; echo still here")
    assert "still here" in log


@pytest.mark.needs_sandbox
@sandbox_levels
async def test_steps_cannot_hijack_the_supervisor(tmp_path: Path, level: Level) -> None:
    """The daemon trusts the supervisor's messages, and the supervisor enforces the job's limits."""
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
    log = await run_script(make_harness(tmp_path, level), textwrap.dedent(script))
    assert "kept" in log
    assert "taken" not in log


@pytest.mark.needs_tool("curl")
@pytest.mark.parametrize("level", ["landlock", "host"])
async def test_control_socket_rejects_steps(tmp_path: Path, level: Level) -> None:
    with serve_fake_daemon(FakeDaemon(), tmp_path) as path:
        script = f"""
        curl -s --unix-socket {path} http://x/v1/status
        (setsid sh -c 'curl -s --unix-socket {path} http://x/v1/status; touch asked' &)
        until test -e asked; do sleep 0.01; done
        """
        log = await run_script(make_harness(tmp_path, level), script)
    assert log.count("job steps are not allowed to use the control socket") == 2
    assert "coterie.status/1" not in log


@pytest.mark.needs_tool("curl")
@pytest.mark.parametrize("level", ["landlock", "host"])
async def test_dashboard_rejects_steps(tmp_path: Path, level: Level) -> None:
    """Steps can connect to the port, but they have no token and cannot request one."""
    with serve_fake_daemon(FakeDaemon(), tmp_path, dashboard=Dashboard("127.0.0.1:0", False)) as path:
        dashboard = Client(path).post("/v1/dashboard")
        script = f"""
        curl -s {dashboard["address"]}v1/status
        curl -s -H 'content-type: application/json' -d '{{"token": "guessed"}}' {dashboard["address"]}session
        curl -s -X POST --unix-socket {path} http://x/v1/dashboard
        """
        log = await run_script(make_harness(tmp_path, level), script)
    assert "this browser is not signed in" in log
    assert "this sign-in URL has expired or was already used" in log
    assert "job steps are not allowed to use the control socket" in log
    assert "coterie.status/1" not in log
    assert dashboard["url"].partition("#")[2] not in log


def make_abstract_client_command(name: str) -> str:
    """Return a command that connects to an abstract socket, whose name starts with a NUL byte."""
    return f"python3 -c 'import socket; socket.socket(socket.AF_UNIX).connect(chr(0) + \"{name}\")'"


@needs_landlock_scopes
@sandbox_levels
async def test_host_abstract_sockets_are_unreachable(tmp_path: Path, level: Level) -> None:
    name = f"coterie-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"\0{name}")
        listener.listen()
        log = await run_script(
            make_harness(tmp_path, level, network="shared"), f"if {make_abstract_client_command(name)}; then exit 1; fi"
        )
    assert "Operation not permitted" in log


@pytest.mark.slow
@sandbox_levels
async def test_abstract_sockets_work_within_a_job(tmp_path: Path, level: Level) -> None:
    """One step connects to a server that an earlier step left running."""
    name = f"coterie-test-{os.getpid()}"
    server = f"""
    import socket
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(chr(0) + "{name}")
    listener.listen()
    open("listening", "w").close()
    listener.accept()[0].sendall(b"x")
    """
    (directory := tmp_path / "scripts").mkdir()
    (directory / "server.py").write_text(textwrap.dedent(server))
    steps = f"""
- run: |
    python3 {directory}/server.py &
    until test -e listening; do sleep 0.01; done
- run: {make_abstract_client_command(name)}
"""
    harness = make_harness(tmp_path, level, shown=(directory,))
    assert (await harness.run_steps(steps)).status == "success", harness.log.text


@pytest.mark.slow
async def test_hidden_tmp_does_not_affect_the_private_tmp(tmp_path: Path) -> None:
    isolation = IsolationSettings("bwrap", hidden=(Path("/tmp"), tmp_path))
    harness = RunnerHarness(
        tmp_path, RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, isolation=isolation)
    )
    await run_script(harness, "touch /tmp/x")


@pytest.mark.slow
@pytest.mark.parametrize("by", ["label", "setting"])
async def test_offline_job_has_only_loopback(tmp_path: Path, by: str) -> None:
    harness = make_harness(tmp_path, "bwrap", network=by == "label")
    workflow = make_single_job_workflow(
        "- run: tail -n +3 /proc/net/dev; test -z \"$(tail -n +3 /proc/net/dev | grep -v ' lo:')\""
    )
    if by == "label":
        workflow = workflow.replace("runs-on: any", "runs-on: [any, offline]")
    result = await harness.run(harness.make_task(workflow))
    assert result.status == "success", harness.log.text


@pytest.mark.needs_sandbox
async def test_directory_inside_a_hidden_one_can_be_exposed(tmp_path: Path) -> None:
    tool = tmp_path / "tools" / "tool"
    tool.parent.mkdir()
    tool.write_text("a tool")
    script = f"cat {tool}; if echo x >{tool}; then exit 1; fi"
    assert "a tool" in await run_script(make_harness(tmp_path, "bwrap", shown=(tool.parent,)), script)


@pytest.mark.needs_sandbox
async def test_unusable_level_is_rejected_by_name(tmp_path: Path) -> None:
    harness = make_harness(tmp_path, "landlock", network=False)
    with pytest.raises(IsolationFailed, match="landlock is not available: it cannot block network access"):
        async with harness.jobs.prepare():
            raise AssertionError("expected IsolationFailed")


@pytest.mark.needs_sandbox
async def test_auto_falls_back_and_logs_the_reason(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.sandbox.isolation.probe._PROBE_COMMAND", ("/bin/sh", "-c", "test $PPID != 1"))
    harness = make_harness(tmp_path, "auto")
    await run_script(harness, "true")
    assert any(line.startswith("Isolation: landlock; bwrap is not available: ") for line in harness.log.lines)
    assert any(line.startswith("Weaker sandbox: jobs cannot install") and "Fix: " in line for line in harness.log.lines)


@pytest.mark.needs_sandbox
@pytest.mark.parametrize(
    ("level", "network", "is_reported"), [("auto", True, True), ("auto", "shared", False), ("bwrap", True, False)]
)
async def test_a_missing_private_network_is_reported_unless_it_was_chosen(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, level: str, network: object, is_reported: bool
) -> None:
    monkeypatch.setattr("coterie.sandbox.isolation.isolation.find_system_program", lambda *_: "")
    monkeypatch.setattr("coterie.sandbox.isolation.isolation.TUN_DEVICE", "/dev/null")
    monkeypatch.setattr("platform.freedesktop_os_release", lambda: {"ID": "fedora"})
    async with make_harness(tmp_path, level, network=network).jobs.prepare() as isolation:
        assert ("no private network" in isolation.loss) == is_reported
        assert (
            isolation.remedy.removeprefix("sudo ").startswith("dnf install slirp4netns nftables; then restart")
            == is_reported
        )


@pytest.mark.parametrize(
    ("subordinate", "has_dpkg", "loss", "remedy"),
    [
        ((), True, "no container engine", "subordinate IDs"),
        ((100_000, 100_000, 65_536), False, "cannot install packages", "coterie image set"),
        ((100_000, 100_000, 65_536), True, "", ""),
    ],
)
def test_what_an_ordinary_user_lacks_at_bwrap_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, subordinate: tuple, has_dpkg: bool, loss: str, remedy: str
) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setattr("coterie.sandbox.isolation.isolation.DPKG_STATUS", tmp_path / ("" if has_dpkg else "no"))
    confinement = Confinement("bwrap", slirp_program="slirp4netns", subordinate=subordinate)
    shortfalls = find_shortfalls(IsolationSettings("auto"), confinement, confinement)
    isolation = Isolation(confinement, requested="auto", shortfalls=shortfalls)
    assert (len(shortfalls), loss in isolation.loss, remedy in isolation.remedy) == (bool(loss), True, True)
    assert bool(isolation.for_image().loss) == (not subordinate)


@pytest.fixture
def no_sandbox(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate a machine on which neither namespaces nor Landlock work."""
    monkeypatch.setattr("coterie.sandbox.isolation.probe._PROBE_COMMAND", ("/bin/false",))


@pytest.mark.usefixtures("no_sandbox")
async def test_fallback_to_host_logs_a_warning_with_a_fix(tmp_path: Path) -> None:
    harness = make_harness(tmp_path, "auto")
    await run_script(harness, "true")
    assert any("have all the privileges of the user who runs coterie. Fix: " in line for line in harness.log.lines)


async def test_explicit_host_level_logs_no_warning(tmp_path: Path) -> None:
    harness = make_harness(tmp_path, "host")
    await run_script(harness, "true")
    assert not any("Fix: " in line for line in harness.log.lines)


@pytest.mark.slow
async def test_walled_selects_the_strongest_sandbox(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    await run_script(best := make_harness(tmp_path, "walled"), "true")
    assert "Isolation: bwrap" in best.log.lines
    monkeypatch.setattr("coterie.sandbox.isolation.probe._PROBE_COMMAND", ("/bin/sh", "-c", "test $PPID != 1"))
    await run_script(next_best := make_harness(tmp_path, "walled"), "true")
    assert any(line.startswith("Isolation: landlock; bwrap is not available: ") for line in next_best.log.lines)


@pytest.mark.needs_sandbox
@pytest.mark.usefixtures("no_sandbox")
async def test_walled_declines_jobs_if_no_sandbox_works(tmp_path: Path) -> None:
    harness = make_harness(tmp_path, "walled")
    async with harness.jobs.prepare() as isolation:
        assert not isolation.accepts_jobs
        assert "requires a sandbox, but none is available (bwrap: " in isolation.problem
        with pytest.raises(IsolationFailed):  # This exception releases the task.
            await harness.run(harness.make_task(make_single_job_workflow("- run: touch ran")))


@pytest.mark.needs_sandbox
@pytest.mark.parametrize("cgroup_file", ["/nonexistent/cgroup.procs", "/dev/full"])
async def test_later_sandbox_failure_releases_the_task(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cgroup_file: str
) -> None:
    harness = make_harness(tmp_path, "walled")
    async with harness.jobs.prepare():
        await harness.run_steps("- run: 'true'")  # an ordinary user's first job also probes the overlays
        broken_group = ControlGroup(procs_files=(cgroup_file,))
        monkeypatch.setattr(ControlGroups, "create_for_job", lambda *_: nullcontext(broken_group))
        assert (await harness.run_steps("- run: 'true'")).status == "success"  # its supervisor was prepared earlier
        with pytest.raises(IsolationFailed):
            await harness.run(harness.make_task(make_single_job_workflow("- run: touch ran")))


def run_sandboxed_as(user: int, confine: str, script: str, directory: Path) -> str:
    """Run a script in a sandbox created by `user` and return its output."""
    read_end, write_end = os.pipe()
    pid = os.fork()
    if pid == 0:  # pragma: no cover - another process
        try:
            os.dup2(write_end, 1)
            if user != os.geteuid():
                os.setgroups([])
            os.setresgid(user, user, user)
            os.setresuid(user, user, user)
            # Changing the user clears this flag, which makes root the owner of /proc/self.
            LIBC.prctl(PR_SET_DUMPABLE, 1, 0, 0, 0)
            job_dir, hidden = str(directory / "own"), [str(directory)]
            if confine == "bwrap":
                enter_sandbox(job_dir, f"{job_dir}/tmp", [], hidden, network=True, layers_dir=f"{directory}/layers")
            else:
                apply_landlock([job_dir], [], hidden)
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
def public_dir() -> Iterator[Path]:
    """A directory that all users can access, unlike pytest's temporary directories."""
    with TemporaryDirectory(dir="/tmp") as directory:
        os.chmod(directory, 0o755)
        yield Path(directory)


@pytest.mark.skipif(os.geteuid() != 0, reason="switching users requires root")
@sandbox_levels
def test_sandbox_works_for_an_unprivileged_user(public_dir: Path, level: Level) -> None:
    (public_dir / "key").write_text(SECRET)
    (public_dir / "key").chmod(0o644)
    job_dir = public_dir / "own"
    job_dir.mkdir(mode=0o777)
    job_dir.chmod(0o777)
    (job_dir / "tmp").mkdir()
    (job_dir / "tmp").chmod(0o777)
    (public_dir / "layers").mkdir()
    os.chown(public_dir / "layers", NOBODY, NOBODY)
    script = (
        f"id -u; cat {public_dir}/key; touch {job_dir}/x && ls {job_dir}/x | tail -c 2; grep CapEff /proc/self/status"
    )
    lines = run_sandboxed_as(NOBODY, level, script, public_dir).split()
    assert lines == [str(NOBODY), "x", "CapEff:", "0" * 16]


@pytest.mark.needs_sandbox
def test_signals_reach_no_process_outside_landlock(tmp_path: Path) -> None:
    script = f"kill -{signal.SIGCONT.value} {os.getpid()} && echo reached; kill -0 $$ && echo own"
    (tmp_path / "own").mkdir()
    assert run_sandboxed_as(os.geteuid(), "landlock", script, tmp_path).split() == ["own"]


def test_tools_under_tmp_are_visible(tmp_path: Path) -> None:
    """Coterie itself may be installed there for evaluation."""
    with TemporaryDirectory(dir="/tmp") as tools:
        assert f"{tools}/bin" in build_confinement(IsolationSettings(), tmp_path, f"{tools}/bin:/usr/bin").shown


def test_only_trusted_jobs_see_linked_programs_under_tmp(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with TemporaryDirectory(dir="/tmp") as name:
        root = Path(name)
        (root / "bin").mkdir()
        for directory, mode in {"tool": 0o755, "text": 0o644, "home": 0o755, "data": 0o755}.items():
            (root / directory).mkdir()
            (root / directory / "file").touch(mode)
            (root / "bin" / directory).symlink_to(f"../{directory}/file")
        (root / "alias").symlink_to("home")
        for link, target in {"directory": "../text", "dangling": "../none", "indirect": "../alias/file"}.items():
            (root / "bin" / link).symlink_to(target)
        monkeypatch.setenv("HOME", f"{root}/home")
        settings, path = IsolationSettings(hidden=(root / "data",)), f"{root}/missing:{root}/bin"
        trusted = set(build_confinement(settings, tmp_path, path).shown)
        strict = set(build_strict_confinement(settings, tmp_path, {"PATH": path}).shown)
    on_path = set(path.split(":"))
    assert {shown for shown in trusted - on_path if shown.startswith(name)} == {f"{root}/tool/file"}
    assert {shown for shown in strict - on_path if shown.startswith(name)} == set()


def test_home_is_hidden_for_a_user_without_a_passwd_entry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.geteuid", lambda: 2**31 - 9)
    monkeypatch.setenv("HOME", str(tmp_path))
    assert str(tmp_path) in build_confinement(IsolationSettings(), tmp_path, "").hidden


def test_the_lack_of_overlays_is_reported() -> None:
    working = Confinement("bwrap", slirp_program="slirp4netns", subordinate=(100_000, 100_000, 65_536))
    [(loss, remedy)] = find_shortfalls(IsolationSettings("auto"), working, Confinement(overlay_dirs=("/usr",))).items()
    assert ("cannot install packages" in loss, "data directory" in remedy) == (True, True)
