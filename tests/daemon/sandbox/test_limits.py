"""Tests that a step cannot exceed its resource limits, and that the failure names the limit."""

import mmap
import os
import shlex
import sys
import time
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation.control_groups import ControlGroup, ControlGroups
from coterie.sandbox.isolation.isolation import IsolationSettings, ResourceLimits
from coterie.sandbox.processes import limits as enforcement
from coterie.sandbox.processes.limits import measure_tree
from coterie.sandbox.processes.process_calls import open_memfd
from coterie.sandbox.processes.shared_memory import (
    HostMemoryTracker,
    SharedMemory,
    get_shm_identity,
    read_segment_sizes,
)
from coterie_protocols.scheduling.tasks.step_records import decode_steps_untrusted
from support.runner_harness import SHORT_GRACE, RunnerHarness, is_alive, make_single_job_workflow, wait_for_number

MIB = 1024**2
LIMITS = ResourceLimits(memory=150 * MIB, processes=40, disk=20 * MIB, files=100)
host_and_bwrap = pytest.mark.parametrize("level", ["host", "bwrap"])
PYTHON = sys.executable


def make_harness(directory: Path, level: str, limits: ResourceLimits = LIMITS) -> RunnerHarness:
    """Return a runner harness with low resource limits."""
    isolation = IsolationSettings(level)
    env = filter_environment(os.environ)
    return RunnerHarness(directory, RunnerSettings(env=env, grace=SHORT_GRACE, isolation=isolation, job_limits=limits))


async def run_until_failure(harness: RunnerHarness, script: str) -> str:
    """Run a step that must fail and return the reason. A cleanup step must still run afterwards."""
    steps = "- run: |\n" + "".join(f"    {line}\n" for line in script.strip().splitlines())
    result = await harness.run(
        harness.make_task(make_single_job_workflow(steps + "- run: echo cleared up\n  if: always()\n")), seconds=30
    )
    assert result.status == "failure", harness.log.text
    assert "cleared up" in harness.log.lines
    return result.reason


@pytest.mark.slow
@host_and_bwrap
async def test_process_limit_stops_a_fork_bomb(tmp_path: Path, level: str) -> None:
    reason = await run_until_failure(make_harness(tmp_path, level), "for i in $(seq 100); do sleep 60 & done; wait")
    assert "its limit of 40 concurrent processes (job_processes)" in reason


@pytest.mark.needs_sandbox
@host_and_bwrap
async def test_each_step_records_its_usage(tmp_path: Path, level: str) -> None:
    harness = make_harness(tmp_path, level)
    steps = f"- run: {PYTHON} -c 'x = b\"x\" * {100 * MIB}'\n- run: 'true'\n"
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)), seconds=30)
    assert result.steps is not None
    large, small = decode_steps_untrusted(harness.blobs.read_bytes(result.steps))[0].steps
    assert small.peak_memory < 100 * MIB <= large.peak_memory
    assert large.cpu_ms > 0


def test_expensive_peak_samples_are_rare_and_do_not_delay_the_memory_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    job = SimpleNamespace(now=0.0, cpu_s=0.0, used=MIB)

    def measure(pid: int, exact: bool) -> int:
        job.cpu_s += 0.1 * exact
        return job.used if exact else 2 * job.used  # the estimate counts shared pages repeatedly

    monkeypatch.setattr(enforcement, "time", SimpleNamespace(monotonic=lambda: job.now, process_time=lambda: job.cpu_s))
    monkeypatch.setattr(enforcement, "list_descendants", lambda: [os.getpid()])
    monkeypatch.setattr(enforcement, "measure_process_memory", measure)
    enforcer = enforcement.LimitEnforcer([], 1024 * MIB, 0, 0, 0, [], [])
    for _ in range(205):
        job.now += enforcement.POLL_INTERVAL_S
        assert enforcer.check_limits() == ""
    assert 0.01 < job.cpu_s / job.now < 0.025
    job.used = 2048 * MIB
    assert "job_memory" in enforcer.check_limits()
    assert enforcer.take_peak_memory() >= MIB


