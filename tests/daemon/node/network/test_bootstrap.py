"""Tests for bootstrapping with real hosts, at startup and when there are too few connections."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs
from structlog.typing import EventDict

from contracts.libp2p_node import SETTINGS, Libp2pNode, connect, open_libp2p_node
from contracts.network_contract import poll_until
from coterie.node.network.bootstrap import search
from coterie.node.network.bootstrap.search import ATTEMPTS_MAX, BootstrapAttempt, BootstrapHistory
from coterie.node.network.report import BootstrapState
from coterie.system.disk import write_file_durably
from coterie_protocols.stimuli import PeerConnected

pytestmark = pytest.mark.libp2p

SEARCH_S_MAX = 60.0


def format_bootstrap_address(node: Libp2pNode) -> str:
    """Return the node's address in the format of the `bootstrap` setting."""
    return f"{node.network.addresses()[0]}/p2p/{node.peer}"


def get_state(node: Libp2pNode) -> BootstrapState:
    """Return the node's bootstrap state."""
    report = node.libp2p.report().bootstrap
    assert report is not None
    return report.state


@pytest.mark.slow
async def test_configured_peers_are_dialed_at_startup() -> None:
    async with open_libp2p_node(1) as remote:
        settings = replace(SETTINGS, bootstrap=(format_bootstrap_address(remote),))
        async with open_libp2p_node(2, settings) as local:
            await local.wait_until(lambda: PeerConnected(remote.peer) in local.stimuli)
            await poll_until(lambda: get_state(local) == "idle")
            assert [(attempt.method, attempt.outcome) for attempt in local.libp2p.tries()] == [("custom", "connected")]
            counts = local.libp2p.counters().bootstrap_attempts
            assert (counts["custom", "success"], counts["custom", "failure"], counts["relay", "success"]) == (1, 0, 0)


@pytest.fixture
def logs() -> Iterator[list[EventDict]]:
    with capture_logs() as entries:
        yield entries


@pytest.mark.slow
async def test_failed_search_is_no_longer_reported_once_the_peer_connects() -> None:
    async with open_libp2p_node(1) as remote:
        address = format_bootstrap_address(remote)
    async with open_libp2p_node(2, replace(SETTINGS, bootstrap=(address,))) as local:
        with trio.fail_after(SEARCH_S_MAX):
            for _ in range(4):  # so that the next search is not due soon
                await local.libp2p.discover_peers()
        async with open_libp2p_node(1, replace(SETTINGS, bootstrap=(format_bootstrap_address(local),))):
            await local.wait_until(lambda: PeerConnected(remote.peer) in local.stimuli)
            report = local.libp2p.report().bootstrap
            assert report is not None
            assert report.last == "all required peers are connected"


async def test_offline_bootstrap_peer_is_reported_and_retried(logs: list[EventDict]) -> None:
    async with open_libp2p_node(1) as remote:
        address = format_bootstrap_address(remote)
    async with open_libp2p_node(2, replace(SETTINGS, bootstrap=(address,))) as local:
        with trio.fail_after(SEARCH_S_MAX):
            attempts = await local.libp2p.discover_peers()
        assert {(attempt.peer, attempt.outcome, attempt.reason) for attempt in attempts} == {
            (remote.peer, "failed", "Connection refused")
        }
        counts = local.libp2p.counters().bootstrap_attempts
        assert (counts["custom", "success"], counts["custom", "failure"]) == (0, len(local.libp2p.tries()))
        report = local.libp2p.report().bootstrap
        assert report is not None
        assert (report.state, report.last) == ("waiting", "no peers reached, too few peers listed in `bootstrap`")
        assert report.next_in_s is not None
        with trio.fail_after(SEARCH_S_MAX):
            await local.libp2p.discover_peers()
        first, *later = [attempt["log_level"] for attempt in logs if attempt["event"] == "peer search finished"]
        assert first == "info"
        assert set(later) == {"debug"}  # A persistent failure is logged at info level only once.


async def test_loopback_only_node_does_not_search_for_peers() -> None:
    async with open_libp2p_node(1) as one, open_libp2p_node(2) as two:
        await connect(one, two)
        assert one.libp2p.tries() == ()


def test_history_survives_a_restart_and_a_torn_write(tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    history = BootstrapHistory(file)
    attempt = BootstrapAttempt(5, "custom", "12D3KooW", "/ip4/192.0.2.1/tcp/1", "failed", "refusé", 0.5)
    history.add(attempt)
    history.save()
    assert BootstrapHistory(file).list_since() == (attempt,)
    assert BootstrapHistory(file).list_since(6) == ()
    with file.open("ab") as torn:
        torn.write(b'{"at_ms": 5}\n\xff')
    assert BootstrapHistory(file).list_since() == (attempt,)


def test_history_is_appended_instead_of_rewritten(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Limits flash wear on small machines."""
    rewritten = 0

    def write(file: Path, data: bytes) -> None:
        nonlocal rewritten
        rewritten += 1
        write_file_durably(file, data)

    monkeypatch.setattr(search, "write_file_durably", write)
    history = BootstrapHistory(tmp_path / "history.jsonl")
    for number in range(3 * ATTEMPTS_MAX):
        history.add(BootstrapAttempt(number, "custom", "12D3KooW", "/ip4/192.0.2.1/tcp/1", "failed", "refused", 0.5))
        history.save()
    assert rewritten <= 4
    assert len((tmp_path / "history.jsonl").read_text().splitlines()) <= 2 * ATTEMPTS_MAX
    assert BootstrapHistory(tmp_path / "history.jsonl").list_since() == history.list_since()


async def test_reports_a_peer_that_is_not_connected_to_its_relay() -> None:
    async with open_libp2p_node(1) as relay, open_libp2p_node(3) as away:
        settings = replace(SETTINGS, bootstrap=(f"{format_bootstrap_address(relay)}/p2p-circuit/p2p/{away.peer}",))
        async with open_libp2p_node(2, settings) as local:
            with trio.fail_after(SEARCH_S_MAX):
                attempts = await local.libp2p.discover_peers()
            assert [attempt.reason for attempt in attempts if attempt.peer == away.peer] == [
                "the peer has no reservation on this relay"
            ]
