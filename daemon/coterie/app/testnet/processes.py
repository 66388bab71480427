"""Testnet processes. Each daemon starts in its own session and is stopped together with its descendants."""

import os
import subprocess
import sys
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import psutil

from coterie.app.testnet.state import PeerState
from coterie.system.stop_times import DAEMON_STOP_S_MAX

TERM_TIMEOUT_S = DAEMON_STOP_S_MAX
KILL_TIMEOUT_S = 5.0
START_TOLERANCE_S = 1.0


def build_clean_environment() -> dict[str, str]:
    """Return the environment without the COTERIE_ variables, which are meant for the user's own daemon."""
    return {name: value for name, value in os.environ.items() if not name.startswith("COTERIE_")}


@contextmanager
def clean_settings_environment() -> Generator[None]:
    """Temporarily remove the COTERIE_ variables from the environment, for loading settings."""
    before = dict(os.environ)
    for name in before.keys() - build_clean_environment().keys():
        del os.environ[name]
    try:
        yield
    finally:
        os.environ.update(before)


def start_daemon(peer: PeerState, config: Path) -> PeerState:
    """Start `coterie up` with its output redirected to the peer's log. Return the peer with its pid."""
    arguments = [sys.executable, "-m", "coterie.cli", "up", "--data-dir", peer.dir, "--socket", peer.socket]
    arguments += ["--config", str(config), "--name", peer.name]
    with peer.log.open("ab") as log:
        process = subprocess.Popen(
            arguments,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            env=build_clean_environment(),
            start_new_session=True,
        )
    process.returncode = 0  # the daemon outlives this command, so Popen must not reap it or warn about it
    return replace(peer, pid=process.pid, started=psutil.Process(process.pid).create_time())


def find_process(peer: PeerState) -> psutil.Process | None:
    """Return the peer's process, or None if it has exited, even if its pid has been reused."""
    if not peer.pid:
        return None
    try:
        process = psutil.Process(peer.pid)
        is_same_process = abs(process.create_time() - peer.started) < START_TOLERANCE_S
        return process if is_same_process and process.status() != psutil.STATUS_ZOMBIE else None
    except psutil.NoSuchProcess:
        return None


def stop_daemons(peers: Sequence[PeerState]) -> tuple[str, ...]:
    """Stop the daemons with SIGTERM, then send SIGKILL to any that remain and to their descendants.

    Return the names of the daemons that had to be killed.
    """
    daemons = {peer.name: process for peer in peers if (process := find_process(peer)) is not None}
    descendants = [child for process in daemons.values() for child in _list_descendants(process)]
    for process in daemons.values():
        _send_signal(process, kill=False)
    _, stuck = psutil.wait_procs(list(daemons.values()), timeout=TERM_TIMEOUT_S)
    remaining = [*stuck, *(child for child in descendants if child.is_running())]
    for process in remaining:
        _send_signal(process, kill=True)
    psutil.wait_procs(remaining, timeout=KILL_TIMEOUT_S)
    return tuple(name for name, process in daemons.items() if process in stuck)


def read_log_tail(peer: PeerState, count: int) -> list[str]:
    try:
        return peer.log.read_text(errors="replace").splitlines()[-count:]
    except OSError:
        return []


def _list_descendants(process: psutil.Process) -> list[psutil.Process]:
    try:
        return process.children(recursive=True)
    except psutil.NoSuchProcess:
        return []


def _send_signal(process: psutil.Process, kill: bool) -> None:
    try:
        if kill:
            process.kill()
        else:
            process.terminate()
    except psutil.NoSuchProcess:
        pass  # already exited
