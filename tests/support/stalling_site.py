"""A site that stalls in the middle of a crawl, so that a test can interrupt the crawler at a known point."""

import threading
from collections.abc import Generator
from contextlib import contextmanager, suppress
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PAGES = 80
LINKS_PER_PAGE = 8
PAGES_BEFORE_STALL = 20
TITLES = [f"page-{number}" for number in range(PAGES)]


class StallingSite(ThreadingHTTPServer):
    """After `PAGES_BEFORE_STALL` downloads, each response stops halfway until `released` is set."""

    request_queue_size = PAGES

    def __init__(self, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), lambda *request: _Handler(*request, directory=directory))
        self.directory = directory
        self.start_url = f"http://127.0.0.1:{self.server_port}/0.html"
        self.downloads: list[str] = []
        self.stalled = threading.Event()
        self.released = threading.Event()


class _Handler(SimpleHTTPRequestHandler):
    server: StallingSite

    def handle(self) -> None:
        with suppress(ConnectionError):  # tests kill the client
            super().handle()

    def copyfile(self, source, outputfile) -> None:
        body = source.read()
        half = len(body) // 2
        self.server.downloads.append(self.path)
        must_stall = len(self.server.downloads) > PAGES_BEFORE_STALL
        outputfile.write(body[:half])
        if must_stall:
            self.server.stalled.set()
            self.server.released.wait()
        outputfile.write(body[half:])

    def log_message(self, *_: object) -> None:
        """Keep requests out of a failure's report."""


def _render_page(number: int) -> str:
    """The pages form a tree, so no second link leads a crawler to a page that it has dropped."""
    children = range(PAGES)[number * LINKS_PER_PAGE + 1 :][:LINKS_PER_PAGE]
    links = "".join(f'<a href="{child}.html">more</a>' for child in children)
    return f"<html><body>{links}<h1>{TITLES[number]}</h1></body></html>\n"


@contextmanager
def serve_stalling_site(directory: Path) -> Generator[StallingSite]:
    directory.mkdir()
    for number in range(PAGES):
        (directory / f"{number}.html").write_text(_render_page(number))
    with StallingSite(directory) as site:
        thread = threading.Thread(target=site.serve_forever)
        thread.start()
        try:
            yield site
        finally:
            site.released.set()
            site.shutdown()
            thread.join()
