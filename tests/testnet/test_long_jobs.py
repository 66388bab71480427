"""A crawler that knows nothing about Coterie finishes while its machine is killed, suspended and restarted."""

import signal
import sys
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psutil
import pytest

from support.real_daemon import ThreeDaemonCluster, until

pytestmark = pytest.mark.daemons

WAIT_S_MAX = 120.0
PAGES = 200
CRAWLER = """
import sqlite3, sys, urllib.request
db = sqlite3.connect("data/crawl.db")
db.executescript("PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS pages (id PRIMARY KEY, body)")
with db:
    db.execute("INSERT OR IGNORE INTO pages VALUES (0, NULL)")
while row := db.execute("SELECT min(id) FROM pages WHERE body IS NULL GROUP BY body").fetchone():
    print("fetching", row[0], flush=True)
    body = urllib.request.urlopen(f"{sys.argv[1]}/{row[0]}").read()
    with db:
        db.execute("UPDATE pages SET body = ? WHERE id = ?", (body, row[0]))
        db.executemany("INSERT OR IGNORE INTO pages VALUES (?, NULL)", [(int(link),) for link in body.split()])
[(check,)] = db.execute("PRAGMA integrity_check")
print("result:", check, *db.execute("SELECT count(body) FROM pages").fetchone())
"""
WORKFLOW = """
on: push
jobs:
  crawl:
    runs-on: linux
    steps:
      - uses: coterie/state@v1
        with: {{path: data, every: "${{{{ github.run_attempt < 3 && '1s' || '1h' }}}}"}}
      - run: {python} {crawler} http://127.0.0.1:{port}
"""


class Site(ThreadingHTTPServer):
    """A binary tree of pages. It holds back the answers from page `limit` on."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.limit = 0
        self.requests: list[int] = []
        self.changed = threading.Condition()

    def allow(self, limit: int) -> None:
        with self.changed:
            self.limit = limit
            self.changed.notify_all()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        page = int(self.path[1:])
        self.server.requests.append(page)
        with self.server.changed:
            self.server.changed.wait_for(lambda: page < self.server.limit)
        with suppress(ConnectionError):  # the crawler has been killed
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(b" ".join(b"%d" % link for link in (2 * page + 1, 2 * page + 2) if link < PAGES))


@pytest.fixture
def site():
    with Site() as site:
        threading.Thread(target=site.serve_forever).start()
        yield site
        site.allow(PAGES)
        site.shutdown()


@pytest.fixture
def cluster(tmp_path):
    cluster = ThreeDaemonCluster(tmp_path, lease_s=10.0)
    yield cluster
    cluster.kill()


def test_a_crawl_survives_a_kill_a_suspension_and_a_restart(cluster, site, tmp_path) -> None:
    crawler = tmp_path / "crawler.py"
    crawler.write_text(CRAWLER)
    workflow = tmp_path / "crawl.yml"
    workflow.write_text(WORKFLOW.format(python=sys.executable, crawler=crawler, port=site.server_port))
    run = cluster.founder.submit(workflow)

    def crawl_to(page: int):
        """Let the crawler reach a page, and return its machine."""
        site.allow(page)
        until(lambda: site.requests, lambda requests: page in requests, WAIT_S_MAX)
        [daemon] = until(lambda: list(filter(is_crawling, cluster.daemons)), lambda found: len(found) == 1, WAIT_S_MAX)
        return daemon

    def is_crawling(daemon) -> bool:
        return any((daemon.data_dir / "work").glob("*/workspace/data"))

    def wait_for_save(daemon, page: int) -> None:
        def read_later_lines() -> str:
            return daemon.run_command("logs", run, "crawl").stdout.partition(f"fetching {page}\n")[2]

        until(read_later_lines, lambda lines: "copied to" in lines, WAIT_S_MAX)

    def crawl_past_save(page: int):
        """Return the machine once the pages before `page` are saved. The first save may have begun too early."""
        for step in (page, page + 5):
            daemon = crawl_to(step)
            wait_for_save(daemon, step - 2)
        crawl_to(page + 10)
        site.requests.clear()
        return daemon

    def wait_for_successor() -> int:
        return until(lambda: site.requests, bool, WAIT_S_MAX)[0]

    killed = crawl_past_save(50)
    killed.stop(signal.SIGKILL)
    assert wait_for_successor() >= 48
    killed.start().wait_until_ready()

    daemon = psutil.Process(crawl_past_save(100).pid)
    daemon.suspend()
    processes = daemon.children(recursive=True)
    try:
        for process in processes:
            process.suspend()
        assert wait_for_successor() >= 98
    finally:
        for process in (*processes, daemon):
            process.resume()
    until(lambda: sum(map(is_crawling, cluster.daemons)), lambda count: count == 1, WAIT_S_MAX)

    restarted = crawl_to(150)
    site.requests.clear()
    assert restarted.stop().code == 0
    assert wait_for_successor() == 150, "a daemon saves when it is stopped"
    restarted.start().wait_until_ready()

    site.allow(PAGES)
    assert restarted.wait_until_finished(run, WAIT_S_MAX)["status"] == "success"
    log = restarted.run_command("logs", run, "crawl").stdout
    assert "State restored: save" in log
    assert f"result: ok {PAGES}" in log
    until(lambda: list(tmp_path.glob("*/job-state/*")), lambda files: not files, WAIT_S_MAX)


def test_a_rerun_continues_a_matrix_job_of_a_called_workflow(cluster, tmp_path) -> None:
    directory = tmp_path / "project" / ".github" / "workflows"
    directory.mkdir(parents=True)
    (directory / "main.yml").write_text("on: push\njobs: {call: {uses: ./.github/workflows/work.yml}}\n")
    (directory / "work.yml").write_text("""
on: workflow_call
jobs:
  work:
    runs-on: linux
    strategy: {fail-fast: false, matrix: {part: [a, b]}}
    steps:
      - {uses: coterie/state@v1, with: {path: data}}
      - run: printf ${{ matrix.part }} >>data/file; coterie state save; grep -xE 'aa|bb' data/file
""")
    daemon = cluster.founder
    for placement in ("job", "run"):
        run = daemon.run_command("submit", directory / "main.yml", "--placement", placement).stdout.strip()
        assert daemon.wait_until_finished(run, WAIT_S_MAX)["status"] == "failure"
        rerun = daemon.run_command("rerun", "--failed", run)
        assert rerun.code == 0, rerun.stderr
        assert daemon.wait_until_finished(rerun.stdout.strip(), WAIT_S_MAX)["status"] == "success"
