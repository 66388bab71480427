"""Real daemons for fault tests. Each runs `coterie up` in a separate process and is controlled through the CLI."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any

import pytest

from coterie.app.founding import found, join
from coterie.client.calls.client import Client, Document
from coterie.client.calls.connection import Refused
from coterie_protocols.errors import UserError
from support.preloaded import Command

START_S_MAX = 90.0
STOP_S_MAX = 30.0
COMMAND_S_MAX = 90.0
LOOK_S = 0.05
LOOPBACK = "/ip4/127.0.0.1/tcp/0"
SETTINGS = {
    # Short enough to observe a failover, but long enough to renew leases on a machine that is busy with other tests.
    "lease_s": 3.0,
    "presence_interval_s": 1.0,
    "stagger_s": 0.2,
    "grace_s": 1.0,
    "slots": 2,
    "isolation": "host",  # steps write to the test's directory
}


@dataclass(frozen=True, slots=True)
class Ended:
    """The exit code and output of a finished process."""

    code: int
    stdout: str
    stderr: str

    def refused(self, code: int, *mentions: str) -> None:
        """Assert that the process exited with `code`, one error message and a hint, and without a traceback."""
        errors = [line for line in self.stderr.splitlines() if line.startswith("error:")]
        assert (self.code, len(errors)) == (code, 1), self.stderr
        assert "Traceback" not in self.stderr
        assert "hint:" in self.stderr
        for mention in mentions:
            assert mention in self.stderr


def environment(home: Path) -> dict[str, str]:
    """Return an environment for test processes that is isolated from the user's own daemon."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("COTERIE_", "XDG_"))}
    return {**inherited, "HOME": str(home)}


def coterie(*arguments: str | Path, socket: Path | None = None, home: Path = Path("/nonexistent")) -> Ended:
    """Run a `coterie` command in a separate process."""
    socket_options = ["--socket", str(socket)] if socket else []
    with TemporaryFile() as stdout, TemporaryFile() as stderr:
        command = Command([*socket_options, *map(str, arguments)], environment(home), stdout.fileno(), stderr.fileno())
        code = command.wait(COMMAND_S_MAX)
        return Ended(code, _text(stdout), _text(stderr))


def _text(file: IO[bytes]) -> str:
    file.seek(0)
    return file.read().decode()


