"""Serves the dashboard from a real or fake daemon, and provides an HTTP client and accessibility checks for it."""

import http.client
import json
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from coterie.app.init_and_join import init_coterie
from coterie.client.calls.client import Client
from coterie.features.dashboard.dashboard import Dashboard
from support.browser import Browser
from support.executions_harness import serve_executions
from support.fake_daemon import FakeDaemon
from support.real_daemon import DaemonProcess, kill_on_exit

TIMEOUT_S = 60.0
SETTINGS = {
    "public_network": False,
    "local_discovery": False,
    "port_mapping": False,
    "slots": 4,
    "dashboard": {"address": "127.0.0.1:0"},
}
ACCESSIBILITY_SCRIPT = """
    await page.waitForFunction(() => !location.hash && localStorage.length);
    const violations = [];
    for (const path of argument.paths) {
        await page.goto(new URL(path, page.url()).href);
        await page.locator(argument.readySelector).first().waitFor();
        for (const [colorScheme, width] of [["light", 1280], ["dark", 320]]) {
            await page.emulateMedia({ colorScheme });
            await page.setViewportSize({ width, height: 700 });
            violations.push(...(await axe(page)).map((violation) => `${path} ${colorScheme} ${violation}`));
            const isTooWide = () => document.documentElement.scrollWidth > innerWidth;
            if (await page.evaluate(isTooWide)) violations.push(`${path} is too wide`);
        }
    }
    return violations;
"""


class DashboardResponse(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes


class DashboardClient:
    """An HTTP client that acts as a browser, or as an attacker who imitates one."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self.port = parts.port or 0
        self.host = f"127.0.0.1:{self.port}"
        self.token = parts.fragment
        self.cookie, self.session_header = "", ""

    def request(self, path: str, body: object = None, method: str = "", **headers: str) -> DashboardResponse:
        """Send a request with this client's credentials. `headers` adds or overrides headers."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_S)
        try:
            default_headers = {"host": self.host, "cookie": self.cookie, "x-coterie-page": self.session_header}
            request_headers = {**default_headers, **{name.replace("_", "-"): value for name, value in headers.items()}}
            data = None if body is None else json.dumps(body)
            if data is not None:
                request_headers.setdefault("content-type", "application/json")
            connection.request(method or ("GET" if body is None else "POST"), path, data, request_headers)
            response = connection.getresponse()
            return DashboardResponse(response.status, response.headers, b"" if path == "/v1/feed" else response.read())
        finally:
            connection.close()

    def build_stream_request(self, path: str) -> bytes:
        """Return the raw request for an event stream. The caller sends it and reads the stream."""
        lines = (f"GET {path}?page={self.session_header} HTTP/1.1", f"Host: {self.host}", f"Cookie: {self.cookie}")
        return "\r\n".join((*lines, "", "")).encode()

    def log_in(self) -> "DashboardClient":
        """Exchange the token for a session."""
        response = self.request("/session", {"token": self.token})
        assert response.status == 200, response
        self.cookie = response.headers["set-cookie"].partition(";")[0]
        self.session_header = json.loads(response.body)["header"]
        return self


@contextmanager
def serve_dashboard(fake_daemon: FakeDaemon, directory: Path) -> Generator[Callable[[], str]]:
    """Serve the dashboard, and yield a function that returns a new login URL on each call."""
    with serve_executions(directory, fake_daemon, Dashboard("127.0.0.1:0", enabled=False)) as socket:
        yield lambda: str(Client(socket).post("/v1/dashboard")["url"])


@contextmanager
def run_daemon_with_dashboard(directory: Path) -> Generator[DaemonProcess]:
    """Run a real daemon that is the only member of its coterie."""
    init_coterie(directory / "alpha", "office")
    daemon = DaemonProcess(directory / "alpha", settings=SETTINGS)
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        yield daemon


def find_accessibility_violations(
    chromium: Browser, daemon: DaemonProcess, paths: list[str], ready_selector: str
) -> list[str]:
    """Check the pages in wide light and narrow dark layouts, after waiting for the element `ready_selector`."""
    url = str(daemon.client.post("/v1/dashboard")["url"])
    violations: list[str] = chromium.visit(url, ACCESSIBILITY_SCRIPT, {"paths": paths, "readySelector": ready_selector})
    return violations
