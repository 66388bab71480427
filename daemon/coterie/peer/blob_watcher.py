"""Reports to the replica when a large input of a job no longer requires a large download."""

from collections.abc import Awaitable, Callable
from typing import Final

import trio

from coterie_protocols.clock.placement import LARGE_INPUT_BYTES
from coterie_protocols.effects import WatchBlob
from coterie_protocols.encoding import Cid
from coterie_protocols.scheduling.candidates import DOWNLOAD_DELAY_S_MAX
from coterie_protocols.stimuli import BlobAvailable

POLL_INTERVAL_S: Final = 0.1


class BlobWatcher:
    """Executes `WatchBlob` effects. `estimate_missing_bytes` takes a blob and its size."""

    def __init__(
        self,
        estimate_missing_bytes: Callable[[Cid, int], int | None],
        deliver: Callable[[BlobAvailable], Awaitable[None]],
    ) -> None:
        self._estimate_missing_bytes = estimate_missing_bytes
        self._deliver = deliver
        self._deadlines: dict[Cid, float] = {}

    def watch(self, effect: WatchBlob, nursery: trio.Nursery) -> None:
        """Watch a blob for as long as it can delay a claim. All jobs that read a blob share one task."""
        if effect.blob not in self._deadlines:
            nursery.start_soon(self._poll, effect)
        self._deadlines[effect.blob] = trio.current_time() + DOWNLOAD_DELAY_S_MAX

    async def _poll(self, effect: WatchBlob) -> None:
        while True:
            is_available = self._is_available(effect)
            if is_available or trio.current_time() >= self._deadlines[effect.blob]:
                break
            await trio.sleep(POLL_INTERVAL_S)
        del self._deadlines[effect.blob]
        if is_available:
            await self._deliver(BlobAvailable(effect.blob))

    def _is_available(self, effect: WatchBlob) -> bool:
        missing_bytes = self._estimate_missing_bytes(effect.blob, effect.size_bytes)
        return missing_bytes is not None and missing_bytes < LARGE_INPUT_BYTES
