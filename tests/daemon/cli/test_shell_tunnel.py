"""Tests the tunnel from `coterie shell` through the control socket, to a job whose connection breaks."""

import socket
from pathlib import Path

import pytest
import trio

from coterie.api.tunnels import serve_tunnel
from coterie.cli.runs.paused_jobs import connect_to_pause
from coterie.client.calls.client import Client
from coterie_protocols.errors import TryLater


@pytest.mark.parametrize(
    ("limit", "reason"),
    [("128 KiB or 2 min", "a public relay ends each connection after 128 KiB or 2 min"), ("", "the connection was")],
)
async def test_a_lost_connection_names_the_limit_of_the_relay(tmp_path: Path, limit: str, reason: str) -> None:
    class Tunnels:
        async def attach(self, _run, _pause, accept) -> None:
            await (await accept(limit)).receive_some()

    async def serve(listener: trio.SocketListener) -> None:
        async with listener, await listener.accept() as stream:
            await serve_tunnel(stream, Tunnels())

    server = trio.socket.socket(socket.AF_UNIX)
    await server.bind(str(tmp_path / "s"))
    server.listen()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve, trio.SocketListener(server))
        with pytest.raises(TryLater, match=reason):
            await connect_to_pause(Client(tmp_path / "s"), {"run": "a", "id": "b"}).run_command(["ls"], print, print)
