"""Tests that real daemons report bad input and faults clearly, without losing data or hanging."""

import contextlib
import os
import random
import secrets
import signal
import socket
import sqlite3
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from coterie.app.init_and_join import STORE_FILE, init_coterie, join
from coterie.client.calls.client import Document
from coterie_protocols.errors import UserError
from support.real_daemon import DaemonProcess, kill_on_exit, run_coterie, until
from support.small_disk import fill_disk, tmpfs

pytestmark = pytest.mark.daemons

EXIT_NOT_ALLOWED, EXIT_DISK = 4, 74
OTHER_USER = 12345
KILL_TIME_SEED = 1
QUICK = "on: push\njobs: {quick: {runs-on: ubuntu-latest, steps: [{run: echo done}]}}\n"


@pytest.fixture
def home(tmp_path: Path) -> Path:
    """The data directory of a single-member coterie."""
    init_coterie(tmp_path / "a", "home")
    return tmp_path / "a"


def write_workflow(directory: Path, name: str, text: str) -> Path:
    path = directory / name
    path.write_text(text)
    return path


def write_sleeping_workflow(directory: Path, name: str, seconds: int = 600) -> tuple[Path, str]:
    """Write a workflow whose step sleeps. Return its path and an argument that identifies the sleeping process."""
    marker = f"{seconds}.{secrets.randbelow(10**9):09}"  # unique among concurrent test runs
    text = f"on: push\njobs: {{sleep: {{runs-on: ubuntu-latest, steps: [{{run: sleep {marker}}}]}}}}\n"
    return write_workflow(directory, name, text), marker


def find_processes(argument: str) -> list[psutil.Process]:
    """Return the processes that have `argument` on their command line."""
    matches: list[psutil.Process] = []
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            if argument in process.cmdline():
                matches.append(process)
    return matches


# -- resource conflicts --


def test_second_daemon_cannot_use_the_same_directory_socket_or_port(home: Path, tmp_path: Path) -> None:
    """The second daemon exits with an error and does not affect the first."""
    init_coterie(tmp_path / "b", "other")
    first, same_directory = DaemonProcess(home), DaemonProcess(home)
    with kill_on_exit(first):
        status = first.start().wait_until_ready()
        port = int(status["addresses"][0].split("/")[4])
        with kill_on_exit(same_directory):
            same_directory.start().wait_for_exit().assert_error(2, "another daemon is using", f"pid {first.pid}")
        second = DaemonProcess(tmp_path / "b", listen=f"/ip4/127.0.0.1/tcp/{port}")
        with kill_on_exit(second):
            second.start().wait_for_exit().assert_error(2, f"/tcp/{port}", "Address already in use")
        same_socket = DaemonProcess(tmp_path / "b", options=("--socket", str(first.socket)))
        with kill_on_exit(same_socket):
            same_socket.start().wait_for_exit().assert_error(2, "another daemon is listening on", str(first.socket))
        _send_garbage(first, port)
        assert first.client.status()["peer"] == status["peer"]
        first.assert_store_valid()

        # A killed daemon leaves a stale socket. The next start replaces it and reuses the port.
        first.stop(signal.SIGKILL)
        assert first.socket.exists()
        first.run_command("status").assert_error(69)
        assert first.start().wait_until_ready()["addresses"] == status["addresses"]
        assert first.stop().code == 0
        assert not first.socket.exists()

        # If an automatically chosen port is in use, the daemon picks another.
        with socket.socket() as taken:
            taken.bind(("127.0.0.1", port))
            taken.listen()
            assert first.start().wait_until_ready()["addresses"] != status["addresses"]
        assert first.stop(signal.SIGINT).code == 0


