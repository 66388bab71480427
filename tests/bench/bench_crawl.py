"""Benchmark of a dispatcher's time and memory in a simulated crawl of 1,000,000 pages on 10,000 hosts.

It has the real ledger, list of items and journal, in virtual time. Its pilots are only a queue of leases, and its
segments are discarded. Each page links to eight others, and one in a hundred is dead.
"""

import heapq
import io
import itertools
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final
from zipfile import ZipFile

import psutil

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main
from coterie.features.items.dispatcher.item_list import ItemList, open_item_list_files
from coterie.features.items.journal.journal import Journal
from coterie.features.items.journal.manifest import Blob, Manifest
from coterie.features.items.ledger.leases import Lease, Verdict
from coterie.features.items.ledger.ledger import Ledger
from coterie.lists.plan import Item, Plan, write_items, write_plan
from coterie.lists.records import Record, Row
from coterie_protocols.formats.unixfs import compute_file_cid
from support.exec_user import User
from support.linked_sites import read_crawler_of_guide, serve_linked_sites
from support.real_daemon import ThreeDaemonCluster, until

REAL_PAGES = 300
DEFAULT_LEASE_S = 12.0
PAGES: Final = 1_000_000
PAGES_PER_HOST: Final = 100
PILOTS: Final = 16
LANES: Final = 64
PAGE_S: Final = 1.0
SEGMENT: Final = Blob(compute_file_cid(b""), 0)


class Crawl:
    def __init__(self, pages: int, items: ItemList) -> None:
        self._pages = pages
        self._items = items
        self._ledger = Ledger(items.plan, bytes(1), hosts=items.index_hosts(bytes(1)))
        self._requests = itertools.count()
        self._running: list[tuple[float, int, str, Lease]] = []
        self._pending: list[Record] = []
        self.journal = Journal(Manifest(1, 1))
        self.peak_bytes = 0

    def _list_links(self, url: str) -> list[str]:
        page = int(url.rpartition("/")[2])
        links = (*range(2 * page + 1, 2 * page + 5), *(page * factor % self._pages for factor in (7, 31, 101, 997)))
        return [name_page(link, self._pages) for link in links if link < self._pages]

    def _end(self, claim: str, lease: Lease, now: float) -> None:
        [attempt] = lease.tries
        url = Item.decode(self._items.read(attempt.position)).text
        is_dead = attempt.position % 100 == 99
        self._ledger.report(
            claim, lease.request, {attempt.position: Verdict.FINAL if is_dead else Verdict.SUCCEEDED}, None, now
        )
        row = Row(attempt.position, url, 0, "404" * is_dead, 0, 0, is_repeated=is_dead)
        self._pending.append(Record(row._replace(added=self._items.add(self._list_links(url)))))
        self._ledger.request(claim, lease.lane, next(self._requests))

    def _commit(self) -> None:
        self.journal.append(self._pending)
        self._ledger.extend([url for row, _ in self._pending for url in row.added])
        self._pending = []
        if len(self.journal.tail) > 2000:
            self.journal.seal(SEGMENT)
        self.journal.copy().manifest.encode()
        self.peak_bytes = max(self.peak_bytes, psutil.Process().memory_info().rss)

    def run(self) -> None:
        for claim in map(str, range(PILOTS)):
            self._ledger.join(claim, claim, (), 0.0)
            self._ledger.offer(claim, LANES, is_ready=True)
            for lane in range(LANES):
                self._ledger.request(claim, lane, next(self._requests))
        for now in itertools.count(0.0, PAGE_S / 4):
            while self._running and self._running[0][0] <= now:
                self._end(*heapq.heappop(self._running)[2:], now)
            if self._pending:
                self._commit()
            if self._ledger.is_complete:
                return
            for claim, lease in self._ledger.assign(now):
                heapq.heappush(self._running, (now + PAGE_S, lease.request, claim, lease))


def name_page(page: int, pages: int) -> str:
    return f"https://www.site-{page * 7919 % (pages // PAGES_PER_HOST)}.example/articles/{page}"


def run_crawl(pages: int) -> tuple[float, int]:
    """Return its CPU time, and the peak of the process's memory."""
    archive = io.BytesIO()
    with ZipFile(archive, "w") as file:
        write_items(file, [Item(name_page(0, pages))])
        write_plan(file, Plan(total=1, host_rate=2.0, can_add=True, items_max=pages))
    started_s = time.process_time()
    with open_item_list_files(Path(tempfile.gettempdir())) as files:
        crawl = Crawl(pages, ItemList(archive, *files))
        crawl.run()
    assert crawl.journal.manifest.done + crawl.journal.manifest.failed == pages
    return time.process_time() - started_s, crawl.peak_bytes


def measure_real_crawl() -> Figure:
    """Run the script of the guide on three daemons, and kill the dispatcher's. One host has half of the pages."""
    options = ("--each", "seeds.txt", "--host-rate", "2/s", "--retries", "2", "--max-failures", "1")
    with tempfile.TemporaryDirectory() as top, serve_linked_sites(hosts=50, pages=REAL_PAGES) as sites:
        cluster = ThreeDaemonCluster(Path(top), slots=1, isolation="host", lease_s=DEFAULT_LEASE_S)
        try:
            user = User(cluster.founder, Path(top, "ann"))
            user.write("crawl.py", read_crawler_of_guide())
            user.write("seeds.txt", sites.name_page(0))
            started_s = time.monotonic()
            run = user.detach(*options, "python3", "-S", "crawl.py")
            until(lambda: len(sites.log), lambda count: count > REAL_PAGES // 4, 600)
            lost = cluster.find_job_daemon(user.daemon.client.run(run), "command")
            lost.kill()
            user.daemon = next(daemon for daemon in cluster.daemons if daemon is not lost)
            assert len(user.read("--follow", run)[0].splitlines()) == REAL_PAGES
            took_s = time.monotonic() - started_s
        finally:
            cluster.kill()
    failover_s = max(later.time_s - earlier.time_s for earlier, later in itertools.pairwise(sites.log))
    floor_s = REAL_PAGES / 2 / 2
    return Figure(
        what=f"{REAL_PAGES} pages on 50 real hosts, with a failover of {failover_s:.0f} s",
        value=took_s,
        unit="s",
        goal=1.2 * floor_s + failover_s,
        floor=floor_s,
        floor_is="the largest host's rate",
    )


def measure(effort: Effort) -> Iterator[Figure]:
    is_quick = effort is Effort.QUICK
    pages = PAGES // 100 if is_quick else PAGES
    before = psutil.Process().memory_info().rss
    small_s, _ = run_crawl(pages // 10)
    time_s, peak = run_crawl(pages)
    yield Figure(
        what=f"{pages:,} pages: CPU",
        value=time_s,
        unit="s",
        floor=10 * small_s,
        floor_is=f"at the rate of {pages // 10:,} pages",
        goal=None if is_quick else 15 * small_s,
    )
    yield Figure(what=f"{pages:,} pages: memory", value=(peak - before) / 1e6, unit="MB", goal=100)
    if effort is not Effort.QUICK:
        yield measure_real_crawl()


if __name__ == "__main__":
    main(measure)