@pytest.mark.slow
@host_and_bwrap
async def test_memory_limit_is_enforced(tmp_path: Path, level: str) -> None:
    hog = f"{PYTHON} -c 'x = bytearray(300_000_000); import time; time.sleep(60)'"
    assert "The job exceeded its memory limit of 150 MiB (job_memory)." in await run_until_failure(
        make_harness(tmp_path, level), hog
    )


SEGMENT = "import ctypes; ctypes.CDLL(None).shmget(0, 4096, 0o1600)"
PERSISTENT_SEGMENT = f"""{PYTHON} - <<'END'
import ctypes; libc = ctypes.CDLL(None); libc.shmat.restype = ctypes.c_void_p
ctypes.memset(ctypes.c_void_p(libc.shmat(libc.shmget(0, 200_000_000, 0o1600), None, 0)), 1, 200_000_000)
END"""
PERSISTENT_FILE = f"""head -c 80000000 /dev/zero >/dev/shm/x
{PYTHON} -c 'x = bytearray(100_000_000); import time; time.sleep(60)'"""
PRIVATE_SHM_LEVELS = ["bwrap", "landlock"] if os.geteuid() == 0 else ["bwrap"]
SHARED = {
    "a mapping": "import mmap; handle = mmap.mmap(-1, SIZE); handle[:] = bytes(SIZE)",
    "a memfd": "import ctypes, os; os.write(ctypes.CDLL(None).memfd_create(b'x', 0), bytes(SIZE))",
    "an unlinked file": """
import tempfile; handle = tempfile.TemporaryFile(dir='/dev/shm'); handle.write(bytes(80_000_000))
more = bytearray(SIZE // 2)""",
    "a file": """
import os; handle = open(f'/dev/shm/coterie-test-{os.getpid()}', 'wb', 0); handle.write(bytes(80_000_000))
more = bytearray(SIZE // 2)""",
    "a segment": """
import ctypes; libc = ctypes.CDLL(None); libc.shmat.restype = ctypes.c_void_p
id = libc.shmget(0, SIZE, 0o1600); place = libc.shmat(id, None, 0)
libc.shmctl(id, 0, None)  # removed when the last process detaches
ctypes.memset(ctypes.c_void_p(place), 1, SIZE)""",
}


