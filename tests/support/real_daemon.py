"""Real daemons for fault tests. Each runs `coterie up` in a separate process and is controlled through the CLI."""

import atexit
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from typing import IO, Any

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie.client.calls.client import Client, Document
from coterie.client.calls.connection import RequestRejected
from coterie_protocols.errors import UserError
from support.environment import NO_SOCKET
from support.preloaded import ForkedCommand
from support.tiers import require_marker

START_S_MAX = 90.0
STOP_S_MAX = 30.0
COMMAND_S_MAX = 90.0
POLL_INTERVAL_S = 0.05
POLL_INTERVAL_S_MAX = 0.25
_POLL_BACKOFF = 1.1
LOOPBACK = "/ip4/127.0.0.1/tcp/0"
SHORT_LEASE = {"lease_s": 3.0}
"""For tests of failover only. On a busy machine, a daemon can miss a renewal, and its job then starts again."""
SETTINGS = {
    "lease_s": 60.0,
    "presence_interval_s": 1.0,
    "stagger_s": 0.2,
    "grace_s": 1.0,
    "slots": 2,
    "isolation": "host",  # steps write to the test's directory
}


@dataclass(frozen=True, slots=True)
class ProcessResult:
    """The exit code and output of a finished process."""

    code: int
    stdout: str
    stderr: str

    def assert_error(self, code: int, *mentions: str) -> None:
        """Assert that the process exited with `code`, one error message and a hint, and without a traceback."""
        errors = [line for line in self.stderr.splitlines() if line.startswith("error:")]
        assert (self.code, len(errors)) == (code, 1), self.stderr
        assert "Traceback" not in self.stderr
        assert "hint:" in self.stderr
        for mention in mentions:
            assert mention in self.stderr


def make_isolated_env(home: Path) -> dict[str, str]:
    """Return an environment for test processes that is isolated from the user's own daemon, proxy and make."""
    removed = ("COTERIE_", "XDG_", "HTTPS_PROXY", "https_proxy", "MAKEFLAGS", "MAKELEVEL", "MFLAGS", "PYTEST_ADDOPTS")
    env = {name: value for name, value in os.environ.items() if not name.startswith(removed)}
    env["HOME"] = str(home)
    env["COTERIE_CONTAINER_ENGINE"] = os.environ.get("COTERIE_CONTAINER_ENGINE", "auto")  # see support/environment.py
    env["COTERIE_SOCKET"] = NO_SOCKET
    # An ordinary user's Podman finds the images and containers of the tests through these.
    for name in {"XDG_DATA_HOME", "XDG_RUNTIME_DIR"} & os.environ.keys():
        env[name] = os.environ[name]
    return env


def run_coterie(*arguments: str | Path, socket: Path | None = None, home: Path | None = None) -> ProcessResult:
    """Run a `coterie` command in a separate process."""
    home = home or _make_default_home()
    socket_options = ["--socket", str(socket)] if socket else []
    with TemporaryFile() as stdout, TemporaryFile() as stderr:
        command = ForkedCommand(
            [*socket_options, *map(str, arguments)], make_isolated_env(home), stdout.fileno(), stderr.fileno()
        )
        code = command.wait(COMMAND_S_MAX)
        return ProcessResult(code, _read_text(stdout), _read_text(stderr))


@cache
def _make_default_home() -> Path:
    """Without a home, commands would use the user's own state directory in /tmp."""
    directory = TemporaryDirectory(prefix="coterie-tests-")
    atexit.register(directory.cleanup)
    return Path(directory.name)


def _read_text(file: IO[bytes]) -> str:
    file.seek(0)
    return file.read().decode()


