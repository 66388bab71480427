"""`coterie dashboard`: a browser is led to the page, and nobody else."""

import re
import webbrowser
from contextlib import nullcontext
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import url2pathname

import pytest

from coterie.cli.cluster.dashboard import format_ssh_tunnel, has_display
from coterie.dashboard import dashboard
from coterie.dashboard.dashboard import Dashboard
from support.cli_runner import open_cli
from support.dashboard_harness import DashboardClient
from support.fake_daemon import FakeDaemon, serve_fake_daemon

ADDRESS = re.compile(r"http://127\.0\.0\.1:\d+/#[\w-]{43}")


def port_in(printed: str) -> int | None:
    """Finds the port of the page; the daemon of these tests logs to the same output."""
    [address] = ADDRESS.findall(printed)
    return urlsplit(address).port


@pytest.fixture(autouse=True)
def at_a_desk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("DISPLAY", ":0")
    monkeypatch.delenv("SSH_CONNECTION", raising=False)


def test_no_command_line_of_a_browser_holds_the_token(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    opened: list[str] = []

    def open_browser(url: str) -> bool:
        opened.append(url)
        way = Path(url2pathname(urlsplit(url).path))
        assert way.stat().st_mode & 0o077 == 0
        [address] = ADDRESS.findall(way.read_text())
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


def test_over_ssh_the_tunnel_is_told(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(webbrowser, "open", lambda _: pytest.fail("nobody sees it"))
    monkeypatch.setenv("SSH_CONNECTION", "192.0.2.1 50000 192.0.2.7 2222")
    monkeypatch.setenv("USER", "mia")
    with open_cli(
        serve_fake_daemon(FakeDaemon(), tmp_path, dashboard=Dashboard("127.0.0.1:0", False)), capsys, monkeypatch
    ) as cli:
        result = cli("dashboard")
    port = port_in(result.out)
    assert result.err.strip().endswith(f"ssh -N -L {port}:127.0.0.1:{port} -p 2222 mia@192.0.2.7")


def test_a_port_that_is_taken_is_replaced(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    ports: list[int | None] = []
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
    with serve_fake_daemon(FakeDaemon(), tmp_path / "one", dashboard=Dashboard("127.0.0.1:0", False)) as first:
        with open_cli(nullcontext(first), capsys, monkeypatch) as cli:
            ports.append(port_in(cli("dashboard", "--no-browser").out))
        page = Dashboard(f"127.0.0.1:{ports[0]}", False)
        with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path / "two", dashboard=page), capsys, monkeypatch) as cli:
            ports.append(port_in(cli("dashboard", "--no-browser").out))
    assert None not in ports
    assert ports[0] != ports[1]


def test_the_usual_port_of_ssh_is_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SSH_CONNECTION", "192.0.2.1 50000 192.0.2.7 22")
    monkeypatch.setenv("USER", "mia")
    assert format_ssh_tunnel("http://127.0.0.1:7412/") == "ssh -N -L 7412:127.0.0.1:7412 mia@192.0.2.7"


def test_without_a_display_no_browser_is_opened(monkeypatch: pytest.MonkeyPatch) -> None:
    assert has_display()
    monkeypatch.delenv("DISPLAY")
    monkeypatch.delenv("WAYLAND_DISPLAY", raising=False)
    assert not has_display()


def test_an_older_daemon_has_no_page(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path), capsys, monkeypatch) as cli:
        result = cli("dashboard")
    assert "the daemon is of an earlier version" in result.err
    assert "restart it" in result.err


def test_without_a_browser_the_address_is_left(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(webbrowser, "open", lambda _: False)
    with open_cli(
        serve_fake_daemon(FakeDaemon(), tmp_path, dashboard=Dashboard("127.0.0.1:0", False)), capsys, monkeypatch
    ) as cli:
        result = cli("dashboard")
    assert len(ADDRESS.findall(result.out)) == 1
    assert "do so yourself" in result.err


def test_after_an_upgrade_the_page_stays_that_of_the_daemon(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    pages = [Dashboard("127.0.0.1:0", False) for _ in range(2)]
    for page, was_open in zip(pages, (True, False), strict=True):
        with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, dashboard=page), capsys, monkeypatch) as cli:
            if was_open:
                assert cli("dashboard", "--no-browser").code == 0
            with monkeypatch.context() as upgraded:
                upgraded.setattr(dashboard, "version", lambda _: "99")
                result = cli("dashboard", "--no-browser")
        assert ("restart the daemon" in result.err) is not was_open
