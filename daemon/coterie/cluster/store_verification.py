"""Checks the stored events again, and whether the state in use is what they come to."""

from typing import Final

import trio

from coterie.cluster.views import VerifyView
from coterie.ports.events import Store
from coterie_protocols.clock.clock import Clock, NoHeaders
from coterie_protocols.clock.event import Event, decode_event_untrusted, shortened
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.messages import EVENTS_FRAME_BYTES

PROBLEMS_MAX: Final = 100
EVENTS_AT_ONCE: Final = 200
"""About 15 ms of work."""


class _Stored(NoHeaders):
    """The store, for the records of ended runs alone: which events are known must not be taken from it."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def event(self, cid: Cid) -> Event | None:
        """A stored event."""
        return self._store.event(cid)


class Rebuilt:
    """Derived state made again from the bytes of events alone, every signature checked.

    `problems` tells which bytes are no sound events, the first hundred of them.
    """

    def __init__(self, coterie: Cid, store: Store) -> None:
        self.clock = Clock(coterie, _Stored(store))
        self.clock.begin_at(store.forgotten(), store.excerpt())
        self.clock.takes_all = True
        self.state = State(self.clock)
        self._problems: dict[bytes, str] = {}

    @property
    def problems(self) -> tuple[str, ...]:
        """The problems, one for each event."""
        return tuple(self._problems.values())

    def take(self, data: bytes) -> None:
        """Inserts an event if it is sound; one that was taken before changes nothing."""
        try:
            for event in self.clock.insert(decode_event_untrusted(data), answered=True):
                self.state.apply(event)
                self.state.unload_ended(saved=True)
        except BadMessage as error:
            if len(self._problems) < PROBLEMS_MAX:
                self._problems[data] = str(error)


async def verify(replica: Replica, store: Store) -> VerifyView:
    """Checks every stored event again and compares digests, in steps that leave the peer its turns."""
    again = Rebuilt(replica.coterie.id, store)
    problems = list(store.quick_check())
    for number, data in enumerate(store.replay()):
        again.take(data)
        if number % EVENTS_AT_ONCE == 0:
            await trio.lowlevel.checkpoint()
    _take_newest(again, store)  # and from here on without a pause, so that both sides are of one moment
    problems += again.problems
    if again.clock.count != replica.log.event_count:
        problems.append(f"{again.clock.count} sound events are stored; {replica.log.event_count} are in use")
    live, rebuilt = replica.log.digest(), again.state.digest()
    if live != rebuilt:
        problems.append("the state in use is not what the stored events come to")
    return VerifyView(again.clock.count, live, rebuilt, tuple(problems[:PROBLEMS_MAX]))


def _take_newest(again: Rebuilt, store: Store) -> None:
    position, have = 0, shortened(again.clock.frontier)
    while True:
        position, events = store.missing(have, position, EVENTS_FRAME_BYTES)
        if not events:
            return
        for data in events:
            again.take(data)