@dataclass(slots=True)
class DaemonProcess:
    """A `coterie up` process for a data directory. `wrapper` is an optional command prefix.

    An empty `listen` selects the default addresses, and is only for daemons in a network namespace of their own.
    """

    data_dir: Path
    listen: str = LOOPBACK
    wrapper: Sequence[str] = ()
    options: Sequence[str] = ()
    settings: Mapping[str, object] = field(default_factory=dict[str, object])
    process: "subprocess.Popen[bytes] | ForkedCommand | None" = None
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    python: Path | None = None
    """The interpreter of another installation."""
    _stderr: Path = field(default=Path())

    @property
    def socket(self) -> Path:
        """The path of the control socket."""
        return self.data_dir / "s"

    @property
    def client(self) -> Client:
        """A client for the control socket."""
        return Client(self.socket)

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    def start(self) -> "DaemonProcess":
        """Start the daemon without waiting for it to be ready."""
        require_marker("daemons", "starts a daemon")
        config = self.data_dir.parent / f"{self.data_dir.name}.yaml"
        listen = {"listen": [self.listen]} if self.listen else {}
        config.write_text(json.dumps({**SETTINGS, **listen, **self.settings}))
        command = ["up", "--data-dir", str(self.data_dir), "--socket", str(self.socket), "--config", str(config)]
        command += ["--name", self.data_dir.name, *self.options]
        env = {**make_isolated_env(self.data_dir.parent), **self.env}
        self._stderr = self.data_dir.parent / f"{self.data_dir.name}.log"
        with self._stderr.open("wb") as log:
            match self.wrapper:
                case () if self.python is None:
                    self.process = ForkedCommand(command, env, log.fileno(), log.fileno())
                case ("ip", "netns", "exec", network) if self.python is None:
                    self.process = ForkedCommand(command, env, log.fileno(), log.fileno(), network)
                case _:
                    wrapped = [*self.wrapper, self.python or sys.executable, "-m", "coterie.cli", *command]
                    self.process = subprocess.Popen(wrapped, stdout=log, stderr=log, env=env)
        return self

    def wait_until_ready(self) -> Document:
        """Wait until the daemon responds, and return its status."""
        return until(self._try_get_status, lambda status: status is not None, START_S_MAX) or {}

    def _try_get_status(self) -> Document | None:
        assert self.process is not None
        if self.process.poll() is not None:
            pytest.fail(f"the daemon exited: {self.wait_for_exit().stderr}")
        try:
            return self.client.status()
        except UserError:
            return None

    def stop(self, signal_number: signal.Signals = signal.SIGTERM) -> ProcessResult:
        """Send a signal and wait for the daemon to exit."""
        assert self.process is not None
        self.process.send_signal(signal_number)
        return self.wait_for_exit(STOP_S_MAX)

    def wait_for_exit(self, timeout_s: float = START_S_MAX) -> ProcessResult:
        """Wait for the daemon to exit, and return its exit code and output."""
        assert self.process is not None
        code = self.process.wait(timeout_s)
        return ProcessResult(code, "", self._stderr.read_text(errors="replace"))

    def run_command(self, *arguments: str | Path) -> ProcessResult:
        """Run a `coterie` command against this daemon."""
        return run_coterie(*arguments, socket=self.socket)

    def submit(self, file: Path) -> str:
        """Submit a workflow file and return the run ID."""
        result = self.run_command("workflow", "submit", file, "--json", "--no-source")
        assert result.code == 0, result.stderr
        run: str = json.loads(result.stdout)["run"]
        return run

    def wait_for_run(self, run: str, predicate: Callable[[Document], bool], timeout_s: float = 30.0) -> Document:
        """Wait until this daemon knows the run and the run satisfies `predicate`. Return the run."""

        def fetch_run() -> Document | None:
            try:
                return self.client.run(run)
            except RequestRejected as error:
                if error.code != "not-found":
                    raise
                return None

        result: Document = until(fetch_run, lambda document: document is not None and predicate(document), timeout_s)
        return result

    def wait_until_finished(self, run: str, timeout_s: float = 30.0) -> Document:
        """Wait until the run has finished, and return it."""
        return self.wait_for_run(run, lambda document: document["status"] not in ("queued", "running"), timeout_s)

    def assert_store_valid(self) -> None:
        """Assert that `coterie store verify` reports no problems."""
        result = self.run_command("store", "verify")
        assert result.code == 0, result.stdout + result.stderr

    def kill(self) -> None:
        """Kill the process if it is still running, and wait for it. Fail if it has survived a bug."""
        if self.process is not None and self.process.poll() is None:
            self.process.kill()
        if self.process is not None:
            self.process.wait()
            log = self._stderr.read_text(errors="replace") if self._stderr.is_file() else ""
            assert "failed with an internal error" not in log, log


class ThreeDaemonCluster:
    """A founder and two other members, all of which run jobs."""

    def __init__(self, directory: Path, **settings: object) -> None:
        init_coterie(directory / "one", "three")
        self._settings = settings
        self.daemons = [DaemonProcess(directory / "one", settings=settings)]
        try:
            self._start(directory)
        except BaseException:
            self.kill()
            raise

    def _start(self, directory: Path) -> None:
        self.founder.start().wait_until_ready()
        for name in ("two", "three"):
            self.add(directory / name, self.invite())
        for daemon in self.daemons:
            daemon.wait_until_ready()
        for daemon in self.daemons:
            until(daemon.client.status, lambda document: document["connected"] == 2, START_S_MAX)

    def invite(self) -> str:
        return self.founder.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]

    def add(self, data_dir: Path, token: str, **settings: object) -> DaemonProcess:
        """Start a new member, which has the name of its directory. `settings` override those of the cluster."""
        join(data_dir, token, data_dir.name, (), 2)
        self.daemons.append(DaemonProcess(data_dir, settings=self._settings | settings).start())
        return self.daemons[-1]

    @property
    def founder(self) -> DaemonProcess:
        return self.daemons[0]

    def find_job_daemon(self, run: Document, job: str) -> DaemonProcess:
        """Return the daemon that is running or ran a job."""
        peer = next(entry["peer"] for entry in run["jobs"] if entry["id"] == job)
        return next(daemon for daemon in self.daemons if daemon.client.status()["peer"] == peer)

    def kill(self) -> None:
        """Kill all daemons."""
        with kill_on_exit(*self.daemons):
            pass


@contextmanager
def kill_on_exit(*processes: DaemonProcess) -> Generator[None]:
    """Kill the daemons when the context exits."""
    with ExitStack() as stack:
        for process in reversed(processes):
            stack.callback(process.kill)
        yield


def until(fetch: Callable[[], Any], predicate: Callable[[Any], bool], timeout_s: float) -> Any:
    """Call `fetch` until its result satisfies `predicate`, and return that result.

    Polling is necessary because the state is in another process. Long waits poll less often, because each poll costs
    both processes several milliseconds of CPU time.
    """
    deadline, interval_s = time.monotonic() + timeout_s, POLL_INTERVAL_S
    while not predicate(value := fetch()):
        if time.monotonic() > deadline:
            pytest.fail(f"timed out after {timeout_s:g} s; last value: {value}")
        time.sleep(interval_s)
        interval_s = min(interval_s * _POLL_BACKOFF, POLL_INTERVAL_S_MAX)
    return value
