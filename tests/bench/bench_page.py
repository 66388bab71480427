"""Benchmark of the dashboard in a real browser, with 10,000 runs and a 100 MB log: latency and daemon load."""

import socket
import sys
import threading
import time
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Final
from unittest.mock import patch

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_catchup import store_events, write_history
from bench.bench_idle import measure_usage
from bench.figures import Effort, Figure, main, percentile
from bench.testnets import make_client, render_config, submit, testnet, wait_until, wait_until_finished
from coterie.app.init_and_join import IDENTITY_FILE
from coterie.app.testnet.processes import start_daemon, stop_daemons
from coterie.client.calls.client import Client
from coterie.features.dashboard.files import StaticFiles
from coterie.node.network.identity_file import load_or_create_identity
from coterie.node.store.blobs.file_blobs import FileBlobs
from coterie.node.store.sqlite import SqliteStore
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.event import decode_event_untrusted
from coterie_protocols.errors import UserError
from support.browser import get_browser
from support.dashboard_harness import DashboardClient
from support.organization_history import Organization

EVENTS: Final = {Effort.QUICK: 9_200, Effort.NORMAL: 92_000, Effort.LONG: 92_000}
"""A run has about nine events."""
UPDATES: Final = {Effort.QUICK: 5, Effort.NORMAL: 15, Effort.LONG: 40}
SAMPLE_S: Final = {Effort.QUICK: 8.0, Effort.NORMAL: 20.0, Effort.LONG: 60.0}
LOG_BYTES: Final = {Effort.QUICK: 10_000_000, Effort.NORMAL: 100_000_000, Effort.LONG: 100_000_000}
ORGANIZATION: Final = {Effort.QUICK: (30, 1_000), Effort.NORMAL: (200, 10_000), Effort.LONG: (200, 10_000)}
"""The numbers of repositories and of runs."""
PAGES: Final = 20
READY_S: Final = 120.0
SETTLING_S: Final = 6.0
UPDATE_INTERVAL_S: Final = 2.5
"""The dashboard repeats a request at most once per second, and each run changes twice."""

PAINT: Final = """
    await page.waitForFunction(() => !location.hash);
    const painted = () => performance.getEntriesByName("first-contentful-paint")[0]?.startTime;
    const samples = [];
    for (let round = 0; round < 5; round++) {
        await page.goto(new URL("/now", argument).href);
        await page.waitForFunction(() => document.querySelector("main h2"));
        const answered = await page.evaluate(() => performance.now());
        const page_ms = await (await page.waitForFunction(painted)).jsonValue();
        await page.goto("data:text/html,<h1>Empty</h1>");
        samples.push([page_ms, answered, await (await page.waitForFunction(painted)).jsonValue()]);
    }
    return samples;
"""
HOME_SCRIPT: Final = """
    await context.addInitScript((count) => {
        window.times = {};
        new MutationObserver(() => {
            const record = (name) => requestAnimationFrame(() => setTimeout(() => (times[name] ??= performance.now())));
            if (document.querySelector(".repositories td")) record("screen");
            if (document.querySelectorAll(".repositories tbody tr").length === count) record("rows");
            if (document.querySelector(".repositories .duration")) record("details");
        }).observe(document, { subtree: true, childList: true });
    }, argument);
    const samples = [];
    for (let round = 0; round < 6; round++) {
        await page.goto(new URL("/", page.url()).href);
        await page.waitForFunction(() => times.rows && times.details);
        samples.push(await page.evaluate(() => [times.screen, times.rows, times.details]));
        await page.waitForTimeout(2000);
    }
    return samples;
"""
UPDATE_SCRIPT: Final = """
    await page.waitForFunction(() => !location.hash);
    await page.evaluate(() => {
        window.seen = {};
        new MutationObserver(() => {
            for (const { href } of document.querySelectorAll("a[href*='/runs/']")) {
                window.seen[href.split("/")[4]] ??= Date.now();
            }
        }).observe(document.body, { subtree: true, childList: true, attributes: true });
    });
    await page.waitForTimeout(argument);
    return page.evaluate(() => window.seen);
"""


