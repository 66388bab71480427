"""Benchmark of failover: the time from killing the lease holder mid-step until the step starts on another peer.

Uses three real daemons and a 3 s lease. The floor comes from the protocol: an observer waits 1.25 leases after the last
heartbeat and a holder sends four heartbeats per lease, so failover takes at least one lease.
"""

import os
import signal
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from random import Random

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main, percentile
from bench.testnets import make_client, render_config, submit, testnet, wait_until, wait_until_finished
from coterie.app.testnet.processes import find_process, start_daemon
from coterie.app.testnet.state import PeerState, TestnetState
from coterie_protocols.errors import UserError
from coterie_protocols.presence.announcer import HEARTBEATS_PER_LEASE
from coterie_protocols.scheduling.claims.leases import OBSERVER_LEASE_FACTOR

ROUNDS = {Effort.QUICK: 1, Effort.NORMAL: 10, Effort.LONG: 20}
PEERS = 3
LEASE_S = 3.0
GOAL_S = 5.0
FAILOVER_TIMEOUT_S = 30.0
# The first attempt sleeps until it is killed. The second attempt exits immediately.
SCRIPT = 'echo "$EPOCHREALTIME" >> {file}; [ "$(wc -l < {file})" -gt 1 ] || sleep 60'


def fail_over_once(state: TestnetState, number: int, wait_s: float) -> tuple[TestnetState, float]:
    """Kill the holder `wait_s` after its step starts. Return the restored testnet and the failover time."""
    file = state.dir.parent / f"attempts-{number}"
    submitter = state.peers[number % len(state.peers)]
    run = str(submit(make_client(submitter), SCRIPT.format(file=file))["run"])
    wait_until(file.exists, "the first attempt")
    time.sleep(wait_s)  # the kill lands at a random point between two heartbeats
    holder_id = make_client(submitter).run(run)["jobs"][0]["peer"]
    holder = next(peer for peer in state.peers if peer.peer == holder_id)
    killed_ns = _kill(holder)
    wait_until(lambda: file.read_text().count("\n") > 1, "the second attempt", FAILOVER_TIMEOUT_S)
    again_s = float(file.read_text().split()[1])
    other = next(peer for peer in state.peers if peer.name != holder.name)
    ended = wait_until_finished(make_client(other), run)
    job = ended["jobs"][0]
    assert (ended["status"], job["attempt"]) == ("success", 2), ended
    assert job["peer"] != holder_id, ended
    return _restart(state, holder), again_s - killed_ns / 1e9


def _kill(peer: PeerState) -> int:
    process = find_process(peer)
    assert process is not None, f"{peer.name} is not running"
    killed_ns = time.time_ns()
    os.kill(process.pid, signal.SIGKILL)
    return killed_ns


def _restart(state: TestnetState, killed: PeerState) -> TestnetState:
    wait_until(lambda: find_process(killed) is None, "the end of the killed daemon")
    started = start_daemon(killed, render_config(state))
    state = state.with_peer(replace(killed, pid=started.pid, started=started.started))
    wait_until(lambda: _peers_agree(state), "the peers to agree again", look_s=0.1)
    return state


def _peers_agree(state: TestnetState) -> bool:
    if not all(Path(peer.socket).exists() for peer in state.peers):
        return False
    try:
        statuses = [make_client(peer).status() for peer in state.peers]
    except UserError:
        return False
    return (
        all(status["connected"] == PEERS - 1 for status in statuses)
        and len({status["digest"] for status in statuses}) == 1
    )


def measure(effort: Effort) -> Iterator[Figure]:
    """Report the slowest round, to which the goal applies, with the minimum and median."""
    random = Random(1)
    times: list[float] = []
    with testnet(PEERS, lease_s=LEASE_S) as state:
        for number in range(ROUNDS[effort]):
            state, failover_s = fail_over_once(state, number, random.uniform(0.1, 0.1 + LEASE_S / HEARTBEATS_PER_LEASE))
            times.append(failover_s)
    yield Figure(
        what=f"SIGKILL to restart elsewhere, worst of {len(times)}",
        value=max(times),
        unit="s",
        goal=GOAL_S,
        floor=LEASE_S * (OBSERVER_LEASE_FACTOR - 1 / HEARTBEATS_PER_LEASE),
        floor_is="minimum remaining lease",
        note=f"min {min(times):.2f}, median {percentile(times, 50):.2f}",
    )


if __name__ == "__main__":
    main(measure)
