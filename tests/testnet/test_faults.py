"""Bad input and faults, against real daemons: one clear error each, nothing lost, nothing stuck."""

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
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from coterie.app.init_and_join import STORE_FILE, init_coterie, join
from coterie.client.calls.client import Document
from coterie_protocols.errors import UserError
from support.real_daemon import DaemonProcess, kill_on_exit, run_coterie, until

pytestmark = pytest.mark.daemons

EXIT_NOT_ALLOWED, EXIT_DISK = 4, 74
OTHER_USER = 12345
KILL_TIME_SEED = 1
QUICK = "on: push\njobs: {quick: {runs-on: ubuntu-latest, steps: [{run: echo done}]}}\n"


@pytest.fixture
def home(tmp_path: Path) -> Path:
    """A directory that belongs to a coterie of one."""
    init_coterie(tmp_path / "a", "home")
    return tmp_path / "a"


def flow(folder: Path, name: str, text: str) -> Path:
    path = folder / name
    path.write_text(text)
    return path


def sleeping(folder: Path, name: str, seconds: int = 600) -> tuple[Path, str]:
    """A workflow whose step sleeps, and the argument by which to find its process."""
    marker = f"{seconds}.{secrets.randbelow(10**9):09}"  # unique among concurrent test runs
    text = f"on: push\njobs: {{sleep: {{runs-on: ubuntu-latest, steps: [{{run: sleep {marker}}}]}}}}\n"
    return flow(folder, name, text), marker


def processes_with(argument: str) -> list[psutil.Process]:
    """Lists the processes that have the argument on their command line."""
    holders: list[psutil.Process] = []
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            if argument in process.cmdline():
                holders.append(process)
    return holders


@contextmanager
def tmpfs(path: Path, options: str) -> Generator[None]:
    """A small file system at `path`; skips where we may not mount."""
    path.mkdir()
    if os.geteuid() != 0 or subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", str(path)]).returncode:
        pytest.skip("needs the right to mount")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", str(path)], check=True)


# -- what is in the way ---------------------------------------------------------------------------------------------


def test_one_place_one_daemon(home: Path, tmp_path: Path) -> None:
    """Directory, control socket and port each belong to one daemon; who comes second is told, and harms nobody."""
    init_coterie(tmp_path / "b", "other")
    first, same = DaemonProcess(home), DaemonProcess(home)
    with kill_on_exit(first):
        status = first.start().wait_until_ready()
        port = int(status["addresses"][0].split("/")[4])
        with kill_on_exit(same):
            same.start().wait_for_exit().assert_error(2, "another daemon is using", f"pid {first.pid}")
        second = DaemonProcess(tmp_path / "b", listen=f"/ip4/127.0.0.1/tcp/{port}")
        with kill_on_exit(second):
            second.start().wait_for_exit().assert_error(2, f"/tcp/{port}", "Address already in use")
        thief = DaemonProcess(tmp_path / "b", options=("--socket", str(first.socket)))
        with kill_on_exit(thief):
            thief.start().wait_for_exit().assert_error(2, "another daemon is listening on", str(first.socket))
        _shout_at(first, port)
        assert first.client.status()["peer"] == status["peer"]
        first.assert_store_valid()

        # Killed, it leaves a socket that nobody answers; the next start takes its place, and the same port.
        first.stop(signal.SIGKILL)
        assert first.socket.exists()
        first.run_command("status").assert_error(69)
        assert first.start().wait_until_ready()["addresses"] == status["addresses"]
        assert first.stop().code == 0
        assert not first.socket.exists()

        # A port that the system chose is not worth dying for.
        with socket.socket() as taken:
            taken.bind(("127.0.0.1", port))
            taken.listen()
            assert first.start().wait_until_ready()["addresses"] != status["addresses"]
        assert first.stop(signal.SIGINT).code == 0


def _shout_at(daemon: DaemonProcess, port: int) -> None:
    """Garbage at both doors: bytes at random, halves of what is right, and more than anybody may send."""
    chance = random.Random(1)
    garbage = [chance.randbytes(size) for size in (1, 100, 5_000, 200_000)]
    garbage += [
        b"GET /v1/status HTTP/1.1\r\n",
        b"POST /v1/workflows HTTP/1.1\r\ncontent-length: 99\r\n\r\n{",
        b"\0" * 9,
    ]
    garbage += [b"\x13/multistream/1.0.0\n", b"\x13/multistream/1.0.0\n\x07/noise\n" + chance.randbytes(400)]
    garbage += [b"GET /" + b"a" * 100_000 + b" HTTP/1.1\r\n\r\n"]
    for data in garbage:
        for family, address in ((socket.AF_UNIX, str(daemon.socket)), (socket.AF_INET, ("127.0.0.1", port))):
            with socket.socket(family) as door, contextlib.suppress(ConnectionError):
                door.connect(address)
                door.settimeout(5)
                door.sendall(data)
    assert daemon.process is not None
    assert daemon.process.poll() is None