def measure(effort: Effort) -> Iterator[Figure]:
    get_browser()  # fail early if no browser is available
    with testnet(1, slots=1) as state:
        stop_daemons(state.peers)
        [peer] = state.peers
        store_events(peer, write_history(peer, EVENTS[effort]))
        peer = start_daemon(peer, render_config(state))
        state.with_peer(peer).save()
        client = make_client(peer)
        wait_until(lambda: _is_up(client), "the daemon", READY_S, 0.1)
        for row in client.get("/v1/runs?status=running&limit=200")["rows"]:
            client.cancel(row["run"], "synthetic run without a plan")
        idle = measure_usage([peer.pid], SAMPLE_S[effort])[0].cpu_percent
        yield from _measure_lists(client)
        yield from _measure_long_log(client, LOG_BYTES[effort])
        yield from _measure_first_load(client)
        yield from _measure_update_latency(client, UPDATES[effort])
        yield from _measure_many_dashboards(client, peer.pid, SAMPLE_S[effort], idle)
    yield from measure_home(effort)


@contextmanager
def serve_organization(write: Callable[[Organization], object], runs: int) -> Generator[Client]:
    """Run a daemon with the history that `write` adds."""
    with testnet(1, slots=0) as state:
        stop_daemons(state.peers)
        [peer] = state.peers
        directory = Path(peer.dir)
        with closing(SqliteStore(directory / "coterie.db")) as store, patch("os.fsync"):  # two blobs for each run
            events = [decode_event_untrusted(data, verify=False) for data in store.replay()]
            key, known = load_or_create_identity(directory / IDENTITY_FILE), len(events)
            write(Organization(key, events, FileBlobs(directory / "blobs", 10**6), (runs + 10) * 60_000))
            store.append(events[known:])
        peer = start_daemon(peer, render_config(state))
        state.with_peer(peer).save()
        client = make_client(peer)
        wait_until(lambda: _is_up(client), "the daemon", READY_S, 0.1)
        yield client


def measure_home(effort: Effort) -> Iterator[Figure]:
    """Measure the time until the home page shows its first screen, all its rows, and the first details."""
    repositories, runs = ORGANIZATION[effort]
    with serve_organization(lambda organization: organization.fill(repositories, runs), runs) as client:
        url = client.post("/v1/dashboard")["url"]
        first, *later = get_browser().visit(url, HOME_SCRIPT, repositories, path="/health")
        response = percentile([_timed_ms(lambda: client.get("/v1/home")) for _ in range(10)], 50)
    screen, rows, details = (percentile(times, 50) for times in zip(*later, strict=True))
    yield Figure(what=f"home page, {repositories} repositories, {runs:,} runs", value=screen, unit="ms", goal=1000)
    yield Figure(what="  with all rows", value=rows, unit="ms")
    yield Figure(what="  with durations and deployments", value=details, unit="ms")
    yield Figure(what="  the daemon's response alone", value=response, unit="ms")
    yield Figure(what="  after a start", value=first[0], unit="ms", note=f"with details {first[2]:.0f}")


def _is_up(client: Client) -> bool:
    try:
        return client.health()["status"] == "ok"
    except UserError:
        return False


def _timed_ms(ask: Callable[[], object]) -> float:
    start = time.perf_counter()
    ask()
    return (time.perf_counter() - start) * 1e3


def _measure_lists(client: Client) -> Iterator[Figure]:
    total = sum(client.status()["runs"].values())
    first = _timed_ms(lambda: client.get("/v1/runs"))
    later = percentile([_timed_ms(lambda: client.get("/v1/runs?status=failure")) for _ in range(10)], 50)
    yield Figure(what=f"a list of {total:,} runs, after a start", value=first, unit="ms")
    yield Figure(what="  later, filtered", value=later, unit="ms")


