"""`make demo`: run a workflow on three daemons, kill the one that runs `simulate`, and show that the run finishes.

The demo uses only the `coterie` command and the control sockets, like any other client.
"""

import json
import os
import queue
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

from coterie.client.calls.client import Client
from coterie_protocols.errors import UserError

PEERS = 3
WORKFLOW = Path(__file__).resolve().parents[2] / "config" / "examples" / "demo.yml"
VICTIM_JOB = "simulate"
KILL_AFTER_LINE = "simulated 3 of 10"
DEMO_S_MAX = 180.0
COMMAND_S_MAX = 240.0
AGREE_S_MAX = 60.0
POLL_S = 0.2
ENDED = frozenset({"success", "failure", "cancelled"})

Run = Mapping[str, Any]
COLORS = {"success": "32", "failure": "31", "cancelled": "33", "running": "36"}


@dataclass(frozen=True, slots=True)
class Peer:
    """A testnet daemon."""

    id: str
    name: str
    pid: int
    client: Client


@dataclass(frozen=True, slots=True)
class Line:
    """A line of a job's output."""

    job: str
    attempt: int
    text: str


@dataclass(slots=True)
class Demo:
    """The demo's state. Background threads only write to the `updates` queue."""

    peers: list[Peer]
    run_id: str = ""
    started: float = field(default_factory=time.monotonic)
    killed: Peer | None = None
    updates: queue.Queue["Run | Line"] = field(default_factory=queue.Queue["Run | Line"])
    seen: dict[str, tuple[str, str | None, int]] = field(default_factory=dict[str, tuple[str, str | None, int]])
    holders: set[str] = field(default_factory=set[str])

    def get_survivors(self) -> list[Peer]:
        return [peer for peer in self.peers if peer is not self.killed]

    def get_peer_name(self, peer_id: str | None) -> str:
        return next((peer.name for peer in self.peers if peer.id == peer_id), peer_id or "")

    def log(self, text: str, color: str = "") -> None:
        timestamp = f"{time.monotonic() - self.started:6.1f} s  "
        print(timestamp + (f"\x1b[{color}m{text}\x1b[0m" if color and sys.stdout.isatty() else text), flush=True)


def run_coterie(*arguments: str) -> str:
    """Print a `coterie` command, run it, and return its standard output."""
    print(f"\n$ coterie {shlex.join(arguments)}", flush=True)
    command = [str(Path(sys.executable).parent / "coterie"), *arguments]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=COMMAND_S_MAX, check=True).stdout


def main() -> int:
    """Run the demo in a temporary directory and clean up afterwards."""
    directory = Path(tempfile.mkdtemp(prefix="coterie-"))
    try:
        try:
            print(run_coterie("testnet", "up", "--peers", str(PEERS), "--dir", str(directory)), end="", flush=True)
            return run_demo(directory)
        finally:
            print(run_coterie("testnet", "down", "--dir", str(directory)), end="", flush=True)
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def run_demo(directory: Path) -> int:
    """Submit the workflow, kill a peer, verify the result, and return the exit code."""
    status = json.loads(run_coterie("testnet", "status", "--dir", str(directory), "--json"))
    demo = Demo([_connect_peer(candidate) for candidate in status["peers"]])
    for peer in demo.peers:
        print(f"{peer.name}  pid {peer.pid}  {peer.id}")
    first = demo.peers[0].client.path
    demo.run_id = json.loads(run_coterie("--socket", str(first), "workflow", "submit", str(WORKFLOW), "--json"))["run"]
    print(f"run {demo.run_id}\n")
    threading.Thread(target=follow_run, args=(demo,), daemon=True).start()
    try:
        final = watch(demo)
    except queue.Empty:
        print(f"the run did not finish within {DEMO_S_MAX:.0f} s")
        return 1
    print_table(demo, final)
    return check_result(demo, final)


def _connect_peer(document: Mapping[str, Any]) -> Peer:
    client = Client(Path(document["socket"]))
    return Peer(document["peer"], client.status()["name"], int(document["pid"]), client)


def follow_run(demo: Demo) -> None:
    """Queue each new state of the run, as reported by any surviving peer."""
    while True:
        for peer in demo.get_survivors():
            try:
                for event, document in peer.client.events(demo.run_id):
                    if event == "run":
                        demo.updates.put(document)
            except (UserError, OSError):
                continue  # this peer is offline; try the next one
        time.sleep(POLL_S)


def follow_log(demo: Demo, job: str, attempt: int, holder: str | None) -> None:
    """Queue the log lines of one attempt as its peer writes them."""
    peer = next((candidate for candidate in demo.peers if candidate.id == holder), demo.peers[0])
    try:
        for text in _collapse_groups(_split_lines(peer.client.log(demo.run_id, job, attempt, follow=True))):
            demo.updates.put(Line(job, attempt, text))
    except UserError:
        return  # the peer was killed while streaming the log


