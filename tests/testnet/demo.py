"""`make demo`: scrape a local site with three daemons, kill one, and show that each page still arrives exactly once.

The demo uses only the `coterie` command and the control sockets, like any other client. Its jobs reach the
site with or without a sandbox, because the default `job_network` always includes the machine's loopback interface.
"""

import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

from coterie.client.calls.client import Client, Document
from coterie.sandbox.untrusted_files import create_temporary_tree
from coterie_protocols.errors import UserError

MACHINES = 3
SLOTS = 2
PAGES = 60
ANSWERS_BEFORE_KILL = 5
"""For each machine."""
PROGRAM = Path(sys.executable).with_name("coterie")
SCRAPER = Path(__file__).resolve().parents[2] / "config" / "examples" / "scrape.py"
EXEC_ARGUMENTS = ("--each", "urls.txt", "--rate", "20/s", "--", "python3", "scrape.py", "{}")
"""With a rate, a slot takes one item at a time, so a fast machine cannot reserve the whole list."""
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


class Site(ThreadingHTTPServer):
    """A shop on loopback. Its prices are random, so a scraper can learn them only from its pages.

    The site answers the first requests of each machine, and holds the later ones until `release`. However fast the
    machines are, each one therefore ends up with an unfinished item in every slot, and the kill cannot come too late.
    """

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), PageHandler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.titles = {
            f"{self.url}/{number}": f"Product {number}: ${random.randrange(10, 1000)}" for number in range(1, PAGES + 1)
        }
        self._lock = threading.Lock()
        self._requests: dict[str, list[str]] = defaultdict(list)
        """The URLs that each machine has requested, in order."""
        self._released = threading.Event()

    def admit(self, machine: str, url: str) -> None:
        """Record a request, and return when it may be answered."""
        with self._lock:
            self._requests[machine].append(url)
            is_held = len(self._requests[machine]) > ANSWERS_BEFORE_KILL
        if is_held:
            self._released.wait()

    def list_held(self, machine: str) -> list[str]:
        """Return the URLs for which a machine is waiting. Valid until `release`."""
        with self._lock:
            return self._requests[machine][ANSWERS_BEFORE_KILL:]

    def count_requests(self) -> int:
        with self._lock:
            return sum(map(len, self._requests.values()))

    def release(self) -> None:
        self._released.set()


class PageHandler(BaseHTTPRequestHandler):
    server: Site

    def do_GET(self) -> None:
        url = self.server.url + self.path
        if url not in self.server.titles:
            self.send_error(404)
            return
        machine = self.headers.get("User-Agent", "").removeprefix("coterie-demo/")
        self.server.admit(machine, url)
        with suppress(ConnectionError):  # the scrapers of the killed machine are gone
            self.send_response(200)
            self.end_headers()
            self.wfile.write(f"<title>{self.server.titles[url]}</title>".encode())

    def log_message(self, *_: object) -> None:
        """Keep the requests off the screen."""


@contextmanager
def serve_site() -> Generator[Site]:
    with Site() as site:
        threading.Thread(target=site.serve_forever, daemon=True).start()
        try:
            yield site
        finally:
            site.release()
            site.shutdown()


