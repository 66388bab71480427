"""Tests the terminal client over a connection that breaks. As a script, this file is that client and its job."""

import os
import signal
import socket
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from coterie.cli.debug.session import debug_interactively
from coterie.client.debugging import DebugClient
from support.debug_harness import debug_workflow
from support.pseudo_terminal import start_in_terminal
from support.runner_harness import make_single_job_workflow


async def debug_over_unreliable_connection(directory: Path) -> None:
    """Attach until the user makes a choice. SIGUSR1 cuts the connection."""
    streams: list[trio.abc.Stream] = []

    @asynccontextmanager
    async def connect() -> AsyncGenerator[trio.abc.Stream]:
        async with harness.connect(harness.latest_pause) as stream:
            streams.append(stream)
            yield stream

    def cut_connection(*_: object) -> None:
        stream = streams[-1]
        assert isinstance(stream, trio.SocketStream)
        stream.socket.shutdown(socket.SHUT_RDWR)

    signal.signal(signal.SIGUSR1, cut_connection)
    async with debug_workflow(directory, make_single_job_workflow("- run: exit 1")) as harness:
        await harness.wait_for_pause()
        while await debug_interactively(DebugClient(connect), None) is None:
            print("detached", flush=True)
    print(harness.statuses)


@pytest.mark.nightly
def test_shell_is_the_same_after_a_reconnection_a_detach_and_a_signal(tmp_path: Path) -> None:
    env = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "PYTHONPATH": str(Path(__file__).parents[2])}
    os.mkfifo(tmp_path / "go")
    with start_in_terminal((sys.executable, __file__), tmp_path, env) as terminal:
        terminal.expect("workspace$ ")
        terminal.type(f"kept=yes; echo $((6*7)); cat {tmp_path}/go\r")
        terminal.expect("42\r\n")
        terminal.process.send_signal(signal.SIGUSR1)
        terminal.expect("Reconnecting")
        (tmp_path / "go").write_text("while away\n")
        assert "42" not in terminal.expect("while away")
        terminal.type("\x1d")
        terminal.expect("detached")
        terminal.expect("while away")
        terminal.process.send_signal(signal.SIGTERM)
        terminal.expect("detached")
        terminal.expect("while away")
        terminal.type('test "$kept" = yes && skip\r')
        terminal.expect("{'it': 'success'}")
        assert terminal.wait() == 0


if __name__ == "__main__":
    trio.run(debug_over_unreliable_connection, Path.cwd())
