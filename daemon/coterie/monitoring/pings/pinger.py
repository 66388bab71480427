"""Sends the pings to one address, in their order, so that no start comes after its end. Nothing waits for them."""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import structlog
import trio

from coterie.monitoring.notifications.sending import request, tried
from coterie.monitoring.notifications.targets import Target
from coterie.monitoring.pings.requests import Ping, Request, request_for
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import UserError

WAITING_MAX: Final = 100
"""Pings behind a service that does not answer; those that come then are left out."""

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class Pinger:
    """Pings an address. `problem` is that of the last ping, empty if it went well, and `pinged_ms` its time."""

    target: Target
    wall_ms: Callable[[], int] = unix_ms
    problem: str = ""
    pinged_ms: int = 0
    _post: trio.MemorySendChannel[Ping] = field(init=False)
    _inbox: trio.MemoryReceiveChannel[Ping] = field(init=False)

    def __post_init__(self) -> None:
        self._post, self._inbox = trio.open_memory_channel[Ping](WAITING_MAX)

    def ping(self, ping: Ping) -> None:
        """Has a ping sent after those that wait."""
        try:
            self._post.send_nowait(ping)
        except trio.WouldBlock:
            log.warning("a ping is left out, since too many wait", target=self.target.shown)

    async def run(self) -> None:
        """Sends until cancelled."""
        async for ping in self._inbox:
            if wanted := request_for(ping, self.target.address):
                await self._send(wanted)

    async def _send(self, wanted: Request) -> None:
        self.problem = ""
        headers = {"content-type": "text/plain; charset=utf-8"} if wanted.body else {}
        try:
            await tried(partial(request, wanted.method, wanted.address, headers, wanted.body))
        except UserError as error:
            self.problem = error.message
            log.warning("a ping was not taken", target=self.target.shown, reason=error.message)
        self.pinged_ms = self.wall_ms()
