"""Reports to the replica how long a job would have to wait for each of its large inputs."""

from collections.abc import Awaitable, Callable
from math import isclose
from typing import Final

import trio

from coterie_protocols.effects import WatchBlob
from coterie_protocols.encoding import Cid
from coterie_protocols.scheduling.claims.transfer_delays import TRANSFER_DELAY_S_MAX
from coterie_protocols.stimuli import TransferEstimated

POLL_INTERVAL_S_MIN, POLL_INTERVAL_S_MAX = 0.05, 1.0
POLL_AGE_SHARE: Final = 0.1
"""The poll interval as a share of the age of a watch."""
REPORTED_CHANGE_MIN: Final = 0.2
"""The relative change of an estimate that is worth reporting."""


class BlobWatcher:
    """Executes `WatchBlob` effects."""

    def __init__(
        self,
        estimate_transfer: Callable[[WatchBlob], TransferEstimated],
        deliver: Callable[[TransferEstimated], Awaitable[None]],
    ) -> None:
        self._estimate_transfer = estimate_transfer
        self._deliver = deliver
        self._watches: dict[Cid, trio.CancelScope] = {}

    def watch(self, effect: WatchBlob, nursery: trio.Nursery) -> None:
        """Watch a blob for as long as it can delay a claim. A new job restarts the watch, to get an estimate too."""
        if previous := self._watches.get(effect.blob):
            previous.cancel()
        scope = self._watches[effect.blob] = trio.move_on_after(TRANSFER_DELAY_S_MAX)
        nursery.start_soon(self._watch, effect, scope)

    async def _watch(self, effect: WatchBlob, scope: trio.CancelScope) -> None:
        started_at = trio.current_time()
        reported: TransferEstimated | None = None
        with scope:
            while reported is None or reported.remaining_s:
                if reported is not None:
                    interval_s = POLL_AGE_SHARE * (trio.current_time() - started_at)
                    await trio.sleep(min(max(interval_s, POLL_INTERVAL_S_MIN), POLL_INTERVAL_S_MAX))
                estimate = self._estimate_transfer(effect)
                if reported is None or _has_changed(estimate, reported):
                    reported = estimate
                    await self._deliver(estimate)
        if self._watches.get(effect.blob) is scope:
            del self._watches[effect.blob]


def _has_changed(new: TransferEstimated, old: TransferEstimated) -> bool:
    is_close = isclose(new.remaining_s, old.remaining_s, rel_tol=REPORTED_CHANGE_MIN)
    return new.is_running != old.is_running or not is_close
