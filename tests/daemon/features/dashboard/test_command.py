"""Tests for `coterie dashboard`, which opens the dashboard without exposing its token."""

import re
import webbrowser
from contextlib import nullcontext
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import url2pathname

import pytest

from coterie.features.dashboard import dashboard
from coterie.features.dashboard.browser import format_ssh_tunnel, has_display
from coterie.features.dashboard.dashboard import Dashboard
from support.cli_runner import open_cli
from support.dashboard_harness import DashboardClient
from support.fake_daemon import FakeDaemon, serve_fake_daemon

ADDRESS = re.compile(r"http://127\.0\.0\.1:\d+/#[\w-]{43}")


def parse_port(printed: str) -> int | None:
    """Return the dashboard's port. The output also contains the fake daemon's log."""
    [address] = ADDRESS.findall(printed)
    return urlsplit(address).port


@pytest.fixture(autouse=True)
def desktop_session(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("DISPLAY", ":0")
    monkeypatch.delenv("SSH_CONNECTION", raising=False)


def test_token_is_not_on_the_browser_command_line(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    opened: list[str] = []

    def open_browser(url: str) -> bool:
        opened.append(url)
        redirect_file = Path(url2pathname(urlsplit(url).path))
        assert redirect_file.stat().st_mode & 0o077 == 0
        [address] = ADDRESS.findall(redirect_file.read_text())
        DashboardClient(address).log_in()
        return True

    monkeypatch.setattr(webbrowser, "open", open_browser)
    with open_cli(
        serve_fake_daemon(FakeDaemon(), tmp_path, dashboard=Dashboard("127.0.0.1:0", False)), capsys, monkeypatch
    ) as cli:
        result = cli("dashboard")
    assert result.code == 0
    [printed] = ADDRESS.findall(result.out)
    [url] = opened
    assert printed.partition("#")[2] not in url
    assert list(tmp_path.glob("*.html")) == []


def test_prints_the_tunnel_command_over_ssh(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(webbrowser, "open", lambda _: pytest.fail("no browser should be opened over SSH"))
    monkeypatch.setenv("SSH_CONNECTION", "192.0.2.1 50000 192.0.2.7 2222")
    monkeypatch.setenv("USER", "mia")
    with open_cli(
        serve_fake_daemon(FakeDaemon(), tmp_path, dashboard=Dashboard("127.0.0.1:0", False)), capsys, monkeypatch
    ) as cli:
        result = cli("dashboard")
    port = parse_port(result.out)
    assert result.err.strip().endswith(f"ssh -N -L {port}:127.0.0.1:{port} -p 2222 mia@192.0.2.7")


def test_falls_back_if_the_port_is_in_use(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    ports: list[int | None] = []
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
    with serve_fake_daemon(FakeDaemon(), tmp_path / "one", dashboard=Dashboard("127.0.0.1:0", False)) as first:
        with open_cli(nullcontext(first), capsys, monkeypatch) as cli:
            ports.append(parse_port(cli("dashboard", "--no-browser").out))
        server = Dashboard(f"127.0.0.1:{ports[0]}", False)
        with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path / "two", dashboard=server), capsys, monkeypatch) as cli:
            ports.append(parse_port(cli("dashboard", "--no-browser").out))
    assert None not in ports
    assert ports[0] != ports[1]


def test_tunnel_command_omits_the_default_ssh_port(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SSH_CONNECTION", "192.0.2.1 50000 192.0.2.7 22")
    monkeypatch.setenv("USER", "mia")
    assert format_ssh_tunnel("http://127.0.0.1:7412/") == "ssh -N -L 7412:127.0.0.1:7412 mia@192.0.2.7"


def test_without_a_display_no_browser_is_opened(monkeypatch: pytest.MonkeyPatch) -> None:
    assert has_display()
    monkeypatch.delenv("DISPLAY")
    monkeypatch.delenv("WAYLAND_DISPLAY", raising=False)
    assert not has_display()


def test_prints_the_url_if_no_browser_opens(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(webbrowser, "open", lambda _: False)
    with open_cli(
        serve_fake_daemon(FakeDaemon(), tmp_path, dashboard=Dashboard("127.0.0.1:0", False)), capsys, monkeypatch
    ) as cli:
        result = cli("dashboard")
    assert len(ADDRESS.findall(result.out)) == 1
    assert "open the URL manually" in result.err


def test_dashboard_matches_the_running_daemon_after_an_upgrade(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    servers = [Dashboard("127.0.0.1:0", False) for _ in range(2)]
    for server, was_open in zip(servers, (True, False), strict=True):
        with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, dashboard=server), capsys, monkeypatch) as cli:
            if was_open:
                assert cli("dashboard", "--no-browser").code == 0
            with monkeypatch.context() as upgraded:
                upgraded.setattr(dashboard, "version", lambda _: "99")
                result = cli("dashboard", "--no-browser")
        assert ("restart the daemon" in result.err) is not was_open
