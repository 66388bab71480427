"""Tests the daemon's startup checks and port selection. See test_faults.py for running daemons."""

import signal
import socket
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.app.app import run_daemon
from coterie.app.event_loop import get_shutdown_signals
from coterie.app.init_and_join import STORE_FILE, MembershipRecord, init_coterie
from coterie.app.peer_settings import PORT_METADATA_KEY, apply_join_defaults, build_network_settings
from coterie.node.store.sqlite import SqliteStore
from coterie.settings.reloader import SettingsReloader
from coterie.settings.settings import Settings
from coterie_protocols.errors import UserError

ANY_PORT = "/ip4/127.0.0.1/tcp/0"


@pytest.fixture
def home(tmp_path: Path) -> MembershipRecord:
    return init_coterie(tmp_path, "home")


@pytest.fixture
def store(tmp_path: Path) -> Iterator[SqliteStore]:
    store = SqliteStore(tmp_path / STORE_FILE)
    yield store
    store.close()


def settings(tmp_path: Path, *listen: str) -> Settings:
    return Settings(data_dir=tmp_path, socket=tmp_path / "s", listen=listen)


def resolve_listen_addresses(
    tmp_path: Path, home: MembershipRecord, store: SqliteStore, *listen: str
) -> tuple[str, ...]:
    return build_network_settings(settings(tmp_path, *listen), home, store).listen


def test_reuses_the_previous_port(tmp_path: Path, home: MembershipRecord, store: SqliteStore) -> None:
    assert resolve_listen_addresses(tmp_path, home, store, ANY_PORT) == (ANY_PORT,)
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
        store.set_metadata(PORT_METADATA_KEY, str(port))
        assert resolve_listen_addresses(tmp_path, home, store, ANY_PORT) == (ANY_PORT,), (
            "the port is in use, so any free port is used"
        )
    assert resolve_listen_addresses(tmp_path, home, store, ANY_PORT) == (f"/ip4/127.0.0.1/tcp/{port}",)


@pytest.mark.parametrize("has_ipv6", [True, False])
def test_listens_on_ipv6_by_default_where_the_machine_has_it(
    tmp_path: Path, home: MembershipRecord, monkeypatch: pytest.MonkeyPatch, has_ipv6: bool
) -> None:
    def require_free(_: object) -> None:
        if not has_ipv6:
            raise UserError("cannot listen", "enable IPv6")

    monkeypatch.setattr("coterie.app.peer_settings.require_free", require_free)
    listen = build_network_settings(Settings(data_dir=tmp_path), home, None).listen
    assert listen == ("/ip4/0.0.0.0/tcp/7411", *(["/ip6/::/tcp/7411"] if has_ipv6 else []))


def test_configured_port_is_not_changed(tmp_path: Path, home: MembershipRecord, store: SqliteStore) -> None:
    store.set_metadata(PORT_METADATA_KEY, "4001")
    assert resolve_listen_addresses(tmp_path, home, store, "/ip4/127.0.0.1/tcp/9") == ("/ip4/127.0.0.1/tcp/9",)
    assert resolve_listen_addresses(tmp_path, home, store, ANY_PORT, "/ip6/::1/tcp/0") == (ANY_PORT, "/ip6/::1/tcp/0")


def test_directory_without_a_coterie_is_left_untouched(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="does not belong to a coterie"):
        run_daemon(SettingsReloader(None, {"data_dir": tmp_path / "new"}))
    assert not (tmp_path / "new").exists()


def test_join_options_apply_unless_settings_override_them(tmp_path: Path, home: MembershipRecord) -> None:
    joined = replace(home, name="garage", slots=7)
    defaults = Settings(data_dir=tmp_path, socket=tmp_path / "s")
    assert (apply_join_defaults(defaults, joined).name, apply_join_defaults(defaults, joined).slots) == ("garage", 7)
    explicit = Settings(data_dir=tmp_path, socket=tmp_path / "s", name="attic", slots=1)
    assert apply_join_defaults(explicit, joined) == explicit
    assert apply_join_defaults(defaults, home) == defaults


@pytest.mark.parametrize(("handler", "ends"), [(signal.SIG_DFL, True), (signal.SIG_IGN, False)])
def test_sighup_shuts_down_the_daemon_unless_ignored(handler: signal.Handlers, ends: bool) -> None:
    before = signal.signal(signal.SIGHUP, handler)
    try:
        assert (signal.SIGHUP in get_shutdown_signals()) == ends
    finally:
        signal.signal(signal.SIGHUP, before)