def _measure_long_log(client: Client, size: int) -> Iterator[Figure]:
    run = submit(client, f"yes {'x' * 99} | head -c {size}")["run"]
    wait_until_finished(client, run, READY_S)
    lines, search = f"/v1/workflows/{run}/lines/job", f"/v1/workflows/{run}/search/job"
    first = _timed_ms(lambda: client.get(f"{lines}?from=-200"))
    yield Figure(what=f"the end of a log of {size // 1_000_000} MB", value=first, unit="ms")
    middle = size // 200
    later = percentile([_timed_ms(lambda: client.get(f"{lines}?from={middle}&count=200")) for _ in range(10)], 50)
    yield Figure(what="  any other part of it, later", value=later, unit="ms")
    searched = _timed_ms(lambda: client.get(f"{search}?text=nothing"))
    yield Figure(what="  a search through all of it", value=searched, unit="ms")


def _measure_first_load(client: Client) -> Iterator[Figure]:
    url = client.post("/v1/dashboard")["url"]
    samples: list[list[float]] = get_browser().visit(url, PAINT, url)
    paint, answered, empty = (percentile(times, 50) for times in zip(*samples, strict=True))
    yield Figure(what="first paint", value=paint, unit="ms", goal=300, floor=empty, floor_is="an empty page")
    yield Figure(what="  overview rendered", value=answered, unit="ms", goal=1000)
    yield Figure(what="all dashboard files", value=StaticFiles().get_transfer_size() / 1000, unit="KB", goal=100)


def _measure_update_latency(client: Client, count: int) -> Iterator[Figure]:
    """Measure the time from the response to a submission until the run appears on the dashboard."""
    url = client.post("/v1/dashboard")["url"]
    submitted: dict[str, int] = {}
    with ThreadPoolExecutor(1) as pool:
        page = pool.submit(get_browser().visit, url, UPDATE_SCRIPT, (count + 3) * UPDATE_INTERVAL_S * 1e3, path="/now")
        time.sleep(2 * UPDATE_INTERVAL_S)
        for _ in range(count):
            submitted[submit(client, "true", "a-machine-that-is-not-there")["run"]] = unix_ms()
            time.sleep(UPDATE_INTERVAL_S)
        seen: dict[str, float] = page.result()
    latencies = [seen[run] - at for run, at in submitted.items() if run in seen]
    note = f"p90 {percentile(latencies, 90):.0f}, {len(latencies)} of {count} were seen"
    yield Figure(what="new run visible", value=percentile(latencies, 50), unit="ms", goal=100, note=note)


def _measure_many_dashboards(client: Client, pid: int, watched_s: float, idle: float) -> Iterator[Figure]:
    """Measure the load of many dashboards. They are simulated, because real browsers would starve the daemon."""
    with ExitStack() as pages:
        for _ in range(PAGES):
            pages.enter_context(_simulate_dashboard(client.post("/v1/dashboard")["url"]))
        time.sleep(SETTLING_S)
        cost = measure_usage([pid], watched_s)[0].cpu_percent
    time.sleep(SETTLING_S)
    alone = measure_usage([pid], watched_s)[0].cpu_percent
    yield Figure(what=f"{PAGES} open tabs", value=cost - alone, unit="% of CPU", goal=2.0, note=f"total {cost:.2f}")
    served = "dashboard served, no tab open"
    yield Figure(what=served, value=alone, unit="% of CPU", floor=idle, floor_is="never opened")


@contextmanager
def _simulate_dashboard(url: str) -> Generator[None]:
    """Simulate a dashboard: follow the feed and request the overview after each change."""
    page = DashboardClient(url).log_in()
    with socket.create_connection(("127.0.0.1", page.port)) as feed:
        feed.sendall(page.build_stream_request("/v1/feed"))

        def follow() -> None:
            with suppress(ConnectionResetError):  # raised on shutdown
                while chunk := feed.recv(65536):
                    if b"event: changes" in chunk:
                        page.request("/v1/now")

        following = threading.Thread(target=follow)
        following.start()
        try:
            yield
        finally:
            feed.shutdown(socket.SHUT_RDWR)
            following.join()


if __name__ == "__main__":
    main(measure)
