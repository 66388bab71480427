"""Limits the concurrent downloads from each member, which would reject those beyond its own limit."""

from collections import defaultdict
from functools import partial
from typing import Final

import trio

from coterie_protocols.identity import PeerId

DOWNLOADS_PER_PEER_MAX: Final = 8
"""Below the server's `fetches_per_peer_max`, which also has to cover logs and probes."""


class DownloadSlots:
    """Downloads get the slots of a member in the order in which they asked."""

    def __init__(self) -> None:
        self._semaphores = defaultdict[PeerId, trio.Semaphore](partial(trio.Semaphore, DOWNLOADS_PER_PEER_MAX))

    async def acquire(self, peer: PeerId) -> None:
        """Take a slot. Other tasks run only if none is free."""
        try:
            self._semaphores[peer].acquire_nowait()
        except trio.WouldBlock:
            await self._semaphores[peer].acquire()

    def release(self, peer: PeerId) -> None:
        self._semaphores[peer].release()
