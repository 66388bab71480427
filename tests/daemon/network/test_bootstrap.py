"""The search for peers on real hosts: at the start, and again when connections run low."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs
from structlog.typing import EventDict

from contracts.libp2p_node import SETTINGS, Libp2pNode, connect, open_libp2p_node
from contracts.network_contract import poll_until
from coterie.network.bootstrap import search
from coterie.network.bootstrap.search import ATTEMPTS_MAX, BootstrapAttempt, BootstrapHistory
from coterie.network.report import BootstrapState
from coterie.system.disk import write_file_durably
from coterie_protocols.stimuli import PeerConnected

pytestmark = pytest.mark.libp2p

LOOK_S_MAX = 60.0


def named(station: Libp2pNode) -> str:
    """Its address, as an owner writes it into `bootstrap`."""
    return f"{station.network.addresses()[0]}/p2p/{station.peer}"


def state(station: Libp2pNode) -> BootstrapState:
    """The state of the station's search."""
    report = station.libp2p.report().bootstrap
    assert report is not None
    return report.state


async def test_named_peers_are_dialled_at_once() -> None:
    async with open_libp2p_node(1) as there:
        settings = replace(SETTINGS, bootstrap=(named(there),))
        async with open_libp2p_node(2, settings) as here:
            await here.wait_until(lambda: PeerConnected(there.peer) in here.stimuli)
            await poll_until(lambda: state(here) == "idle")
            assert [(each.method, each.outcome) for each in here.libp2p.tries()] == [("custom", "connected")]


@pytest.fixture
def logs() -> Iterator[list[EventDict]]:
    with capture_logs() as entries:
        yield entries


async def test_a_peer_that_is_away_is_a_state_and_not_an_end(logs: list[EventDict]) -> None:
    async with open_libp2p_node(1) as there:
        address = named(there)
    async with open_libp2p_node(2, replace(SETTINGS, bootstrap=(address,))) as here:
        with trio.fail_after(LOOK_S_MAX):
            tries = await here.libp2p.look_for_peers()
        assert {(each.peer, each.outcome, each.reason) for each in tries} == {
            (there.peer, "failed", "Connection refused")
        }
        report = here.libp2p.report().bootstrap
        assert report is not None
        assert (report.state, report.last) == ("waiting", "reached nobody, too few peers of `bootstrap`")
        assert report.next_in_s is not None
        with trio.fail_after(LOOK_S_MAX):
            await here.libp2p.look_for_peers()
        first, *later = [each["log_level"] for each in logs if each["event"] == "peer search finished"]
        assert first == "info"
        assert set(later) == {"debug"}  # what lasts is told once


async def test_a_peer_alone_on_loopback_looks_for_nobody() -> None:
    async with open_libp2p_node(1) as one, open_libp2p_node(2) as two:
        await connect(one, two)
        assert one.libp2p.tries() == ()


def test_the_history_outlives_a_restart_and_damage(tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    kept = BootstrapHistory(file)
    tried = BootstrapAttempt(5, "custom", "12D3KooW", "/ip4/192.0.2.1/tcp/1", "failed", "refusé", 0.5)
    kept.add(tried)
    kept.save()
    assert BootstrapHistory(file).list_since() == (tried,)
    assert BootstrapHistory(file).list_since(6) == ()
    with file.open("ab") as torn:
        torn.write(b'{"at_ms": 5}\n\xff')
    assert BootstrapHistory(file).list_since() == (tried,)


def test_what_is_new_alone_is_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Disks of small machines wear out."""
    rewritten = 0

    def write(file: Path, data: bytes) -> None:
        nonlocal rewritten
        rewritten += 1
        write_file_durably(file, data)

    monkeypatch.setattr(search, "write_file_durably", write)
    kept = BootstrapHistory(tmp_path / "history.jsonl")
    for number in range(3 * ATTEMPTS_MAX):
        kept.add(BootstrapAttempt(number, "custom", "12D3KooW", "/ip4/192.0.2.1/tcp/1", "failed", "refused", 0.5))
        kept.save()
    assert rewritten <= 4
    assert len((tmp_path / "history.jsonl").read_text().splitlines()) <= 2 * ATTEMPTS_MAX
    assert BootstrapHistory(tmp_path / "history.jsonl").list_since() == kept.list_since()


async def test_a_peer_that_is_not_at_its_relay() -> None:
    async with open_libp2p_node(1) as relay, open_libp2p_node(3) as away:
        settings = replace(SETTINGS, bootstrap=(f"{named(relay)}/p2p-circuit/p2p/{away.peer}",))
        async with open_libp2p_node(2, settings) as here:
            with trio.fail_after(LOOK_S_MAX):
                tries = await here.libp2p.look_for_peers()
            assert [each.reason for each in tries if each.peer == away.peer] == ["it is not connected to that relay"]
