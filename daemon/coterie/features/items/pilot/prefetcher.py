"""Reports which inputs a pilot's machine has, and fetches the next one while an item runs.

Both only save time. An input that is unavailable is fetched again for its item, whose lease then reports the cause.
"""

from collections import deque
from typing import Final

import structlog
import trio

from coterie.features.items.messages import HELD_INPUTS_MAX, LANES_MAX
from coterie.features.items.pilot.executor import CannotStartItems, Inputs
from coterie.lists.plan import InputKey
from coterie.system.changes import ChangeNotifier
from coterie_protocols.errors import BadMessage, UserError

LISTING_S_MAX: Final = 5.0
"""A dispatcher waits only so long for a pilot's first message, and the index of the inputs may be out of reach."""
_FAILURES: Final = (BadMessage, CannotStartItems, UserError)

log = structlog.get_logger(__name__)


class Prefetcher:
    def __init__(self, inputs: Inputs) -> None:
        self._inputs = inputs
        self._queue = deque[InputKey](maxlen=2 * LANES_MAX)
        self._changes = ChangeNotifier[None]()

    async def list_held(self) -> tuple[InputKey, ...]:
        with trio.move_on_after(LISTING_S_MAX):
            try:
                return tuple((await self._inputs.list_held())[:HELD_INPUTS_MAX])
            except _FAILURES as error:
                log.debug("cannot list the inputs of a pilot", reason=str(error))
        return ()

    def expect(self, current: InputKey | None, following: InputKey) -> None:
        """The current input comes first, so that it does not share the link."""
        self._queue += (key for key in (current, following) if key is not None)
        self._changes.notify()

    async def run(self) -> None:
        """Run until cancelled."""
        with self._changes.watch() as changes:
            while True:
                while not self._queue:
                    await changes.wait()
                try:
                    await self._inputs.fetch(self._queue.popleft())
                except _FAILURES as error:
                    log.debug("cannot fetch an input in advance", reason=str(error))
