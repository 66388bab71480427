"""Starts a testnet and waits for its peers to converge, describes it, and stops it."""

import json
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from coterie.app.testnet.processes import (
    clean_settings_environment,
    find_process,
    read_log_tail,
    start_daemon,
    stop_daemons,
)
from coterie.app.testnet.state import CONFIG_FILE, PeerState, TestnetState, create_state, load_state
from coterie.client.calls.client import Client, Document
from coterie.formats.humanize import format_count
from coterie.system.locations import TESTNET_NAME
from coterie_protocols.errors import TryLater, UserError

BASE_TIMEOUT_S = 60.0  # for each stage; only a daemon that hangs reaches it, because an exit is noticed immediately
PEER_TIMEOUT_S = 6.0  # each daemon imports its libraries first, and all share the CPUs
POLL_INTERVAL_S = 0.1
LOG_LINES = 8

# Matches config/testnet.yaml: loopback only, any free port, and a lease short enough to observe a failover.
SETTINGS: dict[str, object] = {
    "listen": ["/ip4/127.0.0.1/tcp/0"],
    "public_network": False,
    "local_discovery": False,
    "port_mapping": False,
    "slots": 2,
    "lease_s": 3.0,
    "presence_interval_s": 1.0,
    "stagger_s": 0.2,
    "anti_entropy_interval_s": 5.0,
}

HEARTBEATS_PER_S_MAX: Final = 10
"""The most heartbeats a peer receives per second. Without a limit, a large testnet would saturate the machine."""

NO_SANDBOX: Final = "no sandbox works here, so the testnet has `isolation: host`: jobs have all of your permissions"

ProgressCallback = Callable[[str], None]


def start(directory: Path, peers: int, overrides: dict[str, object], report: ProgressCallback) -> TestnetState:
    """Start `peers` daemons and wait until they converge. The first creates a coterie and the others join it.

    If a daemon fails, stop all of them and raise UserError with the tail of its log.
    """
    state = create_state(directory, peers)
    try:
        return _start(state, overrides, report)
    except BaseException:  # includes Ctrl+C: do not leave orphaned daemons behind
        saved_state = load_state(directory)
        stop_daemons(saved_state.peers)
        if not any(peer.log.exists() for peer in saved_state.peers):
            saved_state.remove()  # no daemon started, so there are no logs to keep
        raise


def stop(directory: Path) -> tuple[TestnetState, tuple[str, ...]]:
    """Stop a testnet and delete its files. Return its state and the names of the peers that had to be killed.

    Raise NotFound if there is no testnet.
    """
    state = load_state(directory)
    killed = stop_daemons(state.peers)
    state.remove()
    return state, killed


def describe(state: TestnetState) -> Document:
    """Return the current status of each peer as a coterie.testnet/1 document."""
    return {
        "schema": "coterie.testnet/1",
        "dir": str(state.dir),
        "peers": [_describe_peer(peer) for peer in state.peers],
    }


def find_live_client(state: TestnetState) -> Client:
    """Return a client for the first running peer. Raise TryLater if there is none."""
    for peer in state.peers:
        if find_process(peer) is not None:
            return Client(Path(peer.socket))
    raise TryLater(f"no machine of the testnet in {state.dir} is running", "remove it with: coterie testnet down")


