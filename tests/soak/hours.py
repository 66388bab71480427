"""Runs ten real daemons on loopback for hours to detect resource leaks.

python tests/soak/hours.py --hours 1

A run is submitted every few seconds, and a schedule starts one each minute. Three daemons are periodically killed or
suspended; the other seven are measured. The exit code is 1 if a resource leaked or a run did not succeed.
"""

import argparse
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import exit_on_signal
from bench.testnets import make_client, render_config, testnet
from coterie.app.testnet.processes import find_process, start_daemon
from coterie.app.testnet.state import PeerState, TestnetState
from coterie.client.calls.client import Client
from coterie.settings.settings import Settings
from coterie_protocols.errors import UserError
from soak.levels import BLOCKS
from soak.measured import ResourceSamples, report_verdicts

PEERS: Final = 10
FAULTY_PEERS: Final = 3
SUBMIT_EVERY_S: Final = 10.0
FAULT_INTERVAL_S: Final = 45.0
OFFLINE_S: Final = 30.0
REPORT_INTERVAL_S: Final = 60.0
END_S_MAX: Final = 300.0
DEFAULT_SETTING_NAMES: Final = ("isolation", "lease_s", "presence_interval_s", "stagger_s", "anti_entropy_interval_s")
WORKFLOW: Final = """
on: {workflow_dispatch: {}, schedule: [{cron: "* * * * *"}]}
jobs:
  build:
    runs-on: linux
    outputs: {version: "${{ steps.made.outputs.version }}"}
    steps: [{id: made, run: "seq 2000; echo version=1.2.3 >> $GITHUB_OUTPUT"}]
  test:
    needs: build
    runs-on: linux
    strategy: {matrix: {part: [1, 2]}}
    steps: [{run: "test ${{ needs.build.outputs.version }} = 1.2.3 && sleep 0.5"}]
  deploy:
    needs: test
    runs-on: linux
    steps: [{run: "true"}]
"""


class Soak:
    """The workload, faults and measurements of one testnet."""

    def __init__(self, state: TestnetState, seconds: float) -> None:
        self.state = state
        self.chance = Random(0)
        self.runs: list[str] = []
        self.kills = self.sleeps = 0
        self.calm, self.troubled = state.peers[:-FAULTY_PEERS], [peer.name for peer in state.peers[-FAULTY_PEERS:]]
        self.measured = ResourceSamples(self.calm)
        self._seconds = seconds
        self._began = time.monotonic()
        self._away: list[tuple[float, str, bool]] = []

    def work(self) -> None:
        """Execute the planned actions until the time is up."""
        for at_s, action in _plan(self._seconds, min(10.0, self._seconds / (4 * BLOCKS))):
            time.sleep(max(0.0, self._began + at_s - time.monotonic()))
            {"submit": self._submit, "trouble": self._trouble, "measure": self._measure, "tell": self._print_progress}[
                action
            ]()
            self._bring_back(time.monotonic())
        self._bring_back(float("inf"))

    def lost(self) -> dict[str, str]:
        """Wait for the runs to succeed, and return the status of those that did not."""
        client, deadline = self._client(), time.monotonic() + END_S_MAX
        waiting = set(self.runs)
        while waiting and time.monotonic() < deadline:
            with suppress(UserError):  # a busy machine may not know the latest runs yet
                waiting = {run for run in waiting if client.run(run)["status"] != "success"}
            time.sleep(1.0)
        return {run: str(client.run(run)["status"]) for run in sorted(waiting)}

    def _client(self) -> Client:
        return make_client(self.chance.choice(self.calm))

    def _submit(self) -> None:
        self.runs.append(self._client().submit({"file": "soak.yml", "text": WORKFLOW})["run"])

    def _measure(self) -> None:
        scheduled = int((time.monotonic() - self._began) / 60)
        self.measured.look(len(self.runs) + scheduled)

    def _print_progress(self) -> None:
        print(f"{self.measured}, {len(self.runs)} runs, {self.kills} kills, {self.sleeps} sleeps", flush=True)

    def _trouble(self) -> None:
        """Kill or suspend a daemon."""
        away = {name for _, name, _ in self._away}
        name = self.chance.choice([name for name in self.troubled if name not in away])
        process = find_process(self._peer(name))
        assert process is not None, f"{name} exited unexpectedly"
        asleep = self.chance.random() < 0.5
        self.kills, self.sleeps = self.kills + (not asleep), self.sleeps + asleep
        process.send_signal(signal.SIGSTOP if asleep else signal.SIGKILL)
        self._away.append((time.monotonic() + OFFLINE_S, name, asleep))

    def _bring_back(self, now: float) -> None:
        for back_at, name, asleep in [entry for entry in self._away if entry[0] <= now]:
            self._away.remove((back_at, name, asleep))
            peer = self._peer(name)
            if not asleep:
                self.state = self.state.with_peer(start_daemon(peer, render_config(self.state)))
            elif process := find_process(peer):
                process.send_signal(signal.SIGCONT)

    def _peer(self, name: str) -> PeerState:
        return next(peer for peer in self.state.peers if peer.name == name)


def _plan(seconds: float, measure_every_s: float) -> Iterator[tuple[float, str]]:
    """Yield each action with its time in seconds from the start."""
    intervals = {
        "submit": SUBMIT_EVERY_S,
        "trouble": FAULT_INTERVAL_S,
        "measure": measure_every_s,
        "tell": REPORT_INTERVAL_S,
    }
    yield from sorted(
        (at * interval_s, action)
        for action, interval_s in intervals.items()
        for at in range(1, int(seconds / interval_s) + 1)
    )


def main() -> int:
    """Run the soak test and return the exit code."""
    parser = argparse.ArgumentParser(description="run real daemons for hours to detect leaks")
    parser.add_argument("--hours", type=float, default=1.0, help="duration in hours (default: 1)")
    seconds = 3600 * parser.parse_args().hours
    signal.signal(signal.SIGTERM, exit_on_signal)  # so that the daemons are stopped
    print(f"{PEERS} daemons will run for {seconds / 60:.0f} minutes", flush=True)
    defaults = Settings()
    with testnet(PEERS, **{name: getattr(defaults, name) for name in DEFAULT_SETTING_NAMES}) as state:
        make_client(state.peers[0]).register({"name": "tick", "submit": {"file": "tick.yml", "text": WORKFLOW}})
        soak = Soak(state, seconds)
        soak.work()
        lost = soak.lost()
        level = report_verdicts(soak.measured)
    print(f"{len(soak.runs)} runs, {len(lost)} of them did not succeed")
    for run, status in lost.items():
        print(f"  {run}: {status}")
    return 0 if level and not lost else 1


if __name__ == "__main__":
    sys.exit(main())
