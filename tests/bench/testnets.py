"""Testnets of real daemons on loopback for benchmarks, with guaranteed cleanup and optional timestamps."""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final
from unittest.mock import patch

import psutil

from coterie.app.testnet import lifecycle
from coterie.app.testnet.processes import read_log_tail, stop_daemons
from coterie.app.testnet.state import CONFIG_FILE, PeerState, TestnetState
from coterie.client.calls.client import Client, Document

POLL_S: Final = 0.002
END_TIMEOUT_S: Final = 30.0
LOG_LINES: Final = 30
_TIMED_DAEMON: Final = Path(__file__).with_name("timed_daemon.py")
_STAMPS_FILE: Final = "stamps"
SETTINGS: Final = {
    "isolation": "host",  # some benchmarks read files that their steps write
    "public_network": False,
    "local_discovery": False,
    "port_mapping": False,
}


@dataclass(frozen=True, slots=True)
class Stamp:
    """A record from a daemon, with its time in Unix nanoseconds. timed_daemon.py lists the kinds."""

    at_ns: int
    what: str
    whose: str
    facts: tuple[str, ...]


@contextmanager
def testnet(peers: int, **overrides: object) -> Generator[TestnetState]:
    """Run a testnet with the given settings, and remove it on exit."""
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder:
        directory = Path(folder) / "net"
        try:
            state = lifecycle.start(directory, peers, {**SETTINGS, **overrides}, _discard_progress)
            try:
                yield state
            except Exception:
                _print_logs(state)  # the logs are deleted with the testnet
                raise
        finally:
            if directory.exists():
                lifecycle.stop(directory)


@contextmanager
def timed_testnet(peers: int, **overrides: object) -> Generator[TestnetState]:
    """Run a testnet whose daemons record when each event becomes durable. See `stop_and_read_stamps`."""
    with patch.object(lifecycle, "start_daemon", _start_timed_daemon):
        with testnet(peers, **overrides) as state:
            yield state


def restart_timed(state: TestnetState, peer: PeerState) -> TestnetState:
    """Restart a stopped daemon with timing enabled, without waiting for it."""
    return state.with_peer(_start_timed_daemon(peer, state.dir / CONFIG_FILE))


def stop_and_read_stamps(state: TestnetState) -> dict[str, list[Stamp]]:
    """Stop a timed testnet's daemons and return their stamps by peer id."""
    killed = stop_daemons(state.peers)
    if killed:
        raise RuntimeError(f"{', '.join(killed)} had to be killed, and left no stamps")
    return {peer.peer: _read_stamps(peer) for peer in state.peers}


def make_client(peer: PeerState) -> Client:
    """The client of a peer's daemon."""
    return Client(Path(peer.socket))


def make_workflow(script: str, label: str = "linux") -> str:
    """The text of a workflow with one job of one step."""
    return json.dumps({"on": "workflow_dispatch", "jobs": {"job": {"runs-on": label, "steps": [{"run": script}]}}})


def submit(client: Client, script: str, label: str = "linux") -> Document:
    """Submit a workflow with a single step."""
    return client.submit({"file": "bench.yml", "text": make_workflow(script, label)})


def wait_until(done: Callable[[], bool], what: str, timeout_s: float = END_TIMEOUT_S, look_s: float = POLL_S) -> None:
    """Poll until `done` returns true. Subscribing to notifications would disturb the measurement."""
    deadline = time.monotonic() + timeout_s
    while not done():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what} after {timeout_s:g} s")
        time.sleep(look_s)


def wait_until_finished(client: Client, run: str, timeout_s: float = END_TIMEOUT_S, look_s: float = 0.02) -> Document:
    """Wait for a run to finish and return it."""
    document: Document = {}

    def ended() -> bool:
        document.update(client.run(run))
        return document["status"] not in ("queued", "running")

    wait_until(ended, f"the end of run {run}", timeout_s, look_s)
    return document


def render_config(state: TestnetState) -> Path:
    """The settings file of all daemons of a testnet."""
    return state.dir / CONFIG_FILE


def _start_timed_daemon(peer: PeerState, config: Path) -> PeerState:
    """Replacement for `coterie.app.testnet.processes.start_daemon` that starts timed_daemon.py."""
    arguments = [sys.executable, str(_TIMED_DAEMON), "up", "--data-dir", peer.dir, "--socket", peer.socket]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("COTERIE_")}
    with peer.log.open("ab") as log:
        process = subprocess.Popen(
            [*arguments, "--config", str(config), "--name", peer.name],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            env=environment,
            start_new_session=True,
        )
    process.returncode = 0  # stopped by its pid, like every daemon of a testnet
    return replace(peer, pid=process.pid, started=psutil.Process(process.pid).create_time())


def _read_stamps(peer: PeerState) -> list[Stamp]:
    lines = (Path(peer.dir) / _STAMPS_FILE).read_text().splitlines()
    return [Stamp(at_ns, what, whose, tuple(facts)) for at_ns, what, whose, facts in map(json.loads, lines)]


def _print_logs(state: TestnetState) -> None:
    for peer in state.peers:
        print(f"the end of {peer.log}:", *read_log_tail(peer, LOG_LINES), sep="\n  ", file=sys.stderr)


def _discard_progress(_: str) -> None:
    """Discard a startup progress message."""