def _start(state: TestnetState, overrides: dict[str, object], report: ProgressCallback) -> TestnetState:
    from coterie.app.init_and_join import init_coterie, join
    from coterie.sandbox.isolation.isolation import RESTART_ADVICE
    from coterie.settings.settings import load_settings

    config = state.dir / CONFIG_FILE
    is_large = len(state.peers) > HEARTBEATS_PER_S_MAX
    rate_limit = {"presence_interval_s": len(state.peers) / HEARTBEATS_PER_S_MAX} if is_large else {}
    values = SETTINGS | rate_limit | overrides
    _write_settings(config, values)
    with clean_settings_environment():
        settings = load_settings(config)
    first, *others = state.peers
    report(f"starting {format_count(len(state.peers), 'machine')} on this computer")
    state = _launch(state, first, str(init_coterie(Path(first.dir), TESTNET_NAME).peer), config)
    _wait_ready(state.peers[:1])
    isolation = Client(Path(first.socket)).status()["isolation"]
    if isolation and isolation["level"] == "host" and "isolation" not in values:
        # Without a sandbox, the daemons would refuse each other's jobs, although they all belong to one user.
        report(f"warning: {NO_SANDBOX}\nfix: {isolation['remedy'].partition(RESTART_ADVICE)[0]}")
        stop_daemons(state.peers[:1])
        _write_settings(config, values | {"isolation": "host"})
        state = _launch(state, first, state.peers[0].peer, config)
        _wait_ready(state.peers[:1])
    if others:
        invitation = {"roles": ["submit", "work"], "uses": len(others), "valid_s": 3600.0}
        token = Client(Path(first.socket)).invite(invitation)["token"]
        for peer in others:
            joined = join(Path(peer.dir), token, peer.name, settings.list_offered_labels(), settings.slots)
            state = _launch(state, peer, str(joined.peer), config)
        _wait_ready(state.peers)
    _wait_converged(state.peers)
    return state


def _write_settings(config: Path, values: dict[str, object]) -> None:
    config.write_text(json.dumps(values, indent=2) + "\n")  # JSON is YAML


def _launch(state: TestnetState, peer: PeerState, peer_id: str, config: Path) -> TestnetState:
    started = start_daemon(peer, config)
    return state.with_peer(PeerState(started.name, started.dir, started.socket, peer_id, started.pid, started.started))


def _wait_ready(peers: Sequence[PeerState]) -> None:
    _wait(lambda: next((peer for peer in peers if not _is_responding(peer)), None), peers, "did not respond")


def _wait_converged(peers: Sequence[PeerState]) -> None:
    def find_lagging() -> PeerState | None:
        statuses = [Client(Path(peer.socket)).status() for peer in peers]
        expected = len(peers), len(peers) - 1, statuses[0]["digest"]
        states = ((status["members"], status["connected"], status["digest"]) for status in statuses)
        return next((peer for peer, state in zip(peers, states, strict=True) if state != expected), None)

    _wait(find_lagging, peers, "did not converge with the others")


def _wait(find_late: Callable[[], PeerState | None], peers: Sequence[PeerState], problem: str) -> None:
    """Poll until `find_late` returns no peer. The daemons have no way to notify this process."""
    deadline = time.monotonic() + BASE_TIMEOUT_S + PEER_TIMEOUT_S * len(peers)
    while (late := find_late()) is not None:
        dead = next((peer for peer in peers if find_process(peer) is None), None)
        if dead is not None:
            raise _build_error(f"{dead.name} exited", dead)
        if time.monotonic() > deadline:
            raise _build_error(f"{late.name} {problem} in time", late)
        time.sleep(POLL_INTERVAL_S)


def _build_error(message: str, peer: PeerState) -> UserError:
    lines = "".join(f"\n  {line}" for line in read_log_tail(peer, LOG_LINES))
    return TryLater(
        f"{message}; last lines of {peer.log}:{lines or ' (empty)'}",
        f"the logs are kept; remove them with `coterie testnet down --dir {Path(peer.dir).parent}`",
    )


def _is_responding(peer: PeerState) -> bool:
    try:
        Client(Path(peer.socket)).health()
    except UserError:
        return False
    return True


def _describe_peer(peer: PeerState) -> Document:
    alive = find_process(peer) is not None
    status_fields: Document = {"digest": None, "events": None, "members": None, "connected": None}
    if alive:
        try:
            status = Client(Path(peer.socket)).status()
            status_fields = {key: status.get(key) for key in status_fields}
        except UserError:
            pass  # running but not responding: the fields stay null
    return {
        "name": peer.name,
        "peer": peer.peer,
        "pid": peer.pid,
        "alive": alive,
        "socket": peer.socket,
        "dir": peer.dir,
        **status_fields,
    }