@pytest.fixture
def no_groups(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable cgroups, so that the supervisor has to enforce the memory limit."""
    monkeypatch.setattr(ControlGroups, "create_for_job", lambda *_: nullcontext(ControlGroup()))


@pytest.mark.slow
@pytest.mark.usefixtures("no_groups")
@pytest.mark.parametrize("level", ["host", "landlock", "bwrap"])
@pytest.mark.parametrize("kind", SHARED)
async def test_shared_memory_counts(tmp_path: Path, level: str, kind: str) -> None:
    hog = f"{PYTHON} - <<'END'\nSIZE = 200_000_000\n{SHARED[kind]}\nimport time; time.sleep(60)\nEND"
    reason = await run_until_failure(make_harness(tmp_path, level, ResourceLimits(memory=150 * MIB)), hog)
    assert "The job exceeded its memory limit of 150 MiB (job_memory)." in reason


CONCEALMENTS = {
    "it denies tracing": "libc.prctl(4, 0); hog()  # PR_SET_DUMPABLE",
    "its main thread has exited": "threading.Thread(target=hog).start(); libc.pthread_exit(None)",
    # A mount point can be renamed from a namespace in which nothing is mounted on it.
    "it has renamed /proc": """
root = os.open("/", os.O_PATH)
assert libc.unshare(0x10020000) == libc.mount(b"", b"/tmp", b"tmpfs", 0, None) == 0  # CLONE_NEWUSER | CLONE_NEWNS
os.chdir("/tmp")
assert libc.pivot_root(b".", b".") == libc.umount2(b".", 2) == 0  # MNT_DETACH
os.rename("proc", "moved", src_dir_fd=root, dst_dir_fd=root)
os.mkdir("proc", dir_fd=root)
hog()""",
}


@pytest.mark.system
@pytest.mark.usefixtures("no_groups")
@pytest.mark.parametrize("kind", CONCEALMENTS)
async def test_a_concealed_process_counts_toward_the_memory_limit(tmp_path: Path, kind: str) -> None:
    if "/proc" in kind and os.geteuid() != 0:
        pytest.skip("only root's jobs have a writable root directory without a skeleton")
    definitions = "libc = ctypes.CDLL(None)\ndef hog(): data = b'x' * 200_000_000; time.sleep(10)"
    script = f"{PYTHON} - <<'END'\nimport ctypes, os, threading, time\n{definitions}\n{CONCEALMENTS[kind]}\nEND"
    reason = await run_until_failure(make_harness(tmp_path, "bwrap", ResourceLimits(memory=150 * MIB)), script)
    assert "The job exceeded its memory limit of 150 MiB (job_memory)." in reason


@pytest.mark.slow
@pytest.mark.usefixtures("no_groups")
@pytest.mark.parametrize("level", PRIVATE_SHM_LEVELS)
@pytest.mark.parametrize("hog", [PERSISTENT_FILE, PERSISTENT_SEGMENT])
async def test_unattached_shared_memory_counts(tmp_path: Path, level: str, hog: str) -> None:
    reason = await run_until_failure(
        make_harness(tmp_path, level, ResourceLimits(memory=150 * MIB)), f"{hog}\nsleep 60"
    )
    assert "The job exceeded its memory limit of 150 MiB (job_memory)." in reason


@pytest.mark.slow
@pytest.mark.parametrize("level", PRIVATE_SHM_LEVELS)
async def test_shm_size_leaves_memory_for_processes(tmp_path: Path, level: str) -> None:
    """Otherwise a kernel that counts these files towards the limit would kill the supervisor."""
    harness = make_harness(tmp_path, level, ResourceLimits(memory=150 * MIB))
    script = "if head -c 200000000 /dev/zero >/dev/shm/x; then exit 1; fi; stat -c %s /dev/shm/x"
    assert (await harness.run_steps(f"- run: {script}")).status == "success", harness.log.text
    assert harness.log.lines[-1] == str(86 * MIB)


@pytest.mark.slow
@pytest.mark.usefixtures("no_groups")
@pytest.mark.parametrize("level", PRIVATE_SHM_LEVELS)
async def test_private_shared_memory_is_removed_after_the_job(tmp_path: Path, level: str) -> None:
    harness = make_harness(tmp_path, level)
    script = f"ls -A /dev/shm; tail -n +2 /proc/sysvipc/shm; echo x >/dev/shm/x; {PYTHON} -c '{SEGMENT}'"
    for _ in range(2):
        assert (await harness.run_steps(f"- run: |\n    echo begin; {script}; echo end")).status == "success"
        assert harness.log.lines[-2:] == ["begin", "end"]


HOST_SHM_LEVELS = ["host"] if os.geteuid() == 0 else ["host", "landlock"]


@pytest.mark.system
@pytest.mark.parametrize("level", HOST_SHM_LEVELS)
async def test_host_shared_memory_of_a_job_is_removed_after_it(tmp_path: Path, level: str) -> None:
    name = f"coterie-test-{os.getpid()}"
    script = f"""- run: |
    {PYTHON} - <<'END' &
    import ctypes, time
    handle = open("/dev/shm/{name}", "w")
    print("segment", ctypes.CDLL(None).shmget(0, 4096, 0o1600), flush=True)
    open("ready", "w").close()
    time.sleep(60)
    END
    until test -e ready; do sleep 0.01; done"""
    harness = make_harness(tmp_path, level)
    assert (await harness.run_steps(script)).status == "success", harness.log.text
    [segment] = [int(line.split()[1]) for line in harness.log.lines if line.startswith("segment ")]
    assert name not in os.listdir("/dev/shm")
    assert segment not in read_segment_sizes()


def test_foreign_shm_files_are_not_attributed_to_the_job(tmp_path: Path) -> None:
    """This process acts as both the job, which writes to a newly created file, and the unrelated processes."""
    tracker = HostMemoryTracker()
    own, others, read = (Path(f"/dev/shm/coterie-test-{os.getpid()}-{name}") for name in ("own", "others", "read"))
    try:
        others.write_text("x")
        read.write_text("x")
        with own.open("w"), read.open():
            tracker.poll([os.getpid()])
            with others.open("w"):  # The file is no longer new.
                tracker.poll([os.getpid()])
            tracker.remove()
            assert own.exists(), "the file is still open"
        tracker.remove()
        assert [path.exists() for path in (own, others, read)] == [False, True, True]
    finally:
        for path in (own, others, read):
            path.unlink(missing_ok=True)


def test_a_shm_file_can_disappear_while_it_is_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    tracker, file, lstat = HostMemoryTracker(), Path(f"/dev/shm/coterie-test-{os.getpid()}-brief"), os.lstat

    def lstat_and_remove(path: str) -> os.stat_result:
        status = lstat(path)
        file.unlink(missing_ok=True)
        return status

    try:
        with file.open("w"):
            tracker.poll([os.getpid()])
        identity = file.stat().st_dev, file.stat().st_ino
        with monkeypatch.context() as patch:
            patch.setattr(os, "lstat", lstat_and_remove)
            assert identity in tracker.measure(0)
        assert identity not in tracker.measure(0)
    finally:
        file.unlink(missing_ok=True)


@pytest.mark.slow
async def test_host_shared_memory_is_never_removed(tmp_path: Path) -> None:
    """The private /dev/shm of a job simulates that of the host."""
    script = f"""{PYTHON} - <<'END'
    import os, sys
    sys.path[:] = {sys.path}
    from coterie.sandbox.processes.shared_memory import SharedMemory, get_shm_identity
    {SEGMENT}
    os.mkdir("/dev/shm/folder")
    open("/dev/shm/folder/file", "w").close()
    def left(): return os.path.exists("/dev/shm/folder/file"), len(open("/proc/sysvipc/shm").readlines()) - 1
    SharedMemory(get_shm_identity()).clear()
    print("of the machine:", left())
    SharedMemory((0, "another")).clear()
    print("of the job:", left())
    END"""
    harness = make_harness(tmp_path, "bwrap")
    assert (await harness.run_steps(f"- run: |\n    {script}")).status == "success", harness.log.text
    assert harness.log.lines[-2:] == ["of the machine: (True, 1)", "of the job: (False, 0)"]


def test_shared_memory_that_is_mapped_and_open_counts_once() -> None:
    processes = [os.getpid()]
    shared = SharedMemory(get_shm_identity())
    before = shared.measure_files(processes)
    file = open_memfd()
    os.truncate(file, 8 * MIB)
    with mmap.mmap(file, 8 * MIB) as mapping:
        mapping[:] = bytes(8 * MIB)
        sizes = shared.measure_files(processes)
        assert sum(sizes.values()) - sum(before.values()) == 8 * MIB
        assert shared.measure_mappings(os.getpid(), sizes) == shared.measure_mappings(os.getpid(), before) - 8 * MIB
    os.close(file)


@pytest.mark.slow
async def test_memory_shared_by_forks_counts_once(tmp_path: Path) -> None:
    script = "import os, time; x = bytearray(60_000_000); [os.fork() for _ in range(2)]; time.sleep(1.5)"
    result = await make_harness(tmp_path, "host").run_steps(f"- run: {PYTHON} -c '{script}'")
    assert result.status == "success", result.reason


@pytest.mark.needs_sandbox
@host_and_bwrap
async def test_file_size_limit_is_enforced(tmp_path: Path, level: str) -> None:
    reason = await run_until_failure(make_harness(tmp_path, level), "yes >file")
    assert "The job wrote a file larger than its disk limit of 20 MiB" in reason
    assert "job_disk" in reason


@pytest.mark.slow
@host_and_bwrap
@pytest.mark.parametrize("where", ["$PWD", "$TMPDIR", "$HOME"])
async def test_disk_limit_covers_many_files(tmp_path: Path, level: str, where: str) -> None:
    script = f"i=0; while :; do i=$((i+1)); head -c 3000000 /dev/zero >{where}/$i; done"
    assert "exceeded its disk limit of 20 MiB (job_disk)" in await run_until_failure(
        make_harness(tmp_path, level), script
    )


@pytest.mark.slow
@host_and_bwrap
async def test_unlinked_files_count(tmp_path: Path, level: str) -> None:
    hog = "import tempfile, time; files = [tempfile.TemporaryFile(buffering=0) for _ in range(20)]; "
    hog += "[file.write(bytes(3_000_000)) for file in files]; time.sleep(60)"
    reason = await run_until_failure(make_harness(tmp_path, level), f"{PYTHON} -c {shlex.quote(hog)}")
    assert "exceeded its disk limit of 20 MiB (job_disk)" in reason


@pytest.mark.slow
async def test_a_private_tmp_counts(tmp_path: Path) -> None:
    script = "i=0; while :; do i=$((i+1)); head -c 3000000 /dev/zero >/tmp/$i; done"
    assert "(job_disk)" in await run_until_failure(make_harness(tmp_path, "bwrap"), script)


@pytest.mark.slow
async def test_thousands_of_empty_files_count_and_are_removed(tmp_path: Path) -> None:
    script = f"{PYTHON} -c 'for n in range(5_000): open(str(n), \"w\").close()'; sleep 60"
    assert "(job_disk)" in await run_until_failure(make_harness(tmp_path, "host", ResourceLimits(disk=2 * MIB)), script)
    assert not os.listdir(tmp_path / "work")


@pytest.mark.needs_sandbox
async def test_open_files_and_core_dumps(tmp_path: Path) -> None:
    harness = make_harness(tmp_path, "bwrap")
    assert (await harness.run_steps("- run: ulimit -n; ulimit -c")).status == "success"
    assert harness.log.lines[-2:] == ["100", "0"]


@pytest.mark.slow
@host_and_bwrap
async def test_timeout_kills_a_stopped_step(tmp_path: Path, level: str) -> None:
    harness = make_harness(tmp_path, level)
    started_at = time.monotonic()
    result = await harness.run_steps("- run: kill -STOP $$\n  timeout-minutes: 0.01")
    assert "timed out" in result.reason
    assert time.monotonic() - started_at < 60


@pytest.mark.slow
async def test_timeout_kills_a_step_that_stopped_its_supervisor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coterie.sandbox.processes.client.KILL_REPLY_S_MAX", 0.3)
    monkeypatch.setattr("coterie.sandbox.isolation.supervisors.EXIT_S_MAX", 0.3)
    script = f"echo $$ >{tmp_path}/pid; kill -STOP $PPID; while :; do sleep 1; done"
    harness = make_harness(tmp_path, "host")
    result = await harness.run_steps(f"- run: {script}\n  timeout-minutes: 0.01")
    assert "timed out" in result.reason
    assert not is_alive(await wait_for_number(tmp_path / "pid"))


@pytest.mark.slow
@host_and_bwrap
async def test_step_that_closes_its_output_is_still_awaited(tmp_path: Path, level: str) -> None:
    harness = make_harness(tmp_path, level)
    with trio.fail_after(10):
        result = await harness.run_steps("- run: exec >&- 2>&-; sleep 0.2; exit 3")
    assert "exit code 3" in result.reason


@pytest.mark.needs_sandbox
@host_and_bwrap
async def test_jobs_with_a_cpu_limit_use_different_cpus(tmp_path: Path, level: str) -> None:
    harness, masks = make_harness(tmp_path, level, ResourceLimits(cpus=1)), set()
    async with harness.jobs.prepare():
        for _ in range(2):
            await harness.run_steps("- run: grep Cpus_allowed_list /proc/self/status")
            masks.add(harness.log.lines[-1])
    assert len(masks) == min(2, len(os.sched_getaffinity(0)))


@pytest.mark.needs_sandbox
@host_and_bwrap
async def test_cpu_limit_is_enforced(tmp_path: Path, level: str) -> None:
    harness = make_harness(tmp_path, level, ResourceLimits(cpus=1))
    assert (await harness.run_steps("- run: nproc")).status == "success"
    assert harness.log.lines[-1] == "1"


def test_hard_links_count_once(tmp_path) -> None:
    (tmp_path / "file").write_bytes(os.urandom(2**20))
    for name in "abc":
        (tmp_path / name).hardlink_to(tmp_path / "file")
    assert measure_tree(str(tmp_path)) // 2**20 == 1
