"""Tests the guard of the page's port: loopback alone lets nobody in."""

import socket
from collections.abc import Callable, Generator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from coterie.client.calls.client import Client
from coterie.dashboard import dashboard
from coterie.dashboard.dashboard import Dashboard
from coterie.dashboard.guard import is_route_allowed
from support.dashboard_harness import TIMEOUT_S, DashboardClient, serve_dashboard
from support.fake_daemon import RUN, FakeDaemon, serve_fake_daemon

DATA = (
    "/v1/status",
    "/v1/now",
    "/v1/runs",
    "/v1/members",
    "/v1/feed",
    f"/v1/workflows/{RUN}/logs/build",
    "/v1/x",
)


@pytest.fixture
def double() -> FakeDaemon:
    return FakeDaemon()


@pytest.fixture
def address(double: FakeDaemon, tmp_path: Path) -> Generator[Callable[[], str]]:
    with serve_dashboard(double, tmp_path) as address:
        yield address


@pytest.fixture
def browser(address: Callable[[], str]) -> DashboardClient:
    return DashboardClient(address()).log_in()


def test_who_has_no_session_gets_the_empty_page_and_nothing_else(address: Callable[[], str]) -> None:
    """Other users of the machine have none, and steps of jobs."""
    stranger = DashboardClient(address())
    assert stranger.request("/").status == 200
    assert {path: stranger.request(path).status for path in DATA} == dict.fromkeys(DATA, 401)
    assert stranger.request(f"/v1/workflows/{RUN}/cancel", {"reason": ""}).status == 401
    assert stranger.request("/session").status == 401


def test_a_session_gets_what_the_page_needs_and_no_more(browser: DashboardClient) -> None:
    assert {path: browser.request(path).status for path in DATA} == {**dict.fromkeys(DATA, 200), "/v1/x": 404}
    for path in ("/v1/secrets", "/v1/variables", "/v1/openapi.json", "/v1/events", "/v1/blobs/x"):
        assert browser.request(path).status == 404
    for path in ("/v1/stop", "/v1/invites", "/v1/workflows", "/v1/executions", "/v1/dashboard", "/v1/sources"):
        assert browser.request(path, {}).status == 404


@pytest.mark.parametrize("path", ["/v1/workflows/a/../../stop", "/v1/workflows/a/cancel/", "/v1/stop", "//v1/stop"])
def test_no_other_spelling_leads_further(path: str) -> None:
    assert not is_route_allowed("POST", path)


def test_a_token_lets_one_browser_in(address: Callable[[], str]) -> None:
    first = DashboardClient(address())
    second = DashboardClient(f"http://{first.host}/#{first.token}")
    first.log_in()
    assert second.request("/session", {"token": second.token}).status == 401
    assert first.request("/session").status == 200


def test_the_cookie_alone_opens_nothing(browser: DashboardClient) -> None:
    """Programs at other ports of this machine get to see it."""
    assert browser.request("/v1/status", x_coterie_page="").status == 401
    assert browser.request("/session", x_coterie_page="").status == 401
    assert browser.request("/v1/status", cookie="").status == 401


def test_the_value_may_stand_in_the_address_of_a_download(browser: DashboardClient) -> None:
    assert browser.request(f"/v1/status?page={browser.session_header}", x_coterie_page="").status == 200


def test_a_cookie_belongs_to_one_port(browser: DashboardClient) -> None:
    name, _, value = browser.cookie.partition("=")
    assert name == f"coterie-page-{browser.port}"
    assert browser.request("/v1/status", cookie=f"coterie-page-1={value}").status == 401
    other = f"{browser.cookie}; coterie-page-1=theirs"
    assert browser.request("/v1/status", cookie=other).status == 200


@pytest.mark.parametrize("host", ["evil.example:7412", "127.0.0.1.evil.example", "localhost.evil", "0.0.0.0", ""])
def test_a_name_that_turned_into_this_machine_gets_nothing(browser: DashboardClient, host: str) -> None:
    """DNS rebinding: for the browser it is the other site's own server."""
    for path in ("/", "/v1/status", "/session"):
        assert browser.request(path, host=host).status == 421


@pytest.mark.parametrize("host", ["localhost:9000", "127.0.0.1:9000", "[::1]:9000", "LOCALHOST:9000"])
def test_a_tunnel_may_have_any_port(address: Callable[[], str], host: str) -> None:
    visitor = DashboardClient(address())
    visitor.host = host
    visitor.log_in()
    assert visitor.cookie.startswith("coterie-page-9000=")
    assert visitor.request("/v1/status", origin=f"http://{host.lower()}").status == 200


