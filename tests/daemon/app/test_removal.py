"""Tests the daemon of a machine that has been removed from its coterie."""

import signal
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import trio

from coterie.api.socket_file import ControlSocket
from coterie.app.pending_join import serve_removed
from coterie.client.calls.client import Client, RequestRejected
from coterie.settings.settings import Settings


class FakeNotifier:
    """A fake systemd notifier."""

    def __init__(self) -> None:
        self.is_ready = trio.Event()

    def ready(self, status: str) -> None:
        self.is_ready.set()

    async def watchdog(self, is_well: Callable[[], bool]) -> None:
        await trio.sleep_forever()


async def test_shuts_down_cleanly_on_sighup(tmp_path: Path) -> None:
    before, notifier = signal.signal(signal.SIGHUP, lambda *_: None), FakeNotifier()
    notify: Any = notifier
    settings = Settings(data_dir=tmp_path, socket=tmp_path / "s")
    try:
        with trio.fail_after(10), closing(ControlSocket(settings.socket, "")) as control_socket:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(serve_removed, settings, "desk removed this machine", notify, control_socket)
                await notifier.is_ready.wait()
                with pytest.raises(RequestRejected, match="desk removed this machine") as caught:
                    await trio.to_thread.run_sync(Client(tmp_path / "s").status)
                assert caught.value.problem["data_dir"] == str(tmp_path)
                signal.raise_signal(signal.SIGHUP)
    finally:
        signal.signal(signal.SIGHUP, before)
    assert not (tmp_path / "s").exists()
