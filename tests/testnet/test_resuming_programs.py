"""Real programs return every page after a stop and after a crash, if they run as the guide on resuming them says."""

import os
import re
import shutil
import signal
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from coterie.features.state.request import SOCKET_VARIABLE, request_save
from support.exec_user import User, find_run, finish
from support.node_packages import install_python_packages
from support.real_daemon import START_S_MAX, DaemonProcess, kill_on_exit, until
from support.stalling_site import PAGES, PAGES_BEFORE_STALL, TITLES, StallingSite, serve_stalling_site
from support.tools import report_missing_tool

pytestmark = [pytest.mark.daemons, pytest.mark.system]

PROGRAMS = Path(__file__).with_name("programs")
GUIDE = Path(__file__).parents[2] / "docs" / "guides" / "resuming-programs.md"
OFFLINE = {"public_network": False, "local_discovery": False, "port_mapping": False}
RETURNED_STATE = ("--state", "data", "--output", "data")
SCRAPY = (
    *(sys.executable, "-m", "scrapy", "runspider", "spider.py"),
    *("-s", "TELNETCONSOLE_ENABLED=0", "-s", "REMOTE_CONTROL_ENABLED=0"),
)


class Crawl:
    """One `coterie exec` that is interrupted while the site stalls."""

    def __init__(self, user: User, site: StallingSite) -> None:
        self.user = user
        self.daemon = user.daemon
        self.site = site
        self._socket_file = user.home / "state-socket"

    def start(self, *arguments: str) -> None:
        """Return once the site has stalled."""
        self.process = self.user.start(
            *("--env", f"START_URL={self.site.start_url}", "--env", f"LAST_PAGE={PAGES - 1}"),
            *("--setup", f"printenv {SOCKET_VARIABLE} >{self._socket_file}"),
            *arguments,
        )
        until(lambda: self.site.stalled.is_set() or self.process.poll() is not None, bool, START_S_MAX)
        assert self.site.stalled.is_set(), finish(self.process, 0)

    def down(self) -> None:
        result = self.daemon.run_command("down")
        assert result.code == 0, result.stderr
        self.daemon.wait_for_exit()
        self._start_daemon()

    def restart(self) -> None:
        result = self.daemon.run_command("restart")
        assert result.code == 0, result.stderr

    def press_ctrl_c(self) -> None:
        self.process.send_signal(signal.SIGINT)
        run = find_run(finish(self.process, 130)[1])
        self.process = self.user.start("--resume", run)

    def crash(self) -> None:
        """Ask for a save first, instead of waiting for a periodic one."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(SOCKET_VARIABLE, self._socket_file.read_text().strip())
            request_save()
        self.daemon.kill()
        self._start_daemon()

    def _start_daemon(self) -> None:
        self.daemon.start()
        self.site.released.set()
        self.daemon.wait_until_ready()

    def finish(self) -> tuple[str, str]:
        """Also check that the program has continued, because one that starts over returns every page too."""
        stdout, stderr = finish(self.process, 0)
        assert len(self.site.downloads) < PAGES + PAGES_BEFORE_STALL, stderr
        return stdout.decode(), stderr

    def count_titles(self, pattern: str) -> Counter[str]:
        text = "\n".join(path.read_text() for path in self.user.tree.glob(pattern))
        return Counter(re.findall(r"page-\d+", text))


@pytest.fixture(scope="module")
def crawlers() -> tuple[str, ...]:
    """The options that give a command Scrapy and Crawlee."""
    lines = (PROGRAMS / "requirements.txt").read_text().splitlines()
    directory = install_python_packages(*(line for line in lines if not line.startswith("#")))
    return ("--env", f"PYTHONPATH={directory}")


@pytest.fixture
def daemon(tmp_path):
    init_coterie(tmp_path / "one", "office")
    daemon = DaemonProcess(tmp_path / "one", settings=OFFLINE)
    with kill_on_exit(daemon):
        yield daemon


@pytest.fixture
def crawl(daemon, tmp_path, interrupt):
    if interrupt is Crawl.restart:  # a forked daemon has no command line to run again
        daemon.python = Path(sys.executable)
    daemon.start().wait_until_ready()
    user = User(daemon, tmp_path / "ann")
    shutil.copytree(PROGRAMS, user.tree, dirs_exist_ok=True)
    with serve_stalling_site(tmp_path / "site") as site:
        yield Crawl(user, site)


@pytest.fixture(params=[Crawl.down, Crawl.crash])
def interrupt(request):
    return request.param


@pytest.mark.parametrize("interrupt", [Crawl.down, Crawl.restart, Crawl.press_ctrl_c])
def test_scrapy_continues_from_its_queue(crawl, interrupt, crawlers, tmp_path) -> None:
    log = tmp_path / "scrapy.log"
    settings = ("-s", "JOBDIR=data/job", "-s", f"LOG_FILE={log}")
    crawl.start(*crawlers, *RETURNED_STATE, *SCRAPY, *settings, "-o", "data/items.jsonl")
    with ThreadPoolExecutor() as pool:
        interruption = pool.submit(interrupt, crawl)
        # Scrapy exits only after its downloads, so the site must answer once the shutdown has begun.
        until(log.read_text, lambda text: "Closing spider (shutdown)" in text, START_S_MAX)
        crawl.site.released.set()
        interruption.result()
    _, stderr = crawl.finish()
    assert crawl.count_titles("data/items.jsonl") == Counter([*TITLES, TITLES[0]])  # start URLs are never filtered
    assert log.read_text().count("Received SIGTERM") == 1
    assert "Resuming crawl" in log.read_text()
    assert "unclean" not in stderr


@pytest.mark.parametrize("interrupt", [Crawl.crash])
def test_scrapy_continues_from_its_cache(crawl, interrupt, crawlers) -> None:
    # With one request at a time, no entry of the cache is being written when the site stalls.
    settings = ("-s", "HTTPCACHE_ENABLED=1", "-s", "CONCURRENT_REQUESTS=1")
    crawl.start(*crawlers, "--state", ".scrapy", "--output", "out", *SCRAPY, *settings, "-O", "out/items.jsonl")
    interrupt(crawl)
    _, stderr = crawl.finish()
    assert crawl.count_titles("out/items.jsonl") == Counter(TITLES)
    assert "unclean" in stderr


def test_crawlee_continues(crawl, interrupt, crawlers) -> None:
    variables = ("--env", "CRAWLEE_STORAGE_DIR=data", "--env", "CRAWLEE_PURGE_ON_START=0")
    crawl.start(*crawlers, *variables, *RETURNED_STATE, sys.executable, "crawler.py")
    interrupt(crawl)
    crawl.finish()
    assert set(crawl.count_titles("data/datasets/default/*.json")) == set(TITLES)


@pytest.mark.needs_tool("wget")
def test_wget_continues_and_completes_a_partial_file(crawl, interrupt) -> None:
    crawl.start(*RETURNED_STATE, "wget", "--mirror", "--no-if-modified-since", "-P", "data", crawl.site.start_url)
    interrupt(crawl)
    crawl.finish()
    mirror = {path.name: path.read_text() for path in crawl.user.tree.glob("data/*/*")}
    assert mirror == {path.name: path.read_text() for path in crawl.site.directory.iterdir()}


@pytest.mark.needs_tool("wget")
@pytest.mark.needs_tool("sqlite3")
@pytest.mark.parametrize(("interrupt", "journal_mode"), [(Crawl.down, "DELETE"), (Crawl.crash, "WAL")])
def test_sqlite_keeps_exactly_the_committed_rows(crawl, interrupt, journal_mode) -> None:
    script = f"sqlite3 data/db 'PRAGMA journal_mode={journal_mode}' >&2; sh load.sh sqlite3 data/db"
    crawl.start("--state", "data", "sh", "-c", script)
    interrupt(crawl)
    stdout, _ = crawl.finish()
    assert Counter(stdout.split()) == Counter(TITLES)


@pytest.mark.needs_tool("wget")
@pytest.mark.needs_sandbox
def test_postgresql_keeps_exactly_the_committed_rows(crawl, interrupt) -> None:
    server = max(Path("/usr/lib/postgresql").glob("*/bin/postgres"), default=None)
    if server is None:
        report_missing_tool("Debian's PostgreSQL is not installed")
    crawl.user.write("with-postgres.sh", re.search(r"```sh\n(set -eu\n.*?)```", GUIDE.read_text(), re.DOTALL)[1])
    crawl.start(
        *("--state", "data", "--env", f"PATH={server.parent}:{os.environ['PATH']}", "--env", "LC_ALL=C"),
        *("unshare", "--map-user=nobody"),  # PostgreSQL refuses to run as root
        *("sh", "with-postgres.sh", "sh", "load.sh", "psql", "-qAt"),
    )
    interrupt(crawl)
    stdout, stderr = crawl.finish()
    assert Counter(stdout.split()) == Counter(TITLES)
    assert ("automatic recovery in progress" in stderr) == (interrupt is Crawl.crash), stderr