@dataclass(slots=True)
class Daemon:
    """A `coterie up` process for a data directory. `wrapper` is an optional command prefix."""

    data_dir: Path
    listen: str = LOOPBACK
    wrapped_in: Sequence[str] = ()
    options: Sequence[str] = ()
    settings: Mapping[str, object] = field(default_factory=dict[str, object])
    process: "subprocess.Popen[bytes] | Command | None" = None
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

    def start(self) -> "Daemon":
        """Start the daemon without waiting for it to be ready."""
        config = self.data_dir.parent / f"{self.data_dir.name}.yaml"
        config.write_text(json.dumps({**SETTINGS, "listen": [self.listen], **self.settings}))
        command = ["up", "--data-dir", str(self.data_dir), "--socket", str(self.socket), "--config", str(config)]
        command += ["--name", self.data_dir.name, *self.options]
        env = environment(self.data_dir.parent)
        self._stderr = self.data_dir.parent / f"{self.data_dir.name}.log"
        with self._stderr.open("wb") as log:
            if self.wrapped_in:
                wrapped = [*self.wrapped_in, sys.executable, "-m", "coterie.cli", *command]
                self.process = subprocess.Popen(wrapped, stdout=log, stderr=log, env=env)
            else:
                self.process = Command(command, env, log.fileno(), log.fileno())
        return self

    def ready(self) -> Document:
        """Wait until the daemon responds, and return its status."""
        return until(self._status, lambda status: status is not None, START_S_MAX) or {}

    def _status(self) -> Document | None:
        assert self.process is not None
        if self.process.poll() is not None:
            pytest.fail(f"the daemon exited: {self.ended().stderr}")
        try:
            return self.client.status()
        except UserError:
            return None

    def stop(self, signal_number: signal.Signals = signal.SIGTERM) -> Ended:
        """Send a signal and wait for the daemon to exit."""
        assert self.process is not None
        self.process.send_signal(signal_number)
        return self.ended(STOP_S_MAX)

    def ended(self, timeout_s: float = START_S_MAX) -> Ended:
        """Wait for the daemon to exit, and return its exit code and output."""
        assert self.process is not None
        code = self.process.wait(timeout_s)
        return Ended(code, "", self._stderr.read_text(errors="replace"))

    def coterie(self, *arguments: str | Path) -> Ended:
        """Run a `coterie` command against this daemon."""
        return coterie(*arguments, socket=self.socket)

    def submit(self, file: Path) -> str:
        """Submit a workflow file and return the run ID."""
        result = self.coterie("workflow", "submit", file, "--json", "--no-source")
        assert result.code == 0, result.stderr
        run: str = json.loads(result.stdout)["run"]
        return run

    def run_until(self, run: str, predicate: Callable[[Document], bool], timeout_s: float = 30.0) -> Document:
        """Wait until this daemon knows the run and the run satisfies `predicate`. Return the run."""

        def fetch_run() -> Document | None:
            try:
                return self.client.run(run)
            except Refused as error:
                if error.code != "not-found":
                    raise
                return None

        result: Document = until(fetch_run, lambda document: document is not None and predicate(document), timeout_s)
        return result

    def finished(self, run: str, timeout_s: float = 30.0) -> Document:
        """Wait until the run has finished, and return it."""
        return self.run_until(run, lambda document: document["status"] not in ("queued", "running"), timeout_s)

    def sound(self) -> None:
        """Assert that `coterie store verify` reports no problems."""
        result = self.coterie("store", "verify")
        assert result.code == 0, result.stdout + result.stderr

    def end(self) -> None:
        """Kill the process if it is still running, and wait for it."""
        if self.process is not None and self.process.poll() is None:
            self.process.kill()
        if self.process is not None:
            self.process.wait()


class Three:
    """A founder and two other members, all of which run jobs."""

    def __init__(self, directory: Path, **settings: object) -> None:
        found(directory / "one", "three")
        self._settings = settings
        self.daemons = [Daemon(directory / "one", settings=settings)]
        try:
            self._start(directory)
        except BaseException:
            self.end()
            raise

    def _start(self, directory: Path) -> None:
        self.first.start().ready()
        for name in ("two", "three"):
            token = self.first.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
            join(directory / name, token, name, (), 2)
            self.daemons.append(Daemon(directory / name, settings=self._settings).start())
        for daemon in self.daemons:
            daemon.ready()
        for daemon in self.daemons:
            until(daemon.client.status, lambda document: document["connected"] == 2, START_S_MAX)

    @property
    def first(self) -> Daemon:
        return self.daemons[0]

    def holder(self, run: Document, job: str) -> Daemon:
        """Return the daemon that is running or ran a job."""
        peer = next(entry["peer"] for entry in run["jobs"] if entry["id"] == job)
        return next(daemon for daemon in self.daemons if daemon.client.status()["peer"] == peer)

    def end(self) -> None:
        """Kill all daemons."""
        for daemon in self.daemons:
            daemon.end()


@contextmanager
def daemons(*processes: Daemon) -> Generator[None]:
    """Kill the daemons when the context exits."""
    try:
        yield
    finally:
        for process in processes:
            process.end()


def until(fetch: Callable[[], Any], predicate: Callable[[Any], bool], timeout_s: float) -> Any:
    """Call `fetch` until its result satisfies `predicate`, and return that result.

    Polling is necessary because the state is in another process.
    """
    deadline = time.monotonic() + timeout_s
    while not predicate(value := fetch()):
        if time.monotonic() > deadline:
            pytest.fail(f"timed out after {timeout_s:g} s; last value: {value}")
        time.sleep(LOOK_S)
    return value