def test_a_web_server_may_serve_the_page_by_a_name_that_its_owner_gave(tmp_path: Path) -> None:
    page = Dashboard("127.0.0.1:0", False, ["ci.example.com"])
    with serve_fake_daemon(FakeDaemon(), tmp_path, dashboard=page) as path:
        visitor = DashboardClient(Client(path).open_dashboard()["url"])
        visitor.host = "ci.example.com"
        visitor.log_in()
        assert visitor.request("/v1/status", origin="https://ci.example.com").status == 200
        assert visitor.request("/v1/status", origin="https://example.com").status == 403
        assert visitor.request("/v1/status", host="example.com").status == 421


@pytest.mark.parametrize(
    "headers",
    [
        {"origin": "https://evil.example"},
        {"origin": "http://127.0.0.1:1"},
        {"origin": "null"},
        {"sec_fetch_site": "cross-site"},
        {"sec_fetch_site": "same-site"},
    ],
)
def test_pages_of_other_sites_can_neither_ask_nor_do(browser: DashboardClient, headers: dict[str, str]) -> None:
    assert browser.request("/v1/status", **headers).status == 403
    assert browser.request(f"/v1/workflows/{RUN}/cancel", {"reason": ""}, **headers).status == 403
    assert browser.request("/session", {"token": "x"}, **headers).status == 403


def test_a_link_from_elsewhere_leads_to_the_page(browser: DashboardClient) -> None:
    visit = {"sec_fetch_site": "cross-site", "sec_fetch_mode": "navigate"}
    assert browser.request(f"/runs/{RUN}", **visit).status == 200


def test_what_jobs_left_is_never_a_part_of_the_site(browser: DashboardClient, double: FakeDaemon) -> None:
    double.artifact_contents = {"built": b"<script>alert(1)</script>"}
    artifact = browser.request(f"/v1/workflows/{RUN}/artifacts/built")
    assert artifact.headers["content-disposition"].startswith("attachment")
    log = browser.request(f"/v1/workflows/{RUN}/logs/build")
    assert log.headers["content-type"] == "text/plain; charset=utf-8"
    for answer in (artifact, log):
        assert answer.status == 200
        assert "sandbox" in answer.headers["content-security-policy"]
        assert answer.headers["x-content-type-options"] == "nosniff"
        assert answer.headers["cache-control"] == "no-store"


def test_the_page_runs_no_script_but_its_own(browser: DashboardClient) -> None:
    policy = browser.request("/").headers["content-security-policy"]
    assert "default-src 'none'" in policy
    assert "script-src 'self'" in policy
    assert "frame-ancestors 'none'" in policy
    assert "unsafe" not in policy


def test_files_are_kept_for_ever_and_the_page_that_names_them_is_not(browser: DashboardClient) -> None:
    page = browser.request("/runs/x/jobs/test%20(3.12)")
    asset = page.body.decode().partition('src="')[2].partition('"')[0]
    assert page.headers["cache-control"] == "no-cache"
    assert "immutable" in browser.request(asset).headers["cache-control"]
    for path in ("/assets/HASH/app.js", "/favicon.ico", "/assets/../dashboard.py", f"{asset}/../../../guard.py"):
        assert browser.request(path).status == 404, path


def test_strangers_do_not_crowd_out_who_is_let_in(
    browser: DashboardClient, double: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dashboard, "UNAUTHENTICATED_MAX", 3)
    with socket.create_connection(("127.0.0.1", browser.port), TIMEOUT_S) as feed:
        feed.sendall(browser.build_stream_request("/v1/feed"))
        assert feed.recv(100).startswith(b"HTTP/1.1 200")
        strangers = [socket.create_connection(("127.0.0.1", browser.port), TIMEOUT_S) for _ in range(5)]
        try:
            assert strangers[0].recv(1) == b""
            assert browser.request("/v1/status").status == 200
            double.notify(RUN)
            told = b""
            while b"event: changes" not in told:
                told += feed.recv(1000) or pytest.fail("the stream was ended")
        finally:
            for each in strangers:
                each.close()


def test_the_address_is_on_loopback(address: Callable[[], str]) -> None:
    port = urlsplit(address()).port
    listening = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    hosts = {each[1].partition(":")[0] for each in listening if each[3] == "0A" and each[1].endswith(f":{port:04X}")}
    assert hosts == {"0100007F"}
