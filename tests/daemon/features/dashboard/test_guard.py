"""Tests access control on the dashboard port. A loopback connection alone grants no access."""

import socket
from collections.abc import Callable, Generator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from coterie.api.routing import DASHBOARD
from coterie.client.calls.client import Client
from coterie.features.dashboard import dashboard
from coterie.features.dashboard.dashboard import Dashboard
from support.assembly import get_all_routes
from support.dashboard_harness import TIMEOUT_S, DashboardClient, serve_dashboard
from support.fake_daemon import RUN, FakeDaemon, serve_fake_daemon

API_PATHS = (
    "/v1/status",
    "/v1/now",
    "/v1/runs",
    "/v1/members",
    "/v1/feed",
    f"/v1/workflows/{RUN}/logs/build",
    "/v1/x",
)


@pytest.fixture
def daemon() -> FakeDaemon:
    return FakeDaemon()


@pytest.fixture
def address(daemon: FakeDaemon, tmp_path: Path) -> Generator[Callable[[], str]]:
    with serve_dashboard(daemon, tmp_path) as address:
        yield address


@pytest.fixture
def browser(address: Callable[[], str]) -> DashboardClient:
    return DashboardClient(address()).log_in()


def test_client_without_a_session_gets_only_the_static_page(address: Callable[[], str]) -> None:
    """Other users of the machine and job steps have no session."""
    client = DashboardClient(address())
    assert client.request("/").status == 200
    assert {path: client.request(path).status for path in API_PATHS} == dict.fromkeys(API_PATHS, 401)
    assert client.request(f"/v1/workflows/{RUN}/cancel", {"reason": ""}).status == 401
    assert client.request("/session").status == 401


def test_session_grants_access_only_to_dashboard_routes(browser: DashboardClient) -> None:
    assert {path: browser.request(path).status for path in API_PATHS} == {**dict.fromkeys(API_PATHS, 200), "/v1/x": 404}
    for path in ("/v1/secrets", "/v1/variables", "/v1/openapi.json", "/v1/events", "/v1/blobs/x"):
        assert browser.request(path).status == 404
    for path in ("/v1/stop", "/v1/invites", "/v1/workflows", "/v1/executions", "/v1/dashboard", "/v1/sources"):
        assert browser.request(path, {}).status == 404


@pytest.mark.parametrize(
    "path", ["/v1/workflows/a/../../stop", "/v1/workflows/a/cancel/", "/v1/stop", "//v1/stop", "/v1/triggers\n"]
)
def test_path_variants_do_not_bypass_the_allowlist(path: str) -> None:
    assert get_all_routes().find(DASHBOARD, "POST", path) is None


def test_token_can_be_used_by_only_one_browser(address: Callable[[], str]) -> None:
    first = DashboardClient(address())
    second = DashboardClient(f"http://{first.host}/#{first.token}")
    first.log_in()
    assert second.request("/session", {"token": second.token}).status == 401
    assert first.request("/session").status == 200


def test_cookie_alone_is_not_sufficient(browser: DashboardClient) -> None:
    """Browsers also send the cookie to servers on other ports of this machine."""
    assert browser.request("/v1/status", x_coterie_page="").status == 401
    assert browser.request("/session", x_coterie_page="").status == 401
    assert browser.request("/v1/status", cookie="").status == 401


def test_session_value_is_accepted_in_the_query_string(browser: DashboardClient) -> None:
    assert browser.request(f"/v1/status?page={browser.session_header}", x_coterie_page="").status == 200


def test_cookie_is_specific_to_a_port(browser: DashboardClient) -> None:
    name, _, value = browser.cookie.partition("=")
    assert name == f"coterie-page-{browser.port}"
    assert browser.request("/v1/status", cookie=f"coterie-page-1={value}").status == 401
    other = f"{browser.cookie}; coterie-page-1=theirs"
    assert browser.request("/v1/status", cookie=other).status == 200


@pytest.mark.parametrize("host", ["evil.example:7412", "127.0.0.1.evil.example", "localhost.evil", "0.0.0.0", ""])
def test_rejects_unknown_host_header(browser: DashboardClient, host: str) -> None:
    """With DNS rebinding, the browser treats the dashboard as part of another site."""
    for path in ("/", "/v1/status", "/session"):
        assert browser.request(path, host=host).status == 421


