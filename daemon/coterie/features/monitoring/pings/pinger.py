"""Asynchronous delivery of pings to one URL, in order, so that a run's start never arrives after its result."""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import structlog
import trio

from coterie.features.monitoring.notifications.delivery import retry_request, send_request
from coterie.features.monitoring.notifications.targets import NotificationTarget
from coterie.features.monitoring.pings.requests import Ping, PingRequest, build_ping_request
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import UserError

QUEUED_PINGS_MAX: Final = 100
"""The maximum number of pings queued for an unresponsive service. Further pings are dropped."""

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class Pinger:
    """The sender for one URL. `problem` is the last ping's error, empty on success, and `pinged_ms` is its time."""

    target: NotificationTarget
    wall_ms: Callable[[], int] = unix_ms
    problem: str = ""
    pinged_ms: int = 0
    _send_channel: trio.MemorySendChannel[Ping] = field(init=False)
    _receive_channel: trio.MemoryReceiveChannel[Ping] = field(init=False)

    def __post_init__(self) -> None:
        self._send_channel, self._receive_channel = trio.open_memory_channel[Ping](QUEUED_PINGS_MAX)

    def ping(self, ping: Ping) -> None:
        """Queue a ping."""
        try:
            self._send_channel.send_nowait(ping)
        except trio.WouldBlock:
            log.warning("ping dropped: the queue is full", target=self.target.display_name)

    async def run(self) -> None:
        """Send queued pings until cancelled."""
        async for ping in self._receive_channel:
            if ping_request := build_ping_request(ping, self.target.address):
                await self._send(ping_request)

    async def _send(self, ping_request: PingRequest) -> None:
        self.problem = ""
        headers = {"content-type": "text/plain; charset=utf-8"} if ping_request.body else {}
        try:
            await retry_request(
                partial(send_request, ping_request.method, ping_request.address, headers, ping_request.body)
            )
        except UserError as error:
            self.problem = error.message
            log.warning("cannot send ping", target=self.target.display_name, reason=error.message)
        self.pinged_ms = self.wall_ms()
