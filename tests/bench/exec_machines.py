"""The machines of `bench exec`: a submitter without slots, and two machines that have one slot and one core each."""

import os
import re
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

import psutil

from bench.installations import Installation
from support.daemon_with_history import OFFLINE_SETTINGS
from support.real_daemon import START_S_MAX, DaemonProcess, kill_on_exit, make_isolated_env, until

SAMPLE_INTERVAL_S: Final = 0.5
IDLE_CORES_MAX: Final = 0.1
SETTLING_S_MAX: Final = 120.0


class Cost(NamedTuple):
    wall_s: float
    cpu_s: float


def measure_cost(work: Callable[[], object]) -> Cost:
    def read_cpu_s() -> float:
        times = psutil.cpu_times()
        return times.user + times.nice + times.system

    before = Cost(time.monotonic(), read_cpu_s())
    work()
    return Cost(time.monotonic() - before.wall_s, read_cpu_s() - before.cpu_s)


def run_command(directory: Path, *command: str | Path) -> Cost:
    """Run a command that must succeed, and discard its output."""

    def work() -> None:
        result = subprocess.run(
            command,
            cwd=directory,
            env=make_isolated_env(directory.parent / "home"),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            check=False,
        )
        assert result.returncode == 0, result.stderr.decode()

    return measure_cost(work)


@dataclass(frozen=True, slots=True)
class Machines:
    """Three daemons of one release, of which the first is the submitter. Commands run in `tree`."""

    installation: Installation
    daemons: list[DaemonProcess]
    tree: Path

    @property
    def exec_command(self) -> list[str | Path]:
        return [self.installation.python, "-m", "coterie.cli", "--socket", self.daemons[0].socket, "exec"]

    def exec(self, *arguments: str) -> Cost:
        self.settle()
        return run_command(self.tree, *self.exec_command, *arguments)

    def settle(self) -> None:
        """Wait for the work that follows a run, such as second copies, which would count toward the next one."""

        def measure_cores() -> float:
            before_s = self._read_cpu_s()
            time.sleep(SAMPLE_INTERVAL_S)
            return abs(self._read_cpu_s() - before_s) / SAMPLE_INTERVAL_S

        until(measure_cores, lambda cores: cores <= IDLE_CORES_MAX, SETTLING_S_MAX)

    def _read_cpu_s(self) -> float:
        total_s = 0.0
        for pid in (*(daemon.pid for daemon in self.daemons), *self._list_job_processes()):
            with suppress(psutil.NoSuchProcess):
                times = psutil.Process(pid).cpu_times()
                total_s += times.user + times.system
        return total_s

    def _list_job_processes(self) -> list[int]:
        return [child.pid for daemon in self.daemons for child in psutil.Process(daemon.pid).children(recursive=True)]

    def exec_with_peaks(self, *arguments: str) -> tuple[Cost, dict[str, float]]:
        """Also return the peak memory of each kind of process in MB. A daemon's is the peak since its start."""
        peaks_mb, has_ended = {"a job's largest process": 0.0}, threading.Event()

        def sample_jobs() -> None:
            while not has_ended.wait(SAMPLE_INTERVAL_S):
                largest_mb = max(map(_read_peak_mb, self._list_job_processes()), default=0.0)
                peaks_mb["a job's largest process"] = max(peaks_mb["a job's largest process"], largest_mb)

        self.settle()
        report, sampler = self.tree.with_name("peak"), threading.Thread(target=sample_jobs)
        sampler.start()
        try:
            cost = run_command(self.tree, "time", "-f", "%M", "-o", report, *self.exec_command, *arguments)
        finally:
            has_ended.set()
            sampler.join()
        peaks_mb["the client"] = int(report.read_text()) / 1000
        peaks_mb |= {f"the daemon {daemon.data_dir.name}": _read_peak_mb(daemon.pid) for daemon in self.daemons}
        return cost, peaks_mb


def _read_peak_mb(pid: int) -> float:
    """Return 0 for a process that has ended."""
    try:
        match = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    except (FileNotFoundError, ProcessLookupError):
        return 0.0
    return int(match[1]) / 1000 if match else 0.0


@contextmanager
def start_machines(installation: Installation, tree: Path) -> Iterator[Machines]:
    """Start a new coterie, which has run one command on each machine."""
    settings = {**OFFLINE_SETTINGS, "isolation": "bwrap", "container_engine": "none", "slots": 1}
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as directory:
        top, python = Path(directory), installation.python
        submitter = DaemonProcess(top / "submitter", settings={**settings, "slots": 0}, python=python)
        workers = [
            DaemonProcess(top / f"m{core}", wrapper=("taskset", "-c", str(core)), settings=settings, python=python)
            for core in sorted(os.sched_getaffinity(0))[:2]
        ]
        coterie, empty = (python, "-m", "coterie.cli"), top / "empty"
        empty.mkdir()
        run_command(empty, *coterie, "init", "--data-dir", submitter.data_dir)
        with kill_on_exit(submitter, *workers):
            submitter.start().wait_until_ready()
            for worker in workers:
                token = submitter.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
                run_command(empty, *coterie, "join", token, "--data-dir", worker.data_dir, "--slots", "1")
                worker.start()
            for daemon in (*workers, submitter):
                daemon.wait_until_ready()
                until(daemon.client.status, lambda status: status["connected"] == len(workers), START_S_MAX)
            machines = Machines(installation, [submitter, *workers], tree)
            for worker in workers:
                run_command(empty, *machines.exec_command, "--on", worker.client.status()["peer"], "true")
            yield machines