def _send_garbage(daemon: DaemonProcess, port: int) -> None:
    """Send random, truncated and oversized data to the control socket and the peer port."""
    rng = random.Random(1)
    garbage = [rng.randbytes(size) for size in (1, 100, 5_000, 200_000)]
    garbage += [
        b"GET /v1/status HTTP/1.1\r\n",
        b"POST /v1/workflows HTTP/1.1\r\ncontent-length: 99\r\n\r\n{",
        b"\0" * 9,
    ]
    garbage += [b"\x13/multistream/1.0.0\n", b"\x13/multistream/1.0.0\n\x07/noise\n" + rng.randbytes(400)]
    garbage += [b"GET /" + b"a" * 100_000 + b" HTTP/1.1\r\n\r\n"]
    for data in garbage:
        for family, address in ((socket.AF_UNIX, str(daemon.socket)), (socket.AF_INET, ("127.0.0.1", port))):
            with socket.socket(family) as connection, contextlib.suppress(ConnectionError):
                connection.connect(address)
                connection.settimeout(5)
                connection.sendall(data)
    assert daemon.process is not None
    assert daemon.process.poll() is None


# -- disk faults --


def test_read_only_directory_is_reported(tmp_path: Path) -> None:
    with tmpfs(tmp_path / "disk", "size=8m"):
        init_coterie(tmp_path / "disk" / "a", "home")
        subprocess.run(["mount", "-o", "remount,ro", str(tmp_path / "disk")], check=True)
        home = tmp_path / "disk" / "a"
        config = tmp_path / "config.yaml"
        config.write_text("{}")
        up = ("up", "--data-dir", home, "--socket", tmp_path / "s", "--config", config)
        for command in (up, ("init", "--data-dir", tmp_path / "disk" / "b")):
            run_coterie(*command).assert_error(EXIT_DISK, "read-only")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory to another user")
@pytest.mark.needs_tool("setpriv")
def test_directory_of_another_user_is_reported() -> None:
    """The daemon runs as the owner of the checkout, because other users may be unable to read the code or Python.

    It has no capabilities, so file permissions apply to it even if that owner is root.
    """
    owner = Path(__file__).stat()
    unprivileged = ("setpriv", f"--reuid={owner.st_uid}", f"--regid={owner.st_gid}", "--clear-groups")
    with tempfile.TemporaryDirectory() as directory:  # pytest's directories are accessible only to root
        data_dir = Path(directory) / "a"
        init_coterie(data_dir, "home")
        os.chown(directory, owner.st_uid, owner.st_gid)
        for path in (data_dir, *data_dir.rglob("*")):
            os.chown(path, OTHER_USER, OTHER_USER)
        daemon = DaemonProcess(data_dir, wrapper=(*unprivileged, "--bounding-set=-all", "--inh-caps=-all"))
        with kill_on_exit(daemon):
            daemon.start().wait_for_exit().assert_error(2, "not readable")


def test_full_disk_loses_no_acknowledged_writes(tmp_path: Path) -> None:
    with tmpfs(tmp_path / "disk", "size=6m"):
        init_coterie(tmp_path / "disk" / "a", "home")
        daemon = DaemonProcess(tmp_path / "disk" / "a", options=("--slots", "0"))
        with kill_on_exit(daemon):
            daemon.start().wait_until_ready()
            ballast = tmp_path / "disk" / "ballast"
            ballast.write_bytes(bytes(4 * 1024 * 1024))
            submitted = _submit_until_disk_full(daemon)
            cancelled = _cancel_until_daemon_exits(daemon, submitted)
            daemon.wait_for_exit().assert_error(EXIT_DISK, "no disk space left", STORE_FILE)
            ballast.unlink()
            daemon.start().wait_until_ready()
            for run in submitted:
                assert daemon.client.run(run)["status"] in (
                    ("cancelled",) if run in cancelled else ("queued", "cancelled")
                )
            daemon.assert_store_valid()
            daemon.client.submit(_make_request(QUICK))
            assert daemon.stop().code == 0


def _submit_until_disk_full(daemon: DaemonProcess) -> list[str]:
    """Submit runs until the daemon has no space to store a plan. Return the acknowledged runs."""
    submitted: list[str] = []
    for number in range(2_000):
        try:
            submitted.append(
                daemon.client.submit(_make_request(QUICK.replace("done", "x" * 8_000 + str(number))))["run"]
            )
        except UserError as error:
            if "disk is full" in error.message:
                return submitted
            raise
    pytest.fail("the disk never filled up")


