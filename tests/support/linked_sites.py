"""Sites on loopback addresses whose pages link to each other, with cycles, dead links and responses of 429."""

import re
import selectors
import threading
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

from support.manual import DOCS

RETRY_AFTER_S = 2


class Request(NamedTuple):
    url: str
    time_s: float
    status: int


class LinkedSites:
    """The even pages are on the first host. Page N links to the pages 4N + 1 to 4N + 4, and back to the first."""

    def __init__(self, pages: int, ports: list[int]) -> None:
        self.pages = pages
        self._ports = ports
        self.news: list[int] = []
        """Further pages, to which the first one links."""
        self.log: list[Request] = []

    def name_page(self, number: int | str, host: int = 0) -> str:
        if isinstance(number, int) and number % 2:
            host = 1 + number // 2 % (len(self._ports) - 1)
        return f"http://127.0.0.{host + 1}:{self._ports[host]}/{number}"

    def answer(self, name: str) -> tuple[int, str]:
        if not name.isdecimal():
            return 404, ""
        number = int(name)
        if number % 40 == 21 and all(request.url != self.name_page(number) for request in self.log):
            return 429, ""
        children = [child for child in range(4 * number + 1, 4 * number + 5) if child < self.pages]
        links = [*map(self.name_page, (*children, 0, *(() if number else self.news))), self.name_page("dead", 1)]
        return 200, f"<title>Page {number}</title>" + "".join(f'<a href="{link}#top">link</a>' for link in links)


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        sites = self.server.sites
        status, body = sites.answer(self.path[1:])
        if self.path != "/robots.txt":
            sites.log.append(Request(f"http://{self.headers['Host']}{self.path}", time.monotonic(), status))
        self.send_response(status)
        self.send_header("Retry-After", str(RETRY_AFTER_S))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_) -> None:
        pass


@contextmanager
def serve_linked_sites(hosts: int, pages: int) -> Generator[LinkedSites]:
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        servers = [
            stack.enter_context(ThreadingHTTPServer((f"127.0.0.{host + 1}", 0), _Handler)) for host in range(hosts)
        ]
        sites = LinkedSites(pages, [server.server_port for server in servers])
        for server in servers:
            server.sites = sites
            selector.register(server, selectors.EVENT_READ)
        has_ended = threading.Event()

        def serve() -> None:
            while not has_ended.is_set():
                for key, _ in selector.select(0.1):
                    key.fileobj.handle_request()

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield sites
        finally:
            has_ended.set()
            thread.join()


def read_crawler_of_guide() -> str:
    """Return it without its restriction to the listed sites."""
    script = re.search(r"```python\n(.*?)```", (DOCS / "guides/scraping.md").read_text(), re.DOTALL)[1]
    return script.replace(" if urlsplit(link).netloc in sites", "")