class Demo:
    """A scrape of `site` by the testnet in `directory`. `machines` has those that are alive."""

    def __init__(self, directory: Path, site: Site) -> None:
        self.directory = directory
        self.machines: list[Machine] = []
        self._site = site
        self._names: dict[str, str] = {}
        self._run_id = ""
        self._submitted_at = 0.0
        self._shown_holder: str | None = None
        self._interrupted_urls: list[str] = []

    def start_machines(self) -> None:
        say(f"Starting {MACHINES} machines on this computer, with no server ...")
        testnet = json.loads(self.run_testnet_command("up", "--peers", str(MACHINES), "--slots", str(SLOTS), "--json"))
        for peer in testnet["peers"]:
            self.machines.append(Machine(peer["peer"], peer["name"], peer["pid"], Client(Path(peer["socket"]))))
            self._names[peer["peer"]] = peer["name"]
        status = self.machines[0].client.status()
        say(f"{self._list_names()} found each other over libp2p.", GREEN)
        isolation = status["isolation"]
        if isolation["level"] == "host":
            say("Weaker sandbox: none works here, so jobs are not isolated. Fix: see `coterie doctor`")
        elif isolation["loss"]:
            say(f"Weaker sandbox: {isolation['loss']}. Fix: {isolation['remedy']}")

    def submit(self, scraper: Path) -> None:
        project = self.directory / "project"
        project.mkdir()
        shutil.copy(scraper, project / "scrape.py")
        (project / "urls.txt").write_text("".join(f"{url}\n" for url in self._site.titles))
        self._wait_until_all_take_work(project)
        print()
        say(f"Scraping the {PAGES} pages of a shop at {self._site.url}:")
        say(f"  coterie exec {' '.join(EXEC_ARGUMENTS)}")
        # The command detaches, because the machine that it talks to may be the one that is killed.
        output = self._run_on_coterie("exec", "--detach", "--json", *EXEC_ARGUMENTS, cwd=project)
        self._run_id = json.loads(output)["run"]
        self._submitted_at = time.monotonic()
        say("Every machine has a hash, and so does every attempt at the list. The machine that is nearest by")
        say("Hamming distance gets the first chance to claim the list, and then hands out its pages to all:")

    def kill_busy_machine(self) -> None:
        """Kill the machine that hands out the pages, while it is also fetching some."""
        for run in self._follow_run("every slot to be fetching a page"):
            if run["finality"] == "final":
                raise DemoFailed(f"the run ended with the status {run['status']} before a machine was killed")
            job = find_dispatcher(run)
            are_slots_full = all(len(self._site.list_held(machine.name)) >= SLOTS for machine in self.machines)
            if job["status"] == "running" and are_slots_full:
                break
        for machine in self.machines:
            pages = join_words(map(name_page, self._site.list_held(machine.name)))
            self._show_event(f"{machine.name} has fetched {ANSWERS_BEFORE_KILL} pages, and is waiting for {pages}")
        [victim] = [machine for machine in self.machines if machine.peer == job["peer"]]
        os.kill(victim.pid, signal.SIGKILL)
        self.machines.remove(victim)
        self._interrupted_urls = self._site.list_held(victim.name)
        self._site.release()
        self._show_event(f"{victim.name} was killed while it held the list and its pages: kill -9 {victim.pid}", RED)

    def wait_for_success(self) -> None:
        run = next(run for run in self._follow_run("the run to finish") if run["finality"] == "final")
        if run["status"] != "success":
            raise DemoFailed(f"the run ended with the status {run['status']}")
        if find_dispatcher(run)["peer"] not in [machine.peer for machine in self.machines]:
            raise DemoFailed("no survivor took over the list")
        records = parse_json_lines(self._run_on_coterie("output", "--json", self._run_id))
        fetchers = {record["item"]: record["machine"] for record in records}
        counts = Counter(fetchers.values())
        shares = join_words(f"{counts[name]} from {name}" for name in sorted(counts))
        self._show_event(f"the result is final, with {len(records)} pages: {shares}")
        repeats = join_words(f"{name_page(url)} by {fetchers[url]}" for url in self._interrupted_urls)
        print()
        say(f"The interrupted pages were fetched again: {repeats}.")

    def check_output(self) -> None:
        rows = parse_json_lines(self._run_on_coterie("output", self._run_id))
        compare_with_site(rows, self._site.titles)
        requests = self._site.count_requests()
        say(f"The output begins with {json.dumps(rows[0])}")
        say(f"All {len(rows)} pages are in it exactly once and match the site, which got {requests} requests.", GREEN)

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

    def _wait_until_all_take_work(self, project: Path) -> None:
        """Run an empty command on each machine.

        A new machine claims nothing until the others have acknowledged its slots and labels. If the list came before
        that, the nearest machine would often miss its turn.
        """
        for machine in self.machines:
            self._run_on_coterie("exec", "--on", machine.name, "--", "true", cwd=project)

    def _follow_run(self, purpose: str) -> Iterator[Document]:
        """Yield the states of the run, and print each claim of the list."""
        for _ in poll(purpose):
            run = self.machines[0].client.run(self._run_id)
            job = find_dispatcher(run)
            if job["peer"] and job["peer"] != self._shown_holder:
                self._shown_holder = job["peer"]
                self._show_event(describe_claim(job, self._names[job["peer"]]))
            yield run

    def _show_event(self, text: str, color: str = "") -> None:
        prefix = f"{time.monotonic() - self._submitted_at:6.1f} s  "
        say(prefix + text, color, indent=len(prefix))

    def _list_names(self) -> str:
        return join_words(machine.name for machine in self.machines)

    def _run_on_coterie(self, *arguments: str, cwd: Path | None = None) -> str:
        return self._run_checked("--socket", str(self.machines[0].client.path), *arguments, cwd=cwd)

    def _run_checked(self, *arguments: str, cwd: Path | None = None) -> str:
        result = self._run(*arguments, cwd=cwd)
        if result.returncode:
            raise DemoFailed(f"`coterie {' '.join(arguments)}` failed:\n{result.stderr}")
        return result.stdout

    def _run(self, *arguments: str, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        env = dict(os.environ)
        # The sandbox of an ordinary user would otherwise leave files in the home directory.
        env["XDG_STATE_HOME"] = str(self.directory)
        # Jobs need `python3`, but the computer may have only a versioned name, such as `python3.12`.
        env["PATH"] = os.pathsep.join([*os.get_exec_path(), str(PROGRAM.parent)])
        return subprocess.run(
            [PROGRAM, *arguments],
            cwd=cwd,
            env=env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=WAIT_S_MAX,
        )


def find_dispatcher(run: Document) -> Document:
    """Return the job that hands out the items."""
    return next(job for job in run["jobs"] if job["is_dispatcher"])


def describe_claim(job: Document, machine: str) -> str:
    """Say how near the machine was, and why no nearer one took the list, as the machine recorded it in its claim."""
    summary, *reasons = job["placement_note"].splitlines()
    [rank] = re.findall(r"ranked (\d+) of", summary)
    text = f"{machine} claimed the list as the {RANKS[rank]}"
    if job["attempt"] > 1:
        text = f"{machine} took over the list as the {RANKS[rank]}"
    if reasons:
        text += f" ({'; '.join(reasons)})"
    return text


def compare_with_site(rows: list[Document], titles: dict[str, str]) -> None:
    """Raise DemoFailed unless the rows have each page of the site exactly once, with its title, and nothing else."""
    expected = Counter(titles.items())
    scraped = Counter((row["url"], row["title"]) for row in rows)
    if scraped != expected:
        missing = list(expected - scraped)
        surplus = list(scraped - expected)
        raise DemoFailed(f"the output differs from the site. Missing: {missing}. Repeated or wrong: {surplus}")


def parse_json_lines(text: str) -> list[Document]:
    return [json.loads(line) for line in text.splitlines()]


def name_page(url: str) -> str:
    return urlsplit(url).path


def join_words(words: Iterable[str]) -> str:
    *others, last = words
    if not others:
        return last
    return f"{', '.join(others)} and {last}"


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


def main(scraper: Path = SCRAPER) -> int:
    """Run the demo in a temporary directory, and return the exit code."""
    with create_temporary_tree(Path(tempfile.gettempdir()), "coterie-") as directory, serve_site() as site:
        demo = Demo(directory, site)
        try:
            demo.start_machines()
            demo.submit(scraper)
            demo.kill_busy_machine()
            demo.wait_for_success()
            demo.check_output()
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
