"""Tests for the growth of receive windows and for the bandwidth limit."""

import os
from collections.abc import AsyncGenerator
from dataclasses import replace

import pytest
import trio

from contracts.libp2p_node import SETTINGS, connect, open_libp2p_node
from contracts.network_contract import fetch_all, poll_until
from coterie.node.network.transport.muxer import UNREAD_BYTES_MAX, YamuxConnection
from coterie.node.network.transport.window_growth import BASE_WINDOW_BYTES, EXTRA_BYTES_MAX, WindowGrowth

MIB = 1024 * 1024


def simulate(windows: WindowGrowth, stream: int, bytes_per_s: float, rtt_s: float) -> int:
    """Read from a sender that is limited by the window and by the link, and return the final window."""
    window, now = BASE_WINDOW_BYTES, 0.0
    for _ in range(100):
        windows.record_rtt(max(rtt_s, window / bytes_per_s) if now else rtt_s)  # a queue delays later pings
        now += window / 4 / min(bytes_per_s, window / rtt_s)
        window += windows.grow(stream, window, window // 4, now)
    return window


@pytest.mark.parametrize(
    ("mbit_per_s", "rtt_s", "window_mib"), [(4, 0.15, 1), (1000, 0.001, 1), (100, 0.15, 4), (1000, 0.15, 8)]
)
def test_window_follows_the_bandwidth_delay_product(mbit_per_s: int, rtt_s: float, window_mib: int) -> None:
    assert simulate(WindowGrowth({1}), 1, mbit_per_s * 1e6 / 8, rtt_s) == window_mib * MIB


def test_streams_share_a_budget_until_they_close() -> None:
    streams = {1, 2, 3, 4, 5}
    windows = WindowGrowth(streams)
    assert [simulate(windows, stream, 1e9, 0.15) // MIB for stream in (1, 2, 3, 4)] == [8, 8, 3, 1]
    assert windows.extra_bytes == EXTRA_BYTES_MAX
    streams.remove(1)
    assert simulate(windows, 5, 1e9, 0.15) == 8 * MIB


@pytest.mark.slow
@pytest.mark.libp2p
async def test_reader_may_pause_with_a_grown_window(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(YamuxConnection, "rtt_s", 60.0)
    monkeypatch.setattr("libp2p.stream_muxer.yamux.yamux.Yamux.rtt", lambda _: 60.0)

    async def answer(_: bytes) -> AsyncGenerator[bytes]:
        yield os.urandom(12 * MIB)

    async with open_libp2p_node(1) as server, open_libp2p_node(2) as client:
        await connect(server, client)
        server.responder, size = answer, 0
        async with client.network.fetch(server.peer, b"x") as chunks:
            while size < 6 * MIB:
                size += len(await anext(chunks))
            await poll_until(
                lambda: client.libp2p.report().connections.paths[0].received_bytes > size + 2 * UNREAD_BYTES_MAX
            )
            assert size + sum([len(chunk) async for chunk in chunks]) == 12 * MIB


@pytest.mark.libp2p
async def test_window_grows_although_a_ping_was_measured_too_short(monkeypatch: pytest.MonkeyPatch) -> None:
    """py-libp2p attributes a response to the latest ping, although it may belong to an earlier one."""
    monkeypatch.setattr(YamuxConnection, "rtt_s", 1e-6)
    monkeypatch.setattr("libp2p.stream_muxer.yamux.yamux.Yamux.rtt", lambda _: 60.0)
    monkeypatch.setattr("coterie.node.network.transport.muxer.read_tcp_rtt_s_min", lambda _: 60.0)

    async def answer(_: bytes) -> AsyncGenerator[bytes]:
        yield os.urandom(4 * MIB)

    async with open_libp2p_node(1) as server, open_libp2p_node(2) as client:
        await connect(server, client)
        server.responder = answer
        await fetch_all(client.network, server.peer, b"x")
        (link,) = client.libp2p.components.connections.get_session(server.peer).links
        assert link.coterie_transport._windows.extra_bytes > 0


@pytest.mark.slow
@pytest.mark.libp2p
@pytest.mark.parametrize("limited", ["server", "client"])
async def test_concurrent_fetches_share_the_rate_limit(limited: str) -> None:
    content = os.urandom(400_000)

    async def answer(_: bytes) -> AsyncGenerator[bytes]:
        yield content

    async def fetch() -> None:
        assert await fetch_all(client.network, server.peer, b"x") == content

    settings = {"server": SETTINGS, "client": SETTINGS, limited: replace(SETTINGS, transfer_bytes_per_s_max=500_000)}
    async with open_libp2p_node(1, settings["server"]) as server, open_libp2p_node(2, settings["client"]) as client:
        await connect(server, client)
        server.responder, started_at = answer, trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fetch)
            nursery.start_soon(fetch)
        assert trio.current_time() - started_at >= 1.0  # all but the burst of 256 KiB