def _cancel_until_daemon_exits(daemon: DaemonProcess, runs: list[str]) -> set[str]:
    """Fill the remaining space and cancel runs until the daemon exits. Return the acknowledged cancellations."""
    fill_disk(daemon.data_dir / "rest")
    cancelled: set[str] = set()
    for run in runs:
        try:
            daemon.client.cancel(run, "enough")
        except UserError:  # the daemon exited without responding
            (daemon.data_dir / "rest").unlink()
            return cancelled
        cancelled.add(run)
    pytest.fail("the store never filled up")


def _make_request(text: str) -> Document:
    return {"file": "ci.yml", "text": text, "event": "push"}


def test_corrupt_store_is_reported_at_startup(home: Path) -> None:
    daemon = DaemonProcess(home)
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        for _ in range(3):
            daemon.client.submit(_make_request(QUICK))
        daemon.stop()
        original = (home / STORE_FILE).read_bytes()
        with closing(sqlite3.connect(home / STORE_FILE)) as database, database:
            (data,) = database.execute("SELECT data FROM event WHERE position = 2").fetchone()
            changed = data[:-1] + bytes([data[-1] ^ 1])  # corrupts the signature or the end of the compressed stream
            database.execute("UPDATE event SET data = ? WHERE position = 2", (changed,))
        database.close()
        result = daemon.start().wait_for_exit()
        result.assert_error(EXIT_DISK, STORE_FILE)
        assert "does not match its hash" in result.stderr or "an event cannot be decompressed" in result.stderr
        (home / STORE_FILE).write_bytes(original[:5_000])
        daemon.start().wait_for_exit().assert_error(EXIT_DISK, STORE_FILE)
        (home / STORE_FILE).write_bytes(original)
        daemon.start().wait_until_ready()
        daemon.assert_store_valid()
        daemon.stop()


# -- crashes --


@pytest.mark.usefixtures("short_leases")
def test_killed_daemon_loses_no_runs_and_finishes_them_after_restart(home: Path, tmp_path: Path) -> None:
    text = """
on: push
jobs:
  a: {runs-on: ubuntu-latest, steps: [{run: sleep 0.3}]}
  b: {runs-on: ubuntu-latest, needs: a, steps: [{run: sleep 0.3}]}
  c: {runs-on: ubuntu-latest, needs: a, steps: [{run: sleep 0.3}]}
  d: {runs-on: ubuntu-latest, needs: [b, c], steps: [{run: echo end}]}
"""
    rng, daemon, acknowledged = random.Random(KILL_TIME_SEED), DaemonProcess(home), list[str]()
    sleeper, marker = write_sleeping_workflow(tmp_path, "sleep.yml")
    with kill_on_exit(daemon):
        for _ in range(2):
            daemon.start().wait_until_ready()
            acknowledged.append(daemon.client.submit(_make_request(text))["run"])
            time.sleep(rng.uniform(0, 0.8))
            daemon.stop(signal.SIGKILL)
        daemon.start().wait_until_ready()
        sleeping_run = daemon.submit(sleeper)
        until(lambda: find_processes(marker), bool, 20)
        daemon.stop(signal.SIGKILL)
        # Steps do not outlive their daemon, even after SIGKILL.
        until(lambda: find_processes(marker), lambda left: not left, 10)
        daemon.start().wait_until_ready()
        for run in acknowledged:
            assert daemon.wait_until_finished(run)["status"] == "success"
        restarted = daemon.wait_for_run(sleeping_run, lambda it: it["jobs"][0]["status"] == "running")
        assert restarted["jobs"][0]["attempt"] == 2
        assert daemon.run_command("workflow", "cancel", sleeping_run).code == 0
        assert daemon.wait_until_finished(sleeping_run)["status"] == "cancelled"
        until(lambda: find_processes(marker), lambda left: not left, 10)
        daemon.assert_store_valid()
        assert daemon.stop().code == 0


# -- multiple peers --