# -- the disk -------------------------------------------------------------------------------------------------------


def test_a_read_only_directory_is_told(tmp_path: Path) -> None:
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
def test_a_directory_of_another_user_is_told() -> None:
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


def test_a_full_disk_loses_nothing_that_was_acknowledged(tmp_path: Path) -> None:
    with tmpfs(tmp_path / "disk", "size=6m"):
        init_coterie(tmp_path / "disk" / "a", "home")
        one = DaemonProcess(tmp_path / "disk" / "a", options=("--slots", "0"))
        with kill_on_exit(one):
            one.start().wait_until_ready()
            ballast = tmp_path / "disk" / "ballast"
            ballast.write_bytes(bytes(4 * 1024 * 1024))
            submitted = _submit_until_it_is_full(one)
            cancelled = _cancel_until_it_ends(one, submitted)
            one.wait_for_exit().assert_error(EXIT_DISK, "no disk space left", STORE_FILE)
            ballast.unlink()
            one.start().wait_until_ready()
            for run in submitted:
                assert one.client.run(run)["status"] in (
                    ("cancelled",) if run in cancelled else ("queued", "cancelled")
                )
            one.assert_store_valid()
            one.client.submit(_request(QUICK))
            assert one.stop().code == 0


def _submit_until_it_is_full(one: DaemonProcess) -> list[str]:
    """The runs that were acknowledged before the daemon refused one, since its plan could not be kept."""
    submitted: list[str] = []
    for number in range(2_000):
        try:
            submitted.append(one.client.submit(_request(QUICK.replace("done", "x" * 8_000 + str(number))))["run"])
        except UserError as error:
            if "disk is full" in error.message:
                return submitted
            raise
    pytest.fail("the disk never was full")


def _cancel_until_it_ends(one: DaemonProcess, runs: list[str]) -> set[str]:
    """Fills what is left, and asks for small events. Returns the runs whose cancellation was acknowledged."""
    with contextlib.suppress(OSError), (one.data_dir / "rest").open("wb", buffering=0) as rest:
        while rest.write(bytes(4096)):
            pass
    cancelled: set[str] = set()
    for run in runs:
        try:
            one.client.cancel(run, "enough")
        except UserError:  # it ended instead of answering
            (one.data_dir / "rest").unlink()
            return cancelled
        cancelled.add(run)
    pytest.fail("the store never was full")


def _request(text: str) -> Document:
    return {"file": "ci.yml", "text": text, "event": "push"}


def test_a_damaged_store_is_told_at_the_start(home: Path) -> None:
    one = DaemonProcess(home)
    with kill_on_exit(one):
        one.start().wait_until_ready()
        for _ in range(3):
            one.client.submit(_request(QUICK))
        one.stop()
        sound = (home / STORE_FILE).read_bytes()
        with sqlite3.connect(home / STORE_FILE) as database:
            (data,) = database.execute("SELECT data FROM event WHERE position = 2").fetchone()
            changed = data[:-1] + bytes([data[-1] ^ 1])  # of the signature: it decodes all the same
            database.execute("UPDATE event SET data = ? WHERE position = 2", (changed,))
        database.close()
        one.start().wait_for_exit().assert_error(EXIT_DISK, STORE_FILE, "does not match its hash")
        (home / STORE_FILE).write_bytes(sound[:5_000])
        one.start().wait_for_exit().assert_error(EXIT_DISK, STORE_FILE)
        (home / STORE_FILE).write_bytes(sound)
        one.start().wait_until_ready()
        one.assert_store_valid()
        one.stop()


# -- sudden death ---------------------------------------------------------------------------------------------------


def test_killed_at_any_instant_it_loses_nothing_and_ends_what_it_began(home: Path, tmp_path: Path) -> None:
    text = """
on: push
jobs:
  a: {runs-on: ubuntu-latest, steps: [{run: sleep 0.3}]}
  b: {runs-on: ubuntu-latest, needs: a, steps: [{run: sleep 0.3}]}
  c: {runs-on: ubuntu-latest, needs: a, steps: [{run: sleep 0.3}]}
  d: {runs-on: ubuntu-latest, needs: [b, c], steps: [{run: echo end}]}
"""
    chance, one, acknowledged = random.Random(KILL_TIME_SEED), DaemonProcess(home), list[str]()
    sleeper, marker = sleeping(tmp_path, "sleep.yml")
    with kill_on_exit(one):
        for _ in range(2):
            one.start().wait_until_ready()
            acknowledged.append(one.client.submit(_request(text))["run"])
            time.sleep(chance.uniform(0, 0.8))
            one.stop(signal.SIGKILL)
        one.start().wait_until_ready()
        sleeping_run = one.submit(sleeper)
        until(lambda: processes_with(marker), bool, 20)
        one.stop(signal.SIGKILL)
        # No step outlives its daemon, even killed.
        until(lambda: processes_with(marker), lambda left: not left, 10)
        one.start().wait_until_ready()
        for run in acknowledged:
            assert one.wait_until_finished(run)["status"] == "success"
        again = one.wait_for_run(sleeping_run, lambda it: it["jobs"][0]["status"] == "running")
        assert again["jobs"][0]["attempt"] == 2
        assert one.run_command("workflow", "cancel", sleeping_run).code == 0
        assert one.wait_until_finished(sleeping_run)["status"] == "cancelled"
        until(lambda: processes_with(marker), lambda left: not left, 10)
        one.assert_store_valid()
        assert one.stop().code == 0


