"""Tests sd_notify messages over a real socket, and the behavior without a service manager."""

import os
import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from coterie.app.service_notify import SystemdNotifier


class FakeServiceManager:
    """The receiving end of NOTIFY_SOCKET."""

    def __init__(self, address: str) -> None:
        self.address = address
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(f"\0{address[1:]}" if address.startswith("@") else address)
        self._socket.setblocking(False)

    def read_messages(self) -> list[str]:
        messages: list[str] = []
        while True:
            try:
                messages.append(self._socket.recv(4096).decode())
            except BlockingIOError:
                return messages

    def close(self) -> None:
        self._socket.close()


@pytest.fixture(params=["path", "abstract"])
def manager(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[FakeServiceManager]:
    name = f"coterie-test-{os.getpid()}-{tmp_path.name}"
    manager = FakeServiceManager(f"@{name}" if request.param == "abstract" else str(tmp_path / "notify"))
    yield manager
    manager.close()


def test_sends_service_states_to_systemd(manager: FakeServiceManager) -> None:
    notify = SystemdNotifier.from_environment({"NOTIFY_SOCKET": manager.address})
    notify.ready("3 peers\nREADY=0")
    notify.status("running 2 tasks")
    notify.stopping("on request")
    notify.close()
    notify.status("after the end")
    assert manager.read_messages() == [
        "READY=1\nSTATUS=3 peers READY=0",
        "STATUS=running 2 tasks",
        "STOPPING=1\nEXTEND_TIMEOUT_USEC=120000000\nSTATUS=on request",
    ]


def test_notify_variables_are_removed_from_the_environment(manager: FakeServiceManager) -> None:
    environ = {"NOTIFY_SOCKET": manager.address, "WATCHDOG_USEC": "1", "WATCHDOG_PID": str(os.getpid()), "HOME": "/"}
    SystemdNotifier.from_environment(environ).close()
    assert environ == {"HOME": "/"}


@pytest.mark.parametrize(
    ("environ", "watchdog_s"),
    [
        ({"WATCHDOG_USEC": "20000000"}, 20.0),
        ({"WATCHDOG_USEC": "20000000", "WATCHDOG_PID": str(os.getpid())}, 20.0),
        ({"WATCHDOG_USEC": "20000000", "WATCHDOG_PID": "1"}, None),
        ({"WATCHDOG_USEC": "0"}, None),
        ({"WATCHDOG_USEC": "soon"}, None),
        ({}, None),
    ],
)
def test_reads_the_watchdog_interval_from_the_environment(environ: dict[str, str], watchdog_s: float | None) -> None:
    notify = SystemdNotifier.from_environment({"NOTIFY_SOCKET": "/nowhere", **environ})
    assert notify.watchdog_s == watchdog_s
    notify.close()


def test_missing_socket_is_ignored(tmp_path: Path) -> None:
    notify = SystemdNotifier(str(tmp_path / "gone"))
    notify.ready("ignored")
    notify.close()


def test_a_listener_that_has_exited_causes_no_warning(tmp_path):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(str(tmp_path / "notify"))
    with capture_logs() as logs, closing(SystemdNotifier(str(tmp_path / "notify"))) as notify:
        notify.stopping("releasing running jobs")
    assert "warning" not in [entry["log_level"] for entry in logs]


async def test_watchdog_returns_when_disabled() -> None:
    notify = SystemdNotifier.from_environment({})
    notify.ready("ignored")
    with trio.fail_after(1):
        await notify.watchdog(lambda: True)


async def test_only_a_healthy_peer_sends_watchdog_heartbeats(
    manager: FakeServiceManager, autojump_clock: MockClock
) -> None:
    notify = SystemdNotifier(manager.address, watchdog_s=10.0)
    healthy = True

    def is_healthy() -> bool:
        return healthy

    async def watch() -> None:
        await notify.watchdog(is_healthy)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        await trio.sleep(21)
        assert manager.read_messages() == ["WATCHDOG=1"] * 5
        healthy = False
        await trio.sleep(20)
        assert manager.read_messages() == []
        nursery.cancel_scope.cancel()
    notify.close()