class Cluster:
    """A founder without slots, and the members that join it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        init_coterie(directory / "founder", "several")
        self.founder = DaemonProcess(directory / "founder", options=("--slots", "0"))
        self.all = [self.founder]
        self.founder.start().wait_until_ready()

    def add_member(self, name: str, roles: list[str], *options: str) -> DaemonProcess:
        token = self.founder.client.invite({"roles": roles, "uses": 1, "valid_s": 600.0})["token"]
        join(self.directory / name, token, name, (), 2)
        daemon = DaemonProcess(self.directory / name, options=options)
        self.all.append(daemon)
        daemon.start().wait_until_ready()
        until(daemon.client.status, lambda it: it["connected"] == 1 + len(self.all) - 2, 20)
        return daemon


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A shared founder without slots. Each test starts and stops its own workers."""
    coterie = Cluster(tmp_path_factory.mktemp("several"))
    try:
        yield coterie
    finally:
        for daemon in coterie.all:
            daemon.kill()


def test_observer_cannot_submit_and_job_waits_for_a_matching_label(cluster: Cluster, tmp_path: Path) -> None:
    founder = cluster.founder
    observer = cluster.add_member("observer", ["observe"])
    observer.run_command("workflow", "submit", write_workflow(tmp_path, "ci.yml", QUICK)).assert_error(
        EXIT_NOT_ALLOWED, "does not have the `submit` role"
    )
    gpu_workflow = write_workflow(tmp_path, "gpu.yml", QUICK.replace("ubuntu-latest", "[self-hosted, gpu]"))
    run = founder.submit(gpu_workflow)
    job = founder.wait_for_run(run, lambda it: it["jobs"][0]["reason"])["jobs"][0]
    assert (job["status"], job["reason"]) == ("queued", "no machine offers the labels self-hosted, gpu")
    seen = until(lambda: _find_run(observer, run), bool, 20)
    assert seen["status"] == "queued"
    observer.run_command("workflow", "cancel", run).assert_error(EXIT_NOT_ALLOWED)
    worker = cluster.add_member("gpu", ["work"], "--label", "gpu")
    finished = founder.wait_until_finished(run)
    assert (finished["status"], finished["jobs"][0]["peer"]) == ("success", worker.client.status()["peer"])
    until(lambda: _find_run(observer, run), lambda it: it and it["status"] == "success", 20)
    for daemon in (observer, worker):
        assert daemon.stop().code == 0
        cluster.all.remove(daemon)


def _find_run(daemon: DaemonProcess, run: str) -> Document | None:
    try:
        return daemon.client.run(run)
    except UserError:
        return None


def test_another_daemon_takes_over_the_job_of_a_stopped_daemon(cluster: Cluster, tmp_path: Path) -> None:
    """On SIGTERM during a step, the task is released immediately instead of when its lease expires."""
    founder = cluster.founder
    workers = [cluster.add_member(name, ["work"]) for name in ("one", "two")]
    sleeper, marker = write_sleeping_workflow(tmp_path, "sleep.yml")
    run = founder.submit(sleeper)
    job = founder.wait_for_run(run, lambda it: it["jobs"][0]["status"] == "running")["jobs"][0]
    until(lambda: find_processes(marker), bool, 20)
    holder = next(worker for worker in workers if worker.client.status()["peer"] == job["peer"])
    assert holder.stop().code == 0
    other = founder.wait_for_run(run, lambda it: it["jobs"][0]["attempt"] == 2)["jobs"][0]
    assert other["peer"] != job["peer"]
    until(lambda: find_processes(marker), bool, 20)
    assert founder.run_command("workflow", "cancel", run).code == 0
    assert founder.wait_until_finished(run)["status"] == "cancelled"
    until(lambda: find_processes(marker), lambda left: not left, 10)

    log = founder.run_command("workflow", "logs", run, "sleep")
    assert log.code == 0, log.stderr
    founder.assert_store_valid()
    for worker in workers:
        worker.kill()
        cluster.all.remove(worker)
    run = founder.submit(write_workflow(tmp_path, "ci.yml", QUICK))
    founder.run_command("workflow", "logs", run, "quick").assert_error(5, "it has not started")