# -- several peers --------------------------------------------------------------------------------------------------


class Coterie:
    """A founder that runs nothing, and those who join it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        init_coterie(folder / "founder", "several")
        self.founder = DaemonProcess(folder / "founder", options=("--slots", "0"))
        self.all = [self.founder]
        self.founder.start().wait_until_ready()

    def newcomer(self, name: str, roles: list[str], *options: str) -> DaemonProcess:
        token = self.founder.client.invite({"roles": roles, "uses": 1, "valid_s": 600.0})["token"]
        join(self.folder / name, token, name, (), 2)
        daemon = DaemonProcess(self.folder / name, options=options)
        self.all.append(daemon)
        daemon.start().wait_until_ready()
        until(daemon.client.status, lambda it: it["connected"] == 1 + len(self.all) - 2, 20)
        return daemon


@pytest.fixture(scope="module")
def several(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Coterie]:
    """A founder without slots for the tests of this part; each brings its own workers and stops them."""
    coterie = Coterie(tmp_path_factory.mktemp("several"))
    try:
        yield coterie
    finally:
        for daemon in coterie.all:
            daemon.kill()


def test_an_observer_may_look_and_not_submit_and_a_worker_with_the_label_is_waited_for(
    several: Coterie, tmp_path: Path
) -> None:
    founder = several.founder
    observer = several.newcomer("observer", ["observe"])
    observer.run_command("workflow", "submit", flow(tmp_path, "ci.yml", QUICK)).assert_error(
        EXIT_NOT_ALLOWED, "does not have the `submit` role"
    )
    wanted = flow(tmp_path, "gpu.yml", QUICK.replace("ubuntu-latest", "[self-hosted, gpu]"))
    run = founder.submit(wanted)
    job = founder.wait_for_run(run, lambda it: it["jobs"][0]["reason"])["jobs"][0]
    assert (job["status"], job["reason"]) == ("queued", "no member offers the labels self-hosted, gpu")
    seen = until(lambda: _known(observer, run), bool, 20)
    assert seen["status"] == "queued"
    observer.run_command("workflow", "cancel", run).assert_error(EXIT_NOT_ALLOWED)
    worker = several.newcomer("gpu", ["work"], "--label", "gpu")
    ended = founder.wait_until_finished(run)
    assert (ended["status"], ended["jobs"][0]["peer"]) == ("success", worker.client.status()["peer"])
    until(lambda: _known(observer, run), lambda it: it and it["status"] == "success", 20)
    for daemon in (observer, worker):
        assert daemon.stop().code == 0
        several.all.remove(daemon)


def _known(daemon: DaemonProcess, run: str) -> Document | None:
    try:
        return daemon.client.run(run)
    except UserError:
        return None


@pytest.mark.nightly
def test_what_a_stopped_daemon_ran_is_finished_by_another(several: Coterie, tmp_path: Path) -> None:
    """SIGTERM in the middle of a step: the task is given back at once, not when its lease ends."""
    founder = several.founder
    workers = [several.newcomer(name, ["work"]) for name in ("one", "two")]
    sleeper, marker = sleeping(tmp_path, "sleep.yml")
    run = founder.submit(sleeper)
    job = founder.wait_for_run(run, lambda it: it["jobs"][0]["status"] == "running")["jobs"][0]
    until(lambda: processes_with(marker), bool, 20)
    holder = next(worker for worker in workers if worker.client.status()["peer"] == job["peer"])
    assert holder.stop().code == 0
    other = founder.wait_for_run(run, lambda it: it["jobs"][0]["attempt"] == 2)["jobs"][0]
    assert other["peer"] != job["peer"]
    until(lambda: processes_with(marker), bool, 20)
    assert founder.run_command("workflow", "cancel", run).code == 0
    assert founder.wait_until_finished(run)["status"] == "cancelled"
    until(lambda: processes_with(marker), lambda left: not left, 10)

    log = founder.run_command("workflow", "logs", run, "sleep")
    assert log.code == 0, log.stderr
    founder.assert_store_valid()
    for worker in workers:
        worker.kill()
        several.all.remove(worker)
    run = founder.submit(flow(tmp_path, "ci.yml", QUICK))
    founder.run_command("workflow", "logs", run, "quick").assert_error(5, "it has not started")