@pytest.mark.parametrize("host", ["localhost:9000", "127.0.0.1:9000", "[::1]:9000", "LOCALHOST:9000"])
def test_accepts_loopback_host_with_any_port(address: Callable[[], str], host: str) -> None:
    client = DashboardClient(address())
    client.host = host
    client.log_in()
    assert client.cookie.startswith("coterie-page-9000=")
    assert client.request("/v1/status", origin=f"http://{host.lower()}").status == 200


def test_accepts_configured_reverse_proxy_host(tmp_path: Path) -> None:
    server = Dashboard("127.0.0.1:0", False, ["ci.example.com"])
    with serve_fake_daemon(FakeDaemon(), tmp_path, dashboard=server) as path:
        client = DashboardClient(Client(path).post("/v1/dashboard")["url"])
        client.host = "ci.example.com"
        client.log_in()
        assert client.request("/v1/status", origin="https://ci.example.com").status == 200
        assert client.request("/v1/status", origin="https://example.com").status == 403
        assert client.request("/v1/status", host="example.com").status == 421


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
def test_rejects_cross_origin_requests(browser: DashboardClient, headers: dict[str, str]) -> None:
    assert browser.request("/v1/status", **headers).status == 403
    assert browser.request(f"/v1/workflows/{RUN}/cancel", {"reason": ""}, **headers).status == 403
    assert browser.request("/session", {"token": "x"}, **headers).status == 403


def test_allows_cross_site_navigation(browser: DashboardClient) -> None:
    headers = {"sec_fetch_site": "cross-site", "sec_fetch_mode": "navigate"}
    assert browser.request(f"/runs/{RUN}", **headers).status == 200


def test_artifacts_and_logs_are_served_as_untrusted_content(browser: DashboardClient, daemon: FakeDaemon) -> None:
    daemon.artifact_contents = {"built": b"<script>alert(1)</script>"}
    artifact = browser.request(f"/v1/workflows/{RUN}/artifacts/built")
    assert artifact.headers["content-disposition"].startswith("attachment")
    log = browser.request(f"/v1/workflows/{RUN}/logs/build")
    assert log.headers["content-type"] == "text/plain; charset=utf-8"
    for response in (artifact, log):
        assert response.status == 200
        assert "sandbox" in response.headers["content-security-policy"]
        assert response.headers["x-content-type-options"] == "nosniff"
        assert response.headers["cache-control"] == "no-store"


def test_content_security_policy_allows_only_own_scripts(browser: DashboardClient) -> None:
    policy = browser.request("/").headers["content-security-policy"]
    assert "default-src 'none'" in policy
    assert "script-src 'self'" in policy
    assert "frame-ancestors 'none'" in policy
    assert "unsafe" not in policy


def test_assets_are_immutable_and_html_is_revalidated(browser: DashboardClient) -> None:
    page = browser.request("/runs/x/jobs/test%20(3.12)")
    asset = page.body.decode().partition('src="')[2].partition('"')[0]
    assert page.headers["cache-control"] == "no-cache"
    assert "immutable" in browser.request(asset).headers["cache-control"]
    for path in ("/assets/HASH/app.js", "/favicon.ico", "/assets/../dashboard.py", f"{asset}/../../../guard.py"):
        assert browser.request(path).status == 404, path


@pytest.mark.slow
def test_unauthenticated_connections_do_not_evict_sessions(
    browser: DashboardClient, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dashboard, "UNAUTHENTICATED_MAX", 3)
    with socket.create_connection(("127.0.0.1", browser.port), TIMEOUT_S) as feed:
        feed.sendall(browser.build_stream_request("/v1/feed"))
        assert feed.recv(100).startswith(b"HTTP/1.1 200")
        idle_connections = [socket.create_connection(("127.0.0.1", browser.port), TIMEOUT_S) for _ in range(5)]
        try:
            assert idle_connections[0].recv(1) == b""
            assert browser.request("/v1/status").status == 200
            daemon.notify(RUN)
            received = b""
            while b"event: changes" not in received:
                received += feed.recv(1000) or pytest.fail("the stream was closed")
        finally:
            for connection in idle_connections:
                connection.close()


def test_listens_only_on_loopback(address: Callable[[], str]) -> None:
    port = urlsplit(address()).port
    listening = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    hosts = {
        fields[1].partition(":")[0] for fields in listening if fields[3] == "0A" and fields[1].endswith(f":{port:04X}")
    }
    assert hosts == {"0100007F"}
