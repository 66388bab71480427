"""`make demo`: run a workflow on three daemons, kill the one that runs `simulate`, and show that another continues it.

The demo uses only the `coterie` command and the control sockets, like any other client.
"""

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from coterie.actions.sandbox.untrusted_files import create_temporary_tree
from coterie.client.calls.client import Client, Document
from coterie_protocols.errors import UserError

MACHINES = 3
PROGRAM = Path(sys.executable).with_name("coterie")
WORKFLOW = Path(__file__).resolve().parents[2] / "config" / "examples" / "demo.yml"
VICTIM_JOB = "simulate"
KILL_AFTER_LINE = b"simulated 3 of 10"
WAIT_S_MAX = 240.0
POLL_S = 0.2
COLUMNS = 100
DAEMON_LOG_LINES = 15
RANKS = {"1": "nearest", "2": "second nearest", "3": "third nearest"}
GREEN = "32"
RED = "1;31"


class DemoFailed(Exception):
    """Something did not happen that the demo is meant to show."""


@dataclass(frozen=True, slots=True)
class Machine:
    """A testnet daemon."""

    peer: str
    name: str
    pid: int
    client: Client


class Demo:
    """A run on the testnet in `directory`. `machines` has those that are alive."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.machines: list[Machine] = []
        self._names: dict[str, str] = {}
        self._run_id = ""
        self._submitted_at = 0.0
        self._holders: dict[str, str] = {}

    def start_machines(self) -> None:
        say(f"Starting {MACHINES} machines on this computer, with no server ...")
        testnet = json.loads(self.run_testnet_command("up", "--peers", str(MACHINES), "--json"))
        for peer in testnet["peers"]:
            self.machines.append(Machine(peer["peer"], peer["name"], peer["pid"], Client(Path(peer["socket"]))))
            self._names[peer["peer"]] = peer["name"]
        status = self.machines[0].client.status()
        say(f"{self._list_names()} found each other over libp2p.", GREEN)
        isolation = status["isolation"]
        if loss := isolation["problem"] or isolation["loss"]:
            say(f"Weaker sandbox: {loss}. Fix: {isolation['remedy']}")

    def submit(self, workflow: Path) -> None:
        first = self.machines[0]
        output = self._run_checked("--socket", str(first.client.path), "submit", str(workflow), "--json")
        self._run_id = json.loads(output)["run"]
        self._submitted_at = time.monotonic()
        print()
        say(f"Submitted {workflow.name} to {first.name}. Every machine has a hash, and so does every attempt of a job.")
        say("The machine that is nearest by Hamming distance claims the job, unless it is busy:")

    def kill_busy_machine(self) -> None:
        for run in self._follow_run(f"{VICTIM_JOB} to start"):
            if run["finality"] == "final":
                raise DemoFailed(f"the run ended with the status {run['status']} before a machine was killed")
            job = find_victim_job(run)
            if job["status"] != "running":
                continue
            [holder] = [machine for machine in self.machines if machine.peer == job["peer"]]
            if KILL_AFTER_LINE in self._read_victim_log(holder):
                os.kill(holder.pid, signal.SIGKILL)
                self.machines.remove(holder)
                self._show_event(VICTIM_JOB, f"{holder.name} was killed during the job: kill -9 {holder.pid}", RED)
                return

    def wait_for_success(self) -> None:
        run = next(run for run in self._follow_run("the run to finish") if run["finality"] == "final")
        if run["status"] != "success":
            raise DemoFailed(f"the run ended with the status {run['status']}")
        if find_victim_job(run)["peer"] not in [machine.peer for machine in self.machines]:
            raise DemoFailed(f"no survivor took over {VICTIM_JOB}")
        [first] = re.findall(r"starting at round (\d+)", self._read_victim_log(self.machines[0]).decode())
        if first == "1":
            raise DemoFailed(f"{VICTIM_JOB} started over instead of continuing from its state")
        print()
        say(f"{VICTIM_JOB} did not start over: it continued from its saved state, at round {first} of 10.", GREEN)
        say(f"All {len(run['jobs'])} jobs succeeded, and the result is final.", GREEN)

    def compare_clocks(self) -> None:
        for _ in poll("the survivors to agree"):
            first, second = [machine.client.status() for machine in self.machines]
            runs = [machine.client.run(self._run_id) for machine in self.machines]
            results = {(run["status"], run["finality"]) for run in runs}
            if first["digest"] == second["digest"] and results == {("success", "final")}:
                clock = f"{first['events']} signed events, digest {first['digest'][:12]}"
                say(f"The Merkle clocks of {self._list_names()} agree: {clock}.", GREEN)
                return

    def show_details(self) -> None:
        if self._run_id:
            for command in ("status", "logs"):
                result = self._run("--socket", str(self.machines[0].client.path), command, self._run_id)
                print(f"\n$ coterie {command} {self._run_id}\n{result.stdout}{result.stderr}", end="")
        for log in sorted(self.directory.glob("*/daemon.log")):
            lines = log.read_text(errors="replace").splitlines()
            print(f"\nThe end of the log of {log.parent.name}:", *lines[-DAEMON_LOG_LINES:], sep="\n")

    def run_testnet_command(self, *arguments: str) -> str:
        return self._run_checked("testnet", *arguments, "--dir", str(self.directory))

    def _follow_run(self, purpose: str) -> Iterator[Document]:
        """Yield the states of the run, and print each claim."""
        for _ in poll(purpose):
            run = self.machines[0].client.run(self._run_id)
            for job in run["jobs"]:
                if job["peer"] and job["peer"] != self._holders.get(job["id"]):
                    self._holders[job["id"]] = job["peer"]
                    self._show_event(job["id"], describe_claim(job, self._names[job["peer"]]))
            yield run

    def _read_victim_log(self, holder: Machine) -> bytes:
        job = find_victim_job(holder.client.run(self._run_id))
        if job["status"] == "running" and not job["step"]:  # claimed, but it may have no log yet
            return b""
        return b"".join(holder.client.log(self._run_id, VICTIM_JOB, job["attempt"], follow=False))

    def _show_event(self, job: str, text: str, color: str = "") -> None:
        prefix = f"{time.monotonic() - self._submitted_at:6.1f} s  {job:<14}"
        say(prefix + text, color, indent=len(prefix))

    def _list_names(self) -> str:
        *others, last = [machine.name for machine in self.machines]
        return f"{', '.join(others)} and {last}"

    def _run_checked(self, *arguments: str) -> str:
        result = self._run(*arguments)
        if result.returncode:
            raise DemoFailed(f"`coterie {' '.join(arguments)}` failed:\n{result.stderr}")
        return result.stdout

    def _run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        # The sandbox of an ordinary user would otherwise leave files in the home directory.
        env = {**os.environ, "XDG_STATE_HOME": str(self.directory)}
        return subprocess.run([PROGRAM, *arguments], env=env, capture_output=True, text=True, timeout=WAIT_S_MAX)


def find_victim_job(run: Document) -> Document:
    return next(job for job in run["jobs"] if job["id"] == VICTIM_JOB)


def describe_claim(job: Document, machine: str) -> str:
    """Say how near the machine was, and why no nearer one took the job, as the machine recorded it in its claim."""
    summary, *reasons = job["placement_note"].splitlines()
    [rank] = re.findall(r"ranked (\d+) of", summary)
    text = f"{machine}, {RANKS[rank]}"
    if job["attempt"] > 1:
        text = f"{machine} took over with attempt {job['attempt']}, {RANKS[rank]}"
    if reasons:
        text += f" ({'; '.join(reasons)})"
    return text


def poll(purpose: str) -> Iterator[None]:
    deadline = time.monotonic() + WAIT_S_MAX
    while time.monotonic() < deadline:
        yield
        time.sleep(POLL_S)
    raise DemoFailed(f"waited {WAIT_S_MAX:.0f} s for {purpose}")


def say(text: str, color: str = "", indent: int = 2) -> None:
    text = textwrap.fill(text, COLUMNS, subsequent_indent=" " * indent, break_on_hyphens=False)
    if color and sys.stdout.isatty() and not os.environ.get("NO_COLOR"):
        text = f"\x1b[{color}m{text}\x1b[0m"
    print(text, flush=True)


def main(workflow: Path = WORKFLOW) -> int:
    """Run the demo in a temporary directory, and return the exit code."""
    with create_temporary_tree(Path(tempfile.gettempdir()), "coterie-") as directory:
        demo = Demo(directory)
        try:
            demo.start_machines()
            demo.submit(workflow)
            demo.kill_busy_machine()
            demo.wait_for_success()
            demo.compare_clocks()
        except (DemoFailed, UserError, subprocess.TimeoutExpired) as error:
            demo.show_details()
            print(f"\nThe demo failed: {error}", flush=True)
            return 1
        finally:
            if (directory / "testnet.json").exists():
                demo.run_testnet_command("down")
    print("\nNext, start three machines that keep running until `coterie testnet down`:")
    print(f"  {os.path.relpath(PROGRAM)} testnet up")
    return 0


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGHUP):  # the daemons are in other sessions, and must still be stopped
        signal.signal(number, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