def _split_lines(chunks: Iterator[bytes]) -> Iterator[str]:
    remainder = b""
    for chunk in chunks:
        *complete_lines, remainder = (remainder + chunk).split(b"\n")
        yield from (line.decode(errors="replace") for line in complete_lines)


def _collapse_groups(lines: Iterator[str]) -> Iterator[str]:
    """Strip timestamps and collapse each group to its title, as GitHub does."""
    folded = False
    for line in lines:
        text = line.partition(" ")[2]
        if text.startswith("##[group]"):
            folded = True
            yield text.removeprefix("##[group]")
        elif text == "##[endgroup]":
            folded = False
        elif not folded:
            yield text


def watch(demo: Demo) -> Run:
    """Print progress until the run's result is final, killing a peer midway. Raise queue.Empty after DEMO_S_MAX."""
    while True:
        update = demo.updates.get(timeout=max(0.0, demo.started + DEMO_S_MAX - time.monotonic()))
        if isinstance(update, Line):
            demo.log(f"  {update.job}: {update.text}", "2")
            if (update.job, update.attempt) == (VICTIM_JOB, 1) and update.text == KILL_AFTER_LINE:
                kill_holder(demo)
            continue
        show_changes(demo, update)
        if update["finality"] == "final":
            return update


def show_changes(demo: Demo, run: Run) -> None:
    """Print a line for each job whose state changed."""
    for job in run["jobs"]:
        state = (job["status"], job["peer"], job["attempt"])
        if demo.seen.get(job["id"]) == state:
            continue
        demo.seen[job["id"]] = state
        if job["peer"]:
            demo.holders.add(job["peer"])
        if job["status"] == "running":
            demo.log(
                f"{job['id']}: attempt {job['attempt']} runs on {demo.get_peer_name(job['peer'])}", COLORS["running"]
            )
            arguments = (demo, job["id"], job["attempt"], job["peer"])
            threading.Thread(target=follow_log, args=arguments, daemon=True).start()
        elif job["status"] in ENDED:
            demo.log(f"{job['id']}: {job['status']} {job['reason']}".rstrip(), COLORS[job["status"]])


def kill_holder(demo: Demo) -> None:
    """Send SIGKILL to the daemon that runs VICTIM_JOB."""
    holder = demo.seen[VICTIM_JOB][1]
    if demo.killed is None and holder is not None:
        demo.killed = next(peer for peer in demo.peers if peer.id == holder)
        demo.log(f"$ kill -9 {demo.killed.pid}   # {demo.killed.name}, in the middle of {VICTIM_JOB}", "1;31")
        demo.log("its lease is no longer renewed; when it expires, another machine restarts the job", "1;31")
        os.kill(demo.killed.pid, signal.SIGKILL)


def print_table(demo: Demo, run: Run) -> None:
    """Print each job's result, peer and attempt."""
    rows = [("JOB", "STATUS", "MACHINE", "ATTEMPT", "TOOK")]
    for job in run["jobs"]:
        duration = _format_duration(job["started_at"], job["ended_at"])
        rows.append((job["id"], job["status"], demo.get_peer_name(job["peer"]), str(job["attempt"]), duration))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    print(f"\nrun {run['run']}: {run['status']}, {run['finality']}")
    for row in rows:
        print("  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())


def _format_duration(started: str | None, ended: str | None) -> str:
    if not started or not ended:
        return ""
    return f"{(datetime.fromisoformat(ended) - datetime.fromisoformat(started)).total_seconds():.1f} s"


def check_result(demo: Demo, run: Run) -> int:
    """Print the result of each check and return the exit code."""
    attempts = {job["id"]: job["attempt"] for job in run["jobs"]}
    checks = {
        "the run succeeded": run["status"] == "success",
        f"its jobs ran on {len(demo.holders)} machines": len(demo.holders) >= 2,
        f"{demo.killed.name if demo.killed else 'no machine'} was killed": demo.killed is not None,
        f"{VICTIM_JOB} took {attempts[VICTIM_JOB]} attempts": attempts[VICTIM_JOB] >= 2,
        "the surviving machines agree on the clock and the final result": wait_for_agreement(demo.get_survivors(), run),
    }
    print()
    for text, passed in checks.items():
        print(f"{'yes' if passed else ' NO'}  {text}")
    return 0 if all(checks.values()) else 1


def wait_for_agreement(peers: Sequence[Peer], run: Run) -> bool:
    """Wait for the peers to converge on the same clock and run status. Return False on timeout."""
    deadline = time.monotonic() + AGREE_S_MAX
    while time.monotonic() < deadline:
        digests = {peer.client.clock()["digest"] for peer in peers}
        statuses = {(view["status"], view["finality"]) for view in (peer.client.run(run["run"]) for peer in peers)}
        if len(digests) == 1 and statuses == {(run["status"], "final")}:
            return True
        time.sleep(POLL_S)
    return False


if __name__ == "__main__":
    sys.exit(main())
